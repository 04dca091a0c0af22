"""Tests of remedies that involve a restart, a wait, a failed task or a complete upgrade.

Clusters are slow to start, so each is reused for several problems. Each is upgraded at the end, which exposes a remedy
that only silences a rule. test_remedy_cases.py covers the remedies that consist only of API requests.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from shardlift.errors import EngineError
from shardlift.execution.executor import Event
from shardlift.images.catalogue import Catalogue
from shardlift.model import Node, Policy, StepStatus, Strategy, Task, TaskStatus
from shardlift.model.requests import UpgradeRequest
from shardlift.planning.advice.runbook import Action
from shardlift.planning.rules.archived_settings import archived_removal, remove_all_archived
from shardlift.planning.rules.placement import searchable_snapshots
from tests.support.clusters.worlds import once
from tests.support.engine import plugin
from tests.support.engine.blocking_states import ALLOCATION, PIN, index_settings, new_index, persistent
from tests.support.engine.cluster import RealCluster, linked_images, real_cluster, say
from tests.support.engine.managed_cluster import ManagedCluster, managed_cluster, request_in
from tests.support.planning.rule_cases import WARNS
from tests.support.remedies import troubles
from tests.support.remedies.cases import DOCUMENTS, UNKNOWN_LATER, UNKNOWN_TO_INDICES, filled
from tests.support.remedies.reading import ways

pytestmark = pytest.mark.timeout(600)

_SOURCE, _TARGET, _NEXT = "opensearch:2.19.4", "opensearch:3.4.0", "opensearch:3.6.0"
_PLUGIN = "tiny-plugin"
_DRAIN, _IN_PLACE = Strategy.DRAIN, Strategy.IN_PLACE


def amend(yml: Path, *lines: str) -> str:
    """Append lines to a node's settings file, and return its previous content."""
    before = yml.read_text("utf-8")
    yml.write_text(before + "".join(f"{line}\n" for line in lines), "utf-8")
    return before


async def boot_with_two_masters(real: RealCluster) -> None:
    """Start a cluster whose third node cannot become master, and has a plugin."""
    await real.create()
    *masters, third = real.nodes
    await real.start_first(*masters)
    plugin.install(engine_of(real), name=_PLUGIN, version=str(real.image.version))
    amend(real.yml(third), "node.roles: [data, ingest]")
    await real.start_first(third)


def engine_of(real: RealCluster) -> Path:
    return real.images / "engines" / real.image.id


@asynccontextmanager
async def unhealthy_opensearch() -> AsyncIterator[ManagedCluster]:
    def images(home: Path) -> Path:
        return linked_images(home, _SOURCE, _TARGET)

    async with (
        real_cluster(_SOURCE, images_at=images, boot=boot_with_two_masters) as real,
        managed_cluster(real, drain_stalled_s=2) as managed,
    ):
        yield managed


async def test_opensearch() -> None:
    async with unhealthy_opensearch() as managed:
        await remedies_that_restart_a_node(managed)
        await managed.rest(*new_index("docs", shards=2, replicas=1))
        await managed.fill("docs", 600)
        await managed.rest(*persistent(**{UNKNOWN_LATER: "20s"}))
        await disks_above_the_watermark(managed)
        await a_running_snapshot(managed)
        settings = await managed.settings()
        await a_copy_that_cannot_leave_during_the_evacuation(managed)
        await an_archived_setting(managed, settings)


async def disks_above_the_watermark(managed: ManagedCluster) -> None:
    say("---- disk_watermarks ----")
    stats = await managed.rest("GET", "/_nodes/stats/fs?filter_path=nodes.*.fs.total.available_in_bytes")
    free = max(one["fs"]["total"]["available_in_bytes"] for one in stats["nodes"].values())
    mark = f"{ALLOCATION}.disk.watermark"
    marks = {f"{mark}.low": f"{free + 2**36}b", f"{mark}.high": "1mb", f"{mark}.flood_stage": "1kb"}
    await managed.rest(*persistent(**marks))
    found = await managed.refused(_TARGET, _IN_PLACE, {"disk_watermarks"})
    assert all(f"raise {mark}.low and the higher watermarks" in one.remedy for one in found)
    await managed.rest(*persistent(**dict.fromkeys(marks)))
    await managed.passes(_TARGET, _DRAIN)


