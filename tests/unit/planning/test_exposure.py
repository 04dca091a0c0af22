"""Tests that an index is not rebuilt if its new name would give anyone more access."""

from dataclasses import replace

import pytest

from shardlift.engine.index_roles import parse_index_roles, parse_plugin_roles
from shardlift.model import EngineKind, IndexBody, Rebuild, ReindexPlan, Version
from shardlift.model.index_roles import ApiKey, IndexGrant, IndexRoles
from shardlift.model.rebuilt_names import make_rebuilt_index_name
from shardlift.planning.reindex.date_obstacle import find_date_obstacle
from shardlift.planning.reindex.exposure import exclude_exposed_indices, find_exposure
from shardlift.planning.reindex.roles import check_role_coverage
from tests.support.answers.recording import load_exchanges

ES, OS = EngineKind.ELASTICSEARCH, EngineKind.OPENSEARCH
OLD, NEW = IndexBody("hr-2021"), "rebuilt-2-hr-2021"


def grant(pattern: str, privilege: str = "read", filters: str = "", role: str = "app") -> IndexGrant:
    return IndexGrant(role, pattern, frozenset({privilege}), filters=filters)


def is_refused(engine: EngineKind, *grants: IndexGrant, old: IndexBody = OLD) -> bool:
    return find_exposure(old, NEW, IndexRoles(grants, engine=engine)) is not None


@pytest.mark.parametrize(
    ("engine", "pattern"),
    [
        *((engine, pattern) for engine in (ES, OS) for pattern in ("re*", "*-hr-*", "?ebuilt*", "/[^h].*/")),
        (ES, "/~(hr-.*)/"),
        (ES, "/hr-<1-9>/"),  # unknown syntax
        (OS, "/(?!hr-)[a-z].*/"),
        (OS, "*-${user.name}-*"),
        (OS, "/(?!hr-).*${attr.internal.year}/"),
        (OS, "<re*-{now/y{yyyy}}>"),
    ],
)
def test_pattern_that_matches_only_the_new_name_is_refused(engine: EngineKind, pattern: str) -> None:
    assert is_refused(engine, grant(pattern))


@pytest.mark.parametrize(
    ("engine", "pattern"),
    [
        *((engine, pattern) for engine in (ES, OS) for pattern in ("*", "hr-*", "*-2021", "reports-*", "/[a-z].*/")),
        (ES, "/~([.].*)/"),
        (OS, r"/(?!(rebuilt-\d+-)?hr-).*/"),
        *((OS, pattern) for pattern in ("${user_name}", "${user.name}-*", "*_${attr.jwt.team}", "<logs-{now/d}>")),
    ],
)
def test_pattern_that_gains_nothing_is_accepted(engine: EngineKind, pattern: str) -> None:
    assert not is_refused(engine, grant(pattern))


@pytest.mark.parametrize("engine", [ES, OS])
@pytest.mark.parametrize(
    ("held", "refused"),
    [
        (grant("hr-*"), False),
        (grant("hr-*", "all"), False),
        (grant("hr-*", "monitor"), True),
        (grant("*", filters="own documents"), True),
        (grant("hr-*", role="other"), True),
    ],
    ids=["same", "more", "other privilege", "filtered", "other role"],
)
def test_role_must_already_have_what_it_gets_on_the_new_name(engine, held: IndexGrant, refused: bool) -> None:
    assert is_refused(engine, grant("re*"), held) is refused


@pytest.mark.parametrize(("properties", "refused"), [({}, False), ({"filter": {"term": {"public": True}}}, True)])
def test_access_through_an_alias_counts_unless_it_is_filtered(properties: dict, refused: bool) -> None:
    assert is_refused(ES, grant("re*"), old=replace(OLD, aliases={"reports": properties})) is refused


