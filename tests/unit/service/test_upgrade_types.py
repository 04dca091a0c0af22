"""Tests that the images listed for each upgrade type are exactly those that an upgrade accepts."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import UsageError
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Cluster, EngineKind, Image, Severity
from shardlift.planning.rules.registry import check_plan
from shardlift.service.tasks.upgrade_types import filter_upgrade_targets, require_upgrade_type
from tests.support.clusters.observations import (
    CLUSTER,
    NAMES,
    get_rule_ids,
    make_observed_index,
    make_observed_node,
    make_rule_input,
)

TYPES = ("same", "cross", "cross-engine")


def make_newer_build(image: Image) -> Image:
    """Return a newer image of the same engine version."""
    release = f"{image.version}_1.1.0_1217"
    return replace(image, id=f"{image.id}-1", display_name=release, priority=image.priority + 1)


SHIPPED = ImageCatalog(Path("/nowhere")).list_images()
CATALOG = tuple(sorted((*SHIPPED, *map(make_newer_build, SHIPPED)), key=lambda image: -image.priority))


def make_cluster_with_image(image: Image) -> Cluster:
    nodes = tuple(replace(node, image_id=image.id) for node in CLUSTER.nodes)
    return replace(CLUSTER, engine=image.engine, version=image.version, image_id=image.id, nodes=nodes)


def is_upgrade_accepted(cluster: Cluster, current: Image, image: Image, upgrade_type: str) -> bool:
    """Return whether the upgrade would start on a healthy cluster whose indices were created by its current version."""
    try:
        require_upgrade_type(cluster, image, upgrade_type, CATALOG)
    except UsageError:
        return False
    leader = "cluster_manager" if current.engine is EngineKind.OPENSEARCH else "master"
    roles = frozenset({"data", leader})
    nodes = tuple(make_observed_node(name, str(current.version), engine=current.engine, roles=roles) for name in NAMES)
    indices = (make_observed_index(created_by=current.engine, created_on=current.version),)
    inputs = make_rule_input(nodes=nodes, indices=indices, cluster=cluster, image=image)
    return not get_rule_ids(check_plan(inputs), Severity.BLOCK)


@pytest.mark.parametrize("runs", SHIPPED, ids=lambda image: image.reference)
def test_listed_targets_match_accepted_upgrades(runs: Image) -> None:
    offered: dict[str, str] = {}
    cluster = make_cluster_with_image(runs)
    for upgrade_type in TYPES:
        accepted = [image.id for image in CATALOG if is_upgrade_accepted(cluster, runs, image, upgrade_type)]
        assert [image.id for image in filter_upgrade_targets(cluster, upgrade_type, CATALOG)] == accepted
        assert not offered.keys() & {*accepted}, "an image has one type"
        offered |= dict.fromkeys(accepted, upgrade_type)
    for image in CATALOG:
        if image.id in offered:
            assert offered[image.id] == get_expected_upgrade_type(runs, image)


def get_expected_upgrade_type(current: Image, image: Image) -> str:
    if current.engine is not image.engine:
        assert (current.engine, image.engine) == (EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH)
        return "cross-engine"
    return "same" if current.version == image.version else "cross"
