"""Safeguards for a restore that overwrites data: confirmation, a safety snapshot, and closing instead of deleting."""

import asyncio
import secrets
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus

from shardlift.access.audit import PREVIEW, set_audit_action
from shardlift.access.permissions import Permission, require_permission
from shardlift.admission.admission import RequestDeadline
from shardlift.engine.calls import NAMES_PER_CHANGE, split_names
from shardlift.engine.protocol import Engine, SystemIndicesApi
from shardlift.errors import (
    BusyError,
    EngineError,
    FencedError,
    NotFoundError,
    RefusedError,
    ShardliftError,
    UsageError,
)
from shardlift.execution.changes import ChangeSender
from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command, quote_name, request
from shardlift.messages.remedy import advise, join_remedies
from shardlift.model import Cluster, EngineKind, ObservedSnapshot, Snapshot, SnapshotState
from shardlift.model.changes import ClosingResult, ClusterChange
from shardlift.model.cluster_origin import SecurityKind
from shardlift.model.containers import advise_adoption
from shardlift.model.restore import NameKind, SnapshotContents
from shardlift.model.snapshot import VerificationStatus
from shardlift.planning.restore.cluster_rebuild import has_user_data
from shardlift.planning.restore.interruption import format_open_request
from shardlift.planning.restore.plan import RestorePlan, describe_overwrite
from shardlift.planning.restore.safety_snapshot import (
    is_shard_unreadable,
    list_indices_on_absent_nodes,
    list_unsaved_indices,
    warn_about_unassigned_primaries,
)
from shardlift.planning.restore.selection import SECURITY_FEATURE, SECURITY_PREFIXES
from shardlift.planning.roles import is_data_node
from shardlift.restores.recorder import RestoreRecorder
from shardlift.restores.repositories import list_possibly_own_repositories
from shardlift.snapshots.leftovers import delete_leftovers
from shardlift.snapshots.repository import NoRepositoryError
from shardlift.snapshots.service import SnapshotService
from shardlift.store.database import StoreError
from shardlift.store.leases import Lease
from shardlift.store.snapshots import SnapshotNote
from shardlift.timing.clock import Clock
from shardlift.timing.deadlines import Deadline

CLOSING_SUBJECT = "closing of indices"
_POLL_S = 0.5
_LOGIN_TIMEOUT_S = 60.0
_SNAPSHOT_TIMEOUT_S = 1500.0  # less than the command line waits for a response
_UNSAVED = "this restore has no safety snapshot, because the cluster has no repository of its own"
_UNRELIABLE = "the safety snapshot may fail to restore, because its repository failed verification"


def list_safety_snapshot_warnings(snapshot: Snapshot | None) -> tuple[str, ...]:
    """Return a warning if the safety snapshot's repository did not pass verification. That never blocks a restore."""
    if snapshot is None or snapshot.observed.verification is VerificationStatus.PASSED:
        return ()
    failed = snapshot.observed.verification is VerificationStatus.FAILED
    problem = _UNRELIABLE if failed else "the safety snapshot's repository could not be verified"
    return (f"{problem}: {snapshot.verification_error}",)


async def set_indices_closed(changes: ChangeSender, indices: Sequence[str], *, closed: bool) -> None:
    """Close or open as many indices as fit in one request."""
    action = f"{'close' if closed else 'open'} {_format_indices(indices)}"
    change = ClusterChange(CLOSING_SUBJECT, action, ClosingResult(tuple(indices), closed))
    await changes.send(change, lambda: changes.engine.restores.set_closed(indices, closed=closed))


def _format_indices(indices: Sequence[str]) -> str:
    return format_names([*map(quote_name, indices)])


@dataclass(frozen=True, slots=True)
class SafetySnapshotResult:
    """The result of taking a safety snapshot.

    `snapshot`: None if none was taken.
    `unsaved_indices`: the replaced indices that cannot be restored from it.
    """

    snapshot: Snapshot | None = None
    unsaved_indices: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True)
