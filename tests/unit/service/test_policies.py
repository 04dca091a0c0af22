"""Tests for parsing and evaluating maintenance windows and gates."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.cli.options.common import parse_gate_options, read_window_options
from shardlift.errors import UsageError
from shardlift.model import BreachAction, Gates, Observation, Policy, Window, get_next_window_start, is_window_open
from shardlift.planning.gates import check_gates, report_unknown_gates
from shardlift.server.native.schemas.requests import GatesBody, PolicyBody
from shardlift.service.tasks.policies import parse_policy
from shardlift.store.codec import decode_policy, encode_policy
from tests.support.clusters.observations import NAMES, make_observed_node
from tests.support.clusters.observations import make_observation as healthy

MONDAY = datetime(2026, 1, 5, tzinfo=UTC)


def make_time(day: int, hour: int, minute: int = 0) -> datetime:
    return MONDAY + timedelta(days=day, hours=hour, minutes=minute)


@pytest.mark.parametrize(
    ("text", "opens", "closed"),
    [
        (
            "mon-fri 01:00-05:00",
            [make_time(0, 1), make_time(4, 4, 59)],
            [make_time(0, 0, 59), make_time(0, 5), make_time(5, 2), make_time(6, 2)],
        ),
        (
            "sat,sun 22:00-04:00",
            [make_time(5, 22), make_time(6, 3), make_time(7, 3, 59)],
            [make_time(5, 21), make_time(6, 4), make_time(7, 4), make_time(7, 22)],
        ),
        (
            "fri-mon 10:00-11:00",
            [make_time(4, 10), make_time(5, 10), make_time(6, 10), make_time(7, 10)],
            [make_time(1, 10), make_time(3, 10)],
        ),
        ("01:00-02:00 +02:00", [make_time(0, 23), make_time(3, 23, 59)], [make_time(0, 1), make_time(1, 0)]),
        ("daily 01:00-02:00 -03:30", [make_time(0, 4, 30)], [make_time(0, 1, 30), make_time(0, 5, 30)]),
        # Berlin is UTC+1 in winter and UTC+2 in summer.
        (
            "mon 01:00-05:00 Europe/Berlin",
            [make_time(0, 0), make_time(0, 3, 59), make_time(26 * 7, 2, 59)],
            [make_time(0, 4), make_time(26 * 7, 3)],
        ),
        ("wed 00:00-24:00", [make_time(2, 0), make_time(2, 23, 59)], [make_time(1, 23, 59), make_time(3, 0)]),
        ("wed 09:00-09:00", [make_time(2, 9), make_time(3, 8, 59)], [make_time(2, 8, 59), make_time(3, 9)]),
    ],
)
def test_window_is_open_only_during_its_hours(text: str, opens: list[datetime], closed: list[datetime]) -> None:
    windows = (Window.parse(text),)
    assert Window.parse(str(windows[0])) == windows[0]
    for moment in opens:
        assert is_window_open(windows, moment), moment
        assert get_next_window_start(windows, moment) == moment
    for moment in closed:
        assert not is_window_open(windows, moment), moment
        assert get_next_window_start(windows, moment) > moment


def test_next_maintenance_window_start_is_earliest_of_all_windows() -> None:
    assert is_window_open((), MONDAY)
    assert get_next_window_start((), MONDAY) == MONDAY
    windows = tuple(Window.parse(text) for text in ("thu 03:00-04:00", "tue 05:00-06:00 -01:00"))
    assert get_next_window_start(windows, MONDAY) == make_time(1, 6)


def test_windows_handle_daylight_saving_transitions() -> None:
    """In Berlin, the hour from 02:00 to 03:00 is skipped on March 29, 2026, and occurs twice on October 25."""
    skipped = (Window.parse("sun 02:00-03:00 Europe/Berlin"),)
    assert get_next_window_start(skipped, datetime(2026, 3, 28, tzinfo=UTC)) == datetime(2026, 4, 5, tzinfo=UTC)
    spanning = (Window.parse("sun 01:30-04:00 Europe/Berlin"),)
    assert get_next_window_start(spanning, datetime(2026, 3, 29, tzinfo=UTC)) == datetime(
        2026, 3, 29, 0, 30, tzinfo=UTC
    )
    assert is_window_open(spanning, datetime(2026, 3, 29, 1, 59, tzinfo=UTC))
    assert not is_window_open(spanning, datetime(2026, 3, 29, 2, 0, tzinfo=UTC))
    assert is_window_open(spanning, datetime(2026, 10, 25, 2, 59, tzinfo=UTC))


@pytest.mark.slow
@given(
    days=st.frozensets(st.integers(0, 6), min_size=1),
    begin=st.integers(0, 1439),
    end=st.integers(0, 1440),
    minutes=st.integers(0, 14 * 1440),
    zone=st.sampled_from(["UTC", "+05:45", "America/New_York", "Pacific/Auckland"]),
)
def test_window_is_open_at_next_opening_time(
    days: frozenset[int], begin: int, end: int, minutes: int, zone: str
) -> None:
    window = Window(days, begin, end, zone)
    now = datetime(2026, 3, 1, tzinfo=UTC) + timedelta(minutes=minutes)
    opens = get_next_window_start((window,), now)
    assert opens >= now
    assert is_window_open((window,), opens)
    assert is_window_open((window,), now) is (opens == now)
    assert Window.parse(str(window)) == window


def test_invalid_window_is_rejected() -> None:
    with pytest.raises(UsageError, match="'xyz'") as refused:
        parse_policy(False, {}, ["xyz 01:00-02:00"])
    assert (refused.value.field, refused.value.value) == ("window", "xyz 01:00-02:00")
    assert "mon-fri" in (refused.value.remedy or "")


def test_policy_round_trips_through_json() -> None:
    gates = ["search_latency_ms=200", "rejections=0", "heap_percent=85,5%", "on_breach=pause", "wait_timeout_s=60"]
    policy = parse_policy(True, parse_gate_options(gates), ["mon-fri 01:00-05:00 Europe/Berlin"])
    assert policy.gates == Gates(
        search_latency_ms=200, rejections=0, heap_percent=85.5, on_breach=BreachAction.PAUSE, wait_timeout_s=60
    )
    for candidate in (policy, Policy(), Policy(gates=Gates(disk_percent=1))):
        assert decode_policy(encode_policy(candidate)) == candidate
    assert decode_policy({}) == Policy(), "a task of an older release has no policy"


@pytest.mark.parametrize(
    ("word", "field"),
    [
        ("search_latency_ms", "--gate"),
        ("load=3", "gate"),
        ("on_breach=wait", "gate"),
        ("heap_percent=101", "heap_percent"),
        ("heap_percent=-1", "heap_percent"),
        ("disk_percent=nan", "disk_percent"),
        ("write_latency_ms=inf", "write_latency_ms"),
        ("rejections=1.5", "rejections"),
        ("search_latency_ms=fast", "search_latency_ms"),
    ],
)
def test_invalid_gate_is_rejected(word: str, field: str) -> None:
    with pytest.raises(UsageError) as refused:
        parse_policy(False, parse_gate_options([word]), [])
    assert refused.value.field == field
    assert refused.value.remedy


@pytest.mark.parametrize(
    "typed",
    [
        "heap_percent=85,5,search_latency_ms=200",
        "Heap-Percent = 85,5 %; SEARCH_LATENCY_MS = 200",
        "heap<=85.5% search-latency=0.2s",
    ],
)
def test_alternative_gate_syntax_is_echoed_in_canonical_form(typed: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert parse_policy(False, parse_gate_options([typed]), []).gates == Gates(heap_percent=85.5, search_latency_ms=200)
    assert capsys.readouterr().err == "gates: heap_percent=85.5, search_latency_ms=200\n"


def test_api_gate_names_ignore_case_and_separators() -> None:
    body = PolicyBody.model_validate({"gates": {"Heap-Percent": "85%", "on-breach": "PAUSE"}})
    assert body.gates == GatesBody(heap_percent=85, on_breach="pause")


def test_alternative_window_syntax_is_echoed_in_canonical_form(capsys: pytest.CaptureFixture[str]) -> None:
    read_window_options(["sat 22:00-24:00 UTC", "Fri 10pm-midnight Europe/Berlin"])
    (notice,) = capsys.readouterr().err.splitlines()
    assert notice.endswith(" fri 22:00-24:00 Europe/Berlin")


def test_duplicate_gate_and_unknown_breach_action_are_rejected(wording) -> None:
    with pytest.raises(UsageError) as duplicate:
        parse_gate_options(["rejections=1", "rejections=2"])
    assert duplicate.value.message == wording
    with pytest.raises(UsageError) as unknown:
        parse_policy(False, {"rejections": 1, "on_breach": "ignore"}, [])
    assert unknown.value.message == wording


A, B = NAMES[:2]
COUNTERS = {"search_total": 100, "search_time_ms": 1000, "write_total": 50, "write_time_ms": 100, "rejected_total": 7}


def make_observation(*changes: dict[str, object], names: tuple[str, ...] = (A, B)) -> Observation:
    padded = (*changes, *({} for _ in names))
    nodes = [
        make_observed_node(
            name, heap_used_percent=40, disk_total_bytes=100, disk_available_bytes=60, **COUNTERS, **overrides
        )
        for name, overrides in zip(names, padded, strict=False)
    ]
    return healthy(nodes=tuple(nodes))


@pytest.mark.parametrize(
    ("gates", "change", "rules"),
    [
        (Gates(search_latency_ms=20), {"search_total": 110, "search_time_ms": 1200}, []),
        (Gates(search_latency_ms=19), {"search_total": 110, "search_time_ms": 1200}, ["gate_search_latency"]),
        (Gates(search_latency_ms=0), {}, []),  # no searches ran
        (Gates(search_latency_ms=5), {"search_total": 3, "search_time_ms": 9000}, []),  # the node restarted
        (Gates(search_latency_ms=5), {"search_total": None}, ["gate_search_latency"]),
        (Gates(write_latency_ms=1), {"write_total": 51, "write_time_ms": 102}, ["gate_write_latency"]),
        (Gates(write_latency_ms=2), {"write_total": 51, "write_time_ms": 102}, []),
        (Gates(rejections=0), {"rejected_total": 8}, ["gate_rejections"]),
        (Gates(rejections=1), {"rejected_total": 8}, []),
        (Gates(rejections=0), {"rejected_total": 0}, []),
        (Gates(heap_percent=85), {"heap_used_percent": 86}, ["gate_heap"]),
        (Gates(heap_percent=85), {"heap_used_percent": None}, ["gate_heap"]),
        (Gates(disk_percent=80), {"disk_available_bytes": 19}, ["gate_disk"]),
        (Gates(disk_percent=80), {"disk_available_bytes": 20}, []),
        (Gates(disk_percent=80), {"disk_total_bytes": None}, ["gate_disk"]),
        (Gates(), {"heap_used_percent": 100}, []),
    ],
)
def test_gate_closes_if_node_statistics_exceed_its_threshold(
    gates: Gates, change: dict[str, object], rules: list[str]
) -> None:
    now = make_observation()
    changed = replace(now, nodes=(replace(now.nodes[0], **change), *now.nodes[1:]))
    findings = check_gates(make_observation(), changed, gates)
    assert [finding.rule for finding in findings] == rules
    assert all(finding.subject == A and finding.evidence and finding.remedy for finding in findings)


def test_latency_and_rejected_request_gates_skip_newly_joined_node() -> None:
    gates = Gates(search_latency_ms=0, rejections=0, heap_percent=30)
    findings = check_gates(make_observation(names=(A,)), make_observation(names=(A, B)), gates)
    assert [(finding.rule, finding.subject) for finding in findings] == [("gate_heap", A), ("gate_heap", B)]


def test_all_gates_close_if_cluster_is_unreachable() -> None:
    findings = report_unknown_gates(Gates(rejections=0, disk_percent=90), "no elected master")
    assert [finding.rule for finding in findings] == ["gate_rejections", "gate_disk"]
    assert all("no elected master" in finding.evidence for finding in findings)
