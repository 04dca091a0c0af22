"""Host preparation: download, inspection and rehearsal. No node stops until all hosts are prepared.

It normally runs during the request, before the task is stored. If the client cannot wait that long, it becomes the
task's first stage. Repeating it is safe and fast: packages stay on the hosts, and a successful rehearsal is valid for a
day.
"""

import time
from collections.abc import Coroutine, Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Any

from shardlift.errors import DriverError
from shardlift.execution.context import AbortedError, ClusterContext, StepFailedError
from shardlift.execution.index_files import add_missing_files
from shardlift.execution.repository_storage import add_repository_storage
from shardlift.execution.supervision import run_supervised
from shardlift.hosts.activity import Activities, RequestProgress, record_stage
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts, Provisioner
from shardlift.messages.formatting import format_duration, format_names, format_release
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Cluster, HostReport, Image, Node, Severity, Task, TaskKind, Wait, WaitKind
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.rehearsal_results import build_rehearsal_stage
from shardlift.model.requests import Intent
from shardlift.model.stages import Stage
from shardlift.model.task import Preparation
from shardlift.model.wait import STAGES
from shardlift.planning.rules.registry import check_hosts
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.releases.dates import needs_build_date


async def prepare_hosts(hosts: Hosts, cluster: Cluster, image: Image, intent: Intent) -> Mapping[str, HostReport]:
    """Stage the image on the hosts, and return their inspection reports."""
    start_s = time.monotonic()
    if intent.installs_image:
        await hosts.prepare_image(image)
        if hosts.inspects or not hosts.prepares_at_once:
            took = format_duration(time.monotonic() - start_s)
            record_stage(Stage("Download", f"{format_release(image.reference)} is on all hosts, after {took}"))
    start_s = time.monotonic()
    reports = await fetch_host_reports(hosts, cluster, image, intent)
    if rehearsals := {name: report.rehearsal for name, report in reports.items() if report.rehearsal}:
        took = format_duration(time.monotonic() - start_s)
        record_stage(build_rehearsal_stage(rehearsals, took))
    return reports


async def fetch_host_reports(hosts: Hosts, cluster: Cluster, image: Image, intent: Intent) -> Mapping[str, HostReport]:
    """Return each host's inspection report by node name. Empty if Shardlift does not operate on the hosts."""
    if intent.policy.is_operator_managed:
        return {}
    if intent.kind is TaskKind.UPGRADING:
        reports = await (hosts.inspect_hosts if intent.rehearse else hosts.preview_upgrade)(cluster.nodes, image)
        return await _add_build_date(hosts, cluster, image, reports)
    # A node that moves is not restarted on its current host.
    staying = [
        node for node in cluster.nodes if node.name in (intent.selected_nodes or ()) and node.name not in intent.hosts
    ]
    reports = dict(await hosts.inspect_startup(staying))
    if intent.kind is TaskKind.REBOOTING and intent.rehearse:
        running = [node for node in staying if node.name in reports and node.name not in intent.down_nodes]
        for name, rehearsal in (await hosts.rehearse_restart(running, reports)).items():
            reports[name] = replace(reports[name], rehearsal=rehearsal)
    return {name: replace(report, has_operator_script=bool(intent.policy.script)) for name, report in reports.items()}


async def _add_build_date(
    hosts: Hosts, cluster: Cluster, image: Image, reports: Mapping[str, HostReport]
) -> Mapping[str, HostReport]:
    """Add the build date of the staged image to one host's report, if the release list lacks it."""
    node = next((node for node in cluster.nodes if node.name in reports and node.image_id != image.id), None)
    if node is not None and needs_build_date(image.engine, image.version):
        with suppress(DriverError):  # `version_hop_allowed` then reports that the order is unchecked
            if built := await hosts.read_build_date(node, image):
                return {**reports, node.name: replace(reports[node.name], build_dates={image.version: built})}
    return reports


