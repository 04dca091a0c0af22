"""Tests that the recovery rate limit stays within bounds and never increases while the load is unknown."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.model import Gates, NodeSeen
from shardlift.planning.estimates.recovery_rate import (
    Load,
    base_limit_bytes,
    judge_load,
    limit_bytes,
    limit_text,
    next_limit_bytes,
)
from tests.support.clusters.observations import NAMES, member

MIB = 2**20
BASE = 40 * MIB
LOADS = st.sampled_from(list(Load))
IDLE = {"heap_used_percent": 40, "rejected_total": 0, "search_total": 0, "search_time_ms": 0}


def nodes(**odd: object) -> tuple[NodeSeen, ...]:
    """Return three idle nodes. Keyword arguments override the attributes of the last node."""
    idle = tuple(member(name, **IDLE) for name in NAMES)
    return (*idle[:-1], replace(idle[-1], **odd))  # type: ignore[arg-type]


def judged(before: tuple[NodeSeen, ...], now: tuple[NodeSeen, ...], **gates: float) -> Load:
    return judge_load(before, now, Gates(**gates)).load  # type: ignore[arg-type]


@given(st.integers(1, 2**50), st.integers(1, 100), st.lists(LOADS, max_size=40))
def test_the_limit_stays_within_its_bounds(base: int, factor: int, loads: list[Load]) -> None:
    present = base
    for load in loads:
        before, present = present, next_limit_bytes(base, present, load, factor)
        assert base <= present <= base * factor
        assert present <= 2 * before
        if load is not Load.CALM:
            assert present <= before
        if load is Load.FAIR:
            assert present == before
        if load is Load.ALARM:
            assert present == base


@given(st.integers(1, 2**50), st.integers(1, 100), st.integers(0, 2**60))
def test_the_limit_returns_to_its_bounds(base: int, factor: int, present: int) -> None:
    """The current limit can be out of range because the operator lowered the factor."""
    assert all(base <= next_limit_bytes(base, present, load, factor) <= base * factor for load in Load)


@given(st.integers(1, 2**50), st.integers(1, 100))
def test_idle_nodes_raise_the_limit_to_its_maximum_and_load_lowers_it(base: int, factor: int) -> None:
    present = base
    for _ in range(7):
        present = next_limit_bytes(base, present, Load.CALM, factor)
    assert present == base * factor
    for _ in range(7):
        present = next_limit_bytes(base, present, Load.BUSY, factor)
    assert present == base


@pytest.mark.parametrize(
    ("odd", "load"),
    [
        ({}, Load.CALM),
        ({"load_1m": 0.7}, Load.CALM),
        ({"load_1m": 0.8}, Load.FAIR),  # each node has two processors
        ({"load_1m": 1.6}, Load.BUSY),
        ({"load_1m": None}, Load.ALARM),
        ({"processors": None}, Load.ALARM),
        ({"cpu_percent": 45}, Load.FAIR),
        ({"cpu_percent": 90}, Load.BUSY),
        ({"heap_used_percent": 74}, Load.CALM),
        ({"heap_used_percent": 75}, Load.FAIR),
        ({"heap_used_percent": 85}, Load.BUSY),
        ({"heap_used_percent": None}, Load.ALARM),
        ({"search_queue": 1000}, Load.BUSY),
        ({"write_queue": 100}, Load.FAIR),
        ({"rejected_total": 1}, Load.BUSY),
        ({"rejected_total": None}, Load.ALARM),
        ({"name": "a-1-new"}, Load.FAIR),
        ({"load_1m": 9.0, "cpu_percent": None}, Load.ALARM),
    ],
)
def test_the_busiest_node_decides(odd: dict[str, object], load: Load) -> None:
    assert judged(nodes(), nodes(**odd)) is load


def test_one_reading_can_lower_the_limit_but_not_raise_it() -> None:
    assert judged((), nodes()) is Load.FAIR
    assert judged(nodes(), ()) is Load.ALARM
    assert judged((), nodes(cpu_percent=99)) is Load.BUSY


def test_the_counters_of_a_restarted_node_do_not_count() -> None:
    assert judged(nodes(rejected_total=7), nodes(rejected_total=0)) is Load.CALM


@pytest.mark.parametrize(
    ("latency_ms", "load"), [(30, Load.CALM), (45, Load.FAIR), (50, Load.FAIR), (51, Load.ALARM), (None, Load.ALARM)]
)
def test_the_gates_of_the_task_decide_about_latencies(latency_ms: int | None, load: Load) -> None:
    now = nodes(search_total=10, search_time_ms=None if latency_ms is None else 10 * latency_ms)
    assert judged(nodes(), now, search_latency_ms=50) is load
    assert judged(nodes(), now) is Load.CALM, "without a gate, latencies do not count"


def test_other_gates_of_the_task_count_too() -> None:
    assert judged(nodes(), nodes(heap_used_percent=60), heap_percent=55) is Load.ALARM
    assert judged(nodes(), nodes(rejected_total=3), rejections=2) is Load.ALARM
    assert judged(nodes(), nodes(), disk_percent=5) is Load.CALM, "a lower limit does not help a full disk"


FIGURES = {
    "load_1m": st.none() | st.floats(0, 9),
    "processors": st.none() | st.integers(1, 8),
    "cpu_percent": st.none() | st.integers(0, 100),
    "heap_used_percent": st.none() | st.integers(0, 100),
    "search_queue": st.none() | st.integers(0, 2000),
    "write_queue": st.none() | st.integers(0, 400),
    "rejected_total": st.none() | st.integers(0, 9),
}


@given(st.fixed_dictionaries(FIGURES), st.sampled_from(sorted(FIGURES)))
def test_unknown_is_never_healthy(figures: dict[str, object], lost: str) -> None:
    now = nodes(**figures)
    load = judged(nodes(), now)
    assert (load is Load.ALARM) == (None in figures.values())
    assert judged(nodes(), nodes(**{**figures, lost: None})) is Load.ALARM
    assert bool(judge_load(nodes(), now, Gates()).why) == (load is not Load.CALM)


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
def test_shardlift_reads_sizes_of_the_engines(text: str, size: int | None) -> None:
    assert limit_bytes(text) == size


@given(st.integers(1, 2**49))
def test_shardlift_recognizes_its_own_limits(size: int) -> None:
    assert limit_bytes(limit_text(size)) == size
    assert limit_text(size) not in {f"{size // MIB}mb", f"{size // 1024}kb"}


def alike(text: str | None) -> dict[str, str | None]:
    return dict.fromkeys(NAMES, text)


@pytest.mark.parametrize(
    ("chosen", "configured", "default", "base"),
    [
        ("20mb", alike("10mb"), "40mb", 20 * MIB),
        (None, alike(None), "40mb", BASE),
        (None, alike("10mb"), "10mb", 10 * MIB),
        (None, {**alike(None), NAMES[0]: "10mb"}, "40mb", None),  # one node has its own limit
        (None, {**alike("10mb"), NAMES[0]: "90mb"}, "10mb", None),
        (None, {NAMES[0]: None}, "40mb", None),  # the limits of some nodes are unknown
        (None, alike(None), None, None),
        ("-1", {}, "40mb", None),
        ("0", {}, "40mb", None),
        (None, alike("-1"), "-1", None),
    ],
)
def test_the_base_is_the_common_limit_of_all_nodes(
    chosen: str | None, configured: Mapping[str, str | None], default: str | None, base: int | None
) -> None:
    assert base_limit_bytes(chosen, configured, default, nodes()) == base


def test_cold_and_frozen_nodes_keep_their_own_limit() -> None:
    cold = nodes(roles=frozenset({"data_cold", "data_frozen"}))
    assert base_limit_bytes(None, alike(None), "40mb", cold) is None
    assert base_limit_bytes("40mb", alike(None), None, cold) == BASE
    both = nodes(roles=frozenset({"data_cold", "data_hot"}))
    assert base_limit_bytes(None, alike(None), "40mb", both) == BASE
