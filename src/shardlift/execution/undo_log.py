"""The undo log, which records every cluster change that Shardlift must revert.

Each change is logged before it is applied, and changes are reverted in reverse order. Shardlift reverts only its own
changes. If another client has changed a setting since, that value is kept and the task reports it.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from shardlift.engine.protocol import Engine, ProbeError
from shardlift.errors import EngineError
from shardlift.execution.archived_settings import remove_archived_settings
from shardlift.model import ClusterSettings
from shardlift.planning.rules.archived_settings import archived_removal
from shardlift.store.codec import spare_from
from shardlift.store.journal import Journal, SettingChange
from shardlift.store.turns import HOSTS, SPARE
from shardlift.text.printed import named
from shardlift.text.remedy import advise

VALUE, TOKEN, VOTING, LIMIT, JOBS, REPOSITORY = _KINDS = "value", "token", "voting", "limit", "jobs", "repository"
PASSING = frozenset({None, 429, 503})
"""The values of `EngineError.status` for which a retry may succeed."""
_BAD_REQUEST = 400
_REFUSED = frozenset({400, 403, 404, 405})


class ArchivedSettingsError(EngineError):
    """The engine rejects all settings updates while it has archived settings that it does not recognize."""

    def __init__(self, settings: ClusterSettings) -> None:
        super().__init__(
            "no_archived_settings: the cluster rejects all settings updates because it has archived settings: "
            f"{', '.join(settings.archived)}",
            remedy=advise("{}, then try again", archived_removal(settings)),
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

    async def reassert(self) -> tuple[str, ...]:
        """Reapply any of this task's settings that another client has changed, and return a note for each.

        The other client's value is restored when the task ends. A value that was never applied because of a crash gets
        no note.
        """
        notes: list[str] = []
        changes = [one for one in await self._journal.open_changes() if one.kind == VALUE]
        settings = await self._engine.settings() if changes else ClusterSettings()
        await self._remove_archived(settings, self._task_id)
        for change in changes:
            now = settings.layer(change.layer).get(change.key)
            if change.task_id != self._task_id or now == change.ours:
                continue
            notes += [note] if (note := await self._set_again(change, now)) else []
        return tuple(notes)

    async def _set_again(self, change: SettingChange, now: str | None) -> str:
        """Apply a logged setting again. If another client has changed it, record their value and return a note."""
        note = ""
        if now != change.before:
            note = (
                f"another client set {change.key} to {now!r}; Shardlift keeps it at {change.ours!r} until the task ends"
            )
            # Add the new entry first. In the opposite order, a crash in between would lose our change.
            await self._add(VALUE, change.layer, change.key, before=now, ours=change.ours)
            await self._journal.change_restored(change.id, note)
        self._journal.lease.check()
        await self._put(change.layer, change.key, change.ours)
        return note

    async def own_tokens(self) -> frozenset[str]:
        """Return the allocation and voting exclusions that Shardlift has added."""
        changes = await self._journal.open_changes()
        return frozenset(change.ours for change in changes if change.kind in {TOKEN, VOTING})

    async def set_value(self, key: str, value: str) -> None:
        """Change a cluster setting in its effective layer (transient or persistent), unless it has that value."""
        held = await self._held(VALUE, key)
        settings = await self._engine.settings()
        layer = _layer_in_force(settings, key) if held is None else held.layer
        now = settings.layer(layer).get(key)
        if now == value:
            return
        if held is not None:
            await self._set_again(held, now)
            return
        await self._add(VALUE, layer, key, before=now, ours=value)
        self._journal.lease.check()
        await self._put(layer, key, value)

    async def set_if_unset(self, key: str, value: str) -> None:
        """Set a cluster setting unless another client has already set it."""
        if await self._held(VALUE, key) is not None or (await self._engine.settings()).effective(key) is None:
            await self.set_value(key, value)

    async def kept_from(self, key: str) -> SettingChange | None:
        """Return the unreverted change to a setting, which includes its previous value, or None."""
        return await self._held(VALUE, key)

    async def value_disputed(self, key: str) -> bool:
        """Return whether another client has changed a setting that this task set. If so, their value is kept.

        Two open changes to one key mean the same: Shardlift crashed while recording the conflict.
        """
        held = [one for one in await self._journal.open_changes() if (one.kind, one.key) == (VALUE, key)]
        return len(held) > 1 or await self._journal.disputed(self._task_id, key)

    async def keep_value(self, key: str, value: str) -> None:
        """Make `restore` set the key to `value` instead of to its original value.

        If the task has not changed the key yet, this sets it first. Safe to repeat after a crash. A value that another
        client has set is kept.
        """
        held = await self._held(VALUE, key)
        if held is None or held.ours == value:
            settings = await self._engine.settings()
            if held is None or settings.layer(held.layer).get(key) == held.before:
                await self.set_value(key, value)
                held = await self._held(VALUE, key)
        if held is not None:
            await self._journal.change_before(held.id, value)

    async def add_token(self, key: str, token: str) -> None:
        """Add an item to a comma-separated cluster setting, keeping the existing items."""
        settings = await self._engine.settings()
        layer = _layer_in_force(settings, key)
        items = _items(settings, layer, key)
        # The list may have been set in the other layer since, and our item then has an effect only there.
        held = [change for change in await self._journal.open_changes() if change.kind == TOKEN]
        if all((change.layer, change.key, change.ours) != (layer, key, token) for change in held):
            if token in items:
                return
            await self._add(TOKEN, layer, key, before=settings.layer(layer).get(key), ours=token)
        if token not in items:
            self._journal.lease.check()
            await self._put(layer, key, ",".join([*items, token]))

    # Limits that other clients may change at any time. Their value always wins.

    async def limit_disputed(self, key: str) -> bool:
        """Return whether another client changed the limit before a retry of this task. If so, their value is kept."""
        return await self._journal.disputed(self._task_id, key)

    async def set_limit(self, key: str, value: str | None, *, known: Collection[str | None] | None) -> bool:
        """Set a limit, or restore its original value for None. Returns False if another client has changed it.

        `known`: the possible values if no other client changed it; None means those in the undo log. Another client's
        value is kept and logged, so that this task does not touch the limit again.
        """
        held = await self._held(LIMIT, key)
        if held is not None and not held.ours:
            return False
        if held is None and value is None:
            return True
        settings = await self._engine.settings()
        in_force = _layer_in_force(settings, key)
        layer = in_force if held is None else held.layer
        now = settings.layer(layer).get(key)
        if known is None:
            known = () if held is None else (held.before, *held.ours.split(","))
        if now not in known or layer != in_force:
            await self._leave(held, layer, key, now)
            return False
        if value is None:
            assert held is not None, "checked above"
            target = held.before
        else:
            target = value
        if now != target:
            await self._hold_limit(held, layer, key, now, value)
            self._journal.lease.check()
            await self._put(layer, key, target)
        return True

    async def _hold_limit(
        self, held: SettingChange | None, layer: str, key: str, now: str | None, value: str | None
    ) -> None:
        """Record the values that the limit could have if the process crashed during the next update."""
        if value is None:
            return
        if held is None:
            await self._add(LIMIT, layer, key, before=now, ours=value)
        else:
            last = held.ours.split(",")[-1]
            await self._journal.change_ours(held.id, ",".join(dict.fromkeys((last, value))))

    async def _leave(self, held: SettingChange | None, layer: str, key: str, now: str | None) -> None:
        if held is None:
            await self._add(LIMIT, layer, key, before=now, ours="")
            return
        if now in held.ours.split(","):
            # Another client has set the overriding layer. Revert ours first, so that this is safe to repeat after a
            # crash.
            self._journal.lease.check()
            await self._put(layer, key, held.before)
        await self._journal.change_ours(held.id, "")

    async def exclude_from_voting(self, node: str) -> bool:
        """Exclude the node from voting. Return False if the engine has no voting exclusions."""
        if await self._held(VOTING, "", node) is None:
            await self._add(VOTING, "", "", before=None, ours=node)
        self._journal.lease.check()
        return await self._engine.exclude_from_voting(node)

    async def pause_jobs(self, feature: str) -> str | None:
        """Pause machine learning (`ml`) or transforms (`transform`). If the engine refuses that, return why."""
        if (held := await self._held(JOBS, feature)) is None:
            await self._add(JOBS, "", feature, before=None, ours="")
            held = await self._held(JOBS, feature)
        assert held is not None, "just added"
        self._journal.lease.check()
        try:
            await self._engine.set_upgrade_mode(feature, on=True)
        except EngineError as error:
            if error.status not in _REFUSED:  # an older release, or an account without the privilege
                raise
            await self._journal.change_restored(held.id, "")
            return error.message
        return None

    async def continue_jobs(self) -> None:
        """Resume the paused machine learning jobs and transforms before a wait that can take days.

        If the cluster is unreachable, they are resumed when the task ends.
        """
        with suppress(EngineError):
            await self.restore(kind=JOBS)

    async def restore(self, *, key: str | None = None, kind: str | None = None) -> tuple[str, ...]:
        """Revert open changes, newest first, optionally only those with the given key or kind.

        A rejected canary's exclusion is reverted only if its key is given. Returns a note for each setting that another
        client has changed since.
        """
        notes: list[str] = []
        voting_cleared, changes = False, await self._open()
        for change in changes if key or kind else await self._journal.but_for_canary(changes):
            if (key is not None and change.key != key) or (kind is not None and change.kind != kind):
                continue
            self._journal.lease.check()
            # One request clears all voting exclusions.
            note = "" if change.kind == VOTING and voting_cleared else await self._undo(change)
            voting_cleared |= change.kind == VOTING
            await self._journal.change_restored(change.id, note)
            if note:
                notes.append(note)
        return tuple(notes)

    async def restore_others(self) -> None:
        """Revert the changes that earlier tasks have left."""
        for change in await self._open():
            if change.task_id != self._task_id:
                self._journal.lease.check()
                await self._journal.change_restored(change.id, await self._undo(change))

    # Rollback

    async def come_back(self, changes: Iterable[SettingChange]) -> None:
        """Log earlier changes as open again, because a rollback restores a cluster state that contains them.

        `changes` must be ordered oldest first.
        """
        for change in {(one.kind, one.key): one for one in changes if one.kind in {VALUE, JOBS}}.values():
            if await self._held(change.kind, change.key) is None:
                await self._add(change.kind, change.layer, change.key, before=change.before, ours=change.ours)

    async def register_again(self, repositories: Mapping[str, Mapping[str, object]]) -> tuple[str, ...]:
        """Delete and re-register the snapshot repositories, plus any that a crash left unregistered."""
        for name, definition in repositories.items():
            if await self._held(REPOSITORY, name) is None:
                await self._add(REPOSITORY, "", name, before=json.dumps(definition), ours="")
        return await self.restore(kind=REPOSITORY)

    async def _register(self, change: SettingChange) -> str:
        definition = json.loads(change.before or "{}")
        try:
            await self._engine.register_again(change.key, definition)
        except EngineError as error:
            if error.status in PASSING:
                raise
            how = " with its credentials" if isinstance(error, ProbeError) else ""
            return f"delete the snapshot repository {named(change.key)}, and register it again{how}: {error.message}"
        return ""

    # Spare nodes

    async def spares(self) -> tuple[SettingChange, ...]:
        """Return the log entries of all spare nodes, including partially created ones.

        In each entry, `key` is the node's name and `ours` is the node as JSON.
        """
        return tuple(change for change in await self._journal.open_changes() if change.kind == SPARE)

    async def add_spare(self, name: str, node: str) -> None:
        await self._add(SPARE, "", name, before=None, ours=node)

    async def spare_gone(self, name: str) -> None:
        for change in await self.spares():
            if change.key == name:
                await self._journal.change_restored(change.id, "")

    # Files on hosts

    async def begin_on_hosts(self, *others: str) -> None:
        """Record that this task leaves files on the hosts. Call this before writing the first one.

        `others`: the addresses of additional hosts outside the cluster.
        """
        known = {change.key for change in await self.on_hosts() if change.task_id == self._task_id}
        for address in {"", *others} - known:
            await self._add(HOSTS, "", address, before=None, ours="")

    async def open_changes(self) -> tuple[SettingChange, ...]:
        """Return all changes that have not been reverted yet, newest first."""
        return tuple(await self._journal.open_changes())

    async def on_hosts(self) -> tuple[SettingChange, ...]:
        """Return the log entries for files left on hosts, newest first. For `key`, see `begin_on_hosts`."""
        return tuple(change for change in await self._journal.open_changes() if change.kind == HOSTS)

    async def addresses(self) -> frozenset[str]:
        """Return the addresses of the nodes of all clusters, plus those of this cluster's spare nodes."""
        spares = {spare_from(change.ours).address for change in await self.spares()}
        return await self._journal.addresses() | spares

    async def _open(self) -> tuple[SettingChange, ...]:
        """Return the open changes to settings. `ClusterLoadBalancer` has its own rows in the same log."""
        return tuple(change for change in await self._journal.open_changes() if change.kind in _KINDS)

    async def _undo(self, change: SettingChange) -> str:
        if change.kind == VOTING:
            await self._engine.clear_voting_exclusions()
            return ""
        if change.kind == REPOSITORY:
            return await self._register(change)
        if change.kind == JOBS:
            await self._engine.set_upgrade_mode(change.key, on=False)
            return ""
        settings = await self._engine.settings()
        now = settings.layer(change.layer).get(change.key)
        if change.kind == TOKEN:
            items = _items(settings, change.layer, change.key)
            if change.ours not in items:
                return ""
            left = [item for item in items if item != change.ours]
            # If the list was set but empty before, make it empty again. Otherwise remove the key.
            nothing = "" if change.before == "" else None
            await self._put_back(change, ",".join(left) or nothing)
            return ""
        return await self._undo_value(change, now)

    async def _undo_value(self, change: SettingChange, now: str | None) -> str:
        if change.kind == LIMIT and not change.ours:
            return f"another client changed {change.key}, so Shardlift left it at {now!r}"
        if now == change.before:
            return ""
        if now is None and change.layer == "transient":
            return (
                f"the transient setting {change.key} is gone: the whole cluster restarted, or another client removed it"
            )
        if now not in _our_values(change):
            return f"another client changed {change.key} from {change.ours!r} to {now!r}, so Shardlift kept that value"
        await self._put_back(change, change.before)
        return ""

    async def _put_back(self, change: SettingChange, value: str | None) -> None:
        """Restore a setting, and raise EngineError if the cluster still reports our temporary value."""
        await self._put(change.layer, change.key, value, change.task_id)
        settings = await self._engine.settings()
        await self._remove_archived(settings, change.task_id)  # this very update may have archived them
        now = settings.layer(change.layer).get(change.key)
        ours = _our_values(change)
        left = (
            change.ours in _items(settings, change.layer, change.key)
            if change.kind == TOKEN
            else value not in ours and now in ours
        )
        if left:
            raise EngineError(f"{change.key} is still {now!r}, although the cluster accepted a new value")

    async def _put(self, layer: str, key: str, value: str | None, task_id: str = "") -> None:
        """Update a cluster setting, removing archived settings if they block the update.

        `task_id`: the task that made the change, if it is not the current one.
        """
        try:
            await self._engine.put_setting(layer, key, value)
        except EngineError as error:
            settings = await self._engine.settings() if error.status == _BAD_REQUEST else ClusterSettings()
            if not settings.archived:
                raise
            if not await self._remove_archived(settings, task_id or self._task_id):
                raise ArchivedSettingsError(settings) from error
            await self._engine.put_setting(layer, key, value)

    async def _remove_archived(self, settings: ClusterSettings, task_id: str) -> bool:
        return await remove_archived_settings(
            self._journal, self._engine, settings, task_id=task_id, expected=self._removable
        )

    async def _held(self, kind: str, key: str, ours: str | None = None) -> SettingChange | None:
        for change in await self._journal.open_changes():
            if change.kind == kind and change.key == key and ours in {None, change.ours}:
                return change
        return None

    async def _add(self, kind: str, layer: str, key: str, *, before: str | None, ours: str) -> None:
        await self._journal.add_change(self._task_id, kind, layer=layer, key=key, before=before, ours=ours)


def _our_values(change: SettingChange) -> list[str]:
    return change.ours.split(",") if change.kind == LIMIT else [change.ours]


def _layer_in_force(settings: ClusterSettings, key: str) -> str:
    # Transient settings win over persistent ones. A change in the other layer would have no effect.
    return "transient" if key in settings.transient else "persistent"


def _items(settings: ClusterSettings, layer: str, key: str) -> list[str]:
    return [item for item in settings.layer(layer).get(key, "").split(",") if item]
