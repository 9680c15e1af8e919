"""What redis-py's tests need to run against Meridian: a way to clean up, and the list of those left out."""

import fnmatch
import gc
import pathlib
import time
import types

import pytest
import redis
import redis.asyncio


def flushdb(self, *_args, **_kwargs):
    """After every test: by keys, because FLUSHDB is a change of the cluster's catalog."""
    keys = list(self.scan_iter(count=1000))
    return bool(self.delete(*keys)) if keys else True


async def flushdb_async(self, *_args, **_kwargs):
    """The same for the other client."""
    keys = [key async for key in self.scan_iter(count=1000)]
    return bool(await self.delete(*keys)) if keys else True


redis.Redis.flushdb = redis.Redis.flushall = flushdb
redis.asyncio.Redis.flushdb = redis.asyncio.Redis.flushall = flushdb_async


@pytest.fixture(autouse=True)
def closed_connections_are_gone(request):
    """Another thread of the node may not yet have seen that an earlier test's client has left."""
    if request.node.name.startswith(("test_client_list", "test_client_kill")):
        gc.collect()
        client, deadline = request.getfixturevalue("r"), time.monotonic() + 2
        while len(client.client_list()) > 1 and time.monotonic() < deadline:
            time.sleep(0.01)


@pytest.fixture(autouse=True)
def reader_leaves_the_lock_longer(request, monkeypatch):
    """These tests hang for good if their main thread misses a 10 ms pause of their reader."""
    if request.node.nodeid.startswith("tests/test_pubsub.py::TestPubSubAutoReconnect"):
        slower = types.SimpleNamespace(**vars(time))
        slower.sleep = lambda seconds: time.sleep(max(seconds, 0.25))
        monkeypatch.setattr(request.module, "time", slower)


def left_out():
    """Patterns of names, each with the reason above it."""
    reason = None
    for line in (pathlib.Path(__file__).parent / "without").read_text().splitlines():
        if line.startswith("#"):
            reason = line[1:].strip()
        elif line.strip():
            yield line.strip(), reason


def pytest_collection_modifyitems(config, items):
    patterns = dict(left_out())
    unused = set(patterns)
    left, kept, files = [], [], set()
    for item in items:
        own = item.nodeid.removeprefix("tests/").replace(".py::", "::")
        # Most tests are there for both clients, under the same name.
        names = {own, own.removeprefix("test_asyncio/")}
        files.update(name.split("::")[0] for name in names)
        names.update({name.split("[")[0] for name in names})
        found = [it for it in patterns if any(fnmatch.fnmatchcase(name, it) for name in names)]
        unused.difference_update(found)
        (left if found else kept).append(item)
    unused = {pattern for pattern in unused if pattern.split("::")[0] in files}
    if unused and not config.option.keyword:
        raise pytest.UsageError(f"`without` names tests that are not there: {sorted(unused)}")
    config.hook.pytest_deselected(items=left)
    items[:] = kept
