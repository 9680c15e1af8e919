"""The contents of the installed package."""

import importlib
from pathlib import Path

import pytest

CONTRACTS = (Path(__file__).parents[1] / "proto" / "client-files.txt").read_text().split()


@pytest.mark.parametrize("contract", CONTRACTS)
def test_every_client_contract_has_a_module(contract: str) -> None:
    module = importlib.import_module(f"meridian.v1.{Path(contract).stem}_pb2")
    assert module.DESCRIPTOR.name == contract