async def remedies_that_restart_a_node(managed: ManagedCluster) -> None:
    third = managed.real.nodes[-1]
    found = await managed.refused(_TARGET, _DRAIN, {"master_quorum", "plugins_available"})
    by_rule = {one.rule: one for one in found}
    quorum, plugins = by_rule["master_quorum"], by_rule["plugins_available"]
    assert "add 1 master-eligible node" in quorum.remedy
    assert all(node.name in quorum.evidence for node in managed.real.nodes[:2])
    assert "remove them from the cluster" in plugins.remedy
    assert (plugins.subject, plugins.evidence) == (third.name, _PLUGIN)
    await managed.real.stop(third)
    shutil.rmtree(engine_of(managed.real) / "plugins" / _PLUGIN)
    yml = managed.real.yml(third)
    yml.write_text(yml.read_text("utf-8").replace("node.roles: [data, ingest]\n", ""), "utf-8")
    await managed.real.start(third)
    await managed.green()
    await managed.passes(_TARGET, _DRAIN)


async def a_running_snapshot(managed: ManagedCluster) -> None:
    """Verify that waiting clears the finding about a running snapshot.

    The snapshot is throttled so that it is still running during the check.
    """
    say("---- no_running_snapshot ----")
    folder = await managed.real.driver.snapshot_folder(managed.real.nodes[0])
    repository = {"location": folder, "max_snapshot_bytes_per_sec": "150kb"}
    await managed.rest("PUT", "/_snapshot/backups", {"type": "fs", "settings": repository})
    await managed.rest("PUT", "/_snapshot/backups/one")
    (found,) = await managed.refused(_TARGET, _DRAIN, {"no_running_snapshot"})
    assert "wait until GET _snapshot/_status returns an empty list" in found.remedy
    await managed.until(lambda: managed.rest("GET", "/_snapshot/_status"), lambda seen: not seen["snapshots"])
    await managed.passes(_TARGET, _DRAIN)
    *_, (method, path, _) = ways(next(searchable_snapshots(WARNS["searchable_snapshots"])).remedy)[0].requests
    assert len((await managed.rest(method, path.replace("REPOSITORY", "backups")))["nodes"]) == len(managed.real.nodes)


async def a_copy_that_cannot_leave_during_the_evacuation(managed: ManagedCluster) -> None:
    """Pin a shard to its node during evacuation, and verify that the failed task continues after the remedy."""
    say("---- drain_can_end, during the evacuation ----")
    report = await managed.check(_TARGET, _DRAIN)
    assert report.plan is not None
    assert any(one.rule == "no_archived_settings" and UNKNOWN_LATER in one.evidence for one in report.findings)
    first = report.plan.nodes[0].name
    # Copies move slowly and one at a time, so that one still waits while the other moves.
    limits: dict[str, object] = {
        "indices.recovery.max_bytes_per_sec": "40kb",
        f"{ALLOCATION}.node_concurrent_recoveries": 1,
    }
    await managed.rest("PUT", "/_cluster/settings", {"transient": limits})
    for name in ("bad-1", "bad-2"):
        await managed.rest(*new_index(name, index__routing__rebalance__enable="none", **{PIN: first}))
        await managed.fill(name, 150)
        await managed.rest(*index_settings(name, {PIN: None}))
    await managed.green()
    task = await managed.upgrade(_TARGET, _DRAIN)
    begun = asyncio.Event()
    driving = asyncio.create_task(managed.drive(once(Event("begun", first, 0), begun.set)))
    await begun.wait()
    pinned = await index_that_waits(managed)
    await managed.rest(*index_settings(pinned, {PIN: first}))
    await managed.rest("PUT", "/_cluster/settings", {"transient": dict.fromkeys(limits)})
    await driving
    await managed.rest(*request_in(await remedy_of_the_failure(managed, task, pinned)))
    await an_index_that_upgraded_nodes_refuse(managed, task)
    await managed.service.retry(task.id)
    await managed.drive()
    done = await managed.service.task(task.id)
    assert (done.status, done.execute_times) == (TaskStatus.SUCCESS, 3), done.fail_message
    assert {str(node.version) for node in await managed.real.engine.nodes()} == {"3.4.0"}


