"""The requests that start a restore, and the handling of their refusals."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus

from shardlift.engine.outcomes import ChangeRefusedError, UnknownOutcomeError
from shardlift.errors import RefusedError
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, EngineKind
from shardlift.model.changes import ClusterChange, RestoreResult
from shardlift.model.restore import NameKind, RestoreSpec, SnapshotContents
from shardlift.model.restore_record import GlobalStateCorrection
from shardlift.model.values.renaming import RenamePattern
from shardlift.planning.restore.parts import RestorePart
from shardlift.planning.restore.plan import RestorePlan
from shardlift.restores.recorder import RestoreRecorder
from shardlift.store.database import StoreError
from shardlift.store.unfinished_restores import UnfinishedRestores

RESTORE_SUBJECT = "restore"
# The errors for an alias that has the name of an existing or a renamed index, or that gets a second write index.
_ALIAS_CONFLICTS = frozenset({"illegal_state_exception", "snapshot_restore_exception"})


@dataclass
class RestoreSubmitter:
    """Sends the requests of one restore.

    `plan`: it loses its aliases once the engine refuses them.
    `exempts_from_ism`: the target may have ISM templates, and they must not choose the indices' policies.
    `accepted`: the names in the requests that the engine has accepted.
    """

    changes: ChangeSender
    target: Cluster
    repository: str
    snapshot: str
    renaming: RenamePattern
    plan: RestorePlan
    unfinished: UnfinishedRestores
    recorder: RestoreRecorder
    exempts_from_ism: bool
    accepted: list[str] = field(default_factory=list)

    async def submit_global_state(self, correction: GlobalStateCorrection, contents: SnapshotContents) -> None:
        """Restore the global state alone. By default, the engine would add all feature states."""
        features = () if contents.feature_states else None
        await self.recorder.note_global_state(correction)
        try:
            await self._send(
                RestoreSpec(self.repository, self.snapshot, (), global_state=True, feature_states=features), ()
            )
        except RefusedError, ChangeRefusedError:
            await self.recorder.note_corrected()
            raise
        await self.recorder.note_global_state_accepted()

    async def submit(self, parts: Sequence[RestorePart], contents: SnapshotContents) -> None:
        """Send a request for each part. The feature states go with the last one, because they can end the access."""
        plan = self.plan
        if plan.feature_states and not parts:
            parts = [RestorePart(())]
        for part in parts:
            order = self._build_order(part)
            if part is parts[-1]:
                features = plan.feature_states if contents.feature_states and plan.is_destructive else None
                order = replace(order, feature_states=features)
            await self._record_and_send(order, plan.replaced)
            self.accepted += part.names

    async def repeat(self, part: RestorePart, *, is_closed: bool) -> None:
        """Restore indices again that are now closed, and so keep their aliases, or that have been deleted."""
        order = self._build_order(part)
        closed = [self.plan.indices[name] for name in part.names] if is_closed else ()
        await self._record_and_send(replace(order, aliases=order.aliases and not is_closed), closed)

    def _build_order(self, part: RestorePart) -> RestoreSpec:
        renaming = self.renaming.pattern, self.renaming.replacement
        order = RestoreSpec(self.repository, self.snapshot, part.names, self.plan.aliases, *renaming)
        return replace(
            order, ignored_settings=part.ignored, is_exempt_from_ism=self.exempts_from_ism and bool(part.names)
        )

    async def _record_and_send(self, order: RestoreSpec, closed: Collection[str]) -> None:
        indices = {old: self.plan.indices[old] for old in order.names if old in self.plan.indices}
        await self.recorder.note_sending(indices.values())
        await self.unfinished.add(indices)
        try:
            await self._send(order, closed)
        except RefusedError, ChangeRefusedError:
            await self.unfinished.remove(indices.values())
            await self.recorder.note_refusal(indices.values())
            raise
        await self.recorder.note_acceptance(indices.values())

    async def _send(self, order: RestoreSpec, closed: Collection[str]) -> None:
        changes, target = self.changes, self.target
        has_started = partial(self._has_started, order, closed)
        result = RestoreResult(tuple(self.plan.indices[name] for name in order.names if name in self.plan.indices))
        change = ClusterChange(RESTORE_SUBJECT, f"restore the snapshot {quote_name(order.snapshot)}", result)
        try:
            await changes.send(change, lambda: changes.engine.restores.start_restore(order), has_started)
        except StoreError:  # it may have failed only to record the response
            if not await has_started():
                raise
        except UnknownOutcomeError as error:
            error.remedy = advise("it may still start: check `shardlift snapshot list {}`", target.name)
            raise
        except ChangeRefusedError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                raise _explain_denial(error, order, target) from None
            if await has_started():  # after a master failover, the engine refuses its own retry
                return
            if error.status != HTTPStatus.BAD_REQUEST:
                raise
            if not (order.aliases and error.types & _ALIAS_CONFLICTS):  # any other cause recurs without the aliases
                unchanged = "" if self.accepted or self.recorder.record.has_global_state else "nothing was changed; "
                raise RefusedError(
                    f"{target.name} rejected the restore: {error.message}",
                    remedy=f"{unchanged}exclude the items in the error",
                ) from None
            self.plan = replace(self.plan, aliases=False)
            await self._send(replace(order, aliases=False), closed)

    async def _has_started(self, order: RestoreSpec, closed: Collection[str]) -> bool:
        """Return whether the indices now come from the snapshot. Before the restore, they were missing or closed."""
        restores, plan = self.changes.engine.restores, self.plan
        requested = {plan.indices[name] for name in order.names if name in plan.indices}
        if order.feature_states:
            requested |= {plan.indices[name] for name in plan.indices.keys() - {*plan.names}}
        progress = await restores.fetch_progress()
        restored = {index.index for index in progress.restored if index.snapshot == order.snapshot}
        if not (order.names and restored >= requested):
            return False
        reopened = requested.intersection(closed)
        kinds = await restores.list_names() if reopened else {}
        return all(kinds.get(index) is NameKind.INDEX for index in reopened)


def _explain_denial(error: ChangeRefusedError, order: RestoreSpec, target: Cluster) -> RefusedError:
    if order.global_state and target.engine is EngineKind.OPENSEARCH:
        return RefusedError(
            f"the security plugin of {target.name} allows only its admin certificate to restore the global state",
            remedy="restore without the global state; or adopt the cluster again, with that certificate as "
            "--client-cert",
        )
    remedy = advise(
        "grant the account of {} the roles that `shardlift cluster role {} --upgrade` prints",
        target.name,
        target.engine,
    )
    return RefusedError(f"{target.name} rejected the restore: {error.message}", remedy=remedy)
