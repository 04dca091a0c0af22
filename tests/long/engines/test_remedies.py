"""Tests of remedies that involve a restart, a wait, a failed task or a complete upgrade.

Clusters are slow to start, so each is reused for several problems. Each is upgraded at the end, which exposes a remedy
that only silences a rule. test_remedy_cases.py covers the remedies that consist only of API requests.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.images.catalog import ImageCatalog
from shardlift.model import Node, Policy, StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.advice.runbook import RunbookAction
from shardlift.planning.rules.archived_settings import (
    advise_removing_archived_settings,
    format_archived_settings_removal,
)
from shardlift.planning.rules.placement import searchable_snapshots
from tests.support.clusters.worlds import trigger_once
from tests.support.engine import plugin
from tests.support.engine.blocking_states import (
    ALLOCATION,
    PIN,
    build_cluster_settings_request,
    build_create_index_request,
    build_index_settings_request,
)
from tests.support.engine.cluster import LocalEngineCluster, clone_images_dir, log_progress, run_real_cluster
from tests.support.engine.managed_cluster import ManagedCluster, extract_remedy_request, manage_cluster
from tests.support.planning.rule_cases import WARNS
from tests.support.remedies import failure_probes
from tests.support.remedies.cases import (
    DOCUMENTS,
    REMOVED_CLUSTER_SETTING,
    REMOVED_INDEX_SETTING,
    build_populate_requests,
)
from tests.support.remedies.remedy_parser import parse_remedy_options

pytestmark = pytest.mark.timeout(600)

_SOURCE, _TARGET, _NEXT = "opensearch:2.19.4", "opensearch:3.4.0", "opensearch:3.6.0"
_PLUGIN = "tiny-plugin"
_DRAIN, _IN_PLACE = Strategy.DRAIN, Strategy.IN_PLACE


def append_settings(yml: Path, *lines: str) -> str:
    """Append lines to a node's settings file, and return its previous content."""
    before = yml.read_text("utf-8")
    yml.write_text(before + "".join(f"{line}\n" for line in lines), "utf-8")
    return before


async def boot_with_two_masters(real: LocalEngineCluster) -> None:
    """Start a cluster whose third node cannot become master, and has a plugin."""
    await real.create_nodes()
    *masters, third = real.nodes
    await real.bootstrap_nodes(*masters)
    plugin.install_minimal_plugin(get_engine_dir(real), name=_PLUGIN, version=str(real.image.version))
    append_settings(real.get_config_path(third), "node.roles: [data, ingest]")
    await real.bootstrap_nodes(third)


def get_engine_dir(real: LocalEngineCluster) -> Path:
    return real.images / "engines" / real.image.id


@asynccontextmanager
async def start_unhealthy_opensearch() -> AsyncIterator[ManagedCluster]:
    def link_test_images(home: Path) -> Path:
        return clone_images_dir(home, _SOURCE, _TARGET)

    async with (
        run_real_cluster(_SOURCE, images_at=link_test_images, boot=boot_with_two_masters) as real,
        manage_cluster(real, drain_stalled_s=2) as managed,
    ):
        yield managed


async def test_remedies_unblock_opensearch_upgrade(wording) -> None:
    async with start_unhealthy_opensearch() as managed:
        await verify_quorum_and_plugin_remedies(managed, wording)
        await managed.request_engine(*build_create_index_request("docs", shards=2, replicas=1))
        await managed.index_documents("docs", 600)
        await managed.request_engine(*build_cluster_settings_request(**{REMOVED_CLUSTER_SETTING: "20s"}))
        await verify_watermark_remedy(managed, wording)
        await verify_running_snapshot_remedy(managed, wording)
        settings = await managed.fetch_settings()
        await verify_pinned_shard_remedy(managed, wording)
        await verify_archived_setting_removed(managed, settings)


