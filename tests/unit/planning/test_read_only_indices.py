"""Tests that a check names every index that the upgrade makes read-only."""

from dataclasses import replace

import pytest

from shardlift.model import EngineKind, Version
from shardlift.planning.paths.later_hops import predict_rule_input
from shardlift.planning.paths.upgrade_path import plan_hops
from shardlift.planning.rules.read_only_indices import list_read_only_indices
from shardlift.planning.rules.registry import check_plan
from shardlift.simulator.builder import make_sim_image
from tests.support.api.api_project import ApiProject
from tests.support.clusters.observations import (
    NAMES,
    make_elasticsearch_9_input,
    make_observed_index,
    make_observed_node,
)
from tests.support.clusters.samples import make_task

ES = EngineKind.ELASTICSEARCH
CLOSED = {"closed": True, "settings": {"index.verified_before_close": "true"}}
BLOCKED = {"settings": {"index.blocks.write": "true", "index.verified_read_only": "true"}}


def make_index(name, version="7.10.2", **more):
    return make_observed_index(name, created_by=ES, created_on=Version.parse(version), **more)


def make_nodes(version):
    return tuple(make_observed_node(name, version, engine=ES) for name in NAMES)


def check_indices(*indices, **more):
    findings = check_plan(make_elasticsearch_9_input(indices=indices, **more))
    return [finding for finding in findings if finding.rule == "index_compatible"]


def test_closed_and_write_blocked_indices_are_named(wording):
    findings = check_indices(make_index("archive", **CLOSED), make_index("frozen", **BLOCKED))
    assert [finding.details for finding in findings] == [("archive",), ("frozen",)]
    assert [*map(str, findings), findings[0].afterward] == wording


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="session")
async def test_all_names_can_be_read_from_a_stored_task(world: ApiProject):
    names = tuple(f"logs-{number:02}" for number in range(30))
    findings = tuple(check_indices(*(make_index(name, **CLOSED) for name in names)))
    plan = replace(make_task(world.cluster, world.target).plan, findings=findings)
    assert list_read_only_indices((await world.store_task(plan=plan)).plan.findings) == names


def test_indices_that_stay_writable_or_must_be_rebuilt_are_not_named():
    assert list_read_only_indices(check_indices(make_index("new", "8.19.0", **CLOSED), make_index("old"))) == ()


def test_index_that_is_already_read_only_is_not_named_again():
    assert check_indices(make_index("archive", **CLOSED), nodes=make_nodes("9.1.10")) == []


def test_first_check_of_a_path_names_a_closed_index_for_the_last_hop():
    images = [make_sim_image(version, ES) for version in ("7.17.29", "8.19.21", "9.5.3")]
    indices = (make_index("archive", **CLOSED),)
    first = replace(make_elasticsearch_9_input(indices=indices, nodes=make_nodes("7.10.2")), image=images[0])
    hops = plan_hops((ES, Version(7, 10, 2)), images, indices)
    inputs = [first, *(predict_rule_input(first, hops[: at + 1], images[at - 1]) for at in (1, 2))]
    assert [list_read_only_indices(check_plan(rule_input)) for rule_input in inputs] == [(), (), ("archive",)]
