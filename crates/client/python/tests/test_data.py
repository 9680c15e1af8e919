"""Reads, writes, updates, sessions and routing on a healthy cluster."""

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from cluster import Cluster, eventually

import meridian
from meridian import Action, Client, Consistency, Effect, Put


def increment(values: list[bytes]) -> str:
    return str(sum(map(int, values)) + 1)


def test_a_context_replaces_siblings(client: Client) -> None:
    table = client.create_table("app.lists")
    assert table.get("ann").value is None
    table.put("ann", "tea")
    table.put("ann", b"\x00\xff")
    row = table.get("ann")
    assert {it.data for it in row.values} == {b"tea", b"\x00\xff"}
    with pytest.raises(meridian.SiblingsError):
        _ = row.value
    table.put("ann", "", context=row.context)
    assert table.get("ann").value == b""
    table.delete("ann")
    assert table.get("ann").values == ()


def test_a_rounded_time_replaces_no_other_item(client: Client) -> None:
    room = client.create_table("app.times", policy="lww", sort_key=True).partition("lobby")
    whole = datetime(2026, 1, 31, tzinfo=UTC)
    room.put((whole.replace(microsecond=1), "ann"), "first")
    with pytest.raises(meridian.MeridianError, match="whole milliseconds"):
        room.put((whole.replace(microsecond=2), "ann"), "other")
    assert [item.value for item in room.range()] == [b"first"]
    room.put((whole, "ann"), "by name")
    assert [item.value for item in room.range()] == [b"by name"]


def test_scans_and_values_above_the_default_grpc_limit(client: Client) -> None:
    table = client.create_table("app.files", policy="lww")
    large = b"x" * (5 << 20)
    table.put("large", large)
    assert table.get("large").value == large
    for number in range(7):
        table.put(f"small/{number}", str(number))
    rows = {row.key: row.value for row in table.scan("small/", page_rows=2)}
    assert rows == {b"small/%d" % number: b"%d" % number for number in range(7)}


def test_a_table_gets_all_its_options(client: Client, cluster: Cluster) -> None:
    client.create_table(
        "app.tuned",
        default_ttl=60,
        compression="zstd",
        compaction="size_tiered",
        merge="union-json",
        on_merge_fault="error",
        settings={"block_size": "16KiB"},
    )
    assert json.loads(cluster.http_get("us-1", "/v1/tables/app.tuned"))["options"] == {
        "policy": "siblings",
        "default_ttl_ms": 60000,
        "compression": "zstd",
        "compaction": "size_tiered",
        "merge": {"function": "union-json", "on_fault": "error"},
    }
    described = json.loads(cluster.run("table", "describe", "app.tuned", "--json"))
    assert described["settings"] == {"block_size": "16KiB"}


def test_a_declaration_must_fit_and_leaves_no_trace(client: Client, cluster: Cluster) -> None:
    client.create_table("app.declared", policy="lww")
    client.create_table("app.declared", if_not_exists=True)
    with pytest.raises(meridian.InvalidRequestError, match="policy lww, not siblings"):
        client.create_table("app.declared", policy="siblings", if_not_exists=True)
    with pytest.raises(meridian.InvalidRequestError):
        client.create_table("typo.bad name")
    assert "typo" not in cluster.run("keyspace", "list")


def test_only_an_atomic_batch_spans_tables(client: Client) -> None:
    orders, stock = client.create_table("app.orders"), client.create_table("app.stock")
    writes = [Put("1", "tea", ttl=1000), Put("tea", "9", table=stock.name)]
    with pytest.raises(ValueError, match="atomic"):
        orders.batch(writes)
    orders.atomic_batch(writes)
    assert orders.get("1").values[0].expires_ms is not None
    assert stock.get("tea").value == b"9"


def test_large_collections(client: Client, cluster: Cluster) -> None:
    table = client.create_table("app.large", policy="typed")
    scores = {b"%d" % number: number for number in range(1500)}
    table.sorted_set("m", field="z").add(scores)
    assert table.sorted_set("m", field="z").scores() == scores
    ranking = [(b"%d" % n, float(n)) for n in range(1001)]
    table.sorted_set("ranking").add(dict(ranking[:500]))
    table.sorted_set("ranking").add(dict(ranking[500:]))
    assert table.sorted_set("ranking").range() == ranking
    table.list("l").push(*scores, "7")
    assert [table.list("l").find("7", side=it) for it in ("left", "right")] == [7, 1500]
    with pytest.raises(meridian.WrongTypeError):
        table.register("l").get()
    table.hyperloglog("h").add(*map(str, range(9000)))
    of_server = json.loads(cluster.http_get("us-1", "/v1/kv/app/large/h"))["estimate"]
    assert table.hyperloglog("h").estimate() == of_server


