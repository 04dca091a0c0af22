"""The service facade, which is the entry point for all requests."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any

from shardlift.access.audit import set_audit_action
from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.errors import DriverError, EngineError, NotFoundError, RefusedError, UsageError
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import pluralize
from shardlift.messages.remedy import advise
from shardlift.model import (
    Access,
    Cluster,
    ClusterStatus,
    HostReport,
    Image,
    Node,
    ObservedNode,
    Task,
    TaskKind,
    TrafficHook,
)
from shardlift.model.audit import FORCED
from shardlift.model.job import JobKind
from shardlift.model.requests import (
    Control,
    CreateClusterRequest,
    Credentials,
    Move,
    NodeState,
    Page,
    PolicyChange,
    Project,
    UpgradeKind,
    UpgradeRequest,
)
from shardlift.model.values.names import format_name_suggestion
from shardlift.operations import Operation, Progress
from shardlift.service.clusters.adoption import AdoptionResult
from shardlift.service.permissions import authorize_request_values
from shardlift.service.subsystems import Subsystems
from shardlift.service.tasks.approval import RiskyApprovalError
from shardlift.service.tasks.control import ControlResult
from shardlift.service.tasks.control_targets import load_referenced_task
from shardlift.service.tasks.refusals import name_aborter
from shardlift.service.tasks.upgrade_types import filter_upgrade_targets, require_host_access
from shardlift.store.cluster_status import require_idle
from shardlift.store.leases import retry_on_late_renewal
from shardlift.store.references import resolve_task_id, suggest_cluster_names
lazy from shardlift.admission.admission import RequestDeadline
lazy from shardlift.admission.checks.check import require_idle_for_check
lazy from shardlift.admission.checks.reports import CheckReport
lazy from shardlift.hosts.local import jvm
lazy from shardlift.runner.job_processor import JobProcessor
lazy from shardlift.runner.runner import Runner
lazy from shardlift.service.clusters.creation import validate_create_request
lazy from shardlift.service.clusters.hooks import HookUpdate

_WAIT_MAX_S = 60.0


@deny_by_default
class Service(Subsystems):
    """The entry point for all requests.

    The service creates and deletes clusters directly. Tasks and jobs are only stored here, and the runner executes
    them.
    """

    @needs_permission(Permission.INTERNAL)
    def create_runner(self, kinds: Iterable[JobKind] = JobKind, **more: Any) -> Runner:
        """Create a runner for tasks and for jobs of the given kinds. Keyword arguments are passed to `Runner`."""
        self.build_subsystems()
        sensitive_values = self.comparisons.sensitive_values
        jobs = JobProcessor(frozenset(kinds), self._jobs, self.admission, self.snapshots, self.audit, sensitive_values)
        parts = {"backend": self.backend, "settings": self.settings, "clock": self.clock, "jobs": jobs, **more}
        return Runner(self.store, self.leases, **parts)

    # Projects and keys

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def create_project(self, name: str) -> Credentials:
        """Create a project with one access key. The key's secrets are returned only this once."""
        if not name or len(name) > 64 or not name.isprintable() or name == "*":  # noqa: PLR2004  (the column's width)
            raise UsageError(
                "a project name must be 1 to 64 printable characters, and cannot be `*`, which means all projects",
                field="name",
                value=name,
                remedy="choose a different name",
            )
        return await self.keys.create_project(name)

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def list_projects(self) -> tuple[Project, ...]:
        return tuple(Project(*row) for row in await self.store.list_projects())

    @needs_permission(Permission.MANAGE_PROJECTS)
    async def resolve_project_id(self, ref: str) -> str:
        """Look up a project by ID or name and return its ID. Raises NotFoundError."""
        projects = await self.list_projects()
        matches = [project for project in projects if ref in {project.id, project.name}]
        if matches := matches or [project for project in projects if project.id == ref.lower()]:
            return matches[0].id
        remedy = format_name_suggestion(ref, [project.name for project in projects]) + advise(
            "`shardlift project list` lists them"
        )
        raise NotFoundError(f"project {ref!r} not found", field="project", value=ref, remedy=remedy)

    # Images

    @needs_permission(Permission.PULL_IMAGES)
    def start_image_pull(self, ref: str) -> Operation:
        """Download an image in the background. Raises NotFoundError if the image is unknown."""
        image = self.backend.get_image(ref)
        set_audit_action("image.pull", subject=image.reference)
        return self.operations.start("image.pull", image.reference, lambda report: self.image_files.pull(image, report))

    @needs_permission(Permission.SEE)
    async def list_targets(
        self, cluster_id: str, upgrade_type: str, project_id: str | None = None
    ) -> tuple[Image, ...]:
        """Return the valid target images for an upgrade type, most recommended first."""
        cluster = await self.node_versions.refresh_versions(await self.load_cluster(cluster_id, project_id), save=False)
        return filter_upgrade_targets(cluster, upgrade_type, self.backend.list_images())

    # Clusters

    @needs_permission(Permission.CREATE_CLUSTERS)
    async def create_cluster(self, request: CreateClusterRequest) -> Cluster:
        set_audit_action("cluster.create", project_id=request.project_id, subject=request.name)
        cluster = await self._lifecycle.create(request)
        set_audit_action("cluster.create", cluster_id=cluster.id)
        return cluster

    @needs_permission(Permission.CREATE_CLUSTERS)
    def start_cluster_creation(self, request: CreateClusterRequest) -> Operation:
        """Create a cluster in the background. Raises UsageError or NotFoundError if the request is invalid."""
        validate_create_request(request)
        image = self.backend.get_image(request.image)
        set_audit_action("cluster.create", project_id=request.project_id, subject=request.name)

        async def create(report: Progress) -> None:
            if get_cluster_type(request.driver).real:
                await asyncio.to_thread(jvm.require_jvm, image, self.settings)
                await self.image_files.pull(image, report)
            nodes = pluralize(sum(group.count for group in request.groups), "node")
            report.set_stage(f"starting {nodes} of {image.reference}")
            report.set_cluster_id((await self.create_cluster(request)).id)

        return self.operations.start("cluster.create", request.name, create)

    @needs_permission(Permission.CREATE_CLUSTERS)
    async def start_cluster_deletion(self, cluster: Cluster) -> Operation:
        """Delete a cluster in the background. Raises BusyError while a task runs on it."""
        _require_deletable(cluster)
        await require_idle(self.store.database, cluster)

        async def delete(report: Progress) -> None:
            report.set_stage(f"removing {pluralize(len(cluster.nodes), 'node')} and all data")
            await self._lifecycle.delete(cluster)

        return self.operations.start("cluster.delete", cluster.name, delete)

    @needs_permission(Permission.ADOPT)
    async def adopt(self, project_id: str, name: str, access: Access, *, replaces: bool = False) -> AdoptionResult:
        """Register an existing cluster. The server connects to it with the credentials in `access`."""
        set_audit_action("cluster.adopt", project_id=project_id, subject=name)
        adopted = await self.adoption.adopt(project_id, name, access, replaces=replaces)
        set_audit_action("cluster.adopt", cluster_id=adopted.cluster.id)
        return adopted

    @needs_permission(Permission.ADOPT)
    async def inspect_hosts(self, cluster: Cluster) -> Mapping[str, HostReport]:
        """Inspect each node's host in preparation for an upgrade. Raises UsageError without host access."""
        hosts = self.backend.get_cluster_driver(cluster)
        require_host_access(cluster, hosts)
        return await hosts.inspect_hosts(cluster.nodes)

    @needs_permission(Permission.ADOPT)
    async def forget(self, cluster: Cluster, *, force: bool = False) -> None:
        """Unregister an adopted cluster without modifying it. Raises BusyError while a task is running on it."""
        set_audit_action("cluster.forget", project_id=cluster.project_id, cluster_id=cluster.id, subject=cluster.name)
        if get_cluster_type(cluster.driver).is_provisioned:
            raise UsageError(
                f"the cluster {cluster.name} was created by Shardlift",
                field="cluster",
                value=cluster.name,
                remedy=advise("run `shardlift cluster delete {}` to delete it with its data", cluster.name),
            )
        await require_idle(self.store.database, cluster)

        async def forget_cluster_with_lease() -> None:
            async with self.leases.hold(cluster.id) as lease:
                await self.adoption.forget(cluster, lease, force=force)

        await retry_on_late_renewal(forget_cluster_with_lease)

    @needs_permission(Permission.SEE)
    async def list_clusters(
        self, project_id: str | None = None, *, start: int = 1, limit: int | None = None
    ) -> Page[Cluster]:
        total, items = await self.store.list_clusters(project_id, start, limit)
        return Page(total, items)

    @needs_permission(Permission.SEE)
    async def load_cluster(self, ref: str, project_id: str | None = None) -> Cluster:
        return await self.store.load_cluster(ref, project_id)

    @needs_permission(Permission.CREATE_CLUSTERS)
    async def delete_cluster(self, ref: str, project_id: str | None = None) -> None:
        cluster = await self.load_cluster(ref, project_id)
        _require_deletable(cluster)
        await self._lifecycle.delete(cluster)

    @needs_permission(Permission.NAME_PROGRAMS)
    async def set_hook(self, ref: str, hook: TrafficHook | None, project_id: str | None = None) -> HookUpdate:
        """Set the traffic hook of an idle cluster, or remove it if `hook` is None.

        An HAProxy hook requires the nodes to be configured in HAProxy. Hooks run programs as the server's user, so only
        the owner of the state directory may set one.
        """
        cluster = await self.load_cluster(ref, project_id)
        set_audit_action("cluster.hook", project_id=cluster.project_id, cluster_id=cluster.id, subject=cluster.name)
        return await self._hooks.set(cluster, hook)

    @needs_permission(Permission.NAME_PROGRAMS)
    async def read_hook_command(self, cluster: Cluster) -> tuple[str, ...]:
        """Return the cluster's command hook with its secret arguments. Raises EncryptionError."""
        return await self._hooks.read_command(cluster)

    @needs_permission(Permission.NAME_PROGRAMS)
    async def read_host_command(self, task: Task) -> tuple[str, ...]:
        """Return the task's host command with its secret arguments. Raises EncryptionError."""
        return await self.host_commands.read(task.policy)

    @needs_permission(Permission.NAME_PROGRAMS)
    async def read_program_outputs(self, task: Task) -> dict[tuple[str, int], list[str]]:
        """Return the lines that the task's host command, script and hook have printed, by node and sub-step."""
        return await self.program_outputs.load(task.id)

    @needs_permission(Permission.READ)
    async def fetch_node_states(self, cluster: Cluster, spares: Sequence[Node] = ()) -> dict[str, NodeState]:
        """Return the process ID and reported version of each node, including `spares`, by node name."""
        try:
            return await self._fetch_node_states(cluster, spares)
        except DriverError:
            if cluster.status is ClusterStatus.AVAILABLE:
                raise
            # Creation or deletion was interrupted, so parts of the cluster may be missing.
            return {node.name: NodeState(None, None, is_responding=False) for node in (*cluster.nodes, *spares)}

    async def _fetch_node_states(self, cluster: Cluster, spares: Sequence[Node]) -> dict[str, NodeState]:
        members: dict[str, ObservedNode] = {}
        async with self.backend.open_engine(cluster) as engine:
            with suppress(EngineError):
                members = {member.name: member for member in await engine.fetch_nodes()}
        nodes = (*cluster.nodes, *spares)
        states = {}
        for node, process in zip(
            nodes, await self.backend.get_cluster_driver(cluster).find_processes(nodes, members), strict=True
        ):
            version = str(members[node.name].version) if node.name in members else None
            states[node.name] = NodeState(None if process is None else process.pid, version, version is not None)
        return states

    @needs_permission(Permission.SEE)
    def list_direct_targets(self, cluster: Cluster) -> tuple[Image, ...]:
        """Return the images that the cluster can be upgraded to in a single hop."""
        images = self.backend.list_releases(cluster)
        return tuple(
            image
            for kind in ("same", "cross", "cross-engine")
            for image in filter_upgrade_targets(cluster, kind, images)
        )

    # Checks and tasks

    @needs_permission(Permission.CHECK)
    async def check(self, request: UpgradeRequest, project_id: str | None = None) -> CheckReport:
        """Check an upgrade that must be a single task (see `Upgrades.check`)."""
        return (await self.upgrades.check(request, project_id, kind=UpgradeKind.TASK)).hops[0].check

    @needs_permission(Permission.RUN_TASKS)
    async def upgrade(
        self, request: UpgradeRequest, project_id: str | None = None, *, deadline: RequestDeadline | None = None
    ) -> Task:
        """Start an upgrade that must be a single task (see `Upgrades.start`)."""
        started = await self.upgrades.start(request, project_id, kind=UpgradeKind.TASK, deadline=deadline)
        assert started.task is not None, "only a group upgrade has no task"
        return started.task

    @needs_permission(Permission.RUN_TASKS)
    async def start_move(
        self, request: Move, project_id: str | None = None, *, deadline: RequestDeadline | None = None
    ) -> Task:
        """Check a zone migration, node replacement or restart, then store it as a RUNNING task."""
        cluster = await self.load_cluster(request.cluster_id, project_id)
        authorize_request_values(self.spare_hosts, cluster, request)
        return await self._node_work.start(cluster, request, deadline)

    @needs_permission(Permission.RUN_TASKS)
    async def check_move(self, request: Move, project_id: str | None = None) -> CheckReport:
        """Check a zone migration, node replacement or restart without changing anything."""
        cluster = await self.load_cluster(request.cluster_id, project_id)
        authorize_request_values(self.spare_hosts, cluster, request)
        await require_idle_for_check(self._create_claim(cluster))
        return await self._node_work.check(cluster, request)

    @needs_permission(Permission.SEE)
    async def list_tasks(
        self, cluster_id: str, *, kind: TaskKind | None = None, start: int = 1, limit: int = 10
    ) -> Page[Task]:
        total, items = await self.store.list_tasks(cluster_id, kind, start, limit)
        return Page(total, await self._queue.add_queue_positions(items))

    @needs_permission(Permission.SEE)
    async def load_task(self, task_id: str, project_id: str | None = None) -> Task:
        """Load a task by ID. Another project's task raises the same NotFoundError as a missing one, just as quickly."""
        return await self._add_queue_position(await self.store.load_task(task_id, project_id))

    @needs_permission(Permission.SEE)
    async def resolve_task(self, ref: str, project_id: str | None = None) -> Task:
        """Look up a task by its ID, or by any other reference that `references.resolve_task_id` accepts."""
        return await self._add_queue_position(await load_referenced_task(self.store, ref, project_id))

    @needs_permission(Permission.SEE)
    async def choose_task_reference(self, task: Task, name: str, project_id: str | None) -> str:
        """Return the cluster name if it resolves to this task within the project, and the task ID otherwise."""
        if task.plan.follows_abort:  # to `abort`, the name means the upgrade
            return task.id
        with suppress(NotFoundError, UsageError):
            if not name.startswith("-") and await resolve_task_id(self.store.database, name, project_id) == task.id:
                return name
        return task.id

    @needs_permission(Permission.SEE)
    async def suggest_cluster(self, ref: str, project_id: str | None) -> str:
        """Return a hint for an unknown cluster name. See `references.suggest_cluster_names`."""
        return await suggest_cluster_names(self.store.database, ref, project_id)

    @needs_permission(Permission.SEE)
    async def load_latest_tasks(self, cluster_ids: Sequence[str], *, brief: bool = False) -> dict[str, Task]:
        """Return the latest task of each cluster, with queue positions. See `Store.load_latest_tasks`."""
        tasks = await self.store.load_latest_tasks(cluster_ids, brief=brief)
        return dict(zip(tasks, await self._queue.add_queue_positions(tuple(tasks.values())), strict=True))

    @needs_permission(Permission.INTERNAL)
    async def list_recent_tasks(self, since: datetime) -> tuple[Task, ...]:
        """Return the tasks that are running or have ended since the given time, with queue positions."""
        return await self._queue.add_queue_positions(await self.store.list_recent_tasks(since))

    @needs_permission(Permission.READ)
    async def wait_for_task_change(self, task_id: str, after_revision: int, timeout_s: float, token: str = "") -> Task:
        """Wait until the task's revision exceeds `after_revision` or the timeout expires, then return the task.

        `timeout_s` is capped at 60 seconds. Raises SignedOutError if `token` (see `TaskChangeFeed`) is no longer valid.
        """
        changed = await self.task_changes.wait_for_task_change(
            task_id, after_revision, min(timeout_s, _WAIT_MAX_S), token
        )
        return changed or await self.load_task(task_id)

    @needs_permission(Permission.RUN_TASKS)
    async def control(
        self, control: Control, ref: str, project_id: str | None = None, change: PolicyChange | None = None
    ) -> ControlResult:
        """Pause, resume, retry or abort the work that `ref` selects, or apply `change` to its policy.

        `ref` is a cluster, a task, an upgrade path or a rebuild. See `Controls`.
        """
        result = await self._controls.apply(control, ref, project_id, change or PolicyChange())
        work = result.work
        return replace(result, work=await self._add_queue_position(work)) if isinstance(work, Task) else result

    # The same for callers that have a task, and want it back.

    @needs_permission(Permission.RUN_TASKS)
    async def pause(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._control_task(Control.PAUSE, task_id, project_id)

    @needs_permission(Permission.RUN_TASKS)
    async def resume(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._control_task(Control.RESUME, task_id, project_id)

    @needs_permission(Permission.RUN_TASKS)
    async def retry(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._control_task(Control.RETRY, task_id, project_id)

    @needs_permission(Permission.RUN_TASKS)
    async def abort(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._control_task(Control.ABORT, task_id, project_id)

    @needs_permission(Permission.RUN_TASKS)
    async def set_policy(self, task_id: str, change: PolicyChange, project_id: str | None = None) -> Task:
        return await self._control_task(Control.POLICY, task_id, project_id, change)

    async def _control_task(
        self, control: Control, task_id: str, project_id: str | None, change: PolicyChange | None = None
    ) -> Task:
        await self.control(control, task_id, project_id, change)
        return await self.load_task(task_id)

    @needs_permission(Permission.RUN_TASKS)
    async def approve(self, task_id: str, project_id: str | None = None, *, force: bool = False) -> Task:
        """Approve the canary. `force` accepts that no fresh snapshot is possible, or that the repository fails."""
        approve = partial(self._approvals.approve, force=force)
        return await self._decide_on_canary("approve", approve, task_id, project_id, FORCED if force else None)

    @needs_permission(Permission.RUN_TASKS)
    async def find_approval_risk(self, task: Task) -> str:
        """Return why an approval of the task's canary must be forced, or an empty string. Changes nothing."""
        try:
            await self._approvals.decide(task, force=False)
        except RiskyApprovalError as error:
            return error.risk
        return ""

    @needs_permission(Permission.RUN_TASKS)
    async def reject(self, task_id: str, project_id: str | None = None) -> Task:
        """Reject the canary. The upgrade ends as FAILED, and a new task (`rejection_id`) reverts the node."""
        return await self._decide_on_canary("reject", self._rejections.request_rejection, task_id, project_id)

    async def _decide_on_canary(
        self,
        action: str,
        decide: Callable[[Task], Awaitable[None]],
        task_id: str,
        project_id: str | None,
        subject: str | None = None,
    ) -> Task:
        task = await self.load_task(task_id, project_id)
        set_audit_action(
            action, project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id, subject=subject
        )
        try:
            await decide(task)
        except RefusedError as error:
            raise await name_aborter(self.audit, task, error) from None
        return await self.load_task(task_id)


def _require_deletable(cluster: Cluster) -> None:
    """Note the deletion request for the audit log, and raise UsageError if the cluster is adopted."""
    set_audit_action("cluster.delete", project_id=cluster.project_id, cluster_id=cluster.id, subject=cluster.name)
    if not get_cluster_type(cluster.driver).is_provisioned:
        raise UsageError(
            f"Shardlift cannot delete {cluster.name}, because it is an adopted cluster",
            field="cluster",
            value=cluster.name,
            remedy=advise(
                "run `shardlift cluster forget {}` to remove it from Shardlift without changing it", cluster.name
            ),
        )
