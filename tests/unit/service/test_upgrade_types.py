"""Tests that the images listed for each upgrade type are exactly those that an upgrade accepts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import UsageError
from shardlift.images.catalogue import Catalogue
from shardlift.model import Cluster, EngineKind, Image, Severity
from shardlift.planning.rules.lists import check_plan
from shardlift.service.tasks.upgrade_types import require_type, targets
from tests.support.clusters.observations import CLUSTER, NAMES, index, member, rule_input, rules_of

TYPES = ("same", "cross", "cross-engine")


def newer(image: Image) -> Image:
    """Return a newer image of the same engine version."""
    release = f"{image.version}_1.1.0_1217"
    return replace(image, id=f"{image.id}-1", display_name=release, priority=image.priority + 1)


SHIPPED = Catalogue(Path("/nowhere")).all()
CATALOGUE = tuple(sorted((*SHIPPED, *map(newer, SHIPPED)), key=lambda image: -image.priority))


def cluster_on(runs: Image) -> Cluster:
    nodes = tuple(replace(node, image_id=runs.id) for node in CLUSTER.nodes)
    return replace(CLUSTER, engine=runs.engine, version=runs.version, image_id=runs.id, nodes=nodes)


def accepts(cluster: Cluster, runs: Image, image: Image, upgrade_type: str) -> bool:
    """Return whether the upgrade would start on a healthy cluster whose indices were created by its current version."""
    try:
        require_type(cluster, image, upgrade_type, CATALOGUE)
    except UsageError:
        return False
    leader = "cluster_manager" if runs.engine is EngineKind.OPENSEARCH else "master"
    roles = frozenset({"data", leader})
    nodes = tuple(member(name, str(runs.version), engine=runs.engine, roles=roles) for name in NAMES)
    indices = (index(created_by=runs.engine, created_on=runs.version),)
    asked = rule_input(nodes=nodes, indices=indices, cluster=cluster, image=image)
    return not rules_of(check_plan(asked), Severity.BLOCK)


@pytest.mark.parametrize("runs", SHIPPED, ids=lambda image: image.reference)
def test_the_list_and_the_upgrade_agree_on_every_pair_of_the_catalogue(runs: Image) -> None:
    offered: dict[str, str] = {}
    cluster = cluster_on(runs)
    for upgrade_type in TYPES:
        accepted = [image.id for image in CATALOGUE if accepts(cluster, runs, image, upgrade_type)]
        assert [image.id for image in targets(cluster, upgrade_type, CATALOGUE)] == accepted
        assert not offered.keys() & {*accepted}, "an image has one type"
        offered |= dict.fromkeys(accepted, upgrade_type)
    for image in CATALOGUE:
        if image.id in offered:
            assert offered[image.id] == expected_type(runs, image)


def expected_type(runs: Image, image: Image) -> str:
    if runs.engine is not image.engine:
        assert (runs.engine, image.engine) == (EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH)
        return "cross-engine"
    return "same" if runs.version == image.version else "cross"