def test_counters_and_sets(client: Client) -> None:
    table = client.create_table("app.stats", policy="typed")
    assert [table.increment("visits", 5), table.increment("visits", -2)] == [5, 3]
    assert [table.add_members("tags", "a", "b"), table.remove_members("tags", "b", "c")] == [2, 1]
    assert table.members("tags") == {b"a"}
    with pytest.raises(meridian.MeridianError, match="set"):
        table.members("visits")


@pytest.mark.parametrize("policy", ["siblings", "lww", "typed"])
def test_concurrent_updates_each_count_once(client: Client, policy: str) -> None:
    table = client.create_table(f"app.counted-{policy}", policy=policy)
    with ThreadPoolExecutor(4) as threads:
        results = list(threads.map(lambda _: table.update("n", increment), range(12)))
    assert sorted(map(int, results)) == list(range(1, 13))
    assert table.get("n").value == b"12"


def test_an_update_resolves_siblings_and_keeps_the_expiry(client: Client) -> None:
    table = client.create_table("app.expiring")
    table.put("n", "10", ttl=1000)
    table.put("n", "20", ttl=2000)
    end = max(it.expires_ms for it in table.get("n").values)
    assert table.update("n", lambda _: Action.KEEP) is Action.KEEP
    with pytest.raises(TypeError):
        table.update("n", lambda _: None)
    for expected in (b"31", b"32"):
        assert table.update("n", increment) == expected
        assert [(it.data, it.expires_ms) for it in table.get("n").values] == [(expected, end)]
    table.update("n", lambda _: Action.DELETE)
    assert table.get("n").value is None


def test_errors_are_typed_and_say_that_nothing_changed(client: Client, cluster: Cluster) -> None:
    table = client.create_table("app.errors")
    for kind, code, call in [
        (meridian.UnknownTableError, "MER-1004", lambda: client.table("app.none").put("k", "v")),
        (meridian.InvalidRequestError, "MER-1002", lambda: table.put("", "v")),
        (meridian.InvalidRequestError, "MER-1003", lambda: table.put("k", "v", context=b"?")),
        (meridian.InvalidRequestError, None, lambda: cluster.client("us-1", datacenter="mars")),
    ]:
        with pytest.raises(kind) as raised:
            call()
        assert (raised.value.code, raised.value.effect) == (code, Effect.NOT_APPLIED)
    for endpoints in ([], "localhost", "host:0", "http://host:1"):
        with pytest.raises(ValueError, match="host:port"):
            Client(endpoints)


def test_each_key_goes_to_its_replica_in_the_named_datacenter(cluster: Cluster) -> None:
    keys = [*(f"key {n}" for n in range(20)), "{tag}a", "b{tag}", "{}a", "{open", "a}{b}", "é"]
    with cluster.client("eu-1", datacenter="us") as client:
        table = client.create_table("single.kv", policy="lww", replication={"us": 1})
        with pytest.raises(meridian.MeridianError, match="exists with the factor 1"):
            client.create_table("single.other", replication={"us": 3})
        rows = (json.loads(cluster.run("replicas", "single.kv", key, "--json")) for key in keys)
        owners = Counter(row["replicas"][0]["node"] for row in rows)
        assert len(owners) == 3

        def is_routed() -> bool:
            before = {it.name: cluster.puts(it.name) for it in cluster.nodes}
            for key in keys:
                table.put(key, "value")
            return all(cluster.puts(it) - before[it] == owners[it] for it in before)

        eventually("each put goes to its replica", is_routed)


def test_a_session_is_never_served_older_data(client: Client, cluster: Cluster) -> None:
    client.create_table("app.profiles", policy="lww")
    cluster.partition("us", "eu")
    try:
        session = client.session()
        session.table("app.profiles").put("ann", "tea")
        with cluster.client("eu-1") as remote:
            assert remote.table("app.profiles").get("ann").value is None
            resumed = remote.session(session.tokens).table("app.profiles").at(Consistency.ONE)
            with pytest.raises(meridian.MeridianError) as raised:
                resumed.get("ann")
            assert raised.value.code == "MER-2006"
    finally:
        cluster.heal()
        cluster.converge()
    assert session.table("app.profiles").at(Consistency.ONE).get("ann").value == b"tea"
