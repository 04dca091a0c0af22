"""Upgrade paths: finding and checking them, and beginning one hop after the other.

Each hop is a task like any other. The upgrade path itself is a row in the database. After a crash, the next process
that reads the row begins the hop after the last successful one.
"""

from __future__ import annotations

import random
import uuid
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import timedelta

import structlog

from shardlift.access.audit import note
from shardlift.errors import BusyError, NotFoundError, RefusedError, ShardliftError
from shardlift.execution.backend import Backend
from shardlift.model import (
    Cluster,
    Finding,
    Hop,
    Image,
    PlannedHop,
    Severity,
    Task,
    TaskKind,
    TaskStatus,
    UpgradePath,
    UpgradePathStatus,
    Wait,
    WaitKind,
    next_opening,
)
from shardlift.model.requests import Intent, UpgradeRequest
from shardlift.planning.paths.later_hops import foreseen
from shardlift.planning.paths.upgrade_path import find_upgrade_path, plan_hops
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.service.operations import Operation
from shardlift.service.tasks.path_starts import its_turn, snapshot_findings, snapshot_wait
from shardlift.service.tasks.reindexing import IndexRebuilder, require_right_to_rebuild
from shardlift.service.tasks.upgrade_types import require_hands
from shardlift.store.database import StoreError
from shardlift.store.store import Store, require_free
from shardlift.store.upgrade_paths import UpgradePathDue, UpgradePathStore
from shardlift.system.clock import Clock
from shardlift.text.printed import command
from shardlift.work.checking.check import check_rules
from shardlift.work.checking.reports import CheckReport, HopReport, UpgradePathReport
from shardlift.work.checking.threads import in_thread_if_large
from shardlift.work.snapshots import Snapshots

_log = structlog.get_logger(__name__)

Keep = Callable[[Task], Awaitable[None]]
Submit = Callable[[Cluster, Image, Intent, Keep], Awaitable[Task]]
Abort = Callable[[Task], Awaitable[None]]

# How often we look even without a change, the least time between two looks, and when a blocked hop is tried again.
_LOOK_S = 2.0
_REST_S = 0.5
_AGAIN_S = 30.0
_AFTER_FAILURE_S = 3600.0


