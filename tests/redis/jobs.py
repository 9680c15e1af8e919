"""One job for four queue libraries. Their own worker programs import this module.

The job appends its number to a file, so the evidence that it ran does not depend on the cluster.
Every library has its default settings.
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
import redis
import rq
from dramatiq.brokers.redis import RedisBroker

WORKERS = {
    "huey": ["huey.bin.huey_consumer", "jobs.huey_app", "--workers", "2", "--quiet"],
    "celery": ["celery", "--app", "jobs:celery_app", "worker", "--concurrency", "2"],
    "dramatiq": ["dramatiq", "jobs", "--processes", "1", "--threads", "2"],
    "rq": ["rq.cli", "worker", "--config", "jobs"],
}


def record(log: str, number: int) -> None:
    with open(log, "a") as file:
        file.write(f"{number}\n")


def divide(dividend: int, divisor: int) -> int:
    return dividend // divisor


def recorded(log: Path) -> list[int]:
    return [int(line) for line in log.read_text().split()] if log.exists() else []


def wait_for(numbers: set[int], log: Path, seconds: float) -> list[int]:
    """Returns the jobs that have run, as soon as they include `numbers` or the time is over."""
    deadline = time.monotonic() + seconds
    while not numbers.issubset(recorded(log)) and time.monotonic() < deadline:
        time.sleep(0.2)
    return recorded(log)


def producer(queue: str, url: str) -> Callable[[str, int], object]:
    """Returns a function that enqueues a job, and returns once the cluster has acknowledged it."""
    if queue == "huey":
        task = huey.RedisHuey(url=url).task()(record)
        return lambda *arguments: task(*arguments)
    if queue == "celery":
        app = celery.Celery(broker=url)
        return lambda *arguments: app.send_task("record", arguments)
    if queue == "rq":
        default = rq.Queue(connection=redis.Redis.from_url(url))
        return lambda *arguments: default.enqueue(record, *arguments)
    return dramatiq.actor(broker=RedisBroker(url=url))(record).send


@contextmanager
def workers(queue: str, *urls: str) -> Iterator[None]:
    """Runs the library's worker program once for each URL, and fails if one exits early."""
    processes = [
        subprocess.Popen(
            [sys.executable, "-m", *WORKERS[queue]],
            cwd=Path(__file__).parent,
            env={**os.environ, "JOBS_URL": url},
            stdout=subprocess.DEVNULL,
        )
        for url in urls
    ]
    try:
        yield
        for process in processes:
            assert process.poll() is None, f"a {queue} worker exited with {process.returncode}"
    finally:
        for process in processes:
            process.terminate()
        for process in processes:
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()


if worker_url := os.environ.get("JOBS_URL"):
    REDIS_URL = worker_url  # RQ reads this setting.
    huey_app = huey.RedisHuey(url=worker_url)
    huey_app.task()(record)
    celery_app = celery.Celery(broker=worker_url, backend=worker_url)
    celery_app.task(name="record", ignore_result=True)(record)
    celery_app.task(name="divide")(divide)
    dramatiq.set_broker(RedisBroker(url=worker_url))
    dramatiq.actor(record)