async def verify_watermark_remedy(managed: ManagedCluster, wording) -> None:
    log_progress("---- disk_watermarks ----")
    stats = await managed.request_engine("GET", "/_nodes/stats/fs?filter_path=nodes.*.fs.total.available_in_bytes")
    free = max(node["fs"]["total"]["available_in_bytes"] for node in stats["nodes"].values())
    mark = f"{ALLOCATION}.disk.watermark"
    marks = {f"{mark}.low": f"{free + 2**36}b", f"{mark}.high": "1mb", f"{mark}.flood_stage": "1kb"}
    await managed.request_engine(*build_cluster_settings_request(**marks))
    findings = await managed.assert_upgrade_blocked(_TARGET, _IN_PLACE, {"disk_watermarks"})
    assert sorted({finding.remedy for finding in findings}) == wording(name="watermarks")
    await managed.request_engine(*build_cluster_settings_request(**dict.fromkeys(marks)))
    await managed.assert_check_passes(_TARGET, _DRAIN)


async def verify_quorum_and_plugin_remedies(managed: ManagedCluster, wording) -> None:
    third = managed.real.nodes[-1]
    findings = await managed.assert_upgrade_blocked(_TARGET, _DRAIN, {"master_quorum", "plugins_available"})
    by_rule = {finding.rule: finding for finding in findings}
    quorum, plugins = by_rule["master_quorum"], by_rule["plugins_available"]
    assert quorum.remedy.partition(";")[0] == wording(name="quorum")  # the rest has a time estimate
    assert all(node.name in quorum.evidence for node in managed.real.nodes[:2])
    assert plugins.remedy == wording(name="plugins")
    assert (plugins.subject, plugins.evidence) == (third.name, _PLUGIN)
    await managed.real.stop_node(third)
    shutil.rmtree(get_engine_dir(managed.real) / "plugins" / _PLUGIN)
    yml = managed.real.get_config_path(third)
    yml.write_text(yml.read_text("utf-8").replace("node.roles: [data, ingest]\n", ""), "utf-8")
    await managed.real.start_node(third)
    await managed.wait_until_green()
    await managed.assert_check_passes(_TARGET, _DRAIN)


async def verify_running_snapshot_remedy(managed: ManagedCluster, wording) -> None:
    """Verify that a running snapshot only causes a warning, which ends with it.

    The snapshot is throttled so that it is still running during the check.
    """
    log_progress("---- no_running_snapshot ----")
    directory = await managed.real.driver.ensure_snapshot_dir(managed.real.nodes[0])
    repository = {"location": directory, "max_snapshot_bytes_per_sec": "150kb"}
    await managed.request_engine("PUT", "/_snapshot/backups", {"type": "fs", "settings": repository})
    await managed.request_engine("PUT", "/_snapshot/backups/one")
    report = await managed.check_upgrade(_TARGET, _DRAIN)
    (finding,) = (finding for finding in report.findings if finding.rule == "no_running_snapshot")
    assert not report.blocking
    assert finding.remedy == wording(name="running snapshot")
    await managed.poll_until(
        lambda: managed.request_engine("GET", "/_snapshot/_status"), lambda seen: not seen["snapshots"]
    )
    report = await managed.check_upgrade(_TARGET, _DRAIN)
    assert "no_running_snapshot" not in {finding.rule for finding in report.findings}
    *_, (method, path, _) = parse_remedy_options(next(searchable_snapshots(WARNS["searchable_snapshots"])).remedy)[
        0
    ].requests
    assert len((await managed.request_engine(method, path.replace("REPOSITORY", "backups")))["nodes"]) == len(
        managed.real.nodes
    )


