"""Tests that the recovery rate limit stays within bounds and never increases while the load is unknown."""

from collections.abc import Mapping
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.model import Gates, ObservedNode
from shardlift.planning.estimates.recovery_rate import (
    LoadLevel,
    assess_load,
    compute_next_recovery_limit,
    find_base_recovery_limit,
    format_recovery_limit,
    parse_recovery_limit,
)
from tests.support.clusters.observations import NAMES, make_observed_node

MIB = 2**20
BASE = 40 * MIB
LOADS = st.sampled_from(list(LoadLevel))
IDLE = {"heap_used_percent": 40, "rejected_total": 0, "search_total": 0, "search_time_ms": 0}


def make_nodes(**odd: object) -> tuple[ObservedNode, ...]:
    """Return three idle nodes. Keyword arguments override the attributes of the last node."""
    idle = tuple(make_observed_node(name, **IDLE) for name in NAMES)
    return (*idle[:-1], replace(idle[-1], **odd))  # type: ignore[arg-type]


def compute_load_level(before: tuple[ObservedNode, ...], now: tuple[ObservedNode, ...], **gates: float) -> LoadLevel:
    return assess_load(before, now, Gates(**gates)).load  # type: ignore[arg-type]


@given(st.integers(1, 2**50), st.integers(1, 100), st.lists(LOADS, max_size=40))
def test_recovery_limit_stays_within_bounds(base: int, factor: int, loads: list[LoadLevel]) -> None:
    current = base
    for load in loads:
        before, current = current, compute_next_recovery_limit(base, current, load, factor)
        assert base <= current <= base * factor
        assert current <= 2 * before
        if load is not LoadLevel.CALM:
            assert current <= before
        if load is LoadLevel.FAIR:
            assert current == before
        if load is LoadLevel.ALARM:
            assert current == base


@given(st.integers(1, 2**50), st.integers(1, 100), st.integers(0, 2**60))
def test_out_of_range_recovery_limit_is_clamped(base: int, factor: int, present: int) -> None:
    """The current limit can be out of range because the operator lowered the factor."""
    assert all(base <= compute_next_recovery_limit(base, present, load, factor) <= base * factor for load in LoadLevel)


@given(st.integers(1, 2**50), st.integers(1, 100))
def test_recovery_limit_rises_when_idle_and_falls_under_load(base: int, factor: int) -> None:
    current = base
    for _ in range(7):
        current = compute_next_recovery_limit(base, current, LoadLevel.CALM, factor)
    assert current == base * factor
    for _ in range(7):
        current = compute_next_recovery_limit(base, current, LoadLevel.BUSY, factor)
    assert current == base


@pytest.mark.parametrize(
    ("odd", "load"),
    [
        ({}, LoadLevel.CALM),
        ({"load_1m": 0.7}, LoadLevel.CALM),
        ({"load_1m": 0.8}, LoadLevel.FAIR),  # each node has two processors
        ({"load_1m": 1.6}, LoadLevel.BUSY),
        ({"load_1m": None}, LoadLevel.ALARM),
        ({"processors": None}, LoadLevel.ALARM),
        ({"cpu_percent": 45}, LoadLevel.FAIR),
        ({"cpu_percent": 90}, LoadLevel.BUSY),
        ({"heap_used_percent": 74}, LoadLevel.CALM),
        ({"heap_used_percent": 75}, LoadLevel.FAIR),
        ({"heap_used_percent": 85}, LoadLevel.BUSY),
        ({"heap_used_percent": None}, LoadLevel.ALARM),
        ({"search_queue": 1000}, LoadLevel.BUSY),
        ({"write_queue": 100}, LoadLevel.FAIR),
        ({"rejected_total": 1}, LoadLevel.BUSY),
        ({"rejected_total": None}, LoadLevel.ALARM),
        ({"name": "a-1-new"}, LoadLevel.FAIR),
        ({"load_1m": 9.0, "cpu_percent": None}, LoadLevel.ALARM),
    ],
)
def test_busiest_node_determines_load_level(odd: dict[str, object], load: LoadLevel) -> None:
    assert compute_load_level(make_nodes(), make_nodes(**odd)) is load


def test_single_load_sample_can_lower_recovery_limit_but_not_raise_it() -> None:
    assert compute_load_level((), make_nodes()) is LoadLevel.FAIR
    assert compute_load_level(make_nodes(), ()) is LoadLevel.ALARM
    assert compute_load_level((), make_nodes(cpu_percent=99)) is LoadLevel.BUSY


def test_counter_reset_after_node_restart_is_ignored() -> None:
    assert compute_load_level(make_nodes(rejected_total=7), make_nodes(rejected_total=0)) is LoadLevel.CALM