class UpgradePaths:
    """The upgrade paths of all clusters. `submit` checks a task and stores it; `abort` ends a task."""

    def __init__(
        self, store: Store, backend: Backend, clock: Clock, submit: Submit, abort: Abort, *, rebuilder: IndexRebuilder,
        snapshots: Snapshots,
    ) -> None:  # fmt: skip
        self._store = store
        self._routes = UpgradePathStore(store.database)
        self._backend = backend
        self._clock = clock
        self._submit = submit
        self._abort = abort
        self._rebuilder = rebuilder
        self._snapshots = snapshots
        self._rebuilding: dict[str, Operation] = {}

    # finding one

    def way(self, cluster: Cluster, request: UpgradeRequest, via: Sequence[str] = ()) -> tuple[Image, ...]:
        """Return the image of each hop. Raises NotFoundError, and RefusedError if there is no upgrade path."""
        target = self._backend.target(cluster, request.image)
        if target.id == cluster.image_id:
            raise RefusedError(
                f"no upgrade path leads to {target.reference}: cluster {cluster.name} runs this image already",
                remedy="choose another image (`shardlift image list`)",
            )
        stops = [self._backend.target(cluster, ref) for ref in via]
        found = find_upgrade_path((cluster.engine, cluster.version), target, self._backend.images(), stops)
        if not found:
            through = f" through {', '.join(via)}" if via else ""
            raise RefusedError(
                f"no upgrade path leads from {cluster.engine} {cluster.version} to {target.reference}{through}",
                remedy="`shardlift docs paths#allowed-hops` has the hops that engines allow;"
                " `shardlift image add` brings a release that the catalogue lacks",
            )
        return found

    async def plan(self, cluster: Cluster, request: UpgradeRequest, via: Sequence[str] = ()) -> UpgradePathReport:
        """Check each hop of the upgrade path. Changes nothing. Raises as `way` does, and BusyError during a task."""
        images = self.way(cluster, request, via)
        require_free(cluster)
        intent = replace(upgrade_intent(cluster, request), rehearse=False)  # each hop has its own, when it begins
        check, rule_input = await check_rules(self._backend, self._clock, cluster, images[0], intent)
        planned = plan_hops((cluster.engine, cluster.version), images, rule_input.seen.indices)
        hops = [HopReport(planned[0], check, await self._download_bytes(cluster, images[0]))]
        known = {_identity(finding) for finding in check.findings}
        for at in range(1, len(images)):
            later = await self._later(cluster, rule_input, planned[: at + 1], images[at - 1])
            check = await in_thread_if_large(later.seen, _checked, later, known)
            known |= {_identity(finding) for finding in check.findings}
            hops.append(HopReport(planned[at], check, await self._download_bytes(cluster, images[at])))
        return UpgradePathReport(cluster.id, tuple(hops))

    async def _later(
        self, cluster: Cluster, rule_input: RuleInput, planned: tuple[PlannedHop, ...], source: Image
    ) -> RuleInput:
        driver = self._backend.hosts(cluster)
        image = planned[-1].image
        return replace(
            foreseen(rule_input, planned, source),
            image_plugins=await driver.image_plugins(image),
            java_problem=await driver.java_problem(image),
        )

    async def _download_bytes(self, cluster: Cluster, image: Image) -> int:
        ready = await self._backend.hosts(cluster).image_ready(image)
        return 0 if ready else image.size_bytes

    # beginning and ending one

    async def begin(
        self, cluster: Cluster, request: UpgradeRequest, via: Sequence[str] = (), *, reindex: bool = False
    ) -> UpgradePath:
        """Check all hops, then store the upgrade path and the RUNNING task of its first hop. Raises RefusedError.

        `reindex`: between two hops, rebuild the indices that the next version cannot open.
        """
        note("route.begin", project_id=cluster.project_id, cluster_id=cluster.id)
        if reindex:
            require_right_to_rebuild()
        require_hands(cluster, self._backend.hosts(cluster), request.policy, request.strategy or cluster.strategy)
        await self.require_none(cluster)
        report = await self.plan(cluster, request, via)
        if report.blocking:
            hops = len(report.hops)
            raise RefusedError(
                f"cluster {cluster.name} cannot begin the {hops} hops to {report.hops[-1].hop.image.reference} now",
                report.blocking,
                remedy="; ".join(dict.fromkeys(finding.remedy for finding in report.blocking)),
            )
        upgrade_path = replace(self._new(cluster, request, [hop.hop.image for hop in report.hops]), reindex=reindex)

        async def keep(task: Task) -> None:
            first = replace(upgrade_path.hops[0], task_id=task.id)
            await self._routes.add(replace(upgrade_path, hops=(first, *upgrade_path.hops[1:])), first=task)

        await self._submit(cluster, report.hops[0].hop.image, upgrade_intent(cluster, request), keep)
        note("route.begin")
        return await self.newest(cluster)

    async def queue(self, requests: Sequence[UpgradeRequest], *, snapshot: bool = False, reindex: bool = False) -> None:
        """Store a path for each request, or for none. Each begins when the one before it has succeeded.

        Shardlift checks a cluster when its turn comes. `snapshot`: it first takes one, and waits until it is complete.
        """
        paths: list[UpgradePath] = []
        before: Cluster | None = None
        for request in requests:
            cluster = await self._store.cluster(request.cluster_id)
            note("route.begin", project_id=cluster.project_id, cluster_id=cluster.id)
            if reindex:
                require_right_to_rebuild()
            require_hands(cluster, self._backend.hosts(cluster), request.policy, request.strategy or cluster.strategy)
            require_free(cluster)
            await self.require_none(cluster)
            if snapshot and (findings := await snapshot_findings(self._snapshots, cluster)):
                raise RefusedError(f"cluster {cluster.name} cannot take its snapshot", findings)
            new = self._new(cluster, request, self.way(cluster, request))
            new = replace(new, snapshot=snapshot, reindex=reindex, batch_size=request.batch_size)
            paths.append(new if before is None else replace(new, after=paths[-1].id, waits=its_turn(before)))
            before = cluster
        await self._routes.add(*paths)

    def _new(self, cluster: Cluster, request: UpgradeRequest, images: Sequence[Image]) -> UpgradePath:
        return UpgradePath(
            id=str(uuid.uuid4()),
            cluster_id=cluster.id,
            project_id=cluster.project_id,
            status=UpgradePathStatus.RUNNING,
            hops=tuple(Hop(image.id) for image in images),
            strategy=request.strategy,
            agency=request.agency,
            backup_check=request.backup_check,
            load_check=request.load_check,
            policy=request.policy,
            created_at=self._clock.now(),
        )

    async def allow_rebuilds(self, cluster: Cluster) -> None:
        """Let the running path rebuild the indices that its next hop cannot open, and then go on."""
        note("route.reindex", project_id=cluster.project_id, cluster_id=cluster.id)
        require_right_to_rebuild()
        await self._routes.allow_rebuilds(await self._running(cluster))

    async def running(self) -> dict[str, UpgradePath]:
        """Return the RUNNING path of each cluster that has one, by the cluster's id."""
        return {one.cluster_id: one for one in await self._routes.running()}

    async def require_none(self, cluster: Cluster) -> None:
        """Raises BusyError while the cluster is on an upgrade path."""
        upgrade_paths = await self._routes.of_cluster(cluster.id, limit=1)
        if upgrade_paths and upgrade_paths[0].status is UpgradePathStatus.RUNNING:
            raise BusyError(
                f"cluster {cluster.name} is on an upgrade path already",
                field="cluster",
                value=cluster.id,
                remedy=f"`{command('shardlift route show {}', cluster.name)}` shows it; wait for its end, or abort it",
            )

    async def newest(self, cluster: Cluster) -> UpgradePath:
        """Return the newest upgrade path of the cluster. Raises NotFoundError if there was none."""
        upgrade_paths = await self._routes.of_cluster(cluster.id, limit=1)
        if not upgrade_paths:
            raise NotFoundError(
                f"cluster {cluster.name} has no upgrade path",
                field="cluster",
                value=cluster.id,
                remedy="`shardlift upgrade CLUSTER --to IMAGE` offers one where a single upgrade does not lead there",
            )
        return upgrade_paths[0]

    async def of_cluster(self, cluster: Cluster) -> tuple[UpgradePath, ...]:
        """Return the upgrade paths of the cluster, newest first."""
        return await self._routes.of_cluster(cluster.id)

    async def resume(self, cluster: Cluster) -> UpgradePath:
        """Try now to begin the next hop, instead of half a minute after the last try."""
        note("route.resume", project_id=cluster.project_id, cluster_id=cluster.id)
        upgrade_path = await self._running(cluster)
        if upgrade_path.look_at is not None:
            await self._routes.wait(upgrade_path.id, upgrade_path.waits, None)
        return await self.newest(cluster)

    async def abort(self, cluster: Cluster) -> UpgradePath:
        """Begin no further hop, and abort the task of the present one."""
        note("route.abort", project_id=cluster.project_id, cluster_id=cluster.id)
        upgrade_path = await self._running(cluster)
        await self._routes.end(upgrade_path.id, UpgradePathStatus.ABORTED, self._clock.now())
        await self._end_rebuilds(upgrade_path.id)
        # The next hop may have begun just before the path ended. None begins afterwards.
        latest = await self._routes.of_cluster(cluster.id)
        upgrade_path = next(one for one in latest if one.id == upgrade_path.id)
        if upgrade_path.task_id is not None:
            task = await self._store.task(upgrade_path.task_id)
            if task.status in {TaskStatus.RUNNING, TaskStatus.FAILED} and not task.aborting:
                await self._abort(task)
        return await self.newest(cluster)

    async def _running(self, cluster: Cluster) -> UpgradePath:
        upgrade_path = await self.newest(cluster)
        if upgrade_path.status is not UpgradePathStatus.RUNNING:
            raise RefusedError(
                f"the upgrade path of cluster {cluster.name} has ended: {upgrade_path.status}",
                remedy="`shardlift upgrade CLUSTER --to IMAGE` begins another",
            )
        return upgrade_path

    # from hop to hop

    async def run(
        self,
        rest_s: float = _REST_S,
        *,
        site: str | None = None,
        mine: Callable[[str], bool] = lambda _cluster_id: True,
    ) -> None:
        """Begin hops until cancelled: after each change of the database, and every few seconds.

        `rest_s`: the least time between two looks. `mine`: for which clusters this process may begin hops. `site`: only
        clusters of this site.
        """
        mark: int | None = None
        while True:  # the loop of the process, as the runner's
            try:
                await self.look(mine, site)
                await self._clock.sleep(rest_s)
                mark = await self._store.database.wait_change(mark, _LOOK_S * random.uniform(0.75, 1.25))  # noqa: S311  (jitter, no secret)
            except ShardliftError as error:
                _log.warning("the database did not answer", error=error.message)
                await self._clock.sleep(_LOOK_S)

    async def look(self, mine: Callable[[str], bool] = lambda _cluster_id: True, site: str | None = None) -> None:
        """Begin the next hop of each upgrade path that can continue. The others do not hold it up."""
        for due in await self._routes.due(self._clock.now(), site):
            if not mine(due.upgrade_path.cluster_id):
                continue
            try:
                await self._lead(due)
            except NotFoundError:
                _log.warning("the cluster of an upgrade path is gone", upgrade_path=due.upgrade_path.id)
            except StoreError:
                raise
            except Exception as error:  # noqa: BLE001  (one cluster must not hold up the others)
                _log.warning(
                    "upgrade path failed, trying again later", upgrade_path=due.upgrade_path.id, exc_info=error
                )
                reason = f"an unexpected {type(error).__name__}, which is in the log of Shardlift: {error}"
                await self._wait(due, Wait(WaitKind.OTHER, reason))
        for ended in await self._routes.ended(self._rebuilding):
            await self._end_rebuilds(ended)  # another process has aborted it

    async def _end_rebuilds(self, upgrade_path_id: str) -> None:
        rebuilding = self._rebuilding.pop(upgrade_path_id, None)
        if rebuilding is not None:
            await self._rebuilder.abort(rebuilding)

    async def _lead(self, due: UpgradePathDue) -> None:
        upgrade_path = due.upgrade_path
        if upgrade_path.after is not None:
            await self._follow(upgrade_path, upgrade_path.after)
        elif due.status is TaskStatus.RUNNING:
            if upgrade_path.waits is not None:  # its task was retried
                await self._routes.wait(upgrade_path.id, None, None)
        elif upgrade_path.begun == len(upgrade_path.hops) and due.status is TaskStatus.SUCCESS:
            await self._end(upgrade_path, UpgradePathStatus.SUCCESS)
        elif due.aborting:
            await self._end(upgrade_path, UpgradePathStatus.ABORTED)
        elif due.status is TaskStatus.FAILED:
            await self._wait(due, _failed(upgrade_path, due.fail_message))
        else:
            await self._next(due)

    async def _follow(self, upgrade_path: UpgradePath, after: str) -> None:
        """Begin after a success, and end after an abort. A path that has only left the queue hands on its place."""
        before = await self._routes.get(after)
        if before is not None and before.status is UpgradePathStatus.RUNNING:
            await self._routes.wait(upgrade_path.id, its_turn(await self._store.cluster(before.cluster_id)), None)
        elif before is not None and (before.status is UpgradePathStatus.SUCCESS or not before.begun):
            await self._routes.follow(upgrade_path.id, before.after)
        else:
            await self._end(upgrade_path, UpgradePathStatus.ABORTED)

    async def _end(self, upgrade_path: UpgradePath, status: UpgradePathStatus) -> None:
        await self._routes.end(upgrade_path.id, status, self._clock.now())
        _log.info("upgrade path ended", upgrade_path=upgrade_path.id, status=str(status), task=upgrade_path.task_id)

    async def _next(self, due: UpgradePathDue) -> None:
        upgrade_path, position = due.upgrade_path, due.upgrade_path.begun
        cluster = await self._store.cluster(upgrade_path.cluster_id)
        image = self._backend.target(cluster, upgrade_path.hops[position].image_id)

        async def keep(task: Task) -> None:
            await self._routes.go_on(upgrade_path.id, position, task)

        if await self._saves(due, cluster, image) or await self._rebuilds(due, cluster, image):
            return
        try:
            task = await self._submit(cluster, image, upgrade_intent(cluster, upgrade_path), keep)
        except ShardliftError as error:
            findings = error.findings if isinstance(error, RefusedError) else ()
            named = [one for one in findings if one.severity is Severity.BLOCK]
            too_old = upgrade_path.reindex and {one.rule for one in named} == {"index_compatible"}
            if too_old and await self._begin_rebuilds(due, cluster, image):
                return
            more = f"; there are {len(named) - 1} more findings" if len(named) > 1 else ""
            # A finding contains its remedy.
            why = f"{named[0]}{more}" if named else f"{error.message}{_remedy(error)}"
            reason = f"hop {position + 1} to {image.reference} cannot begin: {why}"
            evidence = {"cluster": cluster.name, "image": image.reference, "findings": [one.as_dict() for one in named]}
            kind = WaitKind.OTHER if isinstance(error, BusyError) else WaitKind.HOP_BLOCKED
            await self._wait(due, Wait(kind, reason, evidence))
            return
        _log.info("upgrade path goes on", upgrade_path=upgrade_path.id, hop=position + 1, task=task.id)

    async def _saves(self, due: UpgradePathDue, cluster: Cluster, image: Image) -> bool:
        """Return whether the path waits for its snapshot."""
        if due.upgrade_path.begun or not due.upgrade_path.snapshot:
            return False
        now = self._clock.now()
        if (opens := next_opening(due.upgrade_path.policy.windows, now)) > now:  # a snapshot of today would be old then
            reason = f"its maintenance window, which opens at {opens:%Y-%m-%d %H:%M} UTC; then it takes its snapshot"
            await self._wait(due, Wait(WaitKind.OTHER, reason), (opens - now).total_seconds())
            return True
        waits = await snapshot_wait(self._snapshots, cluster, due.upgrade_path, image.reference)
        if waits is not None:
            await self._wait(due, waits, _LOOK_S if waits.kind is WaitKind.OTHER else _AGAIN_S)
        return waits is not None

    async def _begin_rebuilds(self, due: UpgradePathDue, cluster: Cluster, image: Image) -> bool:
        """Begin to rebuild the indices that the image cannot open. False if Shardlift can rebuild none of them."""
        try:
            self._rebuilding[due.upgrade_path.id] = await self._rebuilder.begin(cluster, image)
        except ShardliftError as error:
            _log.info("no index rebuilt", cluster=cluster.name, error=error.message)
            return False
        return await self._rebuilds(due, cluster, image)

    async def _rebuilds(self, due: UpgradePathDue, cluster: Cluster, image: Image) -> bool:
        """Return whether the path waits for rebuilt indices.

        After a failure, Shardlift tries again only after an hour, or if someone resumes the path.
        """
        known = self._rebuilding.pop(due.upgrade_path.id, None)
        if known is None:
            return False
        now = await self._rebuilder.show(known)
        if now.error is not None:
            reason = (
                f"Shardlift could not rebuild indices for {image.reference}: {now.error.message}{_remedy(now.error)}"
            )
            evidence = {"cluster": cluster.name, "image": image.reference}
            await self._wait(due, Wait(WaitKind.HOP_BLOCKED, reason, evidence), _AFTER_FAILURE_S)
        elif now.ended_at is None:
            self._rebuilding[due.upgrade_path.id] = known
            reason = f"new indices, because {image.reference} cannot open the old ones: {now.stage}"
            await self._wait(due, Wait(WaitKind.OTHER, reason), _LOOK_S)
        return now.error is not None or now.ended_at is None

    async def _wait(self, due: UpgradePathDue, waits: Wait, again_s: float = _AGAIN_S) -> None:
        why = str(waits)
        if due.status is TaskStatus.FAILED:
            # It waits until someone retries or aborts its task. That is a change, so we see it at once.
            if due.upgrade_path.waiting_for != why:
                await self._routes.wait(due.upgrade_path.id, waits, None)
            return
        again = self._clock.now() + timedelta(seconds=again_s)
        await self._routes.wait(due.upgrade_path.id, waits, again)
        if due.upgrade_path.waiting_for != why:
            _log.warning("upgrade path waits", upgrade_path=due.upgrade_path.id, reason=why)


