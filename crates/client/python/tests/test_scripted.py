"""Outcomes and addresses that a real cluster does not produce on demand."""

import asyncio
import contextlib
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import grpc
import pytest
from cluster import PATIENCE, eventually
from either import done
from google.protobuf.message import Message

import meridian
from meridian import Client, Consistency, Effect
from meridian._ring import PARTITIONERS
from meridian.v1 import bounded_pb2, items_pb2, lists_pb2, operations_pb2
from meridian.v1 import client_pb2 as pb
from meridian.v1.conditional_pb2 import VersionsResponse
from meridian.v1.operations_pb2 import GetRoutesResponse, RouteNode, RouteRing

APPLIED, CONFLICT, LOST = pb.WriteResponse(applied=True), pb.WriteResponse(), None


class ScriptedNode(grpc.GenericRpcHandler):
    """Answers from `script` and records the requests. Without `routes` it has no discovery.

    Like some proxies, it has no stream of calls.
    """

    def __init__(self, script: list[Message | None]) -> None:
        self.script = script
        self.routes: GetRoutesResponse | None = None
        self.requests: list[bytes] = []
        self.address = ""
        self.dies = False

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler | None:
        if details.method.endswith("Calls/Open"):
            return None
        if not details.method.endswith("GetRoutes") or (self.dies and self.requests):
            return grpc.unary_unary_rpc_method_handler(self.answer)
        if self.routes is None:
            return None
        return grpc.unary_unary_rpc_method_handler(lambda *_: self.routes.SerializeToString())

    def answer(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.requests.append(request)
        response = self.script.pop(0) if self.script else APPLIED
        if response is LOST or self.dies:
            context.abort(grpc.StatusCode.UNAVAILABLE, "the connection was reset")
        return response.SerializeToString()


Start = Callable[..., ScriptedNode]


@pytest.fixture
def start() -> Iterator[Start]:
    with contextlib.ExitStack() as servers:

        def start(*script: Message | None) -> ScriptedNode:
            node = ScriptedNode(list(script))
            server = grpc.server(ThreadPoolExecutor(2), handlers=[node])
            node.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
            server.start()
            servers.callback(server.stop, None)
            return node

        yield start


def table(node: ScriptedNode, api: Any = meridian) -> Any:
    return api.Client(node.address, timeout=PATIENCE, connect_timeout=10).table("app.kv")


def read(*values: bytes) -> VersionsResponse:
    result = pb.GetResponse(values=[pb.Value(value=it) for it in values])
    return VersionsResponse(result=result, versions=[it.hex() for it in values])


def append(values: list[bytes]) -> bytes:
    return b"".join(values) + b"+"


def test_an_update_repeats_the_same_write_after_a_lost_response(start: Start) -> None:
    node = start(read(b"a"), CONFLICT, read(b"b"), LOST, APPLIED)
    assert table(node).update("k", append) == b"b+"
    assert node.requests[3] == node.requests[4] != node.requests[1]


@pytest.mark.parametrize("script", [(read(b"a"), LOST, CONFLICT), (read(), LOST, CONFLICT)])
def test_an_update_that_may_have_been_applied_is_not_run_again(
    start: Start, script: tuple[Message | None, ...]
) -> None:
    node = start(*script)
    with pytest.raises(meridian.NoAnswerError) as raised:
        table(node).update("k", append)
    assert (raised.value.effect, len(node.requests)) == (Effect.UNKNOWN, len(script))


def test_below_a_quorum_a_put_is_repeated_and_an_increment_is_not(start: Start) -> None:
    node = start(LOST, APPLIED, LOST)
    table(node).at(Consistency.ONE).put("k", "v")
    with pytest.raises(meridian.NoAnswerError) as raised:
        table(node).at(Consistency.ONE).increment("k")
    assert node.requests[0] == node.requests[1]
    assert (raised.value.effect, len(node.requests)) == (Effect.UNKNOWN, 3)


@pytest.mark.parametrize(
    "write",
    [
        lambda it: it.list("k").push("v"),
        lambda it: it.set("k").pop(),
        lambda it: it.put("k", "v", if_absent=True),
        lambda it: it.touch("k", 1),
        lambda it: it.partition("p").put(1, "v", if_absent=True),
        lambda it: it.partition("p").delete(1, if_version="1"),
        lambda it: it.partition("p").delete_range(),
        lambda it: it.bounded_counter("k").decrement(),
        lambda it: it.index("i").create("field"),
    ],
)
def test_below_a_quorum_a_write_that_depends_on_the_key_is_sent_once(
    start: Start, api: Any, write: Any
) -> None:
    node = start(LOST)

    async def run() -> None:
        await done(write(table(node, api).at(Consistency.ONE)))

    with pytest.raises(meridian.NoAnswerError) as raised:
        asyncio.run(run())
    assert (raised.value.effect, len(node.requests)) == (Effect.UNKNOWN, 1)


def test_an_item_that_fails_in_a_repeated_batch_may_have_been_applied(start: Start) -> None:
    error = pb.ErrorDetail(code="MER-2001", effect=pb.EFFECT_NOT_APPLIED)
    refused = pb.BatchResponse(results=[pb.WriteResult(error=error)])
    node = start(refused, LOST, refused)
    for effect in (Effect.NOT_APPLIED, Effect.UNKNOWN):
        with pytest.raises(meridian.BatchError) as raised:
            table(node).batch([meridian.Put("k", "v")])
        assert raised.value.effect is raised.value.results[0].effect is effect
    assert node.requests[1] == node.requests[2]


def test_a_batch_with_a_failed_write_has_no_true_result(start: Start) -> None:
    error = pb.ErrorDetail(code="MER-2004", effect=pb.EFFECT_NOT_APPLIED)
    node = start(pb.BatchResponse(results=[{"ok": APPLIED}, {"error": error}]))
    with pytest.raises(meridian.MeridianError, match="1 of 2 keys failed") as raised:
        table(node).batch([meridian.Put("a", "v"), meridian.Put("b", "v")])
    applied, failed = raised.value.results
    assert (raised.value.effect, applied, failed.code) == (Effect.UNKNOWN, True, "MER-2004")


def test_a_multi_get_asks_again_for_keys_that_did_not_fit(start: Start) -> None:
    a, b = (pb.GetResult(ok=read(it).result) for it in (b"1", b"2"))
    full = pb.GetResult(error=pb.ErrorDetail(code="MER-2007"))
    node = start(pb.MultiGetResponse(results=[a, full]), pb.MultiGetResponse(results=[b]))
    assert [row.value for row in table(node).multi_get(["a", "b"])] == [b"1", b"2"]
    assert pb.MultiGetRequest.FromString(node.requests[1]).keys == [b"b"]


def test_a_multi_get_raises_if_a_key_fails(start: Start) -> None:
    failed = pb.GetResult(error=pb.ErrorDetail(code="MER-1009"))
    node = start(pb.MultiGetResponse(results=[pb.GetResult(ok=read(b"1").result), failed]))
    with pytest.raises(meridian.BatchError) as raised:
        table(node).multi_get(["a", "b"])
    row, error = raised.value.results
    assert (row.value, error.code) == (b"1", "MER-1009")


def test_the_put_of_an_item_is_repeated_with_its_write_id(start: Start) -> None:
    node = start(LOST, items_pb2.WriteItemsResponse(applied=True))
    assert table(node).partition("p").put(1, "v")
    assert node.requests[0] == node.requests[1]
    sent = items_pb2.WriteItemsRequest.FromString(node.requests[0])
    assert uuid.UUID(bytes=sent.write_id).version == 7


def test_a_range_goes_on_after_an_empty_page(start: Start) -> None:
    page = items_pb2.ReadItemsResponse
    node = start(page(next=b"1"), page(items=[{"sort_key": b"a"}], next=b"2"))
    assert [it.sort_key for it in table(node).partition("p").range(limit=1)] == [b"a"]
    assert [items_pb2.ReadItemsRequest.FromString(it).cursor for it in node.requests] == [b"", b"1"]


def test_a_decrement_tells_when_the_rest_is_elsewhere(start: Start) -> None:
    node = start(bounded_pb2.BoundedResponse(refusal="BOUNDED_REFUSAL_NONE_LEFT_HERE", value=5))
    result = table(node).bounded_counter("k").decrement()
    assert (bool(result), result.refusal) == (False, meridian.Refusal.NONE_LEFT_HERE)


def test_the_wait_for_an_index_ends_at_its_timeout_or_drop(start: Start) -> None:
    building = operations_pb2.ListIndexesResponse(indexes=[{"name": "i", "percent": 40}])
    index = table(start(building, building, operations_pb2.ListIndexesResponse())).index("i")
    with pytest.raises(meridian.RequestTimeoutError, match="40%"):
        index.wait(timeout=0)
    with pytest.raises(meridian.InvalidRequestError, match="no index"):
        index.wait()


def test_bad_arguments_send_nothing(start: Start) -> None:
    node = start()
    kv = table(node)
    for call in [
        lambda: kv.batch([meridian.Put("k", None)]),
        lambda: kv.atomic_batch([("k", "v")]),
        lambda: kv.multi_get("key"),
        lambda: kv.touch("k", float("nan")),
        lambda: kv.list("k").remove("v", count=0),
        lambda: kv.list("k").pop(side="top"),
        lambda: kv.set("k", field="f").pop(),
        lambda: kv.grow_only_counter("k").increment(-1),
        lambda: kv.sorted_set("k").add({"a": None}),
        lambda: kv.partition("p").put(1, None),
        lambda: kv.partition("p").put(float("nan"), "v"),
        lambda: kv.partition("p").put(2**64, "v"),
        lambda: kv.partition("p").put(datetime(2026, 1, 1), "v"),
        lambda: kv.partition("p").delete_range(prefix=None),
        lambda: kv.partition("p").batch([meridian.Put("k", "v")]),
        lambda: kv.index("i").page(eq=None),
        lambda: kv.index("i").page(table="app.other"),
        lambda: kv.bounded_counter("k").decrement(-1),
    ]:
        with pytest.raises((TypeError, ValueError)):
            call()
    assert node.requests == []


def test_an_advertised_address_of_another_cluster_gets_no_request(start: Start) -> None:
    nodes = {"us-1": start(), "us-2": start()}
    for name, node in nodes.items():
        node.routes = GetRoutesResponse(
            cluster_id=f"the cluster of {name}",
            node=name,
            datacenter="us",
            nodes=[
                RouteNode(name=member, datacenter="us", grpc=it.address, up=True)
                for member, it in nodes.items()
            ],
            partitioner="md5",
            version="1",
            rings=[RouteRing(datacenter="us", nodes=["us-2"], width=1, replicas=[1])],
        )
    with Client(nodes["us-1"].address, timeout=PATIENCE, connect_timeout=10) as client:
        kv = client.table("app.kv")
        eventually("us-2 is refused", lambda: kv.put("k", "v") and client.nodes()[1].failure)
        assert kv.put("k", "v")
        assert "another node or cluster" in client.nodes()[1].failure
    assert nodes["us-2"].requests == []


def test_a_login_leaves_loopback_in_plaintext_only_on_request(start: Start) -> None:
    endpoint, other = start(), start()
    # This reaches the same listener, but is no loopback address.
    outside = other.address.replace("127.0.0.1", "0.0.0.0")
    for login in ({"token": "t"}, {"password": "p"}, {"user": "ann", "password": "p"}):
        with pytest.raises(ValueError, match="allow_plaintext_login"):
            Client([endpoint.address, outside], **login)
    members(us1=endpoint, us2=other)
    endpoint.routes.nodes.add(name="us2", datacenter="us", grpc=outside)
    with Client(endpoint.address, token="t", connect_timeout=10) as client:
        assert client.nodes() == []
    for options in ({}, {"token": "t", "allow_plaintext_login": True}):
        with Client(outside, connect_timeout=10, **options) as client:
            assert client.table("app.kv").put("k", "v")


def members(**nodes: ScriptedNode) -> list[str]:
    """Puts each node in the datacenter that its name starts with. Returns the addresses."""
    for name, node in nodes.items():
        node.routes = GetRoutesResponse(node=name, datacenter=name[:2])
    return [it.address for it in nodes.values()]


def test_a_list_move_is_repeated_with_its_id_only_in_its_datacenter(start: Start) -> None:
    first, remote, second = start(LOST, LOST, LOST), start(), start(LOST, LOST, LOST)
    with (
        Client(members(us1=first, eu1=remote, us2=second), connect_timeout=10) as client,
        pytest.raises(meridian.NoAnswerError),
    ):
        client.table("app.kv").list("a").move("b")
    sent = first.requests + second.requests
    assert (sent, remote.requests) == (sent[:1] * 3, [])
    assert len(lists_pb2.ListRequest.FromString(sent[0]).write_id) == 16


def test_dying_nodes_do_not_use_up_the_attempts(start: Start) -> None:
    home, remote = {f"us{it}": start() for it in (1, 2, 3)}, start()
    for node in home.values():
        node.dies = True
    with Client(members(**home, eu1=remote), connect_timeout=10) as client:
        client.table("app.kv").put("k", "v")
    assert len(remote.requests) == 1


def test_a_context_at_a_serial_level_is_a_condition(start: Start) -> None:
    error = pb.ErrorDetail(effect=pb.EFFECT_NOT_APPLIED, retryable=True)
    error.unavailable.level = pb.CONSISTENCY_LOCAL_SERIAL
    no_quorum, declined = (
        pb.BatchResponse(results=[it]) for it in ({"error": error}, {"ok": CONFLICT})
    )
    home, remote = start(LOST, no_quorum, declined), start(declined)
    with Client(members(us1=home, eu1=remote), connect_timeout=10) as client:
        kv = client.table("app.kv").at(Consistency.LOCAL_SERIAL)
        with pytest.raises(meridian.BatchError) as raised:
            kv.batch([meridian.Put("k", "v", context=b"c")])
    assert (remote.requests, home.script) == ([], [])
    assert raised.value.effect is Effect.UNKNOWN


def test_a_refusal_after_a_lost_decrement_is_unknown(start: Start) -> None:
    node = start(LOST, bounded_pb2.BoundedResponse(refusal="BOUNDED_REFUSAL_SOLD_OUT"))
    with pytest.raises(meridian.NoAnswerError) as raised:
        table(node).bounded_counter("k").decrement()
    assert (raised.value.effect, len(node.requests)) == (Effect.UNKNOWN, 2)


def test_a_batch_leaves_a_datacenter_without_a_quorum_and_waits_for_it_to_catch_up(
    start: Start,
) -> None:
    error = pb.ErrorDetail(effect=pb.EFFECT_NOT_APPLIED, retryable=True)
    error.unavailable.level = pb.CONSISTENCY_LOCAL_QUORUM
    behind, complete = (
        operations_pb2.AwaitReplicationResponse(complete=it) for it in (False, True)
    )
    home = start(pb.BatchResponse(results=[{"error": error}]), behind, complete)
    remote, moves = start(pb.BatchResponse(results=[{"ok": APPLIED}])), []
    with Client(
        members(us1=home, eu1=remote),
        connect_timeout=10,
        on_datacenter_change=lambda *move: moves.append((*move, len(home.script))),
    ) as client:
        kv = client.table("app.kv")
        assert kv.batch([meridian.Put("k", "v")]) == [True]
        assert (client.datacenter, client.current_datacenter) == ("us", "eu")
        eventually("the client is back", lambda: kv.put("k", "v") and len(moves) == 2)
    assert moves == [("us", "eu", 2), ("eu", "us", 0)]


def test_tokens_match_published_vectors() -> None:
    assert PARTITIONERS["murmur3"](b"hello") == 0xCBD8A7B341BD9B02
    assert PARTITIONERS["md5"](b"abc") == 0x900150983CD24FB0
    assert PARTITIONERS["slot-murmur3"](b"{user1000}.following") >> 50 == 3443
