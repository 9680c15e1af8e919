"""Reports that a table's merge function failed on a read."""

from dataclasses import dataclass
from urllib.parse import unquote, unquote_to_bytes

from meridian._reports import parts_of


@dataclass(frozen=True)
class MergeFault:
    """A read returned the table's fallback: the siblings, or the last written one."""

    function: str
    reason: str
    key: bytes
    """The first affected key, cut to 400 bytes."""
    keys: int = 1
    """The number of affected keys in the response."""


class MergeFaultWarning(UserWarning):
    """Issued by a read when the table's merge function has failed."""

    def __init__(self, fault: MergeFault) -> None:
        # Python remembers each distinct text, so it must not vary with the data.
        super().__init__(f"merge function `{fault.function}` failed; the read returns the fallback")
        self.fault = fault


def _parse(header: str) -> MergeFault:
    """Decodes the metadata field `meridian-merge-fault`."""
    parts = parts_of(header)
    function, reason, key = (parts.get(name, "") for name in ("function", "reason", "key"))
    keys = int(parts.get("keys", "1"))
    return MergeFault(unquote(function), unquote(reason), unquote_to_bytes(key), keys)
