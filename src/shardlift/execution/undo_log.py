"""The undo log, which records every cluster change that Shardlift must revert.

Each change is logged before it is applied, and changes are reverted in reverse order. Shardlift reverts only its own
changes. If another client has changed a setting since, that value is kept and the task reports it. A request without a
response is settled before its setting is read again (`execution.changes`).
"""

import json
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.protocol import Engine, ProbeError
from shardlift.errors import EngineError
from shardlift.execution.archived_settings import remove_archived_settings
from shardlift.execution.changes import ChangeSender
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import EXCLUDE_NAME, ClusterSettings, Wait, WaitKind
from shardlift.model.changes import ClusterChange, VotingResult
from shardlift.model.claim import CLAIM_LAYER, CLAIM_PREFIX
from shardlift.model.upgrade_periods import end_isolation
from shardlift.planning.rules.archived_settings import advise_removing_archived_settings
from shardlift.store.codec import decode_spare_node
from shardlift.store.journal import Journal, SettingChange
from shardlift.store.scheduling import HOSTS, SPARE

VALUE, TOKEN, VOTING, LIMIT, JOBS, REPOSITORY = _KINDS = "value", "token", "voting", "limit", "jobs", "repository"
RETRYABLE_STATUSES = frozenset({None, 429, 503})
"""The values of `EngineError.status` for which a retry may succeed."""
_BAD_REQUEST = 400
_REFUSED = frozenset({400, 403, 404, 405})


class ArchivedSettingsError(EngineError):
    """The engine rejects all settings updates while it has archived settings that it does not recognize."""

    def __init__(self, settings: ClusterSettings) -> None:
        super().__init__(
            "no_archived_settings: the cluster rejects all settings updates because it has archived settings: "
            f"{', '.join(settings.archived_keys)}",
            remedy=advise("{}, then try again", advise_removing_archived_settings(settings)),
            status=_BAD_REQUEST,
        )


