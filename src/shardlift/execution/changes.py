"""Sends changes to a cluster so that one without a response cannot take effect after its undo.

Each change is recorded before it is sent, and the record stays until the outcome is known. Until then, nothing else
changes the same subject, in this process or the next. The outcome is known once the cluster responds or shows the
change's result. Otherwise, the change counts as lost when it can no longer be pending. That is an assumption about
time, so no deletion may depend on it. See docs/dev/decisions/outcomes.md.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import structlog

from shardlift.engine.outcomes import UnknownOutcomeError
from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, ShardliftError
from shardlift.messages.quoting import quote_name
from shardlift.model import WRITE_BLOCK
from shardlift.model.changes import (
    ChangeResult,
    ClusterChange,
    IndexResult,
    RolloverResult,
    SettingResult,
    SnapshotResult,
    VotingResult,
)
from shardlift.store.journal import Journal
from shardlift.store.pending_changes import PendingChanges
from shardlift.timing.deadlines import Deadline

Check = Callable[[], Awaitable[bool]]

REPOSITORIES = "repositories"
"""The one subject of all snapshot repositories, whose registrations share a probe."""

_POLL_INTERVAL_FIRST_S = 0.1
_POLL_INTERVAL_LAST_S = 2.0

_log = structlog.get_logger(__name__)


async def _ignore_wait(_reason: str | None) -> None:
    return None


@dataclass(frozen=True, slots=True)
class ChangeSender:
    """Sends the changes of one cluster.

    `check_lease` raises FencedError if the lease is lost. `report_wait` receives the reason for a long wait, and None
    at its end. `lost` collects the changes that the cluster has neither answered nor applied.
    """

    engine: Engine
    pending: PendingChanges
    check_lease: Callable[[], None] = lambda: None
    report_wait: Callable[[str | None], Awaitable[None]] = _ignore_wait
    lost: list[ClusterChange] = field(default_factory=list)

    @classmethod
    def from_journal(cls, journal: Journal, engine: Engine) -> ChangeSender:
        return cls(engine, journal.pending_changes, journal.lease.check)

    async def send[T](
        self, change: ClusterChange, request: Callable[[], Awaitable[T]], is_applied: Check | None = None
    ) -> T | None:
        """Make a change with one call of `request`. Returns its result, or None if only a read has confirmed it.

        `is_applied` replaces the test for `change.result`. Raises UnknownOutcomeError if the change seems to be lost.
        """
        await self.settle(change.subject)
        change_id = await self.pending.add(change)
        try:
            self.check_lease()
            result = await request()
        except UnknownOutcomeError:
            is_applied = is_applied or partial(_has_result, self.engine, change.result)
            if await self._wait_for_outcome(change_id, change, is_applied):
                return None
            raise
        except ShardliftError:  # it was refused, or a preceding read or check has failed
            await self.pending.remove(change_id)
            raise
        await self.pending.remove(change_id)
        return result

    async def settle(self, subject: str) -> None:
        """Wait until no change of the subject is pending. Call this before a read that decides on the next change."""
        for change_id, change in (await self.pending.find(subject)).items():
            await self._wait_for_outcome(change_id, change, partial(self._is_settled, change_id, change))

    async def put_setting(self, layer: str, key: str, value: str | None) -> None:
        """Set or remove a cluster setting, whose key is the subject. It must have a different value now."""
        action = f"remove {key}" if value is None else f"set {key} to {value!r}"
        change = ClusterChange(key, action, SettingResult(layer, key, value))
        await self.send(change, lambda: self.engine.put_setting(layer, key, value))

    async def reregister_repository(self, name: str, definition: Mapping[str, object]) -> None:
        """See `Engine.reregister_repository`."""
        change = ClusterChange(REPOSITORIES, f"register the snapshot repository {quote_name(name)} again")
        await self.send(change, lambda: self.engine.reregister_repository(name, definition))

    async def roll_over(self, name: str, index: str) -> None:
        """Roll over a data stream or alias, unless `index` has already been rolled over."""
        change = ClusterChange.of_index(index, f"roll over {quote_name(name)}", RolloverResult(index))
        await self.send(change, lambda: self.engine.indices.rollover(name, index))

    async def put_index_settings(self, index: str, settings: Mapping[str, object]) -> None:
        """Update index settings, unless they have these values. A value of None removes the setting."""
        result = IndexResult(index, settings=settings)
        change = ClusterChange.of_index(index, f"change {', '.join(settings)} of {quote_name(index)}", result)
        await self._send_unless_applied(change, lambda: self.engine.indices.put_settings(index, settings))

    async def block_writes(self, index: str) -> None:
        """Add a write block to an index, and wait for the writes that are in flight."""
        result = IndexResult(index, settings={WRITE_BLOCK: "true"})
        change = ClusterChange.of_index(index, f"block writes to {quote_name(index)}", result)
        await self._send_unless_applied(change, lambda: self.engine.indices.block_writes(index))
        await self.engine.indices.wait_for_writes(index)

    async def delete_index(self, index: str) -> None:
        """Delete an index if it exists."""
        change = ClusterChange.of_index(index, f"delete {quote_name(index)}", IndexResult(index, exists=False))
        await self._send_unless_applied(change, lambda: self.engine.indices.delete(index))

    async def _send_unless_applied(self, change: ClusterChange, request: Callable[[], Awaitable[None]]) -> None:
        await self.settle(change.subject)
        if not await _has_result(self.engine, change.result):
            await self.send(change, request)

    async def _wait_for_outcome(self, change_id: str, change: ClusterChange, check: Check) -> bool:
        """Poll until the change is settled, and return whether it was. Otherwise, it counts as lost."""
        clock = self.engine.clock
        deadline = Deadline(self.engine.pending_timeout_s, clock.elapsed_s)
        pause_s = _POLL_INTERVAL_FIRST_S
        is_reported = False
        while not (is_settled := await self._poll(check)) and not deadline.has_expired():
            if pause_s == _POLL_INTERVAL_LAST_S and not is_reported:
                _log.warning("waiting for the outcome of an unanswered request", request=change.action)
                await self.report_wait(f"the outcome of an unanswered request to {change.action}")
                is_reported = True
            await clock.sleep(pause_s)
            pause_s = min(2 * pause_s, _POLL_INTERVAL_LAST_S)
        if not is_settled:
            # Another sender's change may have no visible result, or an operator may have undone it since.
            _log.warning("an unanswered request shows no result; undo it if it arrives later", request=change.action)
            self.lost.append(change)
        await self.pending.remove(change_id)
        if is_reported:
            await self.report_wait(None)
        return is_settled

    async def _poll(self, check: Check) -> bool:
        self.check_lease()
        with suppress(EngineError):  # the next poll tries again
            return await check()
        return False

    async def _is_settled(self, change_id: str, change: ClusterChange) -> bool:
        """Return whether another sender's change is settled. That sender may still be running, and get a response."""
        return change_id not in await self.pending.find(change.subject) or await _has_result(self.engine, change.result)


async def _has_result(engine: Engine, result: ChangeResult | None) -> bool:
    match result:
        case SettingResult(layer, key, value):
            return (await engine.fetch_settings()).get_layer(layer).get(key) == value
        case VotingResult(excluded):
            voting = await engine.fetch_voting_config()
            return voting is None or (excluded in voting.excluded_names if excluded else not voting.excluded_names)
        case SnapshotResult(repository, name, exists):
            return exists is bool(await engine.fetch_snapshots(repository, [name], indices=False))
        case RolloverResult(index):
            return await engine.indices.fetch_rollover_time_ms(index) is not None
        case IndexResult():
            return result.matches(await engine.indices.fetch_index(result.index))
    return result is not None and result.matches(await engine.restores.list_names())
