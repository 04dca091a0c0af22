"""Tests that the cost of a restore grows linearly with the number of indices.

A restore is planned in the event loop while the cluster lease is held.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind
from shardlift.model.restore import Contents, NameKind, RestoreOptions
from shardlift.model.values.renaming import Renaming
from shardlift.planning.restore import RestoreContext, RestorePlan, plan_restore
from shardlift.work.restore_completion import Completion
from tests.support.call_counts import counted
from tests.support.clusters.observations import CLUSTER, member

GROWTH_MAX = 11  # for ten times the indices


class Name(str):
    """A string whose equality checks, as in `name in names`, are counted as function calls."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return str.__eq__(self, other)


def build_streams(indices: int, per_stream: int = 20) -> dict[str, tuple[str, ...]]:
    return {
        Name(f"s{stream:03}"): tuple(Name(f".ds-s{stream:03}-2026.01.05-{at:06}") for at in range(per_stream))
        for stream in range(indices // per_stream)
    }


def build_contents(streams: dict[str, tuple[str, ...]], *others: str) -> Contents:
    indices = (*(index for members in streams.values() for index in members), *others)
    return Contents(indices, tuple(streams), sizes=dict.fromkeys(indices, 1))


def restore_one_stream(indices: int) -> Callable[[], RestorePlan]:
    contents = build_contents(build_streams(indices))
    return lambda: plan_restore(contents, "s000", Renaming(), {})


def replace_a_long_stream(indices: int) -> Callable[[], RestorePlan]:
    streams = build_streams(indices, per_stream=indices)
    contents = build_contents(streams)
    context = RestoreContext(RestoreOptions(replace=True), ClusterObjects(data_streams=streams), streams)
    taken = dict.fromkeys(contents.indices, NameKind.INDEX) | dict.fromkeys(streams, NameKind.DATA_STREAM)
    return lambda: plan_restore(contents, "", Renaming(), taken, context)


@pytest.mark.parametrize(("prepare", "restored"), [(restore_one_stream, 20), (replace_a_long_stream, 6000)])
def test_a_plan_for_ten_times_the_indices_takes_ten_times_the_steps(
    prepare: Callable[[int], Callable[[], RestorePlan]], restored: int
) -> None:
    steps = []
    for run in map(prepare, (600, 6000)):
        with counted() as calls:
            plan = run()
        steps += calls
    assert len(plan.indices) == restored
    assert steps[1] < GROWTH_MAX * steps[0]


async def count_completion_steps(indices: int) -> int:
    """Count the function calls needed to complete a restore of the given number of indices.

    Half of the indices are in data streams, and each of the others has an alias. The number of templates and policies
    grows in proportion.
    """
    streams, plain = build_streams(indices // 2, 10), [Name(f"p{at // 10:03}-{at:04}") for at in range(indices // 2)]
    contents, series = build_contents(streams, *plain), [*streams, *(name[:4] for name in plain[::10])]
    templates = {name: {"index_patterns": [f"{name}*"], "data_stream": {}} for name in series}
    policies = {name: {"policy": {"ism_template": [{"index_patterns": [f"{name}*"]}]}} for name in series}
    target = ClusterObjects(
        {ObjectKind.INDEX_TEMPLATE: templates, ObjectKind.ISM_POLICY: policies},
        {name: {f"old-{name}": {}} for name in plain},
        streams,
        indices={name: IndexLinks({"index.creation_date": "1"}) for name in contents.indices},
    )
    saved = ClusterObjects(aliases={name: {f"new-{name}": {}} for name in plain})

    async def respond(_request: object) -> ClusterObjects:
        return target

    engine = SimpleNamespace(objects=SimpleNamespace(read=respond, update_aliases=respond))
    completion = Completion(engine, SimpleNamespace(check=lambda: None), CLUSTER, "saved", saved, member("data-1-1"))
    plan = plan_restore(contents, "", Renaming(), {})
    with counted() as calls:
        report = await completion.run(plan, contents, datetime(2026, 1, 5, tzinfo=UTC), everything=True)
    assert (len(report.created), report.missing) == (len(plain), ())
    return calls[0]


async def test_the_completion_of_ten_times_the_indices_takes_ten_times_the_steps() -> None:
    assert await count_completion_steps(600) < GROWTH_MAX * await count_completion_steps(60)
