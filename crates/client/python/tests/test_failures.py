"""Dead nodes, failover, TLS and logins."""

import asyncio
from pathlib import Path

import pytest
from cluster import PATIENCE, Cluster, eventually

import meridian
from meridian import Client, Effect, Tls


def error_of(client: Client) -> meridian.MeridianError | None:
    try:
        client.table("app.kv").put("key", "value")
    except meridian.MeridianError as error:
        return error
    return None


def test_a_client_leaves_its_datacenter_only_by_choice(own_cluster: Cluster) -> None:
    cluster = own_cluster
    both = [cluster.node(it).grpc for it in ("us-1", "eu-1")]
    with (
        cluster.client("us-1") as client,
        Client(both, datacenter="us", timeout=PATIENCE, connect_timeout=10) as strict,
        cluster.client("us-1", failover=["eu"]) as flexible,
    ):
        settings = {"block_size": "16KiB"}
        client.create_table("app.kv", policy="lww", settings=settings, if_not_exists=True)
        cluster.kill("us-1")
        assert [error_of(it) for it in (client, strict, flexible)] == [None] * 3
        assert cluster.puts("eu-1") == 0

        cluster.kill("us-2")
        eventually("no quorum", lambda: isinstance(error_of(strict), meridian.UnavailableError))
        assert error_of(flexible) is None

        cluster.kill("us-3")
        eventually("no node", lambda: isinstance(error_of(strict), meridian.NotReachedError))
        assert error_of(strict).effect is Effect.NOT_APPLIED
        assert error_of(client) is not None
        assert error_of(flexible) is None
        assert cluster.puts("eu-1") == 2

        # An application can start and declare its tables, but cannot change them.
        flexible.create_table("app.kv", policy="lww", settings=settings, if_not_exists=True)
        with pytest.raises(meridian.MeridianError):
            flexible.create_table("app.kv", settings={"block_size": "8KiB"}, if_not_exists=True)


def test_tls_and_logins_also_apply_to_discovered_nodes(tmp_path: Path) -> None:
    flags = ["--topology", "three-node", "--secure", "--set", "listen.password=bootstrap-secret"]
    with Cluster(*flags) as cluster:
        first, tls = cluster.nodes[0].name, Tls(ca_file=cluster.directory / "certs" / "ca.crt")
        with cluster.client(first, tls=tls, password="bootstrap-secret") as admin:
            admin.create_table("app.kv", policy="lww")
        (tmp_path / "ann").write_text("correct hörse")
        role = ["--role", "write:app.kv", "--new-password-file", str(tmp_path / "ann")]
        cluster.run("user", "create", "ann", *role, "--password", "bootstrap-secret")

        async def put() -> bool:
            login = {"user": "ann", "password": "correct hörse"}
            async with cluster.client(first, api=meridian.aio, tls=tls, **login) as ann:
                return await ann.table("app.kv").put("key", "value")

        assert asyncio.run(put())
        with pytest.raises(meridian.AuthenticationError):
            cluster.client(first, tls=tls, user="ann", password="wrong")
        with pytest.raises(meridian.NotReachedError):
            cluster.client(first, tls=Tls(), user="ann", password="correct hörse")
        with cluster.client(first, tls=tls, user="ann", password="correct hörse") as ann:
            with pytest.raises(meridian.ForbiddenError):
                ann.table("redis.db0").get("key")
            cluster.kill(first)
            assert error_of(ann) is None
