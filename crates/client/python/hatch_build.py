"""Generates the protobuf modules and the blocking client, so that they match their sources."""

import re
import shutil
from pathlib import Path
from typing import Any

import unasync
from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def generate_blocking_client(package: Path) -> None:
    """Copies `aio` to `_sync` without `async` and `await`, and with blocking I/O."""
    source, target = package / "aio", package / "_sync"
    shutil.rmtree(target, ignore_errors=True)
    rule = unasync.Rule(f"{source}/", f"{target}/", {"aio": "_sync", "_async_io": "_blocking_io"})
    unasync.unasync_files([str(it) for it in source.glob("*.py")], [rule])
    (target / "__init__.py").write_text('"""Generated from `meridian.aio`. Do not edit."""\n')


class GenerateHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        contracts, source = Path(self.root, "proto"), Path(self.root, "src")
        generate_blocking_client(source / "meridian")
        package = source / "meridian" / "v1"
        shutil.rmtree(package, ignore_errors=True)
        listing = contracts / "client-files.txt"
        if not listing.is_file():
            raise FileNotFoundError(f"{contracts} has no contracts; install from a full checkout")
        files = [contracts / name for name in listing.read_text().split()]
        flags = [f"-I{contracts}", f"--python_out={source}", f"--pyi_out={source}"]
        if protoc.main(["protoc", *flags, *map(str, files)]) != 0:
            raise RuntimeError("protoc failed")
        (package / "__init__.py").write_text('"""The generated protobuf messages."""\n')

        # Generated code refuses to load with an older runtime.
        header = (package / "client_pb2.py").read_text()
        found = re.search(r"Protobuf Python Version: ([\d.]+)", header)
        if found is None:
            raise RuntimeError("the generated code does not name its protobuf version")
        build_data["dependencies"].append(f"protobuf>={found[1]}")