async def verify_pinned_shard_remedy(managed: ManagedCluster, wording) -> None:
    """Pin a shard to its node during evacuation, and verify that the failed task continues after the remedy."""
    log_progress("---- drain_can_end, during the evacuation ----")
    report = await managed.check_upgrade(_TARGET, _DRAIN)
    assert report.plan is not None
    assert any(
        finding.rule == "no_archived_settings" and REMOVED_CLUSTER_SETTING in finding.evidence
        for finding in report.findings
    )
    first = report.plan.nodes[0].name
    # Copies move slowly and one at a time, so that one still waits while the other moves.
    limits: dict[str, object] = {
        "indices.recovery.max_bytes_per_sec": "40kb",
        f"{ALLOCATION}.node_concurrent_recoveries": 1,
    }
    await managed.request_engine("PUT", "/_cluster/settings", {"transient": limits})
    for name in ("bad-1", "bad-2"):
        await managed.request_engine(
            *build_create_index_request(name, index__routing__rebalance__enable="none", **{PIN: first})
        )
        await managed.index_documents(name, 150)
        await managed.request_engine(*build_index_settings_request(name, {PIN: None}))
    await managed.wait_until_green()
    task = await managed.submit_upgrade(_TARGET, _DRAIN)
    started = asyncio.Event()
    driving = asyncio.create_task(managed.run_tasks(trigger_once(StepEvent("begun", first, 0), started.set)))
    await started.wait()
    pinned = await wait_for_queued_index(managed)
    await managed.request_engine(*build_index_settings_request(pinned, {PIN: first}))
    await managed.request_engine("PUT", "/_cluster/settings", {"transient": dict.fromkeys(limits)})
    await driving
    await managed.request_engine(*extract_remedy_request(await fetch_evacuation_remedy(managed, task, pinned)))
    await verify_removed_index_setting_remedy(managed, task, wording)
    await managed.service.retry(task.id)
    await managed.run_tasks()
    done = await managed.service.load_task(task.id)
    assert (done.status, done.execute_times) == (TaskStatus.SUCCESS, 3), done.fail_message
    assert {str(node.version) for node in await managed.real.engine.fetch_nodes()} == {"3.4.0"}


async def verify_removed_index_setting_remedy(managed: ManagedCluster, task: Task, wording) -> None:
    """Verify the remedy for an index that is created after the check with a setting that the new version rejects.

    The engine allows the relocation to an upgraded node, but the relocation fails.
    """
    log_progress("---- no_removed_settings, during the task ----")
    await managed.request_engine(*build_create_index_request("keeps", replicas=1, **{REMOVED_INDEX_SETTING: ["dvd"]}))
    await managed.index_documents("keeps", 3)
    await managed.service.retry(task.id)
    await managed.run_tasks()
    (failed,) = (step for step in (await managed.service.load_task(task.id)).steps if step.status is StepStatus.FAILED)
    assert failed.evidence["shards_left"] == ["keeps[0]"]
    assert failed.evidence["remedy"] == wording(name="stalled evacuation")
    assert any("failing shard" in log.read_text("utf-8") for log in managed.real.home.glob("nodes/*/*/logs/*.log"))
    (finding,) = (
        candidate
        for candidate in (await managed.check_upgrade(_TARGET, _DRAIN)).blocking
        if candidate.evidence == REMOVED_INDEX_SETTING
    )
    for request in parse_remedy_options(finding.remedy)[0].requests:
        await managed.request_engine(*request)
    await managed.wait_until_stable()


async def wait_for_queued_index(managed: ManagedCluster) -> str:
    """Wait until one test index is relocating, and return the name of the other one."""
    seen = await managed.poll_until(
        lambda: managed.fetch_shards("bad-*"),
        lambda copies: {copy["state"] for copy in copies} == {"RELOCATING", "STARTED"},
    )
    return next(copy["index"] for copy in seen if copy["state"] == "STARTED")


async def fetch_evacuation_remedy(managed: ManagedCluster, task: Task, pinned: str) -> str:
    """Assert that the evacuation failed because of the pinned index, and return the remedy."""
    seen = await managed.service.load_task(task.id)
    assert seen.status is TaskStatus.FAILED
    (row,) = (step for step in seen.steps if step.status is StepStatus.FAILED)
    log_progress(f"failed: {row.desc}")
    assert row.order == 0
    findings = row.evidence["findings"]
    assert isinstance(findings, list)
    (finding,) = findings
    assert (finding["rule"], finding["subject"].split(" on ")[0]) == ("drain_can_end", f"{pinned}[0]")
    assert "filter" in finding["evidence"]
    assert "exclude._id" not in finding["remedy"], "that is the task's own exclusion"
    assert (await managed.fetch_settings())["transient"] == {}, "the failed task restored the settings"
    return str(finding["remedy"])


