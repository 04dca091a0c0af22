"""Tests that the latency curve of a task agrees with the value beside it."""

from datetime import UTC, datetime

import pytest

from shardlift.model.time_series import LoadCounters, Point, TimeSeries
from shardlift.server.web.views.plots import Axis, build_latency_curve


def make_load(latency_ms):
    return LoadCounters(searches=10, search_time_ms=round(10 * latency_ms))


@pytest.mark.parametrize(
    ("current", "label", "peak"),
    [(make_load(5.8), "5.8 ms", "5.8 ms"), (make_load(1.5), "1.5 ms", "2.7 ms"), (None, "", "2.7 ms")],
)
def test_current_latency_never_exceeds_peak(current, label, peak):
    points = tuple(Point(datetime.fromtimestamp(at_s, UTC), make_load(ms), 0) for at_s, ms in ((15, 2.7), (30, 2.0)))

    curve = build_latency_curve(
        "Searches", TimeSeries(points=points), lambda load: load.search_ms, Axis.from_range(0, 60), current, now_s=40
    )

    assert (curve.current_value, curve.peak[2]) == (label, peak)
