"""Tests that each printed remedy, sent verbatim, clears the finding and its cause without unannounced data loss."""

from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace

import pytest
import pytest_asyncio

from shardlift.admission.checks.check import check_cluster_and_hosts, check_with_downtime_alternative
from shardlift.errors import EngineError
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Finding, Version, ZoneChange
from shardlift.planning.reindex.plan import plan_rebuilds
from shardlift.planning.rules.hosts import index_compatible
from shardlift.timing.clock import SystemClock
from tests.support.engine.blocking_states import (
    ALLOCATION,
    build_cluster_settings_request,
    build_create_index_request,
    build_index_settings_request,
)
from tests.support.engine.cluster import LocalEngineCluster, log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, manage_cluster
from tests.support.remedies import failure_probes
from tests.support.remedies.cases import (
    CASES,
    DOCUMENTS,
    ELASTICSEARCH,
    OPENSEARCH,
    THIRD,
    RemedyCase,
    build_populate_requests,
)
from tests.support.remedies.ledger import NOT_IN_THE_ARCHIVES
from tests.support.remedies.remedy_parser import RemedyOption, parse_remedy_options
from tests.support.remedies.sources import list_static_get_paths

pytestmark = pytest.mark.asyncio(loop_scope="module")

_HOPS = {
    OPENSEARCH: ("opensearch:2.19.4", "opensearch:3.4.0"),
    ELASTICSEARCH: ("elasticsearch:8.19.21", "elasticsearch:9.2.8"),
}
_NODE_LIMIT = 8  # set in the configuration files, so no request can remove it
_BLOCKS = ("metadata", "read_only", "read")


async def boot_cluster(real: LocalEngineCluster) -> None:
    await real.create_nodes()
    for node in real.nodes:
        lines = [
            f"node.attr.rack: {'r2' if node.name == THIRD else 'r1'}",
            f"{ALLOCATION}.total_shards_per_node: {_NODE_LIMIT}",
            "cluster.indices.tombstones.size: 1",  # remember only the most recently deleted index
        ]
        if real.image.engine == ELASTICSEARCH:
            tier = "warm" if node.name == THIRD else "hot"
            lines.append(f"node.roles: [master, remote_cluster_client, data_content, data_{tier}]")
        with real.get_config_path(node).open("a", encoding="utf-8") as file:
            file.writelines(f"{line}\n" for line in lines)
    await real.bootstrap_nodes(*real.nodes)


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=_HOPS)
async def managed(request: pytest.FixtureRequest) -> AsyncIterator[ManagedCluster]:
    async with run_real_cluster(_HOPS[request.param][0], boot=boot_cluster) as real, manage_cluster(real) as cluster:
        yield cluster


async def reset_cluster(managed: ManagedCluster) -> None:
    """Remove all state left by the previous test case, even if it failed."""
    for node in managed.real.nodes:
        if await managed.real.driver.find_process(node) is None:
            await managed.real.start_node(node)
    for layer in ("transient", "persistent"):
        await managed.request_engine("PUT", "/_cluster/settings", {layer: {"cluster.blocks.read_only": None}})
    await managed.request_engine("DELETE", "/_cluster/voting_config_exclusions?wait_for_removal=false")
    for name in (await managed.request_engine("GET", "/_cluster/state/routing_table"))["routing_table"]["indices"]:
        for block in _BLOCKS:
            await failure_probes.is_request_rejected(
                managed, *build_index_settings_request(name, {f"index.blocks.{block}": None})
            )
        await managed.request_engine("DELETE", f"/{name}")
    await managed.request_engine("PUT", "/_cluster/settings", {"persistent": {"*": None}, "transient": {"*": None}})


async def fetch_findings(managed: ManagedCluster, case: RemedyCase) -> list[Finding]:
    image = ImageCatalog(managed.real.images).find(_HOPS[managed.real.image.engine][1])
    if case.operation != "check":
        image = replace(image, version=Version(image.version.major + 1, 0, 0))
    if case.operation == "rebuild":
        observation, bodies = await managed.real.engine.observe(), {}
        with suppress(EngineError):  # an index block can deny the read
            bodies = {
                index.name: await managed.real.engine.indices.fetch_index(index.name) for index in observation.indices
            }
        findings = plan_rebuilds(observation, image, bodies).findings
    elif case.operation == "far":  # a whole check would report only that Shardlift does not know this target
        cluster = await managed.service.load_cluster(managed.cluster_id)
        _, rule_input = await check_cluster_and_hosts(
            managed.service.backend, SystemClock(), cluster, image, case.intent
        )
        findings = tuple(index_compatible(rule_input))
    else:
        cluster = await managed.service.load_cluster(managed.cluster_id)
        findings = (
            await check_with_downtime_alternative(managed.service.backend, SystemClock(), cluster, image, case.intent)
        ).findings
    return [finding for finding in findings if finding.rule == case.rule]