async def verify_archived_setting_removed(managed: ManagedCluster, before: dict[str, Any]) -> None:
    """Verify that the upgrade removed a setting that OpenSearch 3 no longer supports.

    An archived setting would block all further settings updates.
    """
    log_progress("---- no_archived_settings ----")
    task = (await managed.service.list_tasks(managed.cluster_id)).items[0]
    assert f"{REMOVED_CLUSTER_SETTING}=" in (task.fail_message or ""), "the task lists the value that it has removed"
    del before["persistent"][REMOVED_CLUSTER_SETTING]
    assert await managed.fetch_settings() == before
    await managed.wait_until_green()
    await managed.assert_check_passes(_NEXT, _DRAIN)


async def test_printed_requests_remove_archived_cluster_settings() -> None:
    """A node that is upgraded without Shardlift archives the setting."""
    async with run_real_cluster(_SOURCE, count=1) as real, manage_cluster(real) as managed:
        await managed.request_engine(*build_cluster_settings_request(**{REMOVED_CLUSTER_SETTING: "20s"}))
        await install_version(managed, real.nodes[0].name, _TARGET)
        await managed.wait_until_green()
        settings = await real.engine.fetch_settings()
        assert settings.archived_keys
        with pytest.raises(EngineError, match="archived"):
            await real.engine.put_setting("persistent", "indices.recovery.max_bytes_per_sec", "41mb")
        for remedy in (advise_removing_archived_settings(settings), format_archived_settings_removal()):
            await managed.request_engine(*extract_remedy_request(remedy))
        await real.engine.put_setting("persistent", "indices.recovery.max_bytes_per_sec", "41mb")


async def test_remedy_removes_archived_index_setting() -> None:
    async def fetch_remedies() -> list[str]:
        findings = (await managed.check_upgrade(_NEXT, _IN_PLACE)).findings
        return [finding.remedy for finding in findings if f"archived.{REMOVED_INDEX_SETTING}" in finding.evidence]

    async with run_real_cluster(_SOURCE, count=1) as real, manage_cluster(real) as managed:
        for request in build_populate_requests("keeps", **{REMOVED_INDEX_SETTING: ["dvd"]}):
            await managed.request_engine(*request)
        await install_version(managed, real.nodes[0].name, _TARGET)
        await managed.wait_until_green()
        (remedy,) = await fetch_remedies()
        for request in parse_remedy_options(remedy)[0].requests:
            await managed.request_engine(*request)
        await managed.wait_until_green()
        assert await fetch_remedies() == []
        await managed.request_engine(*build_index_settings_request("keeps", {"index.refresh_interval": "2s"}))
        assert (await managed.request_engine("GET", "/keeps/_count"))["count"] == DOCUMENTS


async def test_rolling_runbook_and_read_only_remedy_allow_upgrade() -> None:
    """A transient setting overrides the one that the runbook needs, and each node has a shard without a replica."""
    target, last = "elasticsearch:8.19.21", "elasticsearch:9.2.8"
    async with run_real_cluster("elasticsearch:7.17.29") as real, manage_cluster(real) as managed:
        for request in (
            *build_populate_requests("bad", shards=3),
            *build_populate_requests("pair", shards=2, replicas=1),
        ):
            await managed.request_engine(*request)
        await managed.request_engine("PUT", "/_cluster/settings", {"transient": {f"{ALLOCATION}.enable": "all"}})
        before = await managed.fetch_settings(), await failure_probes.count_started_copies(managed)
        upgrade = UpgradeRequest(
            cluster_id=managed.cluster_id, image=target, strategy=Strategy.AUTO, policy=Policy(canary=True)
        )
        for action in await managed.service.upgrades.build_runbook(upgrade):
            await perform_runbook_action(managed, action, target)
        await managed.wait_until_green()
        assert (await managed.fetch_settings(), await failure_probes.count_started_copies(managed)) == before
        assert "exclude" not in str(await managed.request_engine("GET", "/bad/_settings"))

        log_progress("---- index_compatible: read-only ----")
        for finding in (await managed.check_upgrade(last, Strategy.AUTO)).blocking:
            if finding.rule == "index_compatible":
                remedy = finding.remedy.replace("PUT INDEX/", f"PUT {finding.subject}/")
                await managed.request_engine(*extract_remedy_request(remedy))
        assert "index_compatible" not in {
            entry.rule for entry in (await managed.check_upgrade(last, Strategy.AUTO)).findings
        }
        for node in real.nodes:
            await install_version(managed, node.name, last)
        await managed.wait_until_green()
        for name in ("bad", "pair"):
            assert (await managed.request_engine("GET", f"/{name}/_count"))["count"] == DOCUMENTS