async def an_index_that_upgraded_nodes_refuse(managed: ManagedCluster, task: Task) -> None:
    """Verify the remedy for an index that is created after the check with a setting that the new version rejects.

    The engine allows the relocation to an upgraded node, but the relocation fails.
    """
    say("---- no_removed_settings, during the task ----")
    await managed.rest(*new_index("keeps", replicas=1, **{UNKNOWN_TO_INDICES: ["dvd"]}))
    await managed.fill("keeps", 3)
    await managed.service.retry(task.id)
    await managed.drive()
    assert "but none has moved" in ((await managed.service.task(task.id)).fail_message or "")
    assert any("failing shard" in log.read_text("utf-8") for log in managed.real.home.glob("nodes/*/*/logs/*.log"))
    (found,) = (one for one in (await managed.check(_TARGET, _DRAIN)).blocking if one.evidence == UNKNOWN_TO_INDICES)
    for ask in ways(found.remedy)[0].requests:
        await managed.rest(*ask)
    await managed.stable()


async def index_that_waits(managed: ManagedCluster) -> str:
    """Wait until one test index is relocating, and return the name of the other one."""
    seen = await managed.until(
        lambda: managed.copies("bad-*"), lambda copies: {one["state"] for one in copies} == {"RELOCATING", "STARTED"}
    )
    return next(one["index"] for one in seen if one["state"] == "STARTED")


async def remedy_of_the_failure(managed: ManagedCluster, task: Task, pinned: str) -> str:
    """Assert that the evacuation failed because of the pinned index, and return the remedy."""
    seen = await managed.service.task(task.id)
    assert seen.status is TaskStatus.FAILED
    (row,) = (one for one in seen.steps if one.status is StepStatus.FAILED)
    say(f"failed: {row.desc}")
    assert row.order == 0
    findings = row.evidence["findings"]
    assert isinstance(findings, list)
    (finding,) = findings
    assert (finding["rule"], finding["subject"].split(" on ")[0]) == ("drain_can_end", f"{pinned}[0]")
    assert "filter" in finding["evidence"]
    assert "exclude._id" not in finding["remedy"], "that is the task's own exclusion"
    assert (await managed.settings())["transient"] == {}, "the failed task restored the settings"
    return str(finding["remedy"])


async def an_archived_setting(managed: ManagedCluster, before: dict[str, Any]) -> None:
    """Verify that the upgrade removed a setting that OpenSearch 3 no longer supports.

    An archived setting would block all further settings updates.
    """
    say("---- no_archived_settings ----")
    task = (await managed.service.tasks(managed.cluster_id)).items[0]
    assert f"{UNKNOWN_LATER}=" in (task.fail_message or ""), "the task lists the value that it has removed"
    del before["persistent"][UNKNOWN_LATER]
    assert await managed.settings() == before
    await managed.green()
    await managed.passes(_NEXT, _DRAIN)


async def test_the_printed_requests_remove_archived_cluster_settings() -> None:
    """A node that is upgraded without Shardlift archives the setting."""
    async with real_cluster(_SOURCE, count=1) as real, managed_cluster(real) as managed:
        await managed.rest(*persistent(**{UNKNOWN_LATER: "20s"}))
        await install(managed, real.nodes[0].name, _TARGET)
        await managed.green()
        settings = await real.engine.settings()
        assert settings.archived
        with pytest.raises(EngineError, match="archived"):
            await real.engine.put_setting("persistent", "indices.recovery.max_bytes_per_sec", "41mb")
        for remedy in (archived_removal(settings), remove_all_archived()):
            await managed.rest(*request_in(remedy))
        await real.engine.put_setting("persistent", "indices.recovery.max_bytes_per_sec", "41mb")


