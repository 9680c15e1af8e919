"""The stream of calls: its state alone, and both clients against a scripted node."""

import asyncio
import contextlib
import random
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from cluster import PATIENCE
from either import done
from google.rpc import status_pb2
from relay import Relay

import meridian
from meridian import Consistency, Effect
from meridian._call import Call, Traffic
from meridian._call_stream import PATH, CallStream, CallStreams
from meridian.v1 import calls_pb2
from meridian.v1 import client_pb2 as pb
from meridian.v1.calls_pb2 import CallBatch, CallLimits, CallReply, CallReplyBatch
from meridian.v1.operations_pb2 import GetRoutesResponse

LIMITS = CallLimits(calls=4, batch_bytes=1 << 16, stream_bytes=1 << 20)


@pytest.mark.parametrize("seed", range(20))
def test_a_stream_keeps_its_limits_and_ends_each_call_once(seed: int) -> None:
    rng, traffic, woken = random.Random(seed), Traffic(), []
    stream = CallStream(traffic, lambda: None, lambda: None)
    assert stream.add(Call("Kv/Put", b"", 60), lambda: None) is None
    stream.receive(CallReplyBatch(limits=LIMITS).SerializeToString())
    tickets, cancelled, running, last_id, written = {}, set(), {}, 0, 0
    for number in range(300):
        if rng.random() < 0.5:
            request = b"%d " % number + bytes(rng.choice([0, 0, 0, 30_000, 70_000]))
            call = Call("Kv/Put", request, 60, request_id=bytes(16), session=[bytes(200)] * 8)
            if ticket := stream.add(call, lambda number=number: woken.append(number)):
                tickets[number] = ticket
        if rng.random() < 0.1 and (waiting := sorted(tickets.keys() - cancelled - {*woken})):
            cancelled.add(victim := rng.choice(waiting))
            stream.cancel(tickets[victim])
        if rng.random() < 0.5 and (data := stream.next_batch()):
            written += len(data) + 5
            for call in CallBatch.FromString(data).calls:
                assert call.id > last_id
                assert int(call.request.split()[0]) not in cancelled
                running[last_id := call.id] = call.request
            assert len(data) <= LIMITS.batch_bytes
            assert len(running) <= LIMITS.calls
        if rng.random() < 0.5 and running:
            echo = running.pop(chosen := rng.choice(list(running)))
            parts = [{"id": chosen, "response": echo[:1], "more": True}]
            parts.append({"id": chosen, "response": echo[1:]})
            stream.receive(CallReplyBatch(replies=parts).SerializeToString())
    stream.end(None)
    assert written <= LIMITS.stream_bytes
    assert (stream.next_batch(), traffic.transfers) == (None, set())
    assert len(woken) == len({*woken})
    for number in tickets.keys() - cancelled:
        ticket = tickets[number]
        assert number in woken
        if not ticket.id:
            assert ticket.reply is None
        elif ticket.id in running:
            assert ticket.reply.HasField("failure")
        else:
            assert ticket.reply.response == ticket.call.request


@pytest.mark.parametrize("is_announced", [True, False])
def test_only_a_stream_that_breaks_delays_the_next(is_announced: bool) -> None:
    streams, opened = CallStreams(), []

    def open_stream() -> CallStream:
        opened.append(CallStream(Traffic(), lambda: None, lambda: None))
        return opened[-1]

    assert streams.usable(open_stream) is None
    last = CallReplyBatch(limits=LIMITS, closing_after=0 if is_announced else None)
    opened[0].receive(last.SerializeToString())
    opened[0].end(None)
    assert streams.usable(open_stream).add(Call("Kv/Get", b"", 1), lambda: None) is None
    assert len(opened) == 1 + is_announced


Answer = Callable[[calls_pb2.Call, grpc.ServicerContext], list[CallReplyBatch]]


def found(value: bytes) -> bytes:
    return pb.GetResponse(values=[pb.Value(value=value)]).SerializeToString()


def respond(method: str, request: bytes, value: bytes | None = None) -> bytes:
    """A read finds `value`, or else its own key."""
    if method.endswith("Get"):
        return found(value or pb.GetRequest.FromString(request).key)
    return pb.WriteResponse(applied=True).SerializeToString()


def answer(call: calls_pb2.Call, _: object) -> list[CallReplyBatch]:
    reply = CallReply(id=call.id, response=respond(call.method, call.request))
    return [CallReplyBatch(replies=[reply])]


