"""The threads that run the blocking client's stream of calls."""

import threading
from typing import Any

import grpc
import pytest
from test_call_stream import Start, reaching, run, start, until  # noqa: F401

import meridian


def stream_threads() -> set[threading.Thread]:
    return {it for it in threading.enumerate() if it.name in ("meridian-calls", "meridian-wakeups")}


def test_the_threads_of_a_stream_end_with_the_client(start: Start) -> None:  # noqa: F811
    node, others = start(), stream_threads()

    async def test(client: Any) -> None:
        await reaching(client, node)
        threads = stream_threads() - others
        assert len(threads) == 2
        client.close()
        await until(lambda: not threads & stream_threads())

    run(meridian, [node.address], test)


def test_calls_on_a_wrapped_channel_are_unary(
    start: Start,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Tracer(grpc.UnaryUnaryClientInterceptor):
        def intercept_unary_unary(self, proceed: Any, details: Any, request: Any) -> Any:
            return proceed(details, request)

    node, dial = start(), grpc.insecure_channel
    monkeypatch.setattr(
        grpc, "insecure_channel", lambda *args: grpc.intercept_channel(dial(*args), Tracer())
    )

    async def test(client: Any) -> None:
        for key in "abc":
            assert client.table("app.kv").get(key).value == key.encode()

    run(meridian, [node.address], test)
    assert (len(node.unary), node.stream_bytes) == (3, [])
