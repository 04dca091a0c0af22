"""Test that an application gets the same answers on the day after a rebuild. `TWIN_SEEDS=17,18` selects seeds."""

import os
from collections import Counter

import pytest

from tests.support.engine.cluster import log_progress
from tests.support.twins.history import Family, History
from tests.support.twins.twins import run_twins

SEEDS = [int(seed) for seed in os.environ.get("TWIN_SEEDS", "").split(",") if seed] or range(200)


@pytest.mark.timeout(7200)
@pytest.mark.parametrize(
    ("reference", "has_module"),
    [
        ("opensearch:2.19.4", True),
        ("opensearch:2.19.4", False),
        ("elasticsearch:7.17.29", True),
        ("elasticsearch:8.19.21", False),
    ],
)
async def test_rebuilt_twin_answers_like_the_original(reference: str, has_module: bool) -> None:
    results = {}
    async with run_twins(reference, has_module=has_module) as twins:
        for seed in SEEDS:
            results[seed] = result = twins.compare(seed)
            log_progress("\n  ".join((f"seed {seed}: {len(result.differences)} differences", *result.differences[:4])))
    refused = Counter(evidence for result in results.values() for evidence in result.refused)
    log_progress(
        f"{len(results)} seeds with {sum(result.indices for result in results.values())} indices: "
        f"{refused.total()} refused in {sum(bool(result.refused) for result in results.values())} seeds, "
        f"{sum(len(result.warned) for result in results.values())} with a warning; {dict(refused)}"
    )
    assert [seed for seed, result in results.items() if result.differences] == []


def make_series(first: str, second: str, alias: dict[str, object]) -> History:
    """Return a series with a template, which has been rolled over from the index `first` to `second`."""
    definition = {"settings": {"number_of_replicas": 0}, "mappings": {"properties": {"code": {"type": "keyword"}}}}
    actions = [
        {"add": {"index": name, "alias": "orders", **alias, "is_write_index": name == second}}
        for name in (first, second)
    ]
    requests = [
        ("PUT", first, {"aliases": {"orders": {"is_write_index": True}}}),
        ("POST", f"orders/_rollover/{second}", None),
        ("POST", "_aliases", {"actions": actions}),
    ]
    family = Family("orders", is_series=True, is_routed=False, is_versioned=False, names=[first], writer="orders")
    template = ("PUT", "_template/orders", {"index_patterns": ["orders-*"], **definition})
    return History(families=[family], templates=[template], requests=requests)


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "elasticsearch:8.19.21"])
async def test_advice_keeps_an_unusual_series_on_its_names(reference: str) -> None:
    histories = {
        "filter and routing": make_series(
            "orders-000001", "orders-000002", {"routing": "a", "filter": {"match_all": {}}}
        ),
        "renamed by an earlier release": make_series("orders-000001", "rebuilt-1-orders-000002", {}),
        "no counter": make_series("orders-000001", "orders-current", {}),
    }
    async with run_twins(reference, has_module=False) as twins:
        for case, history in histories.items():
            result = twins.compare_history(history)
            assert (len(result.refused), result.differences) == (1, []), case
            assert twins.new.send("POST", "orders/_rollover?dry_run")[1]["new_index"].startswith("orders-"), case


LOSSES = {
    "in code, for 1 of 1 sampled document": {"code": {"type": "keyword", "ignore_above": 3}},
    "a search of everything finds 0 sampled documents": {"title": {"type": "text"}},
}


@pytest.mark.parametrize("reference", ["opensearch:2.19.4", "elasticsearch:8.19.21"])
async def test_original_stays_if_its_copy_loses_search_hits(reference: str) -> None:
    fields = {
        "code": {"type": "keyword"},
        "title": {"type": "text", "copy_to": "everything"},
        "everything": {"type": "text"},
    }
    async with run_twins(reference, has_module=False) as twins:
        for difference, change in LOSSES.items():
            requests = [
                ("PUT", "books", {"settings": {"number_of_replicas": 0}, "mappings": {"properties": fields}}),
                ("POST", "books/_bulk", [{"index": {}}, {"code": "abcdef", "title": "quick fox"}]),
                ("PUT", "books/_mapping", {"properties": change}),
            ]
            twins.take_snapshot(History(requests=requests))
            twins.restore(History())
            assert difference in twins.reindex([1])["message"]
            assert twins.new.send("GET", "*books/_settings")[1].keys() == {"books"}
            assert "shardlift" not in str(twins.new.send("GET", "_cluster/settings")), "the claim must be released"
