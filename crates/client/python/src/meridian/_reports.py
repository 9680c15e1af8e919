"""Reads and passes on the reports that accompany a response."""

import inspect
import warnings


def parts_of(header: str) -> dict[str, str]:
    """Splits `name=value; name=value`. The values stay percent-encoded."""
    return dict(part.partition("=")[::2] for part in header.split("; "))


def warn(warning: UserWarning) -> None:
    """Attributes the warning to the first caller outside this package."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("meridian."):
        frame, level = frame.f_back, level + 1
    warnings.warn(warning, stacklevel=level)
