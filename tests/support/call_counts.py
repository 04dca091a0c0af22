"""Function call counting: a measure of cost that does not depend on the machine or its load."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def count_calls() -> Iterator[list[int]]:
    """Count the function calls in the current thread, including calls to C functions."""
    calls, before = [0], sys.getprofile()

    def record_call(_frame: object, event: str, _argument: object) -> None:
        calls[0] += event in {"call", "c_call"}

    sys.setprofile(record_call)
    try:
        yield calls
    finally:
        sys.setprofile(before)
