"""Tests for the decision on an index that may be the write index of a series. The twin test uses real nodes."""

import pytest

from shardlift.model import IndexBody
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind
from shardlift.planning.reindex.series import SeriesCheck, SeriesDecision
from shardlift.planning.reindex.series_advice import build_series_obstacle

EXPLICIT = {"is_write_index": True}
ILM = {"index.lifecycle.name": "month", "index.lifecycle.rollover_alias": "orders"}
ISM = {"index.plugins.index_state_management.rollover_alias": "orders"}
POLICY = {"policy": {"phases": {"hot": {"actions": {"rollover": {"max_age": "30d"}}}}}}


def make_index(name: str = "orders-000002", alias: dict = EXPLICIT, settings: dict | None = None) -> IndexBody:
    return IndexBody(name, settings or {}, {"properties": {"at": {"type": "date"}}}, {"orders": alias})


def decide(index: IndexBody, *, pattern: str = "", earlier: str = "", rolled_over: bool = True) -> SeriesDecision:
    """Decide on an index. `pattern` is that of a template, and `earlier` is the index's predecessor."""
    indices = {index.name: IndexLinks(index.settings)}
    aliases = {index.name: dict(index.aliases)}
    if earlier:
        indices[earlier] = IndexLinks({}, 1, ("orders",)) if rolled_over else IndexLinks()
        aliases[earlier] = dict.fromkeys(index.aliases) if index.aliases["orders"].get("is_write_index") else {}
    definitions = {
        ObjectKind.ILM_POLICY: {"month": POLICY},
        ObjectKind.LEGACY_TEMPLATE: {"own": {"index_patterns": [pattern]}} if pattern else {},
    }
    return SeriesCheck(ClusterObjects(definitions, aliases, indices=indices)).decide(index)


@pytest.mark.parametrize("settings", [ILM, ISM], ids=["ILM", "ISM"])
def test_explicit_write_index_with_a_policy_is_rolled_over(settings: dict) -> None:
    assert decide(make_index(settings=settings)) == SeriesDecision(rollover="orders")


def test_series_with_an_earlier_rollover_and_a_template_is_rolled_over() -> None:
    assert decide(make_index(), pattern="orders-*", earlier="orders-000001") == SeriesDecision(rollover="orders")


def test_rebuilt_predecessor_counts_as_an_earlier_rollover() -> None:
    decision = decide(make_index(), pattern="orders-*", earlier="rebuilt-8-orders-000001", rolled_over=False)
    assert decision.rollover == "orders"


ROLLED_OVER = {"pattern": "orders-*", "earlier": "orders-000001"}
REFUSED = {
    "a policy, but no is_write_index": (make_index(alias={}, settings=ILM), {"pattern": "orders-*"}),
    "rolled over before, but no is_write_index": (make_index(alias={}), ROLLED_OVER),
    "no template": (make_index(), {"earlier": "orders-000001"}),
    "only a catch-all template": (make_index(), {"earlier": "orders-000001", "pattern": "*"}),
    "only a counter": (make_index("orders-000001"), {"pattern": "orders-*"}),
    "a filter": (make_index(alias=EXPLICIT | {"filter": {"term": {"shop": 1}}}), ROLLED_OVER),
    "renamed by an earlier release": (make_index("rebuilt-7-orders-000002"), ROLLED_OVER),
    "no counter": (make_index("orders-current", settings=ILM), {"pattern": "orders-*"}),
}


@pytest.mark.parametrize("case", REFUSED)
def test_any_other_evident_series_is_refused_with_a_request(case: str, wording) -> None:
    index, surroundings = REFUSED[case]
    obstacle = build_series_obstacle(index, decide(index, **surroundings).refusal, index)
    assert [obstacle.reason, obstacle.evidence, obstacle.remedy] == wording


def test_reason_is_the_same_for_all_series_so_that_their_findings_are_merged() -> None:
    indices = [IndexBody(f"{alias}-000001", aliases={alias: EXPLICIT}) for alias in ("orders", "logs")]
    assert len({build_series_obstacle(index, decide(index).refusal, index).reason for index in indices}) == 1


def test_series_is_refused_if_its_template_lacks_an_alias_that_its_indices_share() -> None:
    index = IndexBody("orders-000002", aliases={"orders": EXPLICIT, "all-orders": {}})
    assert decide(index, **ROLLED_OVER).refusal.missing_aliases == ("all-orders",)


@pytest.mark.parametrize("alias", [{}, EXPLICIT])
def test_number_that_may_be_a_version_causes_only_a_warning(alias: dict) -> None:
    assert decide(make_index("orders-20210301", alias), pattern="orders-*") == SeriesDecision(unclear_alias="orders")


@pytest.mark.parametrize("index", [make_index(alias={"is_write_index": False}), make_index("orders_v2")])
def test_index_that_continues_no_series_needs_nothing(index: IndexBody) -> None:
    assert decide(index, pattern="orders*") == SeriesDecision()


@pytest.mark.parametrize(("name", "rollover"), [(".ds-logs-000001", None), (".ds-logs-000002", "logs")])
def test_only_the_write_index_of_a_data_stream_is_rolled_over(name: str, rollover: str | None) -> None:
    objects = ClusterObjects(data_streams={"logs": (".ds-logs-000001", ".ds-logs-000002")})
    assert SeriesCheck(objects).decide(IndexBody(name, data_stream="logs")).rollover == rollover


def test_name_of_a_shrunk_index_is_no_series() -> None:
    index = IndexBody("shrink-orders-000002", aliases={"orders-000002": {}})
    objects = ClusterObjects(indices={index.name: IndexLinks(), "rebuilt-8-shrink-orders-000001": IndexLinks()})
    assert SeriesCheck(objects).decide(index) == SeriesDecision()
