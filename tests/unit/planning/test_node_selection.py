"""Tests for selecting nodes by name, position or pattern, and for suggestions when nothing matches."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import NotFoundError, UsageError
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Cluster
from shardlift.model.requests import ReplaceRequest, RestartRequest
from shardlift.service.tasks.moves import build_move_intent
from tests.support.clusters.samples import make_cluster

BOOKS = ("books-ess-esn-1-1", "books-ess-esn-2-1", "books-ess-esn-3-1")
LOGS = ("es-1", "es-10", "es-2")


def make_cluster_with_nodes(names: tuple[str, ...]) -> Cluster:
    base = make_cluster("project", ImageCatalog(Path("/nowhere")).list_images()[0])
    nodes = zip(base.nodes, names, "abc", strict=True)
    return replace(
        base, nodes=tuple(replace(node, name=name, zone=zone, id=f"id-{zone}") for node, name, zone in nodes)
    )


@pytest.mark.parametrize(
    ("names", "typed", "chosen"),
    [
        (BOOKS, "books-ess-esn-2-1", BOOKS[1:2]),
        (BOOKS, "ID_B", BOOKS[1:2]),
        (BOOKS, "1, 2", BOOKS[:2]),
        (BOOKS, "books-ess-*", BOOKS),
        (BOOKS, "*-3-*", BOOKS[2:]),
        (LOGS, "es-1*", LOGS[:2]),
        (("2", "1", "*"), "1,*", ("1", "*")),
    ],
)
def test_restart_selects_nodes_by_name_id_position_or_pattern(
    names: tuple[str, ...], typed: str, chosen: tuple[str, ...]
) -> None:
    assert build_move_intent(
        make_cluster_with_nodes(names), RestartRequest("", "node", typed), None
    ).selected_nodes == {*chosen}


@pytest.mark.parametrize(
    ("names", "by", "typed", "message"),
    [
        (BOOKS, "node", "books-ess-esn-1", "did you mean books-ess-esn-1-1? its nodes are books-ess-esn-1-1, books"),
        (LOGS, "node", "es-1*,ES-2", "has no node 'ES-2'; did you mean es-2?"),
        (LOGS, "node", "2", "2 could mean es-10, which is at that position, or es-2"),
        (LOGS, "node", "10", "did you mean es-10?"),
        (LOGS, "node", "data-*", "has no node 'data-*'; its nodes are es-1, es-10, es-2"),
        (LOGS, "node", "es-2*2", "has no node"),
        (LOGS, "az", "B", "is in zone 'B'; did you mean b? its zones are a, b, c"),
        (LOGS, "az", "west", "its zones are a, b, c"),
        (LOGS, "role", "ess-cold", "its nodes are of the types ess"),
    ],
)
def test_unknown_name_raises_error_with_suggestion(names: tuple[str, ...], by, typed: str, message: str) -> None:
    with pytest.raises(UsageError) as refused:
        build_move_intent(make_cluster_with_nodes(names), RestartRequest("", by, typed), None)
    assert message in f"{refused.value.message}; {refused.value.remedy}"


@pytest.mark.parametrize(
    ("by", "typed", "message"),
    [
        ("node", "es-1,ES-2", "has no node 'ES-2'; did you mean es-2?"),
        ("node", "id-a,2", "2 could mean es-10, which is at that position, or es-2"),
        ("node", ",".join([*(f"db-{at}" for at in range(1000)), "es-1"]), "has no node 'db-0'"),
        ("az", "a,B", "is in zone 'B'; did you mean b?"),
    ],
    ids=lambda value: value[:12],
)
def test_unknown_name_in_list_is_refused(by, typed: str, message: str) -> None:
    with pytest.raises(UsageError) as raised:
        build_move_intent(make_cluster_with_nodes(LOGS), RestartRequest("", by, typed), None)
    assert message in f"{raised.value.message}; {raised.value.remedy}"


def test_replace_accepts_node_position_but_not_pattern() -> None:
    assert build_move_intent(make_cluster_with_nodes(BOOKS), ReplaceRequest("", "2"), None).selected_nodes == {BOOKS[1]}
    with pytest.raises(NotFoundError):
        build_move_intent(make_cluster_with_nodes(BOOKS), ReplaceRequest("", "*-2-1"), None)