async def test_full_cluster_restart_runbook_upgrades_cluster() -> None:
    """A transient setting overrides a persistent one that would prevent all shard allocation after the restart."""
    async with run_real_cluster(_SOURCE, count=2) as real, manage_cluster(real) as managed:
        for request in (
            *build_populate_requests("bad", shards=2),
            *build_populate_requests("pair", shards=2, replicas=1),
        ):
            await managed.request_engine(*request)
        enable = f"{ALLOCATION}.enable"
        await managed.request_engine(
            "PUT", "/_cluster/settings", {"persistent": {enable: "none"}, "transient": {enable: "all"}}
        )
        upgrade = UpgradeRequest(cluster_id=managed.cluster_id, image=_TARGET, policy=Policy(downtime=True))
        (finding,) = (
            candidate
            for candidate in (await managed.service.check(upgrade)).blocking
            if candidate.rule == "no_transient_settings"
        )
        await managed.request_engine(*extract_remedy_request(finding.remedy))
        for action in await managed.service.upgrades.build_runbook(upgrade):
            log_progress(f"{action.where}: {action.command}; until {action.until}")
            node = next((candidate for candidate in real.nodes if candidate.name == action.node), None)
            if action.where == "cluster":
                await managed.request_engine(*extract_remedy_request(action.command))
            elif node is not None and action.until == "its process has exited":
                await real.stop_node(node)
            elif node is not None:
                await upgrade_stopped_node(real, node, _TARGET)
                await (real.start_node if action.until else real.driver.start)(node)
        await managed.wait_until_stable("&wait_for_nodes=2&wait_for_status=green")
        assert {str(node.version) for node in await real.engine.fetch_nodes()} == {"3.4.0"}
        assert await managed.fetch_settings() == {"persistent": {}, "transient": {}}
        for name in ("bad", "pair"):
            assert (await managed.request_engine("GET", f"/{name}/_count"))["count"] == DOCUMENTS


async def perform_runbook_action(managed: ManagedCluster, action: RunbookAction, target: str) -> None:
    log_progress(f"{action.where}: {action.command}; until {action.until}")
    if action.where == "cluster":
        (option,) = parse_remedy_options(action.command)
        await managed.request_engine(*option.requests[0])
    elif action.where == action.node:
        await managed.real.stop_node(next(node for node in managed.real.nodes if node.name == action.node))
        await managed.wait_until_stable("&wait_for_nodes=2")
        assert await failure_probes.wait_for_allocation(managed) != "red", "a shard had its only copy on the node"
        assert "primaries" in (await managed.fetch_settings())["transient"].values()
        await install_version(managed, action.node, target)
    if action.until.startswith("GET _cat/master"):
        await managed.poll_until(managed.real.engine.fetch_elected_master, lambda name: name not in {None, action.node})
    elif action.until.startswith("GET"):
        await failure_probes.wait_for_allocation(managed)


