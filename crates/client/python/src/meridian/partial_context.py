"""Reports that a write could not remove everything that its context covers."""

from dataclasses import dataclass
from urllib.parse import unquote, unquote_to_bytes

from meridian._reports import parts_of


@dataclass(frozen=True)
class PartialContext:
    """A write was applied, but its context covered only part of a final fold.

    Readers still get data that it was to remove, so read the key and write it again.
    """

    table: str
    key: bytes
    """The first affected key, or the partition key of an item, cut to 400 bytes."""
    keys: int = 1
    """The number of affected keys and items in the request."""


class PartialContextWarning(UserWarning):
    """Issued after a write whose context covered only part of a final fold."""

    def __init__(self, report: PartialContext) -> None:
        # Python remembers each distinct text, so it must not vary with the data.
        super().__init__(f"a context in {report.table} covers only part of a final fold")
        self.report = report


def _partial_context(header: str) -> PartialContext:
    """Decodes the metadata field `meridian-partial-context`."""
    parts = parts_of(header)
    table, key = parts.get("table", ""), parts.get("key", "")
    return PartialContext(unquote(table), unquote_to_bytes(key), int(parts.get("keys", "1")))