class UndoLog:
    """A cluster's undo log, for use while holding the cluster lease.

    `task_id`: the task that new changes belong to.
    `removable`: see `Plan.removable_settings`.
    """

    def __init__(self, journal: Journal, engine: Engine, task_id: str, removable: Collection[str] = ()) -> None:
        self._removable = removable
        self._journal = journal
        self._engine = engine
        self._task_id = task_id
        self.changes = ChangeSender(engine, journal.pending_changes, journal.lease.check, self._report_wait)

    async def _report_wait(self, reason: str | None) -> None:
        if self._task_id:
            await self._journal.record_wait(self._task_id, None if reason is None else Wait(WaitKind.OTHER, reason))

    async def reapply_settings(self) -> tuple[str, ...]:
        """Reapply any of this task's settings that another client has changed, and return a note for each.

        The other client's value is restored when the task ends. A setting that was logged but never applied because of
        a crash is also applied, but without a note.
        """
        notes: list[str] = []
        changes = [candidate for candidate in await self._journal.list_unrestored_changes() if candidate.kind == VALUE]
        settings = await self._fetch_settings(*(change.key for change in changes)) if changes else ClusterSettings()
        await self._remove_archived_settings(settings, self._task_id)
        for change in changes:
            current = settings.get_layer(change.layer).get(change.key)
            if change.task_id != self._task_id or current == change.ours or _is_claim(change):
                continue
            notes += [note] if (note := await self._reapply_change(change, current)) else []
        return tuple(notes)

    async def _reapply_change(self, change: SettingChange, current: str | None) -> str:
        """Apply a logged setting again. If another client has changed it, record their value and return a note."""
        note = ""
        if current != change.before:
            note = (
                f"another client set {change.key} to {current!r}; "
                f"Shardlift keeps it at {change.ours!r} until the task ends"
            )
            # Add the new entry first. In the opposite order, a crash in between would lose our change.
            await self._add_change(VALUE, change.layer, change.key, before=current, ours=change.ours)
            await self._journal.mark_change_restored(change.id, note)
        await self._put_setting(change.layer, change.key, change.ours)
        return note

    async def load_own_exclusions(self) -> frozenset[str]:
        """Return the allocation and voting exclusions that Shardlift has added."""
        changes = await self._journal.list_unrestored_changes()
        return frozenset(change.ours for change in changes if change.kind in {TOKEN, VOTING})

    async def set_value(self, key: str, value: str) -> None:
        """Change a cluster setting, unless it already has the given value.

        The value is written to the layer (transient or persistent) that is in effect for this setting.
        """
        entry = await self._find_unreverted_change(VALUE, key)
        settings = await self._fetch_settings(key)
        layer = _get_effective_layer(settings, key) if entry is None else entry.layer
        current = settings.get_layer(layer).get(key)
        if current == value:
            return
        if entry is not None:
            await self._reapply_change(entry, current)
            return
        await self._add_change(VALUE, layer, key, before=current, ours=value)
        await self._put_setting(layer, key, value)

    async def record_claim(self, key: str, value: str) -> None:
        """Make this task responsible for removing the cluster's claim. `execution.claims` writes the setting."""
        entry = await self._find_unreverted_change(VALUE, key)
        if entry is None or entry.task_id != self._task_id:
            await self._add_change(VALUE, CLAIM_LAYER, key, before=None, ours=value)

    async def release_claim(self) -> None:
        """Remove the claim. Call this last, because another task can then start."""
        for change in filter(_is_claim, await self._journal.list_unrestored_changes()):
            if change.key in (await self._fetch_settings(change.key)).get_layer(change.layer):
                self._journal.lease.check()
                await self._restore_and_verify(change, None)
            await self._journal.mark_change_restored(change.id, "")

    async def set_if_unset(self, key: str, value: str) -> None:
        """Set a cluster setting unless another client has already set it."""
        if (
            await self._find_unreverted_change(VALUE, key) is not None
            or (await self._engine.fetch_settings()).get_effective_value(key) is None
        ):
            await self.set_value(key, value)

    async def find_value_change(self, key: str) -> SettingChange | None:
        """Return the unreverted change to a setting, which includes its previous value, or None."""
        return await self._find_unreverted_change(VALUE, key)

    async def has_changed_setting(self, key: str) -> bool:
        """Return whether an earlier run of this task has completed a change of the setting."""
        return key in await self._journal.list_restored_settings(self._task_id)

    async def is_value_overridden(self, key: str) -> bool:
        """Return whether another client has changed a setting that this task set.

        If so, the other client's value is kept. Two unreverted log entries for the same key also indicate a conflict,
        because they are left behind if Shardlift crashes while recording one.
        """
        entry = [
            change
            for change in await self._journal.list_unrestored_changes()
            if (change.kind, change.key) == (VALUE, key)
        ]
        return len(entry) > 1 or await self._journal.has_setting_conflict(self._task_id, key)

    async def set_final_value(self, key: str, value: str) -> None:
        """Make `revert_changes` set the key to `value` instead of to its original value.

        If the task has not changed the key yet, this sets it first. Safe to repeat after a crash. A value that another
        client has set is kept.
        """
        entry = await self._find_unreverted_change(VALUE, key)
        if entry is None or entry.ours == value:
            settings = await self._fetch_settings(key)
            if entry is None or settings.get_layer(entry.layer).get(key) == entry.before:
                await self.set_value(key, value)
                entry = await self._find_unreverted_change(VALUE, key)
        if entry is not None:
            await self._journal.update_original_value(entry.id, value)

    async def add_list_item(self, key: str, token: str) -> None:
        """Add an item to a comma-separated cluster setting, keeping the existing items."""
        settings = await self._fetch_settings(key)
        layer = _get_effective_layer(settings, key)
        items = _get_list_items(settings, layer, key)
        # The list may have been set in the other layer since, and our item then has an effect only there.
        entry = [change for change in await self._journal.list_unrestored_changes() if change.kind == TOKEN]
        if token not in items and any((change.key, change.ours) == (key, token) for change in entry):
            await self._record_lifted_exclusion(key, is_time_known=False)
        if all((change.layer, change.key, change.ours) != (layer, key, token) for change in entry):
            if token in items:
                return
            await self._add_change(TOKEN, layer, key, before=settings.get_layer(layer).get(key), ours=token)
        if token not in items:
            await self._put_setting(layer, key, ",".join([*items, token]))

    async def _record_lifted_exclusion(self, key: str, *, is_time_known: bool) -> None:
        """Record that snapshots may contain a canary's files: from now on, or since another client removed it."""
        if key == EXCLUDE_NAME:
            at = self._journal.lease.clock.now() if is_time_known else None
            await self._journal.update_upgrade_periods(lambda periods: end_isolation(periods, at))

    # Limits that other clients may change at any time. Their value always wins.

    async def is_limit_overridden(self, key: str) -> bool:
        """Return whether another client changed the limit setting before this task was retried.

        If so, the other client's value is kept.
        """
        return await self._journal.has_setting_conflict(self._task_id, key)

    async def set_limit(self, key: str, value: str | None, *, known: Collection[str | None] | None) -> bool:
        """Change a limit setting, or restore its original value if `value` is None.

        `known` contains the values that the setting is expected to have, and defaults to those in the undo log if None.
        Any other value means that another client has changed the setting. In that case, this method keeps that value,
        logs it so that the task does not change the limit again, and returns False.
        """
        entry = await self._find_unreverted_change(LIMIT, key)
        if entry is not None and not entry.ours:
            return False
        if entry is None and value is None:
            return True
        settings = await self._fetch_settings(key)
        effective = _get_effective_layer(settings, key)
        layer = effective if entry is None else entry.layer
        current = settings.get_layer(layer).get(key)
        if known is None:
            known = () if entry is None else (entry.before, *entry.ours.split(","))
        if current not in known or layer != effective:
            await self._stop_managing_limit(entry, layer, key, current)
            return False
        if value is None:
            assert entry is not None, "checked above"
            target = entry.before
        else:
            target = value
        if current != target:
            await self._record_limit(entry, layer, key, current, value)
            await self._put_setting(layer, key, target)
        return True

    async def _record_limit(
        self, entry: SettingChange | None, layer: str, key: str, current: str | None, value: str | None
    ) -> None:
        """Record the limit's current and next values in the undo log before an update.

        If the process crashes during the update, the setting could have either value.
        """
        if value is None:
            return
        if entry is None:
            await self._add_change(LIMIT, layer, key, before=current, ours=value)
        else:
            last = entry.ours.split(",")[-1]
            await self._journal.update_applied_value(entry.id, ",".join(dict.fromkeys((last, value))))

    async def _stop_managing_limit(
        self, entry: SettingChange | None, layer: str, key: str, current: str | None
    ) -> None:
        if entry is None:
            await self._add_change(LIMIT, layer, key, before=current, ours="")
            return
        if current in entry.ours.split(","):
            # Another client has set the overriding layer. Revert ours first, so that this is safe to repeat after a
            # crash.
            await self._put_setting(layer, key, entry.before)
        await self._journal.update_applied_value(entry.id, "")

    async def exclude_from_voting(self, node: str) -> bool:
        """Exclude the node from voting. Return False if the engine has no voting exclusions."""
        if await self._find_unreverted_change(VOTING, "", node) is None:
            await self._add_change(VOTING, "", "", before=None, ours=node)
        else:
            await self.changes.settle(VOTING)
            if (voting := await self._engine.fetch_voting_config()) and node in voting.excluded_names:
                return True  # no read could tell whether a second request has arrived
        change = ClusterChange(VOTING, f"exclude {quote_name(node)} from voting", VotingResult(node))
        return await self.changes.send(change, lambda: self._engine.exclude_from_voting(node)) is not False

    async def pause_jobs(self, feature: str) -> str | None:
        """Pause machine learning jobs (`ml`) or transforms (`transform`).

        Returns None on success, or the error message if the engine refuses.
        """
        if (entry := await self._find_unreverted_change(JOBS, feature)) is None:
            await self._add_change(JOBS, "", feature, before=None, ours="")
            entry = await self._find_unreverted_change(JOBS, feature)
        assert entry is not None, "just added"
        try:
            await self._set_upgrade_mode(feature, enabled=True)
        except ChangeRefusedError as error:
            if error.status not in _REFUSED:  # an older release, or an account without the privilege
                raise
            await self._journal.mark_change_restored(entry.id, "")
            return error.message
        return None

    async def _set_upgrade_mode(self, feature: str, *, enabled: bool) -> None:
        async def is_applied() -> bool:
            return (feature in await self._engine.fetch_active_features()) is not enabled

        change = ClusterChange(f"{JOBS} {feature}", f"{'pause' if enabled else 'resume'} the {feature} jobs")
        await self.changes.send(change, lambda: self._engine.set_upgrade_mode(feature, enabled=enabled), is_applied)

    async def resume_jobs(self) -> None:
        """Resume the paused machine learning jobs and transforms before a wait that can take days.

        If the cluster is unreachable, they are resumed when the task ends.
        """
        with suppress(EngineError):
            await self.revert_changes(kind=JOBS)

    async def revert_changes(
        self, *, key: str | None = None, kind: str | None = None, item: str | None = None
    ) -> tuple[str, ...]:
        """Revert open changes, newest first, optionally only those with the given key, kind or list item.

        A held canary's exclusion is reverted only by its own task, and if its key is given. Returns a note for each
        setting that another client has changed since.
        """
        notes: list[str] = []
        voting_cleared = False
        changes = [
            change
            for change in await self._list_setting_changes()
            if key in {None, change.key} and kind in {None, change.kind} and item in {None, change.ours}
        ]
        is_own_request = bool(key or kind) and all(change.task_id == self._task_id for change in changes)
        for change in changes if is_own_request else await self._journal.omit_held_changes(changes):
            self._journal.lease.check()
            # One request clears all voting exclusions.
            note = "" if change.kind == VOTING and voting_cleared else await self._undo_change(change)
            voting_cleared |= change.kind == VOTING
            await self._journal.mark_change_restored(change.id, note)
            if note:
                notes.append(note)
        return tuple(notes)

    async def revert_leftover_changes(self) -> None:
        """Revert the changes that earlier tasks have left."""
        leftovers = [change for change in await self._list_setting_changes() if change.task_id != self._task_id]
        for change in await self._journal.omit_held_changes(leftovers):
            self._journal.lease.check()
            await self._journal.mark_change_restored(change.id, await self._undo_change(change))

    # Rollback

    async def mark_changes_unreverted(self, changes: Iterable[SettingChange]) -> None:
        """Add earlier changes to the undo log again, so that they are reverted a second time.

        This is needed because a rollback restores a cluster state in which the changes are still in effect. `changes`
        must be ordered oldest first.
        """
        for change in {
            (candidate.kind, candidate.key): candidate for candidate in changes if candidate.kind in {VALUE, JOBS}
        }.values():
            if await self._find_unreverted_change(change.kind, change.key) is None:
                await self._add_change(change.kind, change.layer, change.key, before=change.before, ours=change.ours)

    async def reregister_repositories(self, repositories: Mapping[str, Mapping[str, object]]) -> tuple[str, ...]:
        """Unregister the given snapshot repositories and register them again.

        Any repositories that an earlier crash left unregistered are also registered.
        """
        for name, definition in repositories.items():
            if await self._find_unreverted_change(REPOSITORY, name) is None:
                await self._add_change(REPOSITORY, "", name, before=json.dumps(definition), ours="")
        return await self.revert_changes(kind=REPOSITORY)

    async def _reregister_repository(self, change: SettingChange) -> str:
        definition = json.loads(change.before or "{}")
        try:
            await self.changes.reregister_repository(change.key, definition)
        except EngineError as error:
            if error.status in RETRYABLE_STATUSES:
                raise
            how = " with its credentials" if isinstance(error, ProbeError) else ""
            return (
                f"delete the snapshot repository {quote_name(change.key)}, and register it again{how}: {error.message}"
            )
        return ""

    # Spare nodes

    async def list_spare_nodes(self) -> tuple[SettingChange, ...]:
        """Return the log entries of all spare nodes, including partially created ones.

        In each entry, `key` is the node's name and `ours` is the node as JSON.
        """
        return tuple(change for change in await self._journal.list_unrestored_changes() if change.kind == SPARE)

    async def add_spare_node(self, name: str, node: str) -> None:
        await self._add_change(SPARE, "", name, before=None, ours=node)

    async def mark_spare_removed(self, name: str) -> None:
        for change in await self.list_spare_nodes():
            if change.key == name:
                await self._journal.mark_change_restored(change.id, "")

    # Files on hosts

    async def record_host_files(self, *others: str) -> None:
        """Record that this task leaves files on the hosts. Call this before writing the first one.

        `others`: the addresses of additional hosts outside the cluster.
        """
        known = {change.key for change in await self.list_host_file_changes() if change.task_id == self._task_id}
        for address in {"", *others} - known:
            await self._add_change(HOSTS, "", address, before=None, ours="")

    async def record_prepared_hosts(self) -> None:
        """Record the files that the task's request has staged, so that they are removed even if no node is started.

        If another task has files on the hosts, its cleanup removes them. It keeps its backups while it can be retried.
        """
        if not await self.list_host_file_changes():
            await self.record_host_files()

    async def list_unreverted_changes(self) -> tuple[SettingChange, ...]:
        """Return all changes that have not been reverted yet, newest first."""
        return tuple(await self._journal.list_unrestored_changes())

    async def list_host_file_changes(self) -> tuple[SettingChange, ...]:
        """Return the log entries for files left on hosts, newest first. For `key`, see `record_host_files`."""
        return tuple(change for change in await self._journal.list_unrestored_changes() if change.kind == HOSTS)

    async def load_used_addresses(self) -> frozenset[str]:
        """Return the addresses of the nodes of all clusters, plus those of this cluster's spare nodes."""
        spares = {decode_spare_node(change.ours).address for change in await self.list_spare_nodes()}
        return await self._journal.load_node_addresses() | spares

    async def _list_setting_changes(self) -> tuple[SettingChange, ...]:
        """Return the setting changes that have not been reverted yet.

        This omits the claim, and the entries that `ClusterLoadBalancer` stores in the same log.
        """
        changes = await self._journal.list_unrestored_changes()
        return tuple(change for change in changes if change.kind in _KINDS and not _is_claim(change))

    async def _undo_change(self, change: SettingChange) -> str:
        if change.kind == VOTING:
            clearing = ClusterChange(VOTING, "clear the voting exclusions", VotingResult(None))
            await self.changes.send(clearing, self._engine.clear_voting_exclusions)
            return ""
        if change.kind == REPOSITORY:
            return await self._reregister_repository(change)
        if change.kind == JOBS:
            await self._set_upgrade_mode(change.key, enabled=False)
            return ""
        settings = await self._fetch_settings(change.key)
        current = settings.get_layer(change.layer).get(change.key)
        if change.kind == TOKEN:
            items = _get_list_items(settings, change.layer, change.key)
            is_in_effect = change.ours in items and _get_effective_layer(settings, change.key) == change.layer
            await self._record_lifted_exclusion(change.key, is_time_known=is_in_effect)
            if change.ours not in items:
                return ""
            await self._restore_and_verify(change, compute_reverted_value(change, current))
            return ""
        return await self._undo_value(change, current)

    async def _undo_value(self, change: SettingChange, current: str | None) -> str:
        if change.kind == LIMIT and not change.ours:
            value = "unset" if current is None else f"at {current!r}"
            return f"another client changed {change.key}, so Shardlift left it {value}"
        if current == change.before:
            return ""
        if current is None and change.layer == "transient":
            return (
                f"the transient setting {change.key} is gone: the whole cluster restarted, or another client removed it"
            )
        if current not in _get_applied_values(change):
            return (
                f"another client changed {change.key} from {change.ours!r} to {current!r}, so Shardlift kept that value"
            )
        await self._restore_and_verify(change, change.before)
        return ""

    async def _restore_and_verify(self, change: SettingChange, value: str | None) -> None:
        """Restore a setting, and raise EngineError if the cluster still reports our temporary value."""
        await self._put_setting(change.layer, change.key, value, change.task_id)
        settings = await self._engine.fetch_settings()
        await self._remove_archived_settings(settings, change.task_id)  # this very update may have archived them
        current = settings.get_layer(change.layer).get(change.key)
        applied = _get_applied_values(change)
        is_still_set = (
            change.ours in _get_list_items(settings, change.layer, change.key)
            if change.kind == TOKEN
            else value not in applied and current in applied
        )
        if is_still_set:
            raise EngineError(f"{change.key} is still {current!r}, although the cluster accepted a new value")

    async def _put_setting(self, layer: str, key: str, value: str | None, task_id: str = "") -> None:
        """Update a cluster setting, removing archived settings if they block the update.

        `task_id`: the task that made the change, if it is not the current one.
        """
        try:
            await self.changes.put_setting(layer, key, value)
        except ChangeRefusedError as error:
            settings = await self._engine.fetch_settings() if error.status == _BAD_REQUEST else ClusterSettings()
            if not settings.archived_keys:
                raise
            if not await self._remove_archived_settings(settings, task_id or self._task_id):
                raise ArchivedSettingsError(settings) from error
            await self.changes.put_setting(layer, key, value)

    async def _fetch_settings(self, *keys: str) -> ClusterSettings:
        """Read the cluster settings once no change of these keys is pending."""
        for key in keys:
            await self.changes.settle(key)
        return await self._engine.fetch_settings()

    async def _remove_archived_settings(self, settings: ClusterSettings, task_id: str) -> bool:
        return await remove_archived_settings(
            self._journal, self._engine, settings, task_id=task_id, expected=self._removable
        )

    async def _find_unreverted_change(self, kind: str, key: str, ours: str | None = None) -> SettingChange | None:
        for change in await self._journal.list_unrestored_changes():
            if change.kind == kind and change.key == key and ours in {None, change.ours}:
                return change
        return None

    async def _add_change(self, kind: str, layer: str, key: str, *, before: str | None, ours: str) -> None:
        await self._journal.add_change(self._task_id, kind, layer=layer, key=key, before=before, ours=ours)


def compute_reverted_value(change: SettingChange, current: str | None) -> str | None:
    """Return a setting's value without one change. A value that another client has set stays."""
    if change.kind != TOKEN:
        return change.before if change.ours and current in _get_applied_values(change) else current
    items = [item for item in (current or "").split(",") if item]
    if change.ours not in items:
        return current
    # If the list was set but empty before, make it empty again. Otherwise remove the key.
    empty = "" if change.before == "" else None
    return ",".join(item for item in items if item != change.ours) or empty


def _is_claim(change: SettingChange) -> bool:
    return change.key.startswith(CLAIM_PREFIX)


def _get_applied_values(change: SettingChange) -> list[str]:
    return change.ours.split(",") if change.kind == LIMIT else [change.ours]


def _get_effective_layer(settings: ClusterSettings, key: str) -> str:
    # Transient settings win over persistent ones. A change in the other layer would have no effect.
    return "transient" if key in settings.transient else "persistent"


def _get_list_items(settings: ClusterSettings, layer: str, key: str) -> list[str]:
    return [item for item in settings.get_layer(layer).get(key, "").split(",") if item]
