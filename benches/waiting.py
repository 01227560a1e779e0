"""Waits for conditions with a deadline."""

import time
from collections.abc import Iterator


def pauses(timeout: float) -> Iterator[float]:
    """Yields the seconds to sleep after each attempt, until `timeout` seconds have passed."""
    start = time.monotonic()
    while (waited := time.monotonic() - start) < timeout:
        yield min(max(waited / 20, 0.02), 0.1)