@pytest.mark.parametrize(
    ("pattern", "added"),
    [("hr-*", "rebuilt-2-hr-*"), ("staff", NEW), ("/hr-.*/", NEW), ("${user.name}-*", "rebuilt-2-${user.name}-*")],
)
def test_opensearch_filter_must_cover_the_copy(pattern: str, added: str) -> None:
    old, masked = replace(OLD, aliases={"staff": {}}), grant(pattern, filters="mask")
    obstacle = find_exposure(old, NEW, IndexRoles((masked,), engine=OS))
    assert obstacle is not None
    assert added in obstacle.remedy
    assert not is_refused(OS, masked, replace(masked, pattern=added), old=old)


def test_elasticsearch_filter_need_not_cover_the_copy() -> None:
    assert not is_refused(ES, grant("hr-*", filters="mask"), grant("*", role="other"))


@pytest.mark.parametrize(
    ("patterns", "refused"),
    [(["re*", "*"], True), (["*", "re*"], True), (["re*"], True), (["books", "re*"], False), (["*", "*"], False)],
)
def test_api_key_gains_only_what_its_owner_allows_too(patterns: list[str], refused: bool) -> None:
    key = ApiKey("k1", tuple((grant(pattern),) for pattern in patterns))
    assert (find_exposure(OLD, NEW, IndexRoles(api_keys=(key,))) is not None) is refused


def test_each_refusal_has_its_remedy(wording) -> None:
    all_roles = [
        IndexRoles((grant("re*"),)),
        IndexRoles((replace(grant("/a<1-2>/"), is_built_in=True),)),
        IndexRoles((grant("hr-*", filters="mask"),), engine=OS),
        IndexRoles(api_keys=(ApiKey("k1", ((grant("re*"),),)),)),
        *(IndexRoles(read_error="denied", engine=engine) for engine in (ES, OS)),
    ]
    obstacles = [find_exposure(OLD, NEW, roles) for roles in all_roles]
    assert [obstacle and f"{obstacle.reason} ({obstacle.evidence}): {obstacle.remedy}" for obstacle in obstacles] == (
        wording
    )


def test_no_requests_are_printed_that_would_expose_an_index() -> None:
    old = replace(OLD, mappings={"dynamic_date_formats": ["yy-MM-dd"]})
    plan = ReindexPlan((), tuple(filter(None, [find_date_obstacle(old, None)])))
    plan = exclude_exposed_indices(plan, {old.name: old}, IndexRoles((grant("re*"),)), Version(7, 17, 29))
    assert [finding.cause for finding in plan.findings] == ["a role would gain access through its new name"]


def test_role_that_is_advised_beside_a_built_in_one_gains_nothing() -> None:
    built_in = replace(grant("hr-*"), is_built_in=True)
    (finding,) = check_role_coverage([Rebuild(OLD.name, NEW)], IndexRoles((built_in,)))
    assert " on hr-*, rebuilt-2-hr-*," in finding.remedy


@pytest.mark.parametrize(
    ("reference", "parse"),
    [
        ("elasticsearch:7.17.29", parse_index_roles),
        ("elasticsearch:8.19.21", parse_index_roles),
        ("opensearch:2.19.4", parse_plugin_roles),
        ("opensearch:3.4.0", parse_plugin_roles),
    ],
)
def test_built_in_roles_allow_ordinary_rebuilds(reference: str, parse) -> None:
    exchanges = load_exchanges(reference, "rebuild_forecast")
    roles = parse(next(exchange.answer for exchange in exchanges if "/role" in exchange.request))
    names = ["books", "logstash-2020.01.01", "filebeat-7.10.2-000001", "logs-app", "metrics-app", "apm-7.10.2-span"]
    names += ["security-auditlog-2021.01.01", ".ds-logs-app-default-000001", ".ds-ilm-history-5-000001", "rebuilt-7-a"]
    new_names = {name: make_rebuilt_index_name(name, Version(8, 19, 0)) for name in names}
    assert roles.grants
    assert [name for name, new in new_names.items() if find_exposure(IndexBody(name), new, roles)] == []
