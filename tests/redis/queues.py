"""Each queue of jobs.py runs every job exactly once. Takes three addresses, and optionally queue names."""

import sys
import tempfile
from pathlib import Path

import celery
import redis
import rq
from rq.job import Job
from rq.results import Result

import jobs

NUMBERS = range(30)
PATIENCE = 120


def celery_results(url: str) -> None:
    app = celery.Celery(broker=url, backend=url)
    assert app.send_task("divide", (6, 3)).get(PATIENCE) == 2
    error = app.send_task("divide", (6, 0)).get(PATIENCE, propagate=False)
    assert isinstance(error, ZeroDivisionError), error


def rq_result(job: Job) -> Result:
    """RQ waits with a blocking read of a stream, which must end within redis-py's socket timeout."""
    for _ in range(PATIENCE):
        if result := job.latest_result(timeout=1):
            return result
    raise TimeoutError(f"no result of {job}")


def rq_results(url: str) -> None:
    queue = rq.Queue(connection=redis.Redis.from_url(url))
    first = queue.enqueue(jobs.divide, 6, 3)
    dependent = queue.enqueue(jobs.divide, 6, 0, depends_on=first)
    success, failure = rq_result(first), rq_result(dependent)
    assert success.return_value == 2, success
    assert "ZeroDivisionError" in str(failure.exc_string), failure


def check(queue: str) -> None:
    first, *others = (f"redis://{address}/5" for address in sys.argv[1:4])
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory) / "jobs"
        with jobs.workers(queue, *others):
            send = jobs.producer(queue, first)
            for number in NUMBERS:
                send(str(log), number)
            jobs.wait_for(set(NUMBERS), log, PATIENCE)
            if results := {"celery": celery_results, "rq": rq_results}.get(queue):
                results(first)
        ran = sorted(jobs.recorded(log))
    assert ran == list(NUMBERS), (queue, ran)


for name in sys.argv[4:] or jobs.WORKERS:
    check(name)
    print("passed:", name)