@pytest.mark.parametrize(
    ("latency_ms", "load"),
    [(30, LoadLevel.CALM), (45, LoadLevel.FAIR), (50, LoadLevel.FAIR), (51, LoadLevel.ALARM), (None, LoadLevel.ALARM)],
)
def test_latency_affects_load_level_only_if_gate_is_set(latency_ms: int | None, load: LoadLevel) -> None:
    now = make_nodes(search_total=10, search_time_ms=None if latency_ms is None else 10 * latency_ms)
    assert compute_load_level(make_nodes(), now, search_latency_ms=50) is load
    assert compute_load_level(make_nodes(), now) is LoadLevel.CALM, "without a gate, latencies are ignored"


def test_heap_usage_and_rejected_request_gates_affect_load_level() -> None:
    assert compute_load_level(make_nodes(), make_nodes(heap_used_percent=60), heap_percent=55) is LoadLevel.ALARM
    assert compute_load_level(make_nodes(), make_nodes(rejected_total=3), rejections=2) is LoadLevel.ALARM
    assert compute_load_level(make_nodes(), make_nodes(), disk_percent=5) is LoadLevel.CALM, (
        "a lower limit does not help a full disk"
    )


METRICS = {
    "load_1m": st.none() | st.floats(0, 9),
    "processors": st.none() | st.integers(1, 8),
    "cpu_percent": st.none() | st.integers(0, 100),
    "heap_used_percent": st.none() | st.integers(0, 100),
    "search_queue": st.none() | st.integers(0, 2000),
    "write_queue": st.none() | st.integers(0, 400),
    "rejected_total": st.none() | st.integers(0, 9),
}


@pytest.mark.slow
@given(st.fixed_dictionaries(METRICS), st.sampled_from(sorted(METRICS)))
def test_missing_metric_is_treated_as_overload(figures: dict[str, object], lost: str) -> None:
    now = make_nodes(**figures)
    load = compute_load_level(make_nodes(), now)
    assert (load is LoadLevel.ALARM) == (None in figures.values())
    assert compute_load_level(make_nodes(), make_nodes(**{**figures, lost: None})) is LoadLevel.ALARM
    assert bool(assess_load(make_nodes(), now, Gates()).reason) == (load is not LoadLevel.CALM)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("40mb", BASE),
        ("40MB", BASE),
        ("40m", BASE),
        ("1.5gb", 1536 * MIB),
        ("41943040b", BASE),
        ("0b", None),
        ("0", None),
        ("-1", None),
        ("-1b", None),
        ("", None),
        ("much", None),
        ("40 mb", None),
        ("9zz", None),
    ],
)
def test_engine_byte_sizes_are_parsed(text: str, size: int | None) -> None:
    assert parse_recovery_limit(text) == size


@given(st.integers(1, 2**49))
def test_recovery_limit_round_trips_and_is_not_formatted_in_kb_or_mb(size: int) -> None:
    assert parse_recovery_limit(format_recovery_limit(size)) == size
    assert format_recovery_limit(size) not in {f"{size // MIB}mb", f"{size // 1024}kb"}


def make_uniform_limits(text: str | None) -> dict[str, str | None]:
    return dict.fromkeys(NAMES, text)


@pytest.mark.parametrize(
    ("chosen", "configured", "default", "base"),
    [
        ("20mb", make_uniform_limits("10mb"), "40mb", 20 * MIB),
        (None, make_uniform_limits(None), "40mb", BASE),
        (None, make_uniform_limits("10mb"), "10mb", 10 * MIB),
        (None, {**make_uniform_limits(None), NAMES[0]: "10mb"}, "40mb", None),  # one node has its own limit
        (None, {**make_uniform_limits("10mb"), NAMES[0]: "90mb"}, "10mb", None),
        (None, {NAMES[0]: None}, "40mb", None),  # the limits of some nodes are unknown
        (None, make_uniform_limits(None), None, None),
        ("-1", {}, "40mb", None),
        ("0", {}, "40mb", None),
        (None, make_uniform_limits("-1"), "-1", None),
    ],
)
def test_base_recovery_limit_is_known_only_if_all_nodes_have_same_limit(
    chosen: str | None, configured: Mapping[str, str | None], default: str | None, base: int | None
) -> None:
    assert find_base_recovery_limit(chosen, configured, default, make_nodes()) == base


def test_cold_and_frozen_nodes_keep_their_default_recovery_limit() -> None:
    cold = make_nodes(roles=frozenset({"data_cold", "data_frozen"}))
    assert find_base_recovery_limit(None, make_uniform_limits(None), "40mb", cold) is None
    assert find_base_recovery_limit("40mb", make_uniform_limits(None), None, cold) == BASE
    both = make_nodes(roles=frozenset({"data_cold", "data_hot"}))
    assert find_base_recovery_limit(None, make_uniform_limits(None), "40mb", both) == BASE