class StreamingNode(grpc.GenericRpcHandler):
    """Answers the next calls of its streams from `script`. Without `limits` it says nothing."""

    def __init__(self, name: str, limits: CallLimits | None) -> None:
        self.name, self.limits, self.address = name, limits, ""
        self.script: list[Answer] = []
        self.value: bytes | None = None
        self.streamed: list[calls_pb2.Call] = []
        self.unary: list[bytes] = []
        self.cancelled: list[int] = []
        self.stream_bytes: list[int] = []
        self.closed_streams = 0
        self.ended_streams: list[int] = []
        self.is_running = threading.Event()
        self.is_running.set()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def unary(request: bytes, _: object) -> bytes:
            self.is_running.wait(PATIENCE)
            if details.method.endswith("GetRoutes"):
                return GetRoutesResponse(node=self.name, datacenter="us").SerializeToString()
            self.unary.append(request)
            return respond(details.method, request, self.value)

        if details.method != PATH:
            return grpc.unary_unary_rpc_method_handler(unary)
        codec = CallBatch.FromString, CallReplyBatch.SerializeToString
        return grpc.stream_stream_rpc_method_handler(self.serve, *codec)

    def serve(self, batches: Iterator[CallBatch], context: Any) -> Iterator[CallReplyBatch]:
        number = len(self.stream_bytes)
        self.stream_bytes.append(0)
        context.add_callback(lambda: self.ended_streams.append(number))
        if self.limits is not None:
            yield CallReplyBatch(limits=self.limits)
        for batch in batches:
            self.stream_bytes[number] += batch.ByteSize() + 5
            self.cancelled += batch.cancel
            for call in batch.calls:
                self.streamed.append(call)
                yield from (self.script.pop(0) if self.script else answer)(call, context)
        self.closed_streams += 1


Start = Callable[..., StreamingNode]


@pytest.fixture
def start() -> Iterator[Start]:
    with contextlib.ExitStack() as servers:

        def start(name: str = "us-1", limits: CallLimits | None = LIMITS) -> StreamingNode:
            node = StreamingNode(name, limits)
            server = grpc.server(ThreadPoolExecutor(16), handlers=[node])
            node.address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
            server.start()
            servers.callback(server.stop, None)
            servers.callback(node.is_running.set)
            return node

        yield start


def run(api: Any, endpoints: list[str], test: Callable[[Any], Any]) -> None:
    async def main() -> None:
        client = api.Client(endpoints, discover=False, timeout=10 * PATIENCE, connect_timeout=10)
        try:
            await asyncio.wait_for(test(client), PATIENCE)
        finally:
            await done(client.close())

    asyncio.run(main())


async def reaching(client: Any, node: StreamingNode) -> Any:
    """A table whose calls go to the node, on a stream if it has one. Forgets the requests."""
    table = client.table("app.kv")
    while not (node.unary if node.limits is None else node.streamed):
        await done(table.get("warm"))
        await asyncio.sleep(0.001)
    node.streamed.clear()
    node.unary.clear()
    return table


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.01)


def test_concurrent_calls_get_their_own_replies_across_streams(start: Start, api: Any) -> None:
    node = start(limits=CallLimits(calls=4, batch_bytes=1 << 16, stream_bytes=20_000))
    keys = [b"%d" % it * 100 for it in range(200)]

    async def test(client: Any) -> None:
        table = await reaching(client, node)

        async def read(some: list[bytes]) -> None:
            for key in some:
                assert (await done(await asyncio.to_thread(table.get, key))).value == key

        await asyncio.gather(*(read(keys[it::8]) for it in range(8)))
        await until(lambda: node.closed_streams)

    run(api, [node.address], test)
    assert len(node.streamed) + len(node.unary) == len(keys)
    assert max(node.stream_bytes) <= 20_000


def test_a_partial_context_is_a_warning(start: Start, api: Any) -> None:
    node, applied = start(), pb.WriteResponse(applied=True).SerializeToString()
    header = "table=app.kv; key=a%3B%FF; keys=2"

    def answer(call: calls_pb2.Call, _: object) -> list[CallReplyBatch]:
        reply = CallReply(id=call.id, response=applied, partial_context=header)
        return [CallReplyBatch(replies=[reply])]

    async def test(client: Any) -> None:
        table = await reaching(client, node)
        node.script.append(answer)
        with pytest.warns(meridian.PartialContextWarning) as caught:
            assert await done(table.put("k", "v"))
        assert isinstance(warning := caught[0].message, meridian.PartialContextWarning)
        assert warning.report == meridian.PartialContext("app.kv", b"a;\xff", 2)

    run(api, [node.address], test)