async def apply_remedy_option(managed: ManagedCluster, case: RemedyCase, number: int) -> list[RemedyOption]:
    """Trigger the finding, then apply and verify one option of its remedy.

    Return all options that change the cluster.
    """
    await reset_cluster(managed)
    for api_call in case.cause:
        await managed.request_engine(*api_call)
    await failure_probes.wait_for_allocation(managed)
    before = await failure_probes.count_started_copies(managed)
    assert case.trouble is None or await case.trouble(managed), "the problem must occur without the remedy"
    findings = await fetch_findings(managed, case)
    finding = next((candidate for candidate in findings if case.words in str(candidate)), None)
    assert finding is not None, findings
    log_progress(str(finding))
    offered = [option for option in parse_remedy_options(finding.remedy) if option.has_write_requests]
    assert offered, finding
    for api_call in (
        api_call
        for option in parse_remedy_options(finding.remedy)
        if not option.has_write_requests
        for api_call in option.requests
    ):
        await managed.request_engine(*api_call)
    for api_call in offered[number].requests:
        await managed.request_engine(*api_call)
    await failure_probes.wait_for_allocation(managed)
    assert [str(entry) for entry in await fetch_findings(managed, case) if entry.severity is finding.severity] == []
    gone = any(method == "DELETE" and path == "/bad" for method, path, _ in offered[number].requests)
    assert gone or case.trouble is None or not await case.trouble(managed), "the remedy did not fix the problem"
    lost = before - await failure_probes.count_started_copies(managed)
    assert not lost or offered[number].has_deletion_warning, lost
    assert not lost or offered[number] == parse_remedy_options(finding.remedy)[-1], (
        "a destructive option must be listed last"
    )
    for name in {index for index, _ in before} - ({"bad"} if gone else set()):
        assert (await managed.request_engine("GET", f"/{name}/_count"))["count"] == DOCUMENTS
    return offered


async def verify_all_remedy_options(managed: ManagedCluster, case: RemedyCase) -> None:
    for number in range(1, len(await apply_remedy_option(managed, case, 0))):
        await apply_remedy_option(managed, case, number)


@pytest.mark.parametrize("name", [name for name, case in CASES.items() if case.engine is None])
async def test_remedy_resolves_finding(managed: ManagedCluster, name: str) -> None:
    await verify_all_remedy_options(managed, CASES[name])


async def test_engine_specific_remedies_resolve_findings(managed: ManagedCluster, subtests: pytest.Subtests) -> None:
    for name, case in CASES.items():
        if case.engine == managed.real.image.engine:
            with subtests.test(name):
                await verify_all_remedy_options(managed, case)


async def test_remedy_overrides_shard_limit_from_config_file(managed: ManagedCluster) -> None:
    case = RemedyCase(
        "remedies._suggest_shard_limit_remedy",
        "drain_can_end",
        "(shards_limit)",
        build_populate_requests(shards=3 * _NODE_LIMIT),
        failure_probes.is_evacuation_blocked,
    )
    await verify_all_remedy_options(managed, case)


async def test_engine_accepts_diagnostic_requests_in_remedies(managed: ManagedCluster) -> None:
    await reset_cluster(managed)
    for api_call in (
        *build_populate_requests(replicas=2),
        build_index_settings_request("bad", {"number_of_replicas": 3}),
    ):  # unassigned shard to explain
        await managed.request_engine(*api_call)
    paths = [path for path in list_static_get_paths() if not path.startswith(NOT_IN_THE_ARCHIVES)]
    assert len(paths) > 10
    as_json = [f"{path}{'&' if '?' in path else '?'}format=json" for path in paths]  # the client only parses JSON
    assert [path for path in as_json if await failure_probes.is_request_rejected(managed, "GET", path)] == []
    await managed.request_engine("POST", "/_cluster/reroute?dry_run=true")


async def test_remedy_enables_or_disables_awareness_after_move(managed: ManagedCluster) -> None:
    case, spread = CASES["a zone will have two nodes"], ZoneChange("ess", "multi_az_change", "a", "a,b", ())
    for zones, aware in (({"test-2": "a", THIRD: "a"}, "zone"), ({THIRD: "a"}, None)):
        await reset_cluster(managed)
        intent = replace(case.intent, selected_nodes=frozenset(zones), to_zones=zones, zones=spread)
        (finding,) = await fetch_findings(managed, replace(case, intent=intent))
        await managed.request_engine(*build_cluster_settings_request(**{f"{ALLOCATION}.awareness.attributes": "rack"}))
        await managed.request_engine(*parse_remedy_options(finding.remedy)[0].requests[0])
        assert (await managed.fetch_settings())["persistent"].get(f"{ALLOCATION}.awareness.attributes") == aware


async def test_remedy_imports_or_deletes_dangling_index(managed: ManagedCluster) -> None:
    await reset_cluster(managed)
    for name in ("bad", "bad-too"):
        for api_call in build_populate_requests(name, index__routing__allocation__require___name=THIRD):
            await managed.request_engine(*api_call)
    async with failure_probes.stop_node_temporarily(managed, THIRD):
        await managed.request_engine("DELETE", "/bad,bad-too")
        await managed.request_engine(*build_create_index_request("later"))
        await managed.request_engine("DELETE", "/later")
    case = RemedyCase("placement.dangling_indices", "dangling_indices", "bad", (), None)
    (finding,) = await fetch_findings(managed, case)
    imports, deletes = parse_remedy_options(finding.remedy)
    listed = (await managed.request_engine(*imports.requests[0]))["dangling_indices"]
    uuids = {index["index_name"]: index["index_uuid"] for index in listed}
    for option, name in ((imports, "bad"), (deletes, "bad-too")):
        method, path, _ = option.requests[-1]
        await managed.request_engine(method, path.replace("UUID", uuids[name]))
    assert (imports.has_deletion_warning, deletes.has_deletion_warning) == (False, True)
    await managed.wait_until_green()
    assert (await managed.request_engine("GET", "/bad/_count"))["count"] == DOCUMENTS
    await managed.poll_until(lambda: fetch_findings(managed, case), lambda findings: not findings)