async def install_version(managed: ManagedCluster, name: str, reference: str) -> None:
    """Stop the node, install the given version and start it again, as a package manager would."""
    node = next(candidate for candidate in managed.real.nodes if candidate.name == name)
    await managed.real.stop_node(node)
    await upgrade_stopped_node(managed.real, node, reference)
    await managed.real.start_node(node)


async def upgrade_stopped_node(real: LocalEngineCluster, node: Node, reference: str) -> None:
    image, key = ImageCatalog(real.images).find(reference), reference.replace(":", "-")
    await real.driver.prepare_image(image)
    await real.driver.back_up_config(node, task_id=key)
    await real.driver.switch_image(node, image, task_id=key, fresh_data=False)
    await real.driver.restore_config(node, image, task_id=key)


async def test_remedies_unblock_elasticsearch_upgrade() -> None:
    """Elasticsearch 6.8 cannot relocate a closed index, and OpenSearch 2 cannot open an index created by 6.8."""
    async with run_real_cluster("elasticsearch:6.8.23") as real, manage_cluster(real) as managed:
        for name in ("old", "shut"):
            await managed.request_engine(*build_create_index_request(name, replicas=1))
        await managed.request_engine("PUT", "/old/_doc/1", {"kept": "yes"})
        await managed.request_engine("POST", "/shut/_close")
        await verify_closed_index_remedy(managed)
        upgrade = UpgradeRequest(managed.cluster_id, "elasticsearch:7.10.2", _DRAIN, policy=Policy(canary=True))
        task = await managed.service.upgrade(upgrade)
        managed.task_count += 1
        driving = asyncio.create_task(managed.run_tasks())
        await verify_canary_gets_no_shards(managed, task)
        await driving
        done = await managed.service.load_task(task.id)
        assert done.status is TaskStatus.SUCCESS, done.fail_message
        await verify_incompatible_index_remedy(managed)


async def verify_canary_gets_no_shards(managed: ManagedCluster, task: Task) -> None:
    async with asyncio.timeout(300):
        while "approval" not in ((await managed.service.load_task(task.id)).blocked_by or ""):  # noqa: ASYNC110
            await asyncio.sleep(1)
    await managed.request_engine(*build_create_index_request("meanwhile", shards=3))
    await managed.wait_until_green()
    holders = {copy["node"] for copy in await managed.fetch_shards("meanwhile")}
    await managed.request_engine("DELETE", "/meanwhile")
    await managed.service.approve(task.id)
    assert holders == set(task.total[1:])


async def verify_closed_index_remedy(managed: ManagedCluster) -> None:
    log_progress("---- closed_indices_replicated ----")
    (finding,) = await managed.assert_upgrade_blocked("elasticsearch:7.10.2", _DRAIN, {"closed_indices_replicated"})
    assert "shut" in f"{finding.subject} {finding.evidence}"
    assert extract_remedy_request(finding.remedy) == ("POST", "/shut/_open", None)
    await managed.request_engine(*extract_remedy_request(finding.remedy))
    await managed.wait_until_green()
    await managed.assert_check_passes("elasticsearch:7.10.2", _DRAIN)


async def verify_incompatible_index_remedy(managed: ManagedCluster) -> None:
    log_progress("---- index_compatible ----")
    findings = await managed.assert_upgrade_blocked("opensearch:2.19.4", _DRAIN, {"index_compatible"})
    assert {finding.subject for finding in findings} == {"old", "shut"}
    assert all("6.8.23" in finding.evidence for finding in findings)
    (remedy,) = {finding.remedy for finding in findings}
    assert ("--reindex" in remedy, "delete those of your own indices" in remedy) == (True, True)
    # tests/long/engines/test_reindexing.py covers this command. Here, the index is copied manually.
    source = (await managed.request_engine("GET", "/old/_doc/1"))["_source"]
    await managed.request_engine(*build_create_index_request("new", replicas=1))
    await managed.request_engine("PUT", "/new/_doc/1", source)
    for name in ("old", "shut"):
        await managed.request_engine("DELETE", f"/{name}")
    await managed.wait_until_green()
    await managed.assert_check_passes("opensearch:2.19.4", _DRAIN)
