"""The `wording` fixture, which compares a message with its snapshot.

`assert error.message == wording` keeps the English in `__snapshots__`, so rewording a message changes no test code.
Values that differ between runs are replaced with placeholders. Assert on them separately if they matter.
"""

import re
import tempfile

import pytest
from syrupy.extensions.amber import AmberSnapshotExtension

_TEMP_DIR = rf"(?:{re.escape(tempfile.gettempdir())}|/dev/shm)"
_PLACEHOLDERS = {
    rf"{_TEMP_DIR}/pytest-of-[^/]+/pytest-\d+(?:/popen-gw\d+)?/[\w-]+": "<tmp>",
    rf"{_TEMP_DIR}/shardlift-[\w-]+": "<state-dir>",
    r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b": "<id>",
    r"\b(?:[0-9a-f]{16}){1,2}\b": "<id>",
    r"\btest_\d+\b": "<database>",
    r"(?<=before-)\d{8}-\d{6}(?:-\d+)?\b": "<time>",
    r"(?<=127\.0\.0\.1:)\d{5}\b": "<port>",
    r"(?<=localhost:)\d{5}\b": "<port>",
    r"\b\d{4}-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?": "<time>",
    r"\b\d\d:\d\d(?::\d\d)?(?= UTC)": "<time>",
}
_DATABASES = ("sqlite", "postgresql")


def _mask_variable_values(data):
    if isinstance(data, list | tuple):
        return [_mask_variable_values(item) for item in data]
    if not isinstance(data, str):
        return data
    text = "".join(data)  # a plain string, also for subclasses such as Remedy
    for pattern, placeholder in _PLACEHOLDERS.items():
        text = re.sub(pattern, placeholder, text)
    return text


class WordingSnapshots(AmberSnapshotExtension):
    """Snapshots of strings, or of lists of strings, that are the same in every run."""

    def serialize(self, data, **options):
        return super().serialize(_mask_variable_values(data), **options)

    @classmethod
    def get_snapshot_name(cls, *, test_location, index=0):
        """Use one snapshot for both databases, because only `--postgresql` adds the database to a test's ID."""
        name = super().get_snapshot_name(test_location=test_location, index=index)
        callspec = getattr(test_location.item, "callspec", None)
        if callspec is None or "on_database" not in callspec.params:
            return name
        parameters = "-".join(part for part in callspec.id.split("-") if part not in _DATABASES)
        return name.replace(f"[{callspec.id}]", f"[{parameters}]" if parameters else "", 1)


@pytest.fixture
def wording(snapshot):
    return snapshot.use_extension(WordingSnapshots)
