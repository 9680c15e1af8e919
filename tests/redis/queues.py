"""Each queue of jobs.py runs every job exactly once. Takes the addresses of three nodes."""

import sys
import tempfile
from pathlib import Path

import jobs

first, second, third = (f"redis://{address}/5" for address in sys.argv[1:])
numbers = range(30)
for queue in jobs.WORKERS:
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory) / "jobs"
        with jobs.worker(queue, second), jobs.worker(queue, third):
            send = jobs.producer(queue, first)
            for number in numbers:
                send(str(log), number)
            jobs.wait_for(set(numbers), log, 120)
        ran = sorted(jobs.recorded(log))
        assert ran == list(numbers), (queue, ran)
    print("passed:", queue)
