"""The changes with which restored indices continue their lifecycle policies, or are protected from them.

Indices that need the same change share their requests, but one that the engine refuses stops no other. A failure is
reported with its remedy.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.messages.quoting import quote_name, request
from shardlift.model import ClusterSettings
from shardlift.model.cluster_objects import ILM_POLICY, INDEXING_COMPLETE, ClusterObjects, PolicyStep
from shardlift.model.ism import ISM_OFF, ROLLOVER_SKIP, IsmResumption
from shardlift.model.reindexing import BLOCK_RECORD, UNBLOCKING
from shardlift.model.restore import NOT_SUSPENDED, MissingDependency, RestoreReport, Suspension, UnmanagedIndex
from shardlift.planning.ism_resumption import format_resume_requests
from shardlift.planning.reindex.policies import is_replacing_index
from shardlift.planning.restore.ism import IsmDecision
from shardlift.planning.restore.lifecycle import (
    DueIndex,
    is_harmless_to_repeat,
    iter_due_indices,
    list_former_write_indices,
)
from shardlift.planning.restore.remedies import warn_about_interrupted_step
from shardlift.store.leases import Lease
from shardlift.timing.deadlines import Deadline

_PRIMARIES_TIMEOUT_S = 20.0
_POLL_S = 2.0


@dataclass
class PolicyKeeper:
    """Changes the policies of restored indices. `advise_repetition` returns the remedy for an error's status.

    `note_report` stores a suspension before it is sent, because the index then no longer shows its policy.
    `unsafe_policies`: the ILM policies that would delete an index, each with the error of the failed suspension.
    """

    engine: Engine
    lease: Lease
    advise_repetition: Callable[[int | None], str]
    note_report: Callable[[RestoreReport], Awaitable[None]]
    suspended: list[Suspension] = field(default_factory=list)
    unmanaged: list[UnmanagedIndex] = field(default_factory=list)
    missing: list[MissingDependency] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    unsafe_policies: dict[str, EngineError] = field(default_factory=dict)

    async def find_due_indices(
        self, names: Sequence[str], saved: ClusterObjects, current: ClusterObjects, now_ms: int
    ) -> list[DueIndex]:
        settings = await self.engine.fetch_settings() if current.stream_retentions else ClusterSettings({}, {})
        return list(iter_due_indices(names, saved, current, settings, now_ms))

    async def suspend_deletions(self, due: Sequence[DueIndex]) -> None:
        """Keep ILM and the lifecycles of data streams from deleting these indices."""
        groups = defaultdict[frozenset[tuple[str, str | None]], list[DueIndex]](list)
        for entry in due:
            groups[frozenset(entry.suspension.items())].append(entry)
        await self.note_report(RestoreReport(suspended=tuple(map(_describe_suspension, due))))
        for entries in groups.values():
            names, settings = [entry.index for entry in entries], entries[0].suspension
            errors = await self._try_for_each(names, self.engine.restores.put_settings, settings)
            for entry in entries:
                if (error := errors.get(entry.index)) is None:
                    self.suspended.append(_describe_suspension(entry))
                    continue
                self.unsafe_policies[entry.policy] = error
                remedy = request("PUT {}/_settings", entry.index, body=dict(settings))
                if settings.keys() == {ILM_POLICY}:
                    remedy = request("POST {}/_ilm/remove", entry.index)
                self._report_danger(entry.index, entry.policy, error, remedy)

    async def lift_rebuild_blocks(self, names: Sequence[str], current: ClusterObjects) -> None:
        """Allow writes to the indices that the snapshot has saved during their rebuild."""
        blocked = [
            name
            for name in names
            if BLOCK_RECORD in (links := current.indices[name]).settings and not is_replacing_index(links.policy_step)
        ]
        await self._put_settings(blocked, UNBLOCKING, "write_block", "it still has the write block of a rebuild")

    async def end_awaited_rollovers(self, names: Sequence[str], current: ClusterObjects) -> None:
        """Let ILM continue with the indices whose series has moved on since the snapshot."""
        former = list_former_write_indices(names, current)
        await self._put_settings(former, {INDEXING_COMPLETE: "true"}, "ilm_step", "ILM will fail to roll it over")

    async def repeat_interrupted_steps(self, steps: Mapping[str, PolicyStep], *, is_ilm_stopped: bool) -> None:
        """Let ILM continue the actions in which the snapshot has caught these indices, or name the indices."""
        harmless = [name for name, step in steps.items() if is_harmless_to_repeat(step) and not is_ilm_stopped]
        ready = await self._wait_for_primaries(harmless)
        errors: dict[str, EngineError] = {}
        for name, step in steps.items():
            if name not in ready:
                self.warnings.append(warn_about_interrupted_step(name, step))
            elif error := await self._try_change(partial(self.engine.objects.repeat_policy_step, name, step)):
                errors[name] = error
        latest = steps
        with suppress(EngineError):  # the engine also refuses an index that has advanced by itself
            latest = await self.engine.restores.fetch_policy_steps([*errors]) if errors else {}
        self.warnings += (
            warn_about_interrupted_step(name, steps[name], error.message)
            for name, error in errors.items()
            if name in latest and latest[name].name == steps[name].name
        )

    async def _wait_for_primaries(self, names: Sequence[str]) -> set[str]:
        """Return the indices whose primaries have started within a short time. A step fails without them."""
        if not names:
            return set()
        clock = self.engine.clock
        deadline, waiting = Deadline(_PRIMARIES_TIMEOUT_S, clock.elapsed_s), {*names}
        while True:  # bounded by the deadline
            waiting &= {index.index for index in (await self.engine.restores.fetch_progress()).restored if index.left}
            if not waiting or deadline.has_expired():
                return {*names} - waiting
            await clock.sleep(_POLL_S)

    async def apply_ism_decisions(self, decisions: Sequence[IsmDecision]) -> None:
        await self._detach_policies([entry for entry in decisions if entry.is_due or entry.obstacle])
        skipping = [entry.index for entry in decisions if entry.resumption and entry.resumption.skips_rollover]
        problem = "it cannot continue its ISM policy"
        await self._put_settings(skipping, {ROLLOVER_SKIP: "true"}, "ism_assignment", problem)
        failed = {entry.name for entry in self.missing}
        # Their printed requests would lead to a failed rollover.
        self.suspended = [entry for entry in self.suspended if entry.index not in failed.intersection(skipping)]
        groups = defaultdict[IsmResumption, list[str]](list)
        continuing = [
            entry for entry in decisions if entry.resumption and not entry.is_due and entry.index not in failed
        ]
        for entry in continuing:
            if entry.resumption and not entry.keeps_position:
                groups[entry.resumption].append(entry.index)
        for resumption, names in groups.items():
            errors = await self._try_for_each(names, self.engine.ism.resume, resumption)
            self._report_failures(errors, "ism_assignment", problem)
            failed.update(errors)
        # An index that the policy creates by a shrink would inherit the exemption.
        managed = [entry.index for entry in continuing if entry.index not in failed]
        await self._put_settings(managed, dict.fromkeys(ISM_OFF), "ism_assignment", "it is still exempt from templates")

    async def _detach_policies(self, decisions: Sequence[IsmDecision]) -> None:
        async def detach(names: Sequence[str]) -> None:
            await self.engine.restores.put_settings(names, ISM_OFF)
            await self.engine.ism.detach(names)

        errors = await self._try_for_each([entry.index for entry in decisions if entry.is_attached], detach)
        for entry in decisions:
            index, policy = entry.index, entry.policy
            if error := errors.get(index):
                remedy = request("PUT {}/_settings", index, body=ISM_OFF) + ", then "
                self._report_danger(index, policy, error, remedy + request("POST _plugins/_ism/remove/{}", index))
            elif entry.resumption is None:
                self.unmanaged.append(UnmanagedIndex(index, policy, entry.obstacle, entry.is_write_index))
            else:
                resume = format_resume_requests(index, entry.resumption)
                self.suspended.append(Suspension(index, policy, resume, entry.unknown, entry.is_write_index))

    async def _put_settings(
        self, names: Sequence[str], settings: Mapping[str, object], kind: str, problem: str
    ) -> None:
        errors = await self._try_for_each(names, self.engine.restores.put_settings, settings)
        self._report_failures(errors, kind, problem)

    def _report_failures(self, errors: Mapping[str, EngineError], kind: str, problem: str) -> None:
        self.missing += (
            MissingDependency(kind, name, f"{problem}: {error.message}", self.advise_repetition(error.status))
            for name, error in errors.items()
        )

    def _report_danger(self, index: str, policy: str, error: EngineError, remedy: str) -> None:
        reason = f"the policy {quote_name(policy)} may be about to delete it: {error.message}"
        self.missing.insert(0, MissingDependency(NOT_SUSPENDED, index, reason, "immediately send " + remedy))

    async def _try_for_each[*Arguments](
        self,
        names: Sequence[str],
        change: Callable[[Sequence[str], *Arguments], Awaitable[None]],
        *arguments: *Arguments,
    ) -> dict[str, EngineError]:
        """Change the indices together, and halve a refused batch. Return the error of each index that has failed."""
        if not names or (error := await self._try_change(partial(change, names, *arguments))) is None:
            return {}
        if len(names) == 1 or not may_concern_one_index(error):
            return dict.fromkeys(names, error)
        middle = len(names) // 2
        errors = await self._try_for_each(names[:middle], change, *arguments)
        return errors | await self._try_for_each(names[middle:], change, *arguments)

    async def _try_change(self, change: Callable[[], Awaitable[None]]) -> EngineError | None:
        self.lease.check()
        try:
            await change()
        except EngineError as error:
            return error
        return None


def may_concern_one_index(error: EngineError) -> bool:
    """Return whether a request for several indices may have failed because one is blocked, invalid or gone."""
    return error.status in {HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND} or "cluster_block_exception" in error.types


def _describe_suspension(entry: DueIndex) -> Suspension:
    resume = request("PUT {}/_settings", entry.index, body=dict(entry.resumption))
    return Suspension(entry.index, entry.policy, resume, (), entry.is_write_index)
