"""Tests for rebuilding definitions from Elasticsearch 6. long/engines/test_rebuilt_dates.py uses real nodes."""

from copy import deepcopy

import pytest

from shardlift.model import EngineKind, IndexBody, Severity, Version
from shardlift.planning.paths.upgrade_path import plan_hops
from shardlift.planning.reindex.definitions import build_replacement_index
from shardlift.planning.reindex.forecast import RebuildInput, predict_rebuilds
from shardlift.planning.reindex.index_conversion import convert_definition
from shardlift.planning.reindex.plan import plan_rebuilds
from shardlift.simulator.builder import make_sim_image
from tests.support.clusters.observations import NAMES, make_observation, make_observed_index, make_observed_node
from tests.support.planning.joda_formats import EXACT, INEXACT
from tests.support.remedies.remedy_parser import parse_remedy_options

ES = EngineKind.ELASTICSEARCH
ES_7, ES_8, ES_9 = (make_sim_image(version, ES) for version in ("7.17.29", "8.19.21", "9.2.4"))
FROM_6 = {"index.version.created": "6082399"}
PLACES = {
    "field": lambda field: {"properties": {"at": field}},
    "multi-field": lambda field: {"properties": {"text": {"type": "text", "fields": {"at": field}}}},
    "nested": lambda field: {"properties": {"items": {"type": "nested", "properties": {"at": field}}}},
    "range": lambda field: {"properties": {"at": field | {"type": "date_range"}}},
    "dynamic template": lambda field: {"dynamic_templates": [{"days": {"mapping": field}}]},
    "dynamic format": lambda field: {"dynamic_date_formats": [field["format"]]},
}


def make_mappings(formats, place="field", **more):
    return PLACES[place]({"type": "date", "format": formats, **more})


def rebuild_mappings(mappings, settings=FROM_6):
    rebuilt = build_replacement_index(IndexBody("books", settings, mappings), "new").mappings
    return {key: value for key, value in rebuilt.items() if key != "_meta"}


def observe_index_from_6(version):
    nodes = tuple(make_observed_node(name, version, engine=ES) for name in NAMES)
    index = make_observed_index("books", created_by=ES, created_on=Version(6, 8, 23))
    return make_observation(nodes=nodes, indices=(index,), shards=())


def plan_rebuild(mappings, settings=(), **more):
    body = IndexBody("books", FROM_6 | dict(settings), mappings, **more)
    return plan_rebuilds(observe_index_from_6("7.17.29"), ES_8, {"books": body})


@pytest.mark.parametrize(("joda", "java", "_date"), EXACT)
def test_pattern_with_exact_equivalent_is_translated(joda, java, _date):
    assert plan_rebuild(make_mappings(joda)).findings == ()
    assert rebuild_mappings(make_mappings(joda)) == make_mappings(java)


@pytest.mark.parametrize("joda", INEXACT)
def test_pattern_without_exact_equivalent_is_refused(joda):
    plan = plan_rebuild(make_mappings(joda))
    assert (plan.rebuilds, [joda in finding.evidence for finding in plan.findings]) == ((), [True])


def test_remedy_does_not_suggest_a_pattern_that_drops_the_time():
    (finding,) = plan_rebuild(make_mappings("yyyy-MM-dd hh:mm")).findings
    assert '"format": "uuuu-MM-dd HH:mm"' in finding.remedy


@pytest.mark.parametrize("place", PLACES)
def test_patterns_are_found_everywhere_in_a_mapping(place):
    mappings = make_mappings("YYYY-MM", place)
    original = deepcopy(mappings)
    assert (rebuild_mappings(mappings), mappings) == (make_mappings("uuuu-MM", place), original)
    assert len(plan_rebuild(make_mappings("YY-MM", place)).findings) == 1


@pytest.mark.parametrize(
    ("joda", "locale", "refused"), [("MMM yyyy", "de", 1), ("MMM yyyy", "en_US", 0), ("yyyy", "de", 0)]
)
def test_month_names_must_be_english(joda, locale, refused):
    assert len(plan_rebuild(make_mappings(joda, locale=locale)).findings) == refused


def test_java_time_patterns_are_not_translated():
    for created in ("7172999", "135249527"):  # the second is OpenSearch 1.3
        assert rebuild_mappings(make_mappings("YYYY-ww"), {"index.version.created": created}) == make_mappings(
            "YYYY-ww"
        )
    runtime = {"runtime": {"week": {"type": "date", "format": "YYYY-ww"}}}
    assert (rebuild_mappings(runtime), plan_rebuild(runtime).findings) == (runtime, ())


def test_parts_without_effect_are_dropped_from_version_6():
    key = "index.analysis.analyzer.default.filter"
    old = IndexBody("books", FROM_6 | {key: ["standard", "lowercase"]}, {"_all": {"enabled": False}})
    new = build_replacement_index(old, "new")
    assert (new.settings, [*new.mappings]) == ({key: ["lowercase"]}, ["_meta"])
    redefined = IndexBody("books", {**old.settings, "index.analysis.filter.standard.type": "stop"})
    assert build_replacement_index(redefined, "new").settings[key] == ["standard", "lowercase"]


def test_vector_from_version_7_stays_unindexed():
    vector = {"type": "dense_vector", "dims": 3}
    converted = convert_definition(IndexBody("books", mappings={"properties": {"vector": vector}}), ES, ES_8.version)
    assert converted.mappings == {"properties": {"vector": vector | {"index": False}}}


def test_path_warns_once_before_its_first_hop(wording):
    observation = observe_index_from_6("6.8.23")
    hops = plan_hops((ES, Version(6, 8, 23)), (ES_7, ES_8, ES_9), observation.indices)
    rebuild_input = RebuildInput({"books": make_mappings("yy-MM-dd")})
    first, (finding,), last = (predict_rebuilds(observation, hop, rebuild_input).warnings for hop in hops)
    assert (first, finding.severity, last) == ((), Severity.WARN, ())
    assert f"{finding.reason}\n{finding.evidence}\n{finding.remedy}" == wording


def test_remedy_deletes_original_last_and_keeps_aliases_and_pipeline(wording):
    settings = {"index.default_pipeline": "clean", "index.lifecycle.name": "monthly"}
    (finding,) = plan_rebuild(make_mappings("yy-MM-dd"), settings, aliases={"shelf": {}}).findings
    (option,) = parse_remedy_options(finding.remedy)
    assert ["remove_index" in str(body) for _, _, body in option.requests] == [False] * 5 + [True]
    assert len(finding.commands) == 7
    assert finding.remedy == wording
