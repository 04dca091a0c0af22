"""Tests that each printed remedy, sent verbatim, clears the finding and its cause without unannounced data loss."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace

import pytest
import pytest_asyncio

from shardlift.errors import EngineError
from shardlift.images.catalogue import Catalogue
from shardlift.model import Finding, Version, ZoneChange
from shardlift.planning.paths.reindexing import plan_rebuilds
from shardlift.system.clock import SystemClock
from shardlift.work.checking.check import check_intent
from tests.support.engine.blocking_states import ALLOCATION, index_settings, new_index, persistent
from tests.support.engine.cluster import RealCluster, real_cluster, say
from tests.support.engine.fixtures import QUICK
from tests.support.engine.managed_cluster import ManagedCluster, managed_cluster
from tests.support.remedies import troubles
from tests.support.remedies.cases import CASES, DOCUMENTS, ELASTICSEARCH, OPENSEARCH, THIRD, Case, filled
from tests.support.remedies.ledger import NOT_IN_THE_ARCHIVES
from tests.support.remedies.reading import Way, ways
from tests.support.remedies.sources import fixed_questions

pytestmark = pytest.mark.asyncio(loop_scope="module")

_HOPS = {
    OPENSEARCH: ("opensearch:2.19.4", "opensearch:3.4.0"),
    ELASTICSEARCH: ("elasticsearch:8.19.21", "elasticsearch:9.2.8"),
}
_NODE_LIMIT = 8  # set in the configuration files, so no request can remove it
_BLOCKS = ("metadata", "read_only", "read")


async def boot(real: RealCluster) -> None:
    await real.create()
    for node in real.nodes:
        lines = [
            f"node.attr.rack: {'r2' if node.name == THIRD else 'r1'}",
            f"{ALLOCATION}.total_shards_per_node: {_NODE_LIMIT}",
            "cluster.indices.tombstones.size: 1",  # remember only the most recently deleted index
        ]
        if real.image.engine == ELASTICSEARCH:
            tier = "warm" if node.name == THIRD else "hot"
            lines.append(f"node.roles: [master, remote_cluster_client, data_content, data_{tier}]")
        with real.yml(node).open("a", encoding="utf-8") as file:
            file.writelines(f"{line}\n" for line in lines)
    await real.start_first(*real.nodes)


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=_HOPS)
async def managed(request: pytest.FixtureRequest) -> AsyncIterator[ManagedCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(*QUICK)
        async with real_cluster(_HOPS[request.param][0], boot=boot) as real, managed_cluster(real) as cluster:
            yield cluster


async def reset(managed: ManagedCluster) -> None:
    """Remove all state left by the previous test case, even if it failed."""
    for node in managed.real.nodes:
        if await managed.real.driver.process(node) is None:
            await managed.real.start(node)
    for layer in ("transient", "persistent"):
        await managed.rest("PUT", "/_cluster/settings", {layer: {"cluster.blocks.read_only": None}})
    await managed.rest("DELETE", "/_cluster/voting_config_exclusions?wait_for_removal=false")
    for name in (await managed.rest("GET", "/_cluster/state/routing_table"))["routing_table"]["indices"]:
        for block in _BLOCKS:
            await troubles.refuses(managed, *index_settings(name, {f"index.blocks.{block}": None}))
        await managed.rest("DELETE", f"/{name}")
    await managed.rest("PUT", "/_cluster/settings", {"persistent": {"*": None}, "transient": {"*": None}})


async def findings(managed: ManagedCluster, case: Case) -> list[Finding]:
    image = Catalogue(managed.real.images).find(_HOPS[managed.real.image.engine][1])
    if case.asked != "check":
        image = replace(image, version=Version(image.version.major + 1, 0, 0))
    if case.asked == "rebuild":
        seen, bodies = await managed.real.engine.observe(), {}
        with suppress(EngineError):  # an index block can deny the read
            bodies = {one.name: await managed.real.engine.indices.read(one.name) for one in seen.indices}
        found = plan_rebuilds(seen, image, bodies).findings
    else:
        cluster = await managed.service.cluster(managed.cluster_id)
        found = (await check_intent(managed.service.backend, SystemClock(), cluster, image, case.intent)).findings
    return [one for one in found if one.rule == case.rule]


async def follow(managed: ManagedCluster, case: Case, number: int) -> list[Way]:
    """Trigger the finding, then apply and verify one option of its remedy.

    Return all options that change the cluster.
    """
    await reset(managed)
    for ask in case.cause:
        await managed.rest(*ask)
    await troubles.settled(managed)
    before = await troubles.started(managed)
    assert case.trouble is None or await case.trouble(managed), "without the remedy, the trouble must happen"
    found = await findings(managed, case)
    finding = next((one for one in found if case.words in str(one)), None)
    assert finding is not None, found
    say(str(finding))
    offered = [way for way in ways(finding.remedy) if way.changes]
    assert offered, finding
    for ask in (ask for way in ways(finding.remedy) if not way.changes for ask in way.requests):
        await managed.rest(*ask)
    for ask in offered[number].requests:
        await managed.rest(*ask)
    await troubles.settled(managed)
    assert [str(one) for one in await findings(managed, case) if one.severity is finding.severity] == []
    gone = any(method == "DELETE" and path == "/bad" for method, path, _ in offered[number].requests)
    assert gone or case.trouble is None or not await case.trouble(managed), "the trouble still happens"
    lost = before - await troubles.started(managed)
    assert not lost or offered[number].admits_loss, lost
    assert not lost or offered[number] == ways(finding.remedy)[-1], "what destroys something comes last"
    for name in {index for index, _ in before} - ({"bad"} if gone else set()):
        assert (await managed.rest("GET", f"/{name}/_count"))["count"] == DOCUMENTS
    return offered


async def try_each_way(managed: ManagedCluster, case: Case) -> None:
    for number in range(1, len(await follow(managed, case, 0))):
        await follow(managed, case, number)


@pytest.mark.parametrize("name", [name for name, case in CASES.items() if case.engine is None])
async def test_the_remedy_works(managed: ManagedCluster, name: str) -> None:
    await try_each_way(managed, CASES[name])


async def test_the_remedies_for_this_engine_alone_work(managed: ManagedCluster, subtests: pytest.Subtests) -> None:
    for name, case in CASES.items():
        if case.engine == managed.real.image.engine:
            with subtests.test(name):
                await try_each_way(managed, case)


async def test_a_limit_in_the_files_is_overridden(managed: ManagedCluster) -> None:
    case = Case(
        "remedies._shards_limit",
        "drain_can_end",
        "(shards_limit)",
        filled(shards=3 * _NODE_LIMIT),
        troubles.copies_stay,
    )
    await try_each_way(managed, case)


async def test_the_engine_answers_each_question_that_a_remedy_names(managed: ManagedCluster) -> None:
    await reset(managed)
    for ask in (*filled(replicas=2), index_settings("bad", {"number_of_replicas": 3})):  # unassigned shard to explain
        await managed.rest(*ask)
    asked = [path for path in fixed_questions() if not path.startswith(NOT_IN_THE_ARCHIVES)]
    assert len(asked) > 10
    as_json = [f"{path}{'&' if '?' in path else '?'}format=json" for path in asked]  # the client only parses JSON
    assert [path for path in as_json if await troubles.refuses(managed, "GET", path)] == []
    await managed.rest("POST", "/_cluster/reroute?dry_run=true")


async def test_awareness_can_be_turned_on_and_off_after_a_move(managed: ManagedCluster) -> None:
    case, spread = CASES["a zone will have two nodes"], ZoneChange("ess", "multi_az_change", "a", "a,b", ())
    for zones, aware in (({"test-2": "a", THIRD: "a"}, "zone"), ({THIRD: "a"}, None)):
        await reset(managed)
        intent = replace(case.intent, chosen=frozenset(zones), to_zones=zones, zones=spread)
        (finding,) = await findings(managed, replace(case, intent=intent))
        await managed.rest(*persistent(**{f"{ALLOCATION}.awareness.attributes": "rack"}))
        await managed.rest(*ways(finding.remedy)[0].requests[0])
        assert (await managed.settings())["persistent"].get(f"{ALLOCATION}.awareness.attributes") == aware


async def test_a_dangling_index_is_imported_or_deleted(managed: ManagedCluster) -> None:
    await reset(managed)
    for name in ("bad", "bad-too"):
        for ask in filled(name, index__routing__allocation__require___name=THIRD):
            await managed.rest(*ask)
    async with troubles.a_node_away(managed, THIRD):
        await managed.rest("DELETE", "/bad,bad-too")
        await managed.rest(*new_index("later"))
        await managed.rest("DELETE", "/later")
    case = Case("placement.dangling_indices", "dangling_indices", "bad", (), None)
    (finding,) = await findings(managed, case)
    imports, deletes = ways(finding.remedy)
    listed = (await managed.rest(*imports.requests[0]))["dangling_indices"]
    uuids = {one["index_name"]: one["index_uuid"] for one in listed}
    for way, name in ((imports, "bad"), (deletes, "bad-too")):
        method, path, _ = way.requests[-1]
        await managed.rest(method, path.replace("UUID", uuids[name]))
    assert (imports.admits_loss, deletes.admits_loss) == (False, True)
    await managed.green()
    assert (await managed.rest("GET", "/bad/_count"))["count"] == DOCUMENTS
    await managed.until(lambda: findings(managed, case), lambda found: not found)
