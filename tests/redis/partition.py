"""A job queue, redis-py's lock and `limits` in two datacenters, through a partition.

Usage: meridian chaos run partition.toml -- python partition.py [huey | celery | dramatiq | rq]

The datacenters share the queue and the limiter's keys. Each has its own lock, as the manual advises.
"""

import itertools
import os
import sys
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import limits
import redis
from limits import strategies

import jobs

LIMIT = limits.RateLimitItemPerDay(3)
STRATEGIES = (
    strategies.FixedWindowRateLimiter,
    strategies.MovingWindowRateLimiter,
    strategies.SlidingWindowCounterRateLimiter,
)
# Seconds after which the limiter's clients move to a new key, so that some keys start in the partition.
KEY_SECONDS = 3
# Seconds without the other datacenter's heartbeat that count as a partition.
SILENCE = 2
DRAIN_SECONDS = 90
NUMBERS = itertools.count()

Step = Callable[[], None]


class Datacenter:
    """The clients of one datacenter and what they saw. Each method makes one client."""

    def __init__(self, name: str) -> None:
        self.name = name
        addresses = os.environ[f"CHAOS_RESP_{name.upper()}"].split(",")
        self.urls = [f"redis://{address}/0" for address in addresses[:2]]
        self.partitioned = False
        self.events: list[tuple[str, bool]] = []
        self.acknowledged: list[int] = []
        self.admitted: list[str] = []
        self.holder = threading.Lock()

    def note(self, event: str) -> None:
        self.events.append((event, self.partitioned))

    def heartbeat(self, other: str) -> Step:
        client = redis.Redis.from_url(self.urls[0])
        last, changed = None, time.monotonic()

        def step() -> None:
            nonlocal last, changed
            client.incr(f"heartbeat:{self.name}")
            if (beat := client.get(f"heartbeat:{other}")) != last:
                last, changed = beat, time.monotonic()
            self.partitioned = last is not None and time.monotonic() - changed > SILENCE

        return step

    def producer(self, queue: str, log: Path) -> Step:
        send = jobs.producer(queue, self.urls[0])
        numbers: set[int] = set()

        def step() -> None:
            number = next(NUMBERS)
            send(str(log), number)
            self.acknowledged.append(number)
            self.note("jobs enqueued")
            if self.partitioned:
                numbers.add(number)
            for done in numbers.intersection(jobs.recorded(log)):
                numbers.remove(done)
                if self.partitioned:
                    self.note("jobs run")

        return step

    def locker(self, url: str) -> Step:
        lock = redis.Redis.from_url(url).lock(f"lock:{self.name}", timeout=60)
        # Tokens of attempts that ended in an error, and so may still hold the lock.
        unsure: list[str] = []

        def step() -> None:
            unsure.append(uuid.uuid4().hex)
            if not lock.acquire(blocking=False, token=unsure[-1]):
                unsure.pop()
                self.note("locks refused")
                for token in unsure:
                    with suppress(redis.exceptions.LockError):
                        lock.do_release(token)
                return
            assert self.holder.acquire(blocking=False), f"two clients in {self.name} hold the lock"
            time.sleep(0.15)
            self.holder.release()
            try:
                lock.release()
            except redis.exceptions.LockError as error:
                raise AssertionError(f"a client in {self.name} lost its lock") from error
            unsure.pop()
            self.note("locks held")

        return step

    def limiter(self, url: str) -> Step:
        storage = limits.storage.RedisStorage(url)
        limiters = itertools.cycle([strategy(storage) for strategy in STRATEGIES])

        def step() -> None:
            limiter = next(limiters)
            key = f"{type(limiter).__name__}:{int(time.monotonic() / KEY_SECONDS)}"
            if limiter.hit(LIMIT, key):
                self.admitted.append(key)
                self.note("hits admitted")
            else:
                self.note("hits refused")

        return step

    def repeat(self, step: Step, until: float) -> None:
        while time.monotonic() < until:
            try:
                step()
            except redis.RedisError as error:
                print(f"{self.name}: {error!r}", file=sys.stderr)
                self.note("errors")
            time.sleep(0.1)

    def check(self, ran: set[int]) -> None:
        during = Counter(event for event, partitioned in self.events if partitioned)
        print(f"{self.name}, in the partition: {dict(sorted(during.items()))}")
        lost = set(self.acknowledged) - ran
        assert not lost, f"jobs that {self.name} acknowledged never ran: {sorted(lost)}"
        excess = {key: n for key, n in Counter(self.admitted).items() if n > LIMIT.amount}
        assert not excess, f"{self.name} admitted more than {LIMIT.amount} hits: {excess}"
        expected = {"jobs enqueued", "jobs run", "locks held", "locks refused"}
        missing = (expected | {"hits admitted", "hits refused"}) - set(during)
        assert not missing, f"{self.name} had no {sorted(missing)} in the partition"


def run(queue: str, log: Path) -> None:
    until = time.monotonic() + float(os.environ["CHAOS_SECONDS"])
    main, spare = Datacenter("main"), Datacenter("spare")
    with ExitStack() as workers:
        clients = []
        for dc, other in ((main, spare), (spare, main)):
            workers.enter_context(jobs.workers(queue, dc.urls[1]))
            steps = [dc.heartbeat(other.name), dc.producer(queue, log)]
            steps += [client(url) for client in (dc.locker, dc.limiter) for url in dc.urls]
            clients += [(dc, step) for step in steps]
        with ThreadPoolExecutor(len(clients)) as pool:
            for client in [pool.submit(dc.repeat, step, until) for dc, step in clients]:
                client.result()
        acknowledged = {*main.acknowledged, *spare.acknowledged}
        ran = jobs.wait_for(acknowledged, log, DRAIN_SECONDS)
    repeated = len(ran) - len(set(ran))
    print(f"{queue}: {len(acknowledged)} jobs acknowledged, {len(set(ran))} ran, {repeated} repeats")
    main.check(set(ran))
    spare.check(set(ran))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        run(sys.argv[1] if sys.argv[1:] else "huey", Path(directory) / "jobs")
