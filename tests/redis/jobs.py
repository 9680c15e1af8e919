"""One job for three queue libraries. Their own worker programs import this module.

The job appends its number to a file, so the evidence that it ran does not depend on the cluster.
huey has its default settings. The scripts of Celery and Dramatiq need a hash tag in the key prefix.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import celery
import dramatiq
import huey
from dramatiq.brokers.redis import RedisBroker

WORKERS = {
    "huey": ["huey.bin.huey_consumer", "jobs.huey_app", "--workers", "2", "--quiet"],
    "celery": ["celery", "--app", "jobs:celery_app", "worker", "--concurrency", "2"],
    "dramatiq": ["dramatiq", "jobs", "--processes", "1", "--threads", "2"],
}


def record(log: str, number: int) -> None:
    with open(log, "a") as file:
        file.write(f"{number}\n")


def recorded(log: Path) -> list[int]:
    return [int(line) for line in log.read_text().split()] if log.exists() else []


def wait_for(numbers: set[int], log: Path, seconds: float) -> list[int]:
    """Returns the jobs that have run, as soon as they include `numbers` or the time is over."""
    deadline = time.monotonic() + seconds
    while not numbers.issubset(recorded(log)) and time.monotonic() < deadline:
        time.sleep(0.2)
    return recorded(log)


def celery_at(url: str) -> celery.Celery:
    app = celery.Celery(broker=url)
    app.conf.broker_transport_options = {"global_keyprefix": "{celery}"}
    return app


def dramatiq_at(url: str) -> dramatiq.Broker:
    return RedisBroker(url=url, namespace="{dramatiq}")


def producer(queue: str, url: str) -> Callable[[str, int], object]:
    """Returns a function that enqueues a job, and returns once the cluster has acknowledged it."""
    if queue == "huey":
        task = huey.RedisHuey(url=url).task()(record)
        return lambda *arguments: task(*arguments)
    if queue == "celery":
        app = celery_at(url)
        return lambda *arguments: app.send_task("record", arguments)
    return dramatiq.actor(broker=dramatiq_at(url))(record).send


@contextmanager
def worker(queue: str, url: str) -> Iterator[None]:
    """Runs the library's worker program, and fails if it exits early."""
    process = subprocess.Popen(
        [sys.executable, "-B", "-m", *WORKERS[queue]],
        cwd=Path(__file__).parent,
        env={**os.environ, "JOBS_URL": url},
        stdout=subprocess.DEVNULL,
    )
    try:
        yield
        assert process.poll() is None, f"the {queue} worker exited with {process.returncode}"
    finally:
        process.terminate()
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()


if worker_url := os.environ.get("JOBS_URL"):
    huey_app = huey.RedisHuey(url=worker_url)
    huey_app.task()(record)
    celery_app = celery_at(worker_url)
    celery_app.task(name="record")(record)
    dramatiq.set_broker(dramatiq_at(worker_url))
    dramatiq.actor(record)
