"""The service facade, which is the entry point for all requests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any

from shardlift.access.agencies import Agencies
from shardlift.access.audit import ACCEPTED, Audit, actor, note
from shardlift.access.keys import Keys
from shardlift.access.rights import Right, guarded, needs
from shardlift.access.sessions import Sessions
from shardlift.config.home import home_id
from shardlift.config.settings import Settings
from shardlift.errors import DriverError, EngineError, NotFoundError, RefusedError, UsageError
from shardlift.execution.backend import Backend
from shardlift.hosts.activity import Activities
from shardlift.hosts.kinds import kind_of
from shardlift.model import (
    Access,
    Cluster,
    ClusterStatus,
    HostReport,
    Image,
    Node,
    NodeSeen,
    Task,
    TaskKind,
    TrafficHook,
)
from shardlift.model.job import JobKind
from shardlift.model.requests import (
    CreateCluster,
    Credentials,
    Move,
    NodeState,
    Page,
    PolicyChange,
    Project,
    UpgradeKind,
    UpgradeRequest,
)
from shardlift.model.values.names import did_you_mean
from shardlift.service.clusters.adoption import Adopted, Adoption
from shardlift.service.clusters.creation import ClusterMaker, validate
from shardlift.service.clusters.hooks import Hooks, HookSet
from shardlift.service.clusters.repairs import Repairs
from shardlift.service.clusters.spare_hosts import SpareHosts
from shardlift.service.home.images import ImageFiles
from shardlift.service.operations import Operation, Operations, Progress
from shardlift.service.rights import permit_values
from shardlift.service.tasks.comparisons import Comparisons
from shardlift.service.tasks.control import TaskControl
from shardlift.service.tasks.groups import Groups
from shardlift.service.tasks.node_work import NodeWork
from shardlift.service.tasks.reindexing import IndexRebuilder
from shardlift.service.tasks.rejection import Rejection
from shardlift.service.tasks.upgrade_checks import UpgradeChecker
from shardlift.service.tasks.upgrade_paths import UpgradePaths
from shardlift.service.tasks.upgrade_types import require_host_access, targets
from shardlift.service.tasks.upgrades import Upgrades
from shardlift.service.tasks.way_back import WayBack
from shardlift.store.audit import AuditStore
from shardlift.store.database import Database
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import HookStore
from shardlift.store.jobs import JobStore
from shardlift.store.keys import KeyStore
from shardlift.store.leases import Leases, despite_late_renewals
from shardlift.store.references import suggestion, task_id_of
from shardlift.store.sessions import SessionStore
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.snapshots import SnapshotStore
from shardlift.store.store import Store, require_idle
from shardlift.system.clock import Clock
from shardlift.text.remedy import advise
from shardlift.watching.attendance import Attendance
from shardlift.watching.following import Follower
from shardlift.watching.monitor import Monitor
from shardlift.watching.presence import Presences
from shardlift.work.admission import Admission, Patience
from shardlift.work.checking.check import require_checkable
from shardlift.work.checking.reports import CheckReport
from shardlift.work.restores import Restores
from shardlift.work.snapshots import Snapshots

if TYPE_CHECKING:
    from shardlift.work.runner import Runner

_WAIT_MAX_S = 60.0


@guarded
class Service:
    """The entry point for all requests.

    It creates and deletes clusters itself, and leaves tasks and jobs to the runner.
    """

    def __init__(self, database: Database, backend: Backend, settings: Settings, clock: Clock, owner: str) -> None:
        self.settings = settings
        self.store = Store(database)
        self.backend = backend
        self.clock = clock
        kept = KeyStore(database, Encryption(settings.master_key_path))
        self.keys = Keys(kept, clock)
        self.agencies = Agencies(kept, clock)
        self.audit = Audit(
            AuditStore(database), clock, records_max=settings.audit_records_max, days=settings.audit_days
        )
        self.operations = Operations(self.audit, clock, self.store)
        self.activities = Activities()
        self.image_files = ImageFiles(settings)
        # If the database is not shared, all clusters belong to this state directory.
        self.sites = (settings.site, home_id(settings.home)) if database.shared else None
        self.leases = Leases(
            database,
            clock,
            owner,
            settings.cluster_lease_s,
            renew_s=settings.cluster_lease_renew_s,
            project_max=settings.project_clusters_max,
            sites=self.sites,
        )
        self._control = TaskControl(self.store, clock, settings.project_clusters_max, backend.image)
        self.follower = Follower(database, self.store, clock, self._with_turn)
        self.sessions = Sessions(SessionStore(database), clock)
        self.monitor = Monitor(backend, clock)
        self.presences = Presences(backend, clock)
        self.attendance = Attendance()
        self._hooks = Hooks(HookStore(database, kept.encryption), self.store, backend, settings)
        self._maker = ClusterMaker(
            self.store, self.leases, backend, settings, clock, site=self.sites[1] if self.sites else ""
        )
        self.adoption = Adoption(self.store, backend, kept.encryption, clock, settings, held=self.leases.held)
        self.admission = Admission(self.store, self.leases, backend, settings, clock, self.activities)
        self.rebuilder = IndexRebuilder(self.store, backend, clock)
        objects = SnapshotObjectStore(database, kept.encryption)
        self.snapshots = Snapshots(SnapshotStore(database), objects, self.store, backend, clock, held=self.leases.held)
        self.restores = Restores(self.store, objects, self.snapshots, backend, clock, held=self.leases.held)
        jobs = JobStore(database)
        checker = UpgradeChecker(self.admission, self.snapshots)
        self.upgrades = Upgrades(self.admission, self.adoption, checker, jobs, self.audit)
        self.upgrade_paths = UpgradePaths(self.store, jobs, clock, self._control)
        self.groups = Groups(self.store, jobs)
        self.spare_hosts = SpareHosts(self.store, backend, kept.encryption, self.leases.held)
        self._node_work = NodeWork(
            self.store, backend, settings, clock, self.adoption, self.spare_hosts, self.admission
        )
        self.way_back = WayBack(self.store, backend, clock, self.leases.held, self.activities)
        self.comparisons = Comparisons(self.store, backend, clock, self.adoption, self.leases.owner)
        self.repairs = Repairs(self.store, backend, self.leases.held)

    @needs(Right.INTERNAL)
    def runner(self, kinds: Iterable[JobKind] = JobKind, **more: Any) -> Runner:
        """Create a runner for tasks and for jobs of the given kinds. Keyword arguments are passed to `Runner`."""
        from shardlift.work.jobs import Jobs  # noqa: PLC0415 - slow to import, and most commands run no task
        from shardlift.work.runner import Runner  # noqa: PLC0415 - slow to import

        stored, private = JobStore(self.store.database), self.comparisons.private
        jobs = Jobs(frozenset(kinds), stored, self.admission, self.snapshots, self.audit, private)
        parts = {"backend": self.backend, "settings": self.settings, "clock": self.clock, "jobs": jobs, **more}
        return Runner(self.store, self.leases, **parts)

    # Projects and keys

    @needs(Right.MANAGE_PROJECTS)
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

    @needs(Right.MANAGE_PROJECTS)
    async def projects(self) -> tuple[Project, ...]:
        return tuple(Project(*row) for row in await self.store.projects())

    @needs(Right.MANAGE_PROJECTS)
    async def project_id(self, ref: str) -> str:
        """Look up a project by ID or name and return its ID. Raises NotFoundError."""
        projects = await self.projects()
        found = [one for one in projects if ref in {one.id, one.name}]
        if found := found or [one for one in projects if one.id == ref.lower()]:
            return found[0].id
        remedy = did_you_mean(ref, [one.name for one in projects]) + advise("`shardlift project list` lists them")
        raise NotFoundError(f"project {ref!r} not found", field="project", value=ref, remedy=remedy)

    # Images

    @needs(Right.PULL_IMAGES)
    def begin_pull(self, ref: str) -> Operation:
        """Download an image in the background. Raises NotFoundError if the image is unknown."""
        image = self.backend.image(ref)
        note("image.pull", subject=image.reference)
        return self.operations.begin("image.pull", image.reference, lambda report: self.image_files.pull(image, report))

    @needs(Right.SEE)
    async def targets(self, cluster_id: str, upgrade_type: str, project_id: str | None = None) -> tuple[Image, ...]:
        """Return the valid target images for an upgrade type, most recommended first."""
        cluster = await self.adoption.refreshed(await self.cluster(cluster_id, project_id), keep=False)
        return targets(cluster, upgrade_type, self.backend.images())

    # Clusters

    @needs(Right.CREATE_CLUSTERS)
    async def create_cluster(self, request: CreateCluster) -> Cluster:
        note("cluster.create", project_id=request.project_id, subject=request.name)
        made = await self._maker.create(request)
        note("cluster.create", cluster_id=made.id)
        return made

    @needs(Right.CREATE_CLUSTERS)
    def begin_create(self, request: CreateCluster) -> Operation:
        """Create a cluster in the background. Raises UsageError or NotFoundError if the request is invalid."""
        validate(request)
        image = self.backend.image(request.image)
        note("cluster.create", project_id=request.project_id, subject=request.name)

        async def create(report: Progress) -> None:
            if kind_of(request.driver).real:
                from shardlift.hosts.local import jvm  # noqa: PLC0415 - slow to import, and rarely needed

                await asyncio.to_thread(jvm.require, image, self.settings)
                await self.image_files.pull(image, report)
            report.stage(f"starting {sum(group.count for group in request.groups)} nodes of {image.reference}")
            report.created((await self.create_cluster(request)).id)

        return self.operations.begin("cluster.create", request.name, create)

    @needs(Right.CREATE_CLUSTERS)
    async def begin_delete(self, cluster: Cluster) -> Operation:
        """Delete a cluster in the background. Raises BusyError while a task runs on it."""
        _may_delete(cluster)
        await require_idle(self.store.database, cluster)

        async def delete(report: Progress) -> None:
            report.stage(f"removing {len(cluster.nodes)} nodes and their data")
            await self._maker.delete(cluster)

        return self.operations.begin("cluster.delete", cluster.name, delete)

    @needs(Right.ADOPT)
    async def adopt(self, project_id: str, name: str, access: Access, *, replaces: bool = False) -> Adopted:
        """Register an existing cluster. The server connects to it with the credentials in `access`."""
        note("cluster.adopt", project_id=project_id, subject=name)
        adopted = await self.adoption.adopt(project_id, name, access, replaces=replaces)
        note("cluster.adopt", cluster_id=adopted.cluster.id)
        return adopted

    @needs(Right.ADOPT)
    async def inspect(self, cluster: Cluster) -> Mapping[str, HostReport]:
        """Inspect each node's host in preparation for an upgrade. Raises UsageError without host access."""
        hosts = self.backend.hosts(cluster)
        require_host_access(cluster, hosts)
        return await hosts.inspect(cluster.nodes)

    @needs(Right.ADOPT)
    async def forget(self, cluster: Cluster, *, force: bool = False) -> None:
        """Unregister an adopted cluster without modifying it. Raises BusyError while a task is running on it."""
        note("cluster.forget", project_id=cluster.project_id, cluster_id=cluster.id, subject=cluster.name)
        if kind_of(cluster.driver).created:
            raise UsageError(
                f"the cluster {cluster.name} was created by Shardlift",
                field="cluster",
                value=cluster.name,
                remedy=advise("run `shardlift cluster delete {}` to delete it with its data", cluster.name),
            )
        await require_idle(self.store.database, cluster)

        async def attempt() -> None:
            async with self.leases.held(cluster.id) as lease:
                await self.adoption.forget(cluster, lease, force=force)

        await despite_late_renewals(attempt)

    @needs(Right.SEE)
    async def clusters(
        self, project_id: str | None = None, *, start: int = 1, limit: int | None = None
    ) -> Page[Cluster]:
        total, items = await self.store.clusters(project_id, start, limit)
        return Page(total, items)

    @needs(Right.SEE)
    async def cluster(self, ref: str, project_id: str | None = None) -> Cluster:
        return await self.store.cluster(ref, project_id)

    @needs(Right.CREATE_CLUSTERS)
    async def delete_cluster(self, ref: str, project_id: str | None = None) -> None:
        cluster = await self.cluster(ref, project_id)
        _may_delete(cluster)
        await self._maker.delete(cluster)

    @needs(Right.NAME_PROGRAMS)
    async def set_hook(self, ref: str, hook: TrafficHook | None, project_id: str | None = None) -> HookSet:
        """Set the traffic hook of an idle cluster, or remove it if `hook` is None.

        An HAProxy hook requires the nodes to be configured in HAProxy. Hooks run programs as the server's user, so only
        the owner of the state directory may set one.
        """
        cluster = await self.cluster(ref, project_id)
        note("cluster.hook", project_id=cluster.project_id, cluster_id=cluster.id, subject=cluster.name)
        return await self._hooks.set(cluster, hook)

    @needs(Right.READ)
    async def node_states(self, cluster: Cluster, spares: Sequence[Node] = ()) -> dict[str, NodeState]:
        """Return the process ID and reported version of each node, including `spares`, by node name."""
        try:
            return await self._node_states(cluster, spares)
        except DriverError:
            if cluster.status is ClusterStatus.AVAILABLE:
                raise
            # Creation or deletion was interrupted, so parts of the cluster may be missing.
            return {node.name: NodeState(None, None, answers=False) for node in (*cluster.nodes, *spares)}

    async def _node_states(self, cluster: Cluster, spares: Sequence[Node]) -> dict[str, NodeState]:
        members: dict[str, NodeSeen] = {}
        async with self.backend.engine(cluster) as engine:
            with suppress(EngineError):
                members = {member.name: member for member in await engine.nodes()}
        nodes = (*cluster.nodes, *spares)
        states = {}
        for node, process in zip(nodes, await self.backend.hosts(cluster).processes(nodes, members), strict=True):
            version = str(members[node.name].version) if node.name in members else None
            states[node.name] = NodeState(None if process is None else process.pid, version, version is not None)
        return states

    @needs(Right.SEE)
    def possible_targets(self, cluster: Cluster) -> tuple[Image, ...]:
        """Return the images that the cluster can be upgraded to in a single hop."""
        images = self.backend.images()
        return tuple(image for kind in ("same", "cross", "cross-engine") for image in targets(cluster, kind, images))

    # Checks and tasks

    @needs(Right.CHECK)
    async def check(self, request: UpgradeRequest, project_id: str | None = None) -> CheckReport:
        """Check an upgrade that must be a single task (see `Upgrades.check`)."""
        return (await self.upgrades.check(request, project_id, kind=UpgradeKind.TASK)).hops[0].check

    @needs(Right.RUN_TASKS)
    async def upgrade(
        self, request: UpgradeRequest, project_id: str | None = None, *, patience: Patience | None = None
    ) -> Task:
        """Start an upgrade that must be a single task (see `Upgrades.start`)."""
        started = await self.upgrades.start(request, project_id, kind=UpgradeKind.TASK, patience=patience)
        assert started.task is not None, "only a group has none"
        return started.task

    @needs(Right.RUN_TASKS)
    async def move(self, request: Move, project_id: str | None = None, *, patience: Patience | None = None) -> Task:
        """Check a zone migration, node replacement or restart, then store it as a RUNNING task."""
        cluster = await self.cluster(request.cluster_id, project_id)
        permit_values(self.spare_hosts, cluster, request)
        return await self._node_work.begin(cluster, request, patience)

    @needs(Right.RUN_TASKS)
    async def check_move(self, request: Move, project_id: str | None = None) -> CheckReport:
        """Check a zone migration, node replacement or restart without changing anything."""
        cluster = await self.cluster(request.cluster_id, project_id)
        permit_values(self.spare_hosts, cluster, request)
        require_checkable(cluster)
        with self.activities.recording(cluster.id):
            return await self._node_work.check(cluster, request)

    @needs(Right.SEE)
    async def tasks(
        self, cluster_id: str, *, kind: TaskKind | None = None, start: int = 1, limit: int = 10
    ) -> Page[Task]:
        total, items = await self.store.tasks(cluster_id, kind, start, limit)
        return Page(total, await self._control.with_turns(items))

    @needs(Right.SEE)
    async def task(self, task_id: str, project_id: str | None = None) -> Task:
        """Load a task by ID. Another project's task raises the same NotFoundError as a missing one, just as quickly."""
        return await self._with_turn(await self.store.task(task_id, project_id))

    @needs(Right.SEE)
    async def find_task(self, ref: str, project_id: str | None = None, *, unfinished: bool = False) -> Task:
        """Look up a task by its ID, or by any other reference that `references.task_id_of` accepts."""
        with suppress(NotFoundError):
            return await self.task(ref, project_id)
        return await self.task(await task_id_of(self.store.database, ref, project_id, unfinished=unfinished))

    @needs(Right.SEE)
    async def task_ref(self, task: Task, name: str, project_id: str | None) -> str:
        """Return the cluster name if it resolves to this task within the project, and the task ID otherwise."""
        with suppress(NotFoundError, UsageError):
            if not name.startswith("-") and await task_id_of(self.store.database, name, project_id) == task.id:
                return name
        return task.id

    @needs(Right.SEE)
    async def suggest_cluster(self, ref: str, project_id: str | None) -> str:
        """Return a hint for an unknown cluster name. See `references.suggestion`."""
        return await suggestion(self.store.database, ref, project_id)

    @needs(Right.SEE)
    async def newest_tasks(self, cluster_ids: Sequence[str], *, brief: bool = False) -> dict[str, Task]:
        """Return the latest task of each cluster, with queue positions. See `Store.newest_tasks`."""
        found = await self.store.newest_tasks(cluster_ids, brief=brief)
        return dict(zip(found, await self._control.with_turns(tuple(found.values())), strict=True))

    @needs(Right.INTERNAL)
    async def recent_tasks(self, since: datetime) -> tuple[Task, ...]:
        """Return the tasks that are running or have ended since the given time, with queue positions."""
        return await self._control.with_turns(await self.store.recent_tasks(since))

    @needs(Right.READ)
    async def wait_task(self, task_id: str, after_revision: int, timeout_s: float, token: str = "") -> Task:
        """Wait until the task's revision exceeds `after_revision` or the timeout expires, then return the task.

        `timeout_s` is capped at 60 seconds. Raises SignedOutError if `token` (see `Follower`) is no longer valid.
        """
        changed = await self.follower.past(task_id, after_revision, min(timeout_s, _WAIT_MAX_S), token)
        return changed or await self.task(task_id)

    async def _with_turn(self, task: Task) -> Task:
        return (await self._control.with_turns((task,)))[0]

    @needs(Right.RUN_TASKS)
    async def pause(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._changed("pause", self._control.pause, task_id, project_id)

    @needs(Right.RUN_TASKS)
    async def resume(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._changed("resume", self._control.resume, task_id, project_id)

    @needs(Right.RUN_TASKS)
    async def approve(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._changed("approve", self._control.approve, task_id, project_id)

    @needs(Right.RUN_TASKS)
    async def reject(self, task_id: str, project_id: str | None = None) -> Task:
        """Reject the canary. The upgrade ends as FAILED, and a new task (`rejection_id`) reverts the node."""
        return await self._changed("reject", Rejection(self.store, self.backend).request, task_id, project_id)

    @needs(Right.RUN_TASKS)
    async def retry(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._changed("retry", self._control.retry, task_id, project_id)

    @needs(Right.RUN_TASKS)
    async def abort(self, task_id: str, project_id: str | None = None) -> Task:
        return await self._changed("abort", self._control.abort, task_id, project_id)

    @needs(Right.RUN_TASKS)
    async def set_policy(self, task_id: str, change: PolicyChange, project_id: str | None = None) -> Task:
        return await self._changed("policy", lambda task: self._control.set_policy(task, change), task_id, project_id)

    async def _changed(
        self, action: str, change: Callable[[Task], Awaitable[None]], task_id: str, project_id: str | None
    ) -> Task:
        """Apply an audited change to a task, and return the updated task."""
        task = await self.task(task_id, project_id)
        note(action, project_id=task.project_id, cluster_id=task.cluster_id, task_id=task.id)
        try:
            await change(task)
        except RefusedError as error:
            rows = (await self.audit.list(task.project_id, task_id=task.id)).items if task.aborting else ()
            if by := next((row for row in reversed(rows) if row.action == "abort" and row.outcome == ACCEPTED), None):
                raise RefusedError(f"{error.message}; {actor(by)} aborted it", remedy=error.remedy) from error
            raise
        return await self.task(task_id)


def _may_delete(cluster: Cluster) -> None:
    """Note the deletion request for the audit log, and raise UsageError if the cluster is adopted."""
    note("cluster.delete", project_id=cluster.project_id, cluster_id=cluster.id, subject=cluster.name)
    if not kind_of(cluster.driver).created:
        raise UsageError(
            f"Shardlift cannot delete {cluster.name}, because it is an adopted cluster",
            field="cluster",
            value=cluster.name,
            remedy=advise(
                "run `shardlift cluster forget {}` to remove it from Shardlift without changing it", cluster.name
            ),
        )
