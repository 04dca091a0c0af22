"""The CLI's response types and the API revision are current."""

import pytest

from shardlift.api_revision import API_REVISION
from tools.response_types import STUB_FILE, compute_api_digest, format_stub

pytestmark = pytest.mark.slow


def test_response_types_are_up_to_date() -> None:
    assert STUB_FILE.read_text("utf-8") == format_stub(), "run `make docs`"


def test_api_revision_changes_with_the_api() -> None:
    recorded = (7, "f8d859bb3f51")
    assert (API_REVISION, compute_api_digest()) == recorded, "raise API_REVISION, then record both values here"
