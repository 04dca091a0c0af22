"""Tests that the cost of a restore grows linearly with the number of indices.

A restore is planned in the event loop while the cluster lease is held.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from shardlift.model.cluster_objects import ISM_OBJECTS, ClusterObjects, IndexLinks, ObjectKind
from shardlift.model.restore import NameKind, RestoreOptions, SnapshotContents
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.plan import RestoreContext, RestorePlan, plan_restore
from shardlift.restores.completion import RestoreFinisher
from tests.support.call_counts import count_calls
from tests.support.clusters.observations import CLUSTER, make_observed_node
from trials.ism_policies import build_policy

GROWTH_MAX = 11  # for ten times the indices


class CountedName(str):
    """A string whose equality checks, as in `name in names`, are counted as function calls."""

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return str.__eq__(self, other)


def build_streams(indices: int, per_stream: int = 20) -> dict[str, tuple[str, ...]]:
    return {
        CountedName(f"s{stream:03}"): tuple(
            CountedName(f".ds-s{stream:03}-2026.01.05-{at:06}") for at in range(per_stream)
        )
        for stream in range(indices // per_stream)
    }


def build_contents(streams: dict[str, tuple[str, ...]], *others: str) -> SnapshotContents:
    indices = (*(index for members in streams.values() for index in members), *others)
    return SnapshotContents(indices, tuple(streams), sizes=dict.fromkeys(indices, 1))


def prepare_single_stream_restore(indices: int) -> Callable[[], RestorePlan]:
    contents = build_contents(build_streams(indices))
    return lambda: plan_restore(contents, "s000", RenamePattern(), {})


def prepare_large_stream_replacement(indices: int) -> Callable[[], RestorePlan]:
    streams = build_streams(indices, per_stream=indices)
    contents = build_contents(streams)
    context = RestoreContext(RestoreOptions(replace=True), ClusterObjects(data_streams=streams), streams)
    existing = dict.fromkeys(contents.indices, NameKind.INDEX) | dict.fromkeys(streams, NameKind.DATA_STREAM)
    return lambda: plan_restore(contents, "", RenamePattern(), existing, context)


@pytest.mark.parametrize(
    ("prepare", "restored"), [(prepare_single_stream_restore, 20), (prepare_large_stream_replacement, 6000)]
)
def test_restore_planning_scales_linearly(prepare: Callable[[int], Callable[[], RestorePlan]], restored: int) -> None:
    steps = []
    for run in map(prepare, (600, 6000)):
        with count_calls() as calls:
            plan = run()
        steps += calls
    assert len(plan.indices) == restored
    assert steps[1] < GROWTH_MAX * steps[0]


async def count_completion_steps(indices: int) -> int:
    """Count the function calls needed to complete a restore of the given number of indices.

    Half of the indices are in data streams, and each of the others has an alias. The number of templates and policies
    grows in proportion.
    """
    streams, plain = (
        build_streams(indices // 2, 10),
        [CountedName(f"p{at // 10:03}-{at:04}") for at in range(indices // 2)],
    )
    contents, series = build_contents(streams, *plain), [*streams, *(name[:4] for name in plain[::10])]
    templates = {name: {"index_patterns": [f"{name}*"], "data_stream": {}} for name in series}
    policies = {
        name: {"policy": build_policy({"hot": ([], {"min_index_age": "99999d"})}, f"{name}*")} for name in series
    }
    target = ClusterObjects(
        {ObjectKind.INDEX_TEMPLATE: templates, ObjectKind.ISM_POLICY: policies},
        {name: {f"old-{name}": {}} for name in plain},
        streams,
        indices={name: IndexLinks({"index.creation_date": "1"}) for name in contents.indices},
    )
    saved = ClusterObjects(aliases={name: {f"new-{name}": {}} for name in plain}, unreadable=(ISM_OBJECTS,))

    async def return_target_objects(*_request: object) -> ClusterObjects:
        return target

    engine = SimpleNamespace(
        objects=SimpleNamespace(read=return_target_objects, update_aliases=return_target_objects),
        restores=SimpleNamespace(put_settings=return_target_objects),
        ism=SimpleNamespace(resume=return_target_objects),
    )
    unfinished = SimpleNamespace(
        load=AsyncMock(return_value={name: name for name in contents.indices}), remove=AsyncMock()
    )
    lease = SimpleNamespace(check=lambda: None)
    completion = RestoreFinisher(engine, lease, unfinished, CLUSTER, "saved", saved, make_observed_node("data-1-1"))
    plan = plan_restore(contents, "", RenamePattern(), {})
    with count_calls() as calls:
        report = await completion.run(plan, contents, datetime(2026, 1, 5, tzinfo=UTC), everything=True)
    assert (len(report.created), report.missing) == (len(plain), ())
    return calls[0]


async def test_restore_completion_scales_linearly() -> None:
    assert await count_completion_steps(600) < GROWTH_MAX * await count_completion_steps(60)