def test_a_reply_has_what_a_unary_call_has(start: Start, api: Any) -> None:
    node, status = start(), status_pb2.Status()
    status.details.add().Pack(pb.ErrorDetail(code="MER-1004", effect=pb.EFFECT_NOT_APPLIED))
    data, failure = found(b"whole"), {"code": 5, "details": status.SerializeToString()}

    def replies(*parts: dict[str, Any]) -> Answer:
        return lambda call, _: [CallReplyBatch(replies=[{"id": call.id, **it}]) for it in parts]

    async def test(client: Any) -> None:
        await reaching(client, node)
        table = client.session().table("app.kv")
        last = {"response": data[3:], "session": b"token", "merge_fault": "function=sum"}
        node.script += [replies({"response": data[:3], "more": True}, last)]
        node.script += [replies({"failure": failure})]
        with pytest.warns(meridian.MergeFaultWarning, match="sum"):
            assert (await done(table.get("k"))).value == b"whole"
        with pytest.raises(meridian.UnknownTableError):
            await done(table.put("k", "v"))

    run(api, [node.address], test)
    assert [list(it.session) for it in node.streamed] == [[b""], [b"token"]]
    assert all(len(it.request_id) == 16 and it.timeout_micros for it in node.streamed)


def test_only_a_call_that_the_node_did_not_start_is_sent_again(start: Start, api: Any) -> None:
    node = start()

    async def test(client: Any) -> None:
        table = (await reaching(client, node)).at(Consistency.ONE)
        node.script.append(lambda call, _: [CallReplyBatch(closing_after=call.id - 1)])
        assert await done(table.put("k", "v", if_absent=True))
        assert node.unary == [node.streamed.pop().request]

        await reaching(client, node)
        refusal = grpc.StatusCode.UNAUTHENTICATED, "MER-0001 not_applied: about the stream"
        node.script.append(lambda _, context: context.abort(*refusal))
        with pytest.raises(meridian.NoAnswerError) as raised:
            await done(table.put("k", "v", if_absent=True))
        assert (raised.value.effect, len(node.streamed), node.unary) == (Effect.UNKNOWN, 1, [])

    run(api, [node.address], test)


def test_calls_are_unary_until_the_limits_arrive(start: Start, api: Any) -> None:
    node = start(limits=None)

    async def test(client: Any) -> None:
        for _ in range(2):
            assert await done(client.table("app.kv").put("k", "v"))
            await until(lambda: node.stream_bytes)

    run(api, [node.address], test)
    assert (len(node.unary), node.stream_bytes) == (2, [0])


def test_a_call_that_leaves_a_silent_node_resets_its_stream(start: Start, api: Any) -> None:
    node, other = start(), start("us-2")

    async def test(client: Any) -> None:
        table = await reaching(client, node)
        node.is_running.clear()
        node.script.append(lambda *_: [])
        assert await done(table.put("k", "v"))
        await until(lambda: node.ended_streams)

    run(api, [node.address, other.address], test)
    assert (len(node.streamed), node.unary) == (1, [])


def test_a_unary_call_leaves_a_silent_node(start: Start, api: Any) -> None:
    node, other = start(limits=None), start("us-2")

    async def test(client: Any) -> None:
        table = await reaching(client, node)
        node.is_running.clear()
        assert await done(table.put("k", "v"))
        assert node.unary == []

    run(api, [node.address, other.address], test)


def test_a_cancelled_task_cancels_only_its_call(start: Start) -> None:
    node = start()

    async def test(client: Any) -> None:
        table = await reaching(client, node)
        node.script += [lambda *_: []] * 2
        cancelled, waiting = (asyncio.create_task(table.get(it)) for it in "ab")
        await until(lambda: len(node.streamed) == 2)
        cancelled.cancel()
        await until(lambda: node.cancelled)
        assert await table.put("k", "v")
        assert (node.cancelled, waiting.done()) == ([node.streamed[0].id], False)
        waiting.cancel()

    run(meridian.aio, [node.address], test)


def test_a_large_unary_call_on_a_slow_link_stays_with_its_node(start: Start, api: Any) -> None:
    node, other = start(limits=None), start("us-2")

    async def test(client: Any) -> None:
        table, node.value = await reaching(client, node), bytes(500_000)
        assert await done(table.put("k", node.value))
        assert (await done(table.get("k"))).value == node.value

    with Relay(node.address, up=1.5e-6, down=1.5e-6) as slow:
        run(api, [slow.address, other.address], test)
    assert len(node.unary) == 2


FORKING = """
import os, signal, sys, meridian

def read():
    table = meridian.Client(sys.argv[1], discover=False, timeout=60).table("app.kv")
    while True:
        for key in map(str, range(20)):
            assert table.get(key).value == key.encode()
        yield

signal.alarm(100)
next(parent := read())
for _ in range(3):
    if os.fork() == 0:
        signal.alarm(100)
        next(read())
        os._exit(0)
    next(parent)
    assert os.wait()[1] == 0
"""


def test_a_child_process_makes_its_own_client_and_its_parent_goes_on(start: Start) -> None:
    node = start()
    command = [sys.executable, "-c", FORKING, node.address]
    ended = subprocess.run(command, capture_output=True, check=True, timeout=PATIENCE)
    assert b"skipping fork() handlers" not in ended.stderr
    assert node.streamed
