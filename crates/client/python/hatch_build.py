"""Generates the protobuf modules during a build, so that they always match the contracts."""

import re
import shutil
from pathlib import Path
from typing import Any

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class ProtobufHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        contracts, source = Path(self.root, "proto"), Path(self.root, "src")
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