async def add_discovery_configs(hosts: Hosts, rule_input: RuleInput) -> RuleInput:
    """Return the rule input with the discovery settings of the nodes to stop, except those that are already down."""

    async def read_config(node: Node) -> DiscoveryConfig | None:
        if (report := rule_input.hosts.get(node.name)) and report.unreachable_reason:
            return None  # `node_can_start` reports that
        try:
            return await hosts.read_discovery_config(node)
        except DriverError as error:
            return DiscoveryConfig({}, read_error=error.message)

    nodes = [
        node for node in rule_input.nodes_to_stop if hosts.inspects and node.name in rule_input.observation.members
    ]
    configs = zip(nodes, await map_concurrently(nodes, read_config), strict=True)
    return replace(rule_input, discovery={node.name: config for node, config in configs if config})


async def prepare_task(context: ClusterContext, task: Task) -> None:
    """Prepare the hosts of a stored task, and evaluate `HOST_RULES`. Raises StepFailedError if any rule blocks.

    The task keeps the finished stages and the warnings, as if its request had waited for them.
    """
    hosts = context.hosts
    cluster = context.cluster
    image = context.image
    chosen = frozenset(task.total)
    moves = {node.name: node.host.name for node in task.plan.nodes if node.host}
    rehearse = task.to_prepare is Preparation.REHEARSE
    down = frozenset(node.name for node in task.plan.nodes if node.repair)
    intent = Intent(
        task.kind, task.strategy, chosen, hosts=moves, policy=task.policy, rehearse=rehearse, down_nodes=down
    )
    progress = RequestProgress(stages=[*task.plan.stages])
    reports = await run_with_host_progress(context, task, prepare_hosts(hosts, cluster, image, intent), progress)
    rule_input = RuleInput(
        **asdict(task.plan.rule_options),
        observation=await context.engine.observe(readiness=True),
        cluster=cluster,
        image=image,
        strategy=task.strategy,
        image_plugins=await hosts.list_image_plugins(image),
        kind=task.kind,
        selected_nodes=chosen,
        has_operator_installation=not isinstance(hosts, Provisioner),
        hosts=reports,
        reboots=task.policy.reboot,
        downtime=task.policy.downtime,
    )
    rule_input = await add_missing_files(hosts, await add_discovery_configs(hosts, rule_input), task.policy)
    findings = check_hosts(await add_repository_storage(context.engine, hosts, rule_input))
    blocking = tuple(finding for finding in findings if finding.severity is Severity.BLOCK)
    warnings = task.plan.findings if blocking else tuple(dict.fromkeys((*task.plan.findings, *findings)))
    await context.journal.record_preparation(task.id, replace(task.plan, stages=(*progress.stages,), findings=warnings))
    if blocking:
        remedies = join_remedies("; ", dict.fromkeys(finding.remedy for finding in blocking))
        raise StepFailedError(
            "the hosts are not ready", findings=blocking, remedy=advise("{}; then try again", remedies)
        )


async def run_with_host_progress[T](
    context: ClusterContext, task: Task, work: Coroutine[Any, Any, T], progress: RequestProgress | None = None
) -> T:
    """Run host preparation work while reporting each host's activity on the task. Raises AbortedError.

    `progress` receives the stages that the work finishes.
    """
    journal = context.journal
    activities = Activities()
    reported: Wait | None = None

    async def report_progress() -> None:
        nonlocal reported
        if (await journal.load_control_state(task.id)).aborting:
            raise AbortedError("an operator aborted the task while its hosts were being prepared")
        if (wait := describe_preparation_wait(activities.get_progress(task.cluster_id))) != reported:
            await journal.record_wait(task.id, wait)
            reported = wait

    with activities.record(task.cluster_id, progress):
        result = await run_supervised(work, report_progress)
    if reported is not None:
        await journal.record_wait(task.id, None)
    return result


def describe_preparation_wait(progress: RequestProgress | None = None) -> Wait:
    """Build the wait status of a task whose hosts are being prepared, listing their current activities."""
    progress = progress or RequestProgress()
    current = {activity.node: activity.what for activity in progress.activities if not activity.ended}
    by_work = {activity: [name for name in current if current[name] == activity] for activity in current.values()}
    listed = "; ".join(f"{format_names(names)}: {activity}" for activity, names in by_work.items())
    stages = [stage.as_dict() for stage in progress.stages]
    evidence = {"hosts": current} | ({STAGES: stages} if stages else {})
    return Wait(WaitKind.PREPARE, f"its hosts to be prepared{f' ({listed})' if listed else ''}", evidence)