async def test_an_archived_setting_of_an_index_is_removed() -> None:
    async def found() -> list[str]:
        findings = (await managed.check(_NEXT, _IN_PLACE)).findings
        return [one.remedy for one in findings if f"archived.{UNKNOWN_TO_INDICES}" in one.evidence]

    async with real_cluster(_SOURCE, count=1) as real, managed_cluster(real) as managed:
        for ask in filled("keeps", **{UNKNOWN_TO_INDICES: ["dvd"]}):
            await managed.rest(*ask)
        await install(managed, real.nodes[0].name, _TARGET)
        await managed.green()
        (remedy,) = await found()
        for ask in ways(remedy)[0].requests:
            await managed.rest(*ask)
        await managed.green()
        assert await found() == []
        await managed.rest(*index_settings("keeps", {"index.refresh_interval": "2s"}))
        assert (await managed.rest("GET", "/keeps/_count"))["count"] == DOCUMENTS


async def test_a_runbook_is_followed_and_an_old_index_becomes_read_only() -> None:
    """A transient setting overrides the one that the runbook needs, and each node has a shard without a replica."""
    target, last = "elasticsearch:8.19.21", "elasticsearch:9.2.8"
    async with real_cluster("elasticsearch:7.17.29") as real, managed_cluster(real) as managed:
        for ask in (*filled("bad", shards=3), *filled("pair", shards=2, replicas=1)):
            await managed.rest(*ask)
        await managed.rest("PUT", "/_cluster/settings", {"transient": {f"{ALLOCATION}.enable": "all"}})
        before = await managed.settings(), await troubles.started(managed)
        asked = UpgradeRequest(
            cluster_id=managed.cluster_id, image=target, strategy=Strategy.AUTO, policy=Policy(canary=True)
        )
        for action in await managed.service.upgrades.runbook(asked):
            await do_by_hand(managed, action, target)
        await managed.green()
        assert (await managed.settings(), await troubles.started(managed)) == before
        assert "exclude" not in str(await managed.rest("GET", "/bad/_settings"))

        say("---- index_compatible: read-only ----")
        for finding in (await managed.check(last, Strategy.AUTO)).blocking:
            if finding.rule == "index_compatible":
                await managed.rest(*request_in(finding.remedy))
        assert "index_compatible" not in {one.rule for one in (await managed.check(last, Strategy.AUTO)).findings}
        for node in real.nodes:
            await install(managed, node.name, last)
        await managed.green()
        for name in ("bad", "pair"):
            assert (await managed.rest("GET", f"/{name}/_count"))["count"] == DOCUMENTS


async def test_the_runbook_of_a_downtime_is_followed() -> None:
    """A transient setting overrides a persistent one that would prevent all shard allocation after the restart."""
    async with real_cluster(_SOURCE, count=2) as real, managed_cluster(real) as managed:
        for ask in (*filled("bad", shards=2), *filled("pair", shards=2, replicas=1)):
            await managed.rest(*ask)
        enable = f"{ALLOCATION}.enable"
        await managed.rest("PUT", "/_cluster/settings", {"persistent": {enable: "none"}, "transient": {enable: "all"}})
        asked = UpgradeRequest(cluster_id=managed.cluster_id, image=_TARGET, policy=Policy(downtime=True))
        (found,) = (one for one in (await managed.service.check(asked)).blocking if one.rule == "no_transient_settings")
        await managed.rest(*request_in(found.remedy))
        for action in await managed.service.upgrades.runbook(asked):
            say(f"{action.where}: {action.command}; until {action.until}")
            node = next((one for one in real.nodes if one.name == action.node), None)
            if action.where == "cluster":
                await managed.rest(*request_in(action.command))
            elif node is not None and action.until == "its process has exited":
                await real.stop(node)
            elif node is not None:
                await change_stopped(real, node, _TARGET)
                await (real.start if action.until else real.driver.start)(node)
        await managed.stable("&wait_for_nodes=2&wait_for_status=green")
        assert {str(node.version) for node in await real.engine.nodes()} == {"3.4.0"}
        assert await managed.settings() == {"persistent": {}, "transient": {}}
        for name in ("bad", "pair"):
            assert (await managed.rest("GET", f"/{name}/_count"))["count"] == DOCUMENTS


