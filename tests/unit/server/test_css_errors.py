"""Tests for mapping errors to CSS error codes and HTTP responses."""

import pytest

from shardlift.errors import (
    BusyError,
    DriverError,
    EngineError,
    FencedError,
    NotFoundError,
    RefusedError,
    ShardliftError,
    UsageError,
)
from shardlift.model import Finding, Severity
from shardlift.server.errors import ApiError, ErrorSpec, quote_client_value, to_css_error, to_native_error


def make_finding(rule: str, severity: Severity = Severity.BLOCK) -> Finding:
    return Finding(rule, severity, "index-a", "no replica", "1 copy on esn-1", "Add a replica.")


def make_refused_error(*rules: str) -> RefusedError:
    return RefusedError("refused", tuple(make_finding(rule) for rule in rules))


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (UsageError("bad", remedy="say better"), 400, "CSS.0001"),
        (BusyError("held by task 1"), 409, "CSS.0011"),
        (FencedError("gone"), 409, "CSS.0011"),
        (NotFoundError("no such"), 403, "CSS.0015"),
        (EngineError("connection refused", status=None), 400, "CSS.0078"),
        (RefusedError("not now"), 400, "CSS.0078"),
        (make_refused_error("data_nodes_minimum", "disk_room"), 400, "CSS.0074"),
        (make_refused_error("disk_room", "indices_backed_up"), 400, "CSS.0083"),
        (make_refused_error("data_nodes_minimum", "nodes_present"), 412, "CSS.0078"),
        (make_refused_error("cluster_healthy"), 412, "CSS.0078"),
        (make_refused_error("version_hop_allowed"), 412, "CSS.0078"),
        (DriverError("disk full"), 500, "CSS.0005"),
        (ShardliftError("else"), 500, "CSS.0005"),
    ],
)
def test_errors_map_to_css_status_and_code(error: ShardliftError, status: int, code: str) -> None:
    api_error = to_css_error(error)
    assert (api_error.spec.status, api_error.spec.code) == (status, code)


def test_error_body_has_all_four_keys() -> None:
    body = ApiError(ErrorSpec(400, "CSS.0001", "Incorrect parameters."), "limit: must be less.").to_dict()
    text = "Incorrect parameters. limit: must be less."
    assert body == {
        "error_code": "CSS.0001",
        "error_msg": text,
        "errCode": "CSS.0001",
        "externalMessage": f"CSS.0001 : {text}",
    }


def test_error_detail_includes_all_blocking_findings() -> None:
    error = RefusedError(
        "refused", (make_finding("disk_room"), make_finding("load_low", Severity.WARN), make_finding("copies_fit"))
    )
    assert to_css_error(error).detail == (
        "disk_room: index-a: no replica (1 copy on esn-1). Add a replica. "
        "copies_fit: index-a: no replica (1 copy on esn-1). Add a replica."
    )


def test_finding_that_determines_error_code_is_listed_first() -> None:
    assert to_css_error(make_refused_error("disk_room", "indices_backed_up")).detail.startswith(
        "indices_backed_up: index-a"
    )


def test_message_and_remedy_are_formatted_as_sentences() -> None:
    assert to_css_error(UsageError("no such zone", remedy="name one")).detail == "no such zone. Name one."
    assert to_css_error(UsageError("batch_size: too big.")).detail == "batch_size: too big."


def test_not_found_error_hides_details() -> None:
    assert (
        to_css_error(NotFoundError("cluster 7 of project 9")).to_dict()
        == to_css_error(NotFoundError("other")).to_dict()
    )


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (UsageError("bad"), 400),
        (NotFoundError("no such"), 404),
        (BusyError("held"), 409),
        (make_refused_error("disk_room"), 412),
        (EngineError("connection refused"), 502),
        (DriverError("disk full"), 502),
        (ShardliftError("else"), 500),
    ],
)
def test_errors_map_to_native_api_status(error: ShardliftError, status: int) -> None:
    api_error = to_native_error(error)
    assert api_error.spec.status == status
    assert api_error.to_dict()["error"] == error.code
    assert set(api_error.to_dict()) >= {"error_code", "error_msg", "errCode", "externalMessage", "message"}


def test_native_error_includes_structured_findings() -> None:
    body = to_native_error(make_refused_error("disk_room")).to_dict()
    assert body["findings"] == [make_finding("disk_room").as_dict(commands=False)]


@pytest.mark.parametrize("value", ["a\nb", "\ud800", {"k": ["é"]}, b"raw", "x" * 9000, float("nan")])
def test_value_in_error_is_rendered_as_short_ascii_line(value: object) -> None:
    text = quote_client_value(value)
    assert text.isascii()
    assert "\n" not in text
    assert len(text) < 300