def _failed(upgrade_path: UpgradePath, message: str | None) -> Wait:
    reason = f"hop {upgrade_path.begun} has failed: {message}; remedy: repair the cause, then retry"
    return Wait(WaitKind.HOP_FAILED, reason, {"task_id": upgrade_path.task_id})


def _remedy(error: ShardliftError) -> str:
    return f"; remedy: {error.remedy}" if error.remedy else ""


def _identity(finding: Finding) -> tuple[str, str, str]:
    return finding.rule, finding.subject, finding.evidence


def _checked(later: RuleInput, known: set[tuple[str, str, str]]) -> CheckReport:
    """Check a later hop, without the findings that an earlier hop has too."""
    plan, forecast, findings = plan_and_forecast(later)
    fresh = tuple(one for one in findings if _identity(one) not in known)
    return CheckReport(later.cluster.id, later.image.id, later.strategy, fresh, plan, forecast)


def upgrade_intent(cluster: Cluster, asked: UpgradeRequest | UpgradePath) -> Intent:
    return Intent(
        kind=TaskKind.UPGRADING,
        strategy=asked.strategy or cluster.strategy,
        agency=asked.agency,
        backup_check=asked.backup_check,
        load_check=asked.load_check,
        batch_size=asked.batch_size,
        needs_batches=isinstance(asked, UpgradeRequest) and asked.needs_batches,
        policy=asked.policy,
        rehearse=asked.rehearse if isinstance(asked, UpgradeRequest) else None,
    )
