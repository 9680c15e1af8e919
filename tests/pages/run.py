#!/usr/bin/env python3
"""Pastes the shell blocks of the README and getting-started into a shell, and checks the results.

The commands run without added waits or retries. They need the default ports.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The first block may have to compile everything.
START_TIMEOUT_S = 3600
TIMEOUT_S = 600
# CI runs this block as a stage of its own.
TEST_BLOCK = ["tests/run"]


@dataclass(frozen=True)
class Result:
    """What a command prints, as the number of matches of each pattern, and its exit status."""

    counts: dict[str, int]
    status: int = 0


# A comment on a command states its result. A command without one must succeed.
RESULTS = {
    "34,006 rows": Result({r"^imported 34,?006 rows .* 0 errors$": 1}),
    "London": Result({r'"name": ?"London"': 1}),
    "isolate us": Result({r"^us ↔ \* is partitioned": 1}),
    "refused: eu and ap are unreachable": Result(
        {r"(eu|ap) needs 2 of 3 replicas, 0 alive": 2}, status=1
    ),
    "both values": Result({"howdy": 1, "good day": 1, "hello": 0}),
    "one value on nine replicas": Result(
        {"hello, all": 9, "howdy|good day": 0, "^all replicas agree$": 1}
    ),
    "shipped, with both notes": Result(
        {r'^{"notes":\["fragile","gift"\],"status":"shipped"}$': 1, "placed|paid": 0}
    ),
    "Oslo": Result({'^{"city":"Oslo"}$': 1}),
    "one row": Result({r'^ann +{"city":"Oslo"}$': 1, "^1 rows?$": 1}),
    "Lima": Result({'{"city":"Lima"}': 1}),
    "blue and red": Result({"^blue$": 1, "^red$": 1}),
    "two of three local replicas suffice": Result({"^stored$": 1}),
    "reports us-2": Result({"us-2 is not responding": 1}, status=1),
    "us-2 has the value, or gets it within seconds": Result({r"us-[13] .*Pune": 2, r"│ us-2 ": 1}),
}


def shell_blocks(page: str) -> list[list[str]]:
    """Returns the commands of each shell block."""
    blocks = re.findall(r"^```(?:sh|bash|shell)\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)
    return [[line for line in block.splitlines() if line] for block in blocks]


@contextmanager
def first_terminal(block: list[str]) -> Iterator[dict[str, str]]:
    """Starts a cluster with the block, yields the environment that finds it, and presses Ctrl-C."""
    with tempfile.TemporaryDirectory() as directory:
        environment = {
            **os.environ,
            "MERIDIAN_DEV": f"{directory}/dev",
            "XDG_STATE_HOME": directory,
        }
        log = Path(directory, "log")
        with log.open("w") as output:
            shell = subprocess.Popen(
                ["env", "--default-signal=INT", "bash", "-ec", "\n".join(block)],
                cwd=ROOT,
                env=environment,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        try:
            deadline = time.monotonic() + START_TIMEOUT_S
            while b"up in " not in log.read_bytes():
                if shell.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"the cluster did not start:\n{log.read_text()}")
                time.sleep(0.05)
            yield environment
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGINT)
            shell.wait(TIMEOUT_S)


def faults_of(command: str, output: str, status: int) -> list[str]:
    """Returns how a command differs from the result that its comment states."""
    comment = command.partition(" # ")[2]
    expected = RESULTS.get(comment) if comment else Result({})
    if expected is None:
        return [f"add its comment to RESULTS in {__file__}"]
    faults = [] if status == expected.status else [f"exit status {status}, not {expected.status}"]
    for pattern, count in expected.counts.items():
        found = len(re.findall(pattern, output, re.M))
        if found != count:
            faults.append(f"{found} matches of {pattern!r}, not {count}")
    return faults


def second_terminal(commands: list[str], environment: dict[str, str]) -> Iterator[bool]:
    """Runs the commands in one shell, and yields whether each gave its result."""
    script = "".join(f"{command}\nprintf '\\0%d\\0' $?\n" for command in commands)
    printed = subprocess.check_output(
        ["bash", "-c", script],
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT_S,
    ).split("\0")[:-1]
    for command, output, status in zip(commands, printed[::2], printed[1::2], strict=True):
        faults = faults_of(command, output, int(status))
        print(f"FAILED {command}\n{'; '.join(faults)}\n{output}" if faults else f"ok     {command}")
        yield not faults


def main() -> None:
    # Exiting, unlike the default action, stops the cluster.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    readme = shell_blocks("README.md")
    readme.remove(TEST_BLOCK)
    results: list[bool] = []
    unstated = set(RESULTS)
    for start, *blocks in [readme, shell_blocks("docs/getting-started.md")]:
        commands = [command for block in blocks for command in block]
        unstated -= {command.partition(" # ")[2] for command in commands}
        print("--", "; ".join(start), flush=True)
        with first_terminal(start) as environment:
            results += second_terminal(commands, environment)
    print(f"pages: {results.count(True)} passed, {results.count(False)} failed")
    sys.exit(f"no page states {sorted(unstated)}" if unstated else not all(results))


if __name__ == "__main__":
    main()