async def do_by_hand(managed: ManagedCluster, action: Action, target: str) -> None:
    say(f"{action.where}: {action.command}; until {action.until}")
    if action.where == "cluster":
        (way,) = ways(action.command)
        await managed.rest(*way.requests[0])
    elif action.where == action.node:
        await managed.real.stop(next(one for one in managed.real.nodes if one.name == action.node))
        await managed.stable("&wait_for_nodes=2")
        assert await troubles.settled(managed) != "red", "a shard had its only copy on the node"
        assert "primaries" in (await managed.settings())["transient"].values()
        await install(managed, action.node, target)
    if action.until.startswith("GET _cat/master"):
        await managed.until(managed.real.engine.elected, lambda name: name not in {None, action.node})
    elif action.until.startswith("GET"):
        await troubles.settled(managed)


async def install(managed: ManagedCluster, name: str, reference: str) -> None:
    """Stop the node, install the given version and start it again, as a package manager would."""
    node = next(one for one in managed.real.nodes if one.name == name)
    await managed.real.stop(node)
    await change_stopped(managed.real, node, reference)
    await managed.real.start(node)


async def change_stopped(real: RealCluster, node: Node, reference: str) -> None:
    image, key = Catalogue(real.images).find(reference), reference.replace(":", "-")
    await real.driver.prepare(image)
    await real.driver.backup(node, key=key)
    await real.driver.switch(node, image, key=key, fresh_data=False)
    await real.driver.restore(node, image, key=key)


async def test_elasticsearch() -> None:
    """Elasticsearch 6.8 cannot relocate a closed index, and OpenSearch 2 cannot open an index created by 6.8."""
    async with real_cluster("elasticsearch:6.8.23") as real, managed_cluster(real) as managed:
        for name in ("old", "shut"):
            await managed.rest(*new_index(name, replicas=1))
        await managed.rest("PUT", "/old/_doc/1", {"kept": "yes"})
        await managed.rest("POST", "/shut/_close")
        await a_closed_index(managed)
        asked = UpgradeRequest(managed.cluster_id, "elasticsearch:7.10.2", _DRAIN, policy=Policy(canary=True))
        task = await managed.service.upgrade(asked)
        managed.tasks_made += 1
        driving = asyncio.create_task(managed.drive())
        await a_canary_with_a_new_id_takes_no_copy(managed, task)
        await driving
        done = await managed.service.task(task.id)
        assert done.status is TaskStatus.SUCCESS, done.fail_message
        await an_index_from_two_majors_back(managed)


async def a_canary_with_a_new_id_takes_no_copy(managed: ManagedCluster, task: Task) -> None:
    async with asyncio.timeout(300):
        while "approval" not in ((await managed.service.task(task.id)).blocked_by or ""):  # noqa: ASYNC110
            await asyncio.sleep(1)
    await managed.rest(*new_index("meanwhile", shards=3))
    await managed.green()
    holders = {copy["node"] for copy in await managed.copies("meanwhile")}
    await managed.rest("DELETE", "/meanwhile")
    await managed.service.approve(task.id)
    assert holders == set(task.total[1:])


async def a_closed_index(managed: ManagedCluster) -> None:
    say("---- closed_indices_replicated ----")
    (found,) = await managed.refused("elasticsearch:7.10.2", _DRAIN, {"closed_indices_replicated"})
    assert "shut" in f"{found.subject} {found.evidence}"
    assert request_in(found.remedy) == ("POST", "/shut/_open", None)
    await managed.rest(*request_in(found.remedy))
    await managed.green()
    await managed.passes("elasticsearch:7.10.2", _DRAIN)


async def an_index_from_two_majors_back(managed: ManagedCluster) -> None:
    say("---- index_compatible ----")
    found = await managed.refused("opensearch:2.19.4", _DRAIN, {"index_compatible"})
    assert {one.subject for one in found} == {"old", "shut"}
    assert all("6.8.23" in one.evidence for one in found)
    assert all("`shardlift reindex " in one.remedy and f"DELETE {one.subject}" in one.remedy for one in found)
    # tests/long/engines/test_reindexing.py covers this command. Here, the index is copied manually.
    kept = (await managed.rest("GET", "/old/_doc/1"))["_source"]
    await managed.rest(*new_index("new", replicas=1))
    await managed.rest("PUT", "/new/_doc/1", kept)
    for name in ("old", "shut"):
        await managed.rest("DELETE", f"/{name}")
    await managed.green()
    await managed.passes("opensearch:2.19.4", _DRAIN)