class OverwriteGuard:
    """Protection for the data that a restore is about to replace.

    `existing_names`: the names that are in use in the target cluster before the restore.
    `streams`: the target cluster's data streams before the restore.
    `is_rebuilt`: the target has no data except that of the same snapshot, and indices of the last week.
    """

    snapshots: SnapshotService
    clock: Clock
    engine: Engine
    lease: Lease
    changes: ChangeSender
    target: Cluster
    plan: RestorePlan
    existing_names: Mapping[str, NameKind]
    streams: Mapping[str, Sequence[str]]
    is_rebuilt: bool

    async def prepare(
        self, confirm: str, repository: str, deadline: RequestDeadline | None, warnings: Sequence[str]
    ) -> SafetySnapshotResult:
        """Require the operator's confirmation, then take a snapshot of the data that will be replaced.

        `repository` receives that snapshot, unless it is empty.
        `warnings` holds warnings about the snapshot being restored. They are included in the request for confirmation.
        """
        if not self.plan.is_destructive:
            return SafetySnapshotResult()
        require_permission(Permission.OVERWRITE)
        await self._require_admin_certificate()
        await self._require_no_data_on_absent_nodes()
        is_unsaved = not repository and await self._may_go_without_snapshot()
        if confirm != self.target.name:
            raise await self._request_confirmation(confirm, repository, warnings, is_unsaved=is_unsaved)
        if is_unsaved:
            return SafetySnapshotResult(warnings=(_UNSAVED,) if has_user_data(self.existing_names) else ())
        if not (indices := await self._select_snapshot_indices()) and not self.plan.feature_states:
            return SafetySnapshotResult(unsaved_indices=self.plan.replaced)
        name = f"before-restore-{self.clock.now():%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"
        try:
            note = SnapshotNote("Taken before a restore replaced these indices or the global state")
            snapshot = await self.snapshots.create_partial_snapshot(
                self.lease, self.target, name, note, indices, requested=repository
            )
        except NoRepositoryError as error:
            if not (has_user_data(self.existing_names) or self.plan.replaces_user_data):
                return SafetySnapshotResult()
            raise RefusedError(f"cannot take the safety snapshot: {error.message}", remedy=error.remedy) from None
        except EngineError as error:
            raise self._translate_engine_error("take the safety snapshot", error) from None
        unsaved = list_unsaved_indices(self.plan.replaced, await self._wait_for_snapshot(name, deadline))
        if unsaved:  # a node may have left during the snapshot
            await self._require_no_data_on_absent_nodes()
        return SafetySnapshotResult(snapshot, unsaved)

    async def _request_confirmation(
        self, confirm: str, repository: str, warnings: Sequence[str], *, is_unsaved: bool
    ) -> UsageError:
        parts = [describe_overwrite(self.plan, self.target.name), *warnings]
        if is_unsaved and has_user_data(self.existing_names):
            parts.append(_UNSAVED)
        elif failure := await self.snapshots.find_verification_error(self.target, repository):
            parts.append(f"{_UNRELIABLE}: {failure}")
        parts += warn_about_unassigned_primaries(self.plan.replaced, await self.engine.fetch_shards())
        if not confirm:
            set_audit_action(PREVIEW)
        remedy = f'send "confirm": "{self.target.name}"'
        return UsageError(". Warning: ".join(parts), field="confirm", value=confirm or None, remedy=remedy)

    async def _require_admin_certificate(self) -> None:
        """Raise RefusedError if OpenSearch's security plugin would not let the account replace its index."""
        api = self._get_security_plugin()
        if api is not None and not await api.is_unrestricted():
            raise RefusedError(
                f"the security plugin of {self.target.name} allows only its admin certificate to restore users",
                remedy=advise("run `{}`", advise_adoption(self.target) + " --client-cert FILE"),
            )

    def _get_security_plugin(self) -> SystemIndicesApi | None:
        """Return the API of OpenSearch's security plugin, if the restore includes its index."""
        is_restored = self.target.engine is EngineKind.OPENSEARCH and self.plan.security_indices
        return self.engine.system_indices if is_restored else None

    async def _require_no_data_on_absent_nodes(self) -> None:
        """Raise RefusedError if the safety snapshot cannot save an index that a returning node would bring back."""
        if not (indices := list_indices_on_absent_nodes(self.plan.replaced, await self.engine.fetch_shards())):
            return
        members = await self.engine.fetch_members()
        if absent := [node.name for node in self.target.nodes if node.name not in members and is_data_node(node, None)]:
            remedy: str = f"start {format_names(absent)}; or restore under new names with --rename 'restored-*'"
            if not get_cluster_type(self.target.driver).is_provisioned:
                remedy = advise("{}; or, if that data is gone for good, run `{}`", remedy, advise_adoption(self.target))
            raise RefusedError(
                f"nothing was replaced, because the safety snapshot cannot save "
                f"{format_names([*map(quote_name, indices)])}: a primary may be on {format_names(absent)}, which "
                "is not in the cluster",
                remedy=remedy,
            )

    async def _select_snapshot_indices(self) -> list[str]:
        """Return the indices to include in the safety snapshot.

        Indices without an assigned primary are excluded, because on Elasticsearch 6.8 a snapshot of only such indices
        never ends. If only the global state needs saving, the index with the fewest shards is added, because older
        releases do not list a snapshot that has no indices.
        """
        copies = await self.engine.fetch_shards()
        if closed := sorted({*self.plan.replaced} - {copy.index for copy in copies}):
            raise RefusedError(
                f"this version cannot take a safety snapshot of the closed index {quote_name(closed[0])}",
                remedy=advise("open it first: {}", request("POST {}/_open", closed[0])),
            )
        primaries = Counter(copy.index for copy in copies if copy.primary and copy.node is not None)
        readable = [index for index in self.plan.replaced if index in primaries]
        if readable or not self.plan.global_state:
            return readable
        return sorted((index for index in primaries if not index.startswith(".")), key=primaries.__getitem__)[:1]

    @asynccontextmanager
    async def close_replaced_indices(self, recorder: RestoreRecorder) -> AsyncIterator[None]:
        """Close the indices to replace. Reopen them after an error."""
        closed: list[list[str]] = []
        await recorder.note_closing(self.plan.replaced)
        try:
            open_indices = (entry for entry in self.plan.replaced if self.existing_names[entry] is NameKind.INDEX)
            for batch in split_names(open_indices, NAMES_PER_CHANGE):
                await self._close_indices(batch, closed)
            yield
        except ShardliftError as error:
            stuck = [batch for batch in closed if not await self._reopen_indices(batch)]
            names = [index for batch in stuck for index in batch]
            await recorder.note_open({*self.plan.replaced}.difference(names))
            if stuck:
                requests = join_remedies(" and ", map(format_open_request, stuck))
                error.remedy = advise("{} may still be closed: {}", _format_indices(names), requests)
            raise

    async def wait_for_security_index(self) -> tuple[str, ...]:
        """Wait up to a minute for the security index to be restored, because native users are rejected until then.

        Returns a warning if Shardlift's account no longer works, or if OpenSearch has not loaded the restored users.
        """
        deadline = Deadline(_LOGIN_TIMEOUT_S, self.clock.elapsed_s)
        status, is_reloaded = None, False
        while SECURITY_FEATURE in self.plan.feature_states and not deadline.has_expired():
            self.engine.logins.set_starting_nodes(node.name for node in self.target.nodes)
            try:
                restored = (await self.engine.restores.fetch_progress()).restored
                status = None
                if not any(index.left for index in restored if index.index.startswith(SECURITY_PREFIXES)):
                    if (plugin := self._get_security_plugin()) is not None:
                        await plugin.reload_security([node.name for node in self.target.nodes])
                        is_reloaded = True
                    break
            except EngineError as error:
                status = error.status
            await self.clock.sleep(_POLL_S)
        self.engine.logins.set_starting_nodes(())
        self.engine.logins.lift()
        if SecurityKind.from_indices(self.plan.security_indices) is SecurityKind.PLUGIN and not is_reloaded:
            prefix = "_plugins" if self.target.engine is EngineKind.OPENSEARCH else "_opendistro"
            flush = request("DELETE {}/_security/api/cache", prefix)
            return (advise("the restored users cannot log in yet. Once the restore has ended, send {}", flush),)
        if status not in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
            return ()
        return (
            advise(
                "the restore has replaced all users, roles and keys, and Shardlift's account no longer works. Log in "
                "as an administrator from the snapshot, and create the account again. Then run `{}` with the same "
                "options as before",
                advise_adoption(self.target),
            ),
        )

    async def _close_indices(self, indices: list[str], closed: list[list[str]]) -> None:
        try:
            for stream, members in self.streams.items():
                if members[-1] in indices:
                    await self.changes.roll_over(stream, members[-1])  # the engine cannot close a write index
            closed.append(indices)
            await set_indices_closed(self.changes, indices, closed=True)
        except EngineError as error:
            if not error.is_retryable and indices in closed:
                closed.remove(indices)
            raise self._translate_engine_error(f"close {_format_indices(indices)}", error) from None

    async def _reopen_indices(self, indices: Sequence[str]) -> bool:
        try:
            try:
                await set_indices_closed(self.changes, indices, closed=False)
            except StoreError:  # a full state directory must not keep the application's indices closed
                self.lease.check()
                await self.engine.restores.set_closed(indices, closed=False)
        except EngineError, FencedError:
            return False
        return True

    async def _wait_for_snapshot(self, name: str, request_deadline: RequestDeadline | None) -> SnapshotContents:
        left_s = (
            _SNAPSHOT_TIMEOUT_S
            if request_deadline is None
            else request_deadline.until - asyncio.get_running_loop().time()
        )
        deadline = Deadline(left_s)  # the client waits in real time, even for a simulated cluster
        snapshot = await self._locate_safety_snapshot(name)
        while snapshot.state is SnapshotState.RUNNING:
            if deadline.has_expired():
                raise BusyError(
                    f"the safety snapshot {name} is still running, so nothing was replaced",
                    remedy=await self._advise_repetition(name),
                )
            await self.clock.sleep(_POLL_S)
            snapshot = await self._locate_safety_snapshot(name)
        contents = await self.engine.restores.fetch_contents(snapshot.repository, name)
        problems = [failure for failure in contents.failures if not is_shard_unreadable(failure)]
        if problems or (snapshot.state is SnapshotState.FAILED and not contents.failures):
            delete = partial(self.engine.delete_snapshot, snapshot.repository, name)
            await delete_leftovers(self.target, self.engine, snapshot.repository, name, delete)
            raise RefusedError(
                f"the safety snapshot {name} failed, so nothing was replaced: "
                f"{format_names(problems) or snapshot.state}",
                remedy="fix the cause, and repeat the restore; or restore under new names with --rename 'restored-*'",
            )
        if request_deadline is not None:
            await request_deadline.require_client_connected()
        return SnapshotContents(()) if snapshot.state is SnapshotState.FAILED else contents

    async def _advise_repetition(self, name: str) -> str:
        remedy = advise(
            "repeat the restore when `{}` shows that it has finished; the next safety snapshot copies only the changes",
            command("shardlift snapshot list {}", self.target.name),
        )
        if not (await self.snapshots.load(self.target, name)).needs_watch:
            return remedy
        return advise(
            "it could fill a data disk, so only a server lets it continue. With one, {}. Otherwise, choose other "
            "storage with --repository NAME",
            remedy,
        )

    async def _locate_safety_snapshot(self, name: str) -> ObservedSnapshot:
        try:
            return await self.snapshots.locate_own_snapshot(self.target, self.engine, name)
        except NotFoundError as error:
            raise RefusedError(f"nothing was replaced, because {error.message}", remedy=error.remedy) from None

    async def _may_go_without_snapshot(self) -> bool:
        """Return whether a rebuilt cluster only gets settings or users, and has only the original's repositories."""
        if not self.is_rebuilt or self.plan.replaces_user_data:
            return False
        return not await list_possibly_own_repositories(self.engine)

    def _translate_engine_error(self, action: str, error: EngineError) -> ShardliftError:
        if error.is_retryable:
            return error
        return RefusedError(
            f"cannot {action}, so nothing was replaced: {error.message}",
            remedy=advise(
                "grant the account the role shardlift_restore from `shardlift cluster role {} --upgrade`",
                self.target.engine,
            )
            if error.status == HTTPStatus.FORBIDDEN
            else "fix the cause; or restore under new names with --rename 'restored-*'",
        )
