"""The steps that complete a snapshot restore after the engine has accepted it.

They handle lifecycle policies, templates, pipelines, scripts and aliases. Each step first checks what already exists in
the target cluster. So the next process can repeat them after a crash, as can a restore that selects no indices (`-*`).
Only the indices in `store.unfinished_restores` have their policies changed.

If a step fails, the restore still succeeds, and the failure is reported with its remedy.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from http import HTTPStatus

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, FencedError
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, ObservedNode
from shardlift.model.cluster_objects import (
    HIDDEN_ISM_OBJECTS,
    ILM_POLICY,
    ISM_OBJECTS,
    LIFECYCLE_POLICIES,
    SM_OBJECTS,
    SNAPSHOT_POLICIES,
    ClusterObjects,
    ObjectKind,
)
from shardlift.model.restore import (
    NO_INDICES,
    UNCHECKED,
    MissingDependency,
    ObjectName,
    RestoreReport,
    SnapshotContents,
)
from shardlift.model.restore_record import ClusterRebuild
from shardlift.planning.policy_findings import iter_stuck_index_findings
from shardlift.planning.restore import remedies
from shardlift.planning.restore.aliases import plan_aliases
from shardlift.planning.restore.comparison import DifferenceReporter, list_differing_objects, list_outdated_objects
from shardlift.planning.restore.dependencies import (
    Dependency,
    find_missing_dependencies,
    list_missing_objects,
    list_streams_without_template,
    sort_by_creation_order,
)
from shardlift.planning.restore.ism import IsmRestoreCheck
from shardlift.planning.restore.lifecycle import find_interrupted_steps, list_indices_without_step
from shardlift.planning.restore.plan import RestorePlan
from shardlift.planning.restore.selection import SYSTEM_PREFIXES
from shardlift.planning.restore.writing_policies import find_stopped_backups, report_stopped_backups
from shardlift.restores.objects import ObjectCreator, PolicyRisks
from shardlift.restores.policies import PolicyKeeper
from shardlift.store.database import StoreError
from shardlift.store.encryption import EncryptionError
from shardlift.store.leases import Lease
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.unfinished_restores import UnfinishedRestores

_ILM_STEPS = "ILM steps of the restored indices"

Names = Mapping[str, str]  # maps old names to new names


async def load_saved_objects(
    objects: SnapshotObjectStore, project_id: str, snapshot_uuid: str
) -> tuple[ClusterObjects | None, list[str]]:
    """Return the cluster objects that were saved with a snapshot, and a warning if they cannot be read."""
    try:
        return await objects.load(project_id, snapshot_uuid), []
    except EncryptionError:
        return None, ["the master key cannot decrypt the templates and aliases saved with this snapshot"]


async def _ignore_report(_report: RestoreReport) -> None:
    return None


@dataclass
class RestoreFinisher:
    """Recreates the policies, templates, pipelines, scripts and aliases that restored indices need.

    `saved_objects`: the objects saved with the snapshot; None if Shardlift did not take it.
    `oldest_node`: the target's node with the oldest version.
    `may_be_foreign`: the snapshot may come from a different cluster.
    `note_report`: stores the changes that a second run would not report.
    `rebuild`: it is set if the restore ends with a comparison with the original cluster.
    """

    engine: Engine
    lease: Lease
    unfinished: UnfinishedRestores
    target: Cluster
    snapshot: str
    saved_objects: ClusterObjects | None
    oldest_node: ObservedNode
    may_be_foreign: bool = False
    note_report: Callable[[RestoreReport], Awaitable[None]] = _ignore_report
    rebuild: ClusterRebuild | None = None
    _aliases: list[ObjectName] = field(default_factory=list)
    _differences: list[MissingDependency] = field(default_factory=list)
    _missing: list[MissingDependency] = field(default_factory=list)
    _warnings: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._policies = PolicyKeeper(self.engine, self.lease, self._format_remedy, self.note_report)
        self._saved = self.saved_objects or ClusterObjects()
        self._reporter = DifferenceReporter(self.target.name, self.snapshot, self.oldest_node.engine)
        self._objects = ObjectCreator(
            self.engine,
            self.lease,
            self._saved,
            self.oldest_node,
            self.may_be_foreign,
            self._format_remedy,
            self._format_resume_command(),
        )

    async def run(
        self, plan: RestorePlan, contents: SnapshotContents, now: datetime, *, everything: bool
    ) -> RestoreReport:
        """Create the missing cluster objects, and return a report.

        `everything`: create all missing objects, not only those that the restored indices need.
        """
        try:
            return await self._complete(plan, contents, now, everything=everything)
        except (EngineError, FencedError) as error:
            unchecked = MissingDependency(
                UNCHECKED,
                self.snapshot,
                f"cannot check templates, pipelines, policies and aliases: {error.message}",
                advise("run `{}`", self._format_resume_command()),
            )
            self._missing.append(unchecked)
            return self._build_report()

    def _build_report(self) -> RestoreReport:
        return RestoreReport(
            created=(*self._objects.created, *self._aliases),
            overwritten=tuple(self._objects.overwritten),
            missing=(*self._policies.missing, *self._objects.missing, *self._missing),
            differences=tuple(self._differences),
            suspended=tuple(self._policies.suspended),
            unmanaged=tuple(self._policies.unmanaged),
            warnings=(*self._warnings, *self._policies.warnings),
        )

    async def _complete(
        self, plan: RestorePlan, contents: SnapshotContents, now: datetime, *, everything: bool
    ) -> RestoreReport:
        saved = self._saved
        current = await self.engine.objects.read(self.oldest_node.engine)
        now_ms = int(now.timestamp() * 1000)
        recorded = await self.unfinished.load()
        if everything and not plan.names:
            restored = _find_existing_indices(contents, current)
        else:
            restored = _get_restored_names(plan, current)
            recorded = {new: recorded[new] for new in restored.values() if new in recorded}
        fresh = {new: old for new, old in recorded.items() if new in current.indices}
        current = await self._add_policy_steps(list_indices_without_step(fresh, saved, current), current)
        not_needed = await self._restore_objects(restored, fresh, current, now_ms, everything=everything)
        self._missing += map(
            remedies.report_missing_stream_template, list_streams_without_template(restored.values(), saved, current)
        )
        self._missing += [
            remedies.report_detached_index(index, stream, self.oldest_node.engine)
            for index, stream in plan.detached.items()
        ]
        await self._add_aliases([old for old, new in restored.items() if old == new], saved, current)
        self._warnings += self._collect_warnings(plan, saved, current)
        latest = current
        if self._objects.created or self._objects.overwritten or self._aliases:
            latest = await self.engine.objects.read(self.oldest_node.engine)
        postponed = await self._continue_policies(fresh, current, latest, now_ms)
        await self.note_report(self._build_report())
        with suppress(StoreError):  # the operator still needs the report
            await self.unfinished.remove(recorded.keys() - postponed)
        is_whole = everything or self.rebuild is not None
        if self.may_be_foreign and (stopped := find_stopped_backups(saved, latest, includes_absent=is_whole)):
            repositories = await self._objects.fetch_repositories(current)
            self._differences += report_stopped_backups(stopped, latest, repositories, self.target)
        if self.rebuild is not None:
            await self._compare(self.rebuild, current, has_global_state=plan.global_state)
            await self._report_failed_steps([name for name in fresh if ILM_POLICY in current.indices[name].settings])
        is_compared = self.rebuild is not None and saved.settings is not None
        return replace(self._build_report(), not_needed=not_needed, is_compared=is_compared)

    async def _restore_objects(
        self, restored: Names, fresh: Names, actual: ClusterObjects, now_ms: int, *, everything: bool
    ) -> tuple[ObjectName, ...]:
        """Suspend the deletions that are due, and then create the objects. Return those that are not needed.

        In a new cluster, a built-in object that the original's operator has edited counts as missing.
        """
        saved, keeper = self._saved, self._policies
        outdated = list_outdated_objects(saved, actual, self.rebuild.outdated) if self.rebuild else []
        current = actual.omit(outdated)
        due = await keeper.find_due_indices(list(current.indices), saved, current, now_ms)
        await keeper.suspend_deletions([entry for entry in due if entry.index in fresh])
        await keeper.lift_rebuild_blocks(list(fresh), current)
        absent = list_missing_objects(saved, current)
        if self.may_be_foreign and not (
            self.rebuild and self.rebuild.is_new
        ):  # a staging cluster may have deleted them
            absent = [key for key in absent if key[0] not in SNAPSHOT_POLICIES]
        awaiting = [key for key in absent if everything and key[0] is ObjectKind.ILM_POLICY]
        needed = find_missing_dependencies(restored, saved, current, [*outdated, *awaiting])
        known = {dependency.key for dependency in needed if dependency.name in saved.get_definitions(dependency.kind)}
        wanted = sort_by_creation_order([*known, *(absent if everything else ())])
        risks = PolicyRisks([entry for entry in due if entry.index not in fresh], keeper.unsafe_policies)
        await self._objects.create_all(wanted, current, risks, outdated)
        if len(self._objects.overwritten) < len(outdated):  # a factory policy may delete earlier than the original
            others = [*fresh.keys() - {entry.index for entry in due}]
            remaining = actual.omit([(ObjectKind(obj.kind), obj.name) for obj in self._objects.overwritten])
            await keeper.suspend_deletions(await keeper.find_due_indices(others, saved, remaining, now_ms))
        self._missing += [
            self._report_unknown_object(dependency, current)
            for dependency in needed
            if dependency.key not in known and not dependency.optional
        ]
        return tuple(ObjectName(*key) for key in sort_by_creation_order({*absent} - {*wanted}))

    async def _compare(self, rebuild: ClusterRebuild, before: ClusterObjects, *, has_global_state: bool) -> None:
        """Name what still differs from the original. `before` lacks the objects that this restore has just written."""
        saved, reporter = self._saved, self._reporter
        overwritten = {(obj.kind, obj.name) for obj in self._objects.overwritten}
        differing = [key for key in list_differing_objects(saved, before) if key not in overwritten]
        self._differences += (*reporter.iter_objects(differing), *reporter.iter_features(rebuild.skipped_features))
        if saved.settings is not None:
            self._differences += reporter.iter_settings(saved.settings, await self.engine.fetch_settings())
        elif rebuild.is_new and not has_global_state:
            self._differences.append(reporter.report_unknown_settings())
        if rebuild.is_new and rebuild.has_ism_index and (self.saved_objects is None or ISM_OBJECTS in saved.unreadable):
            self._differences.append(reporter.report_unknown_ism_policies())

    async def _report_failed_steps(self, names: Sequence[str]) -> None:
        """Name the indices whose ILM step was already failing in the snapshot. A missing policy has its own entry."""
        if names:
            status = replace(await self.engine.fetch_policy_status(self.oldest_node.engine), missing={})
            self._warnings += (
                advise("{} ({}): {}", finding.reason, finding.evidence, finding.remedy)
                for finding in iter_stuck_index_findings(status, names)
            )

    def _report_unknown_object(self, dependency: Dependency, current: ClusterObjects) -> MissingDependency:
        missing = remedies.report_unknown_object(dependency)
        if dependency.kind is not ObjectKind.ISM_POLICY or HIDDEN_ISM_OBJECTS not in current.unreadable:
            return missing
        hidden = "if it exists, give Shardlift's account a backend role of its author; otherwise, {}. Then run `{}`"
        return replace(missing, remedy=advise(hidden, missing.remedy, self._format_resume_command()))

    async def _continue_policies(
        self, fresh: Names, before: ClusterObjects, current: ClusterObjects, now_ms: int
    ) -> set[str]:
        """Let the indices continue in their policies. Return those that a later run must deal with again.

        `fresh` maps their new names to their old ones. Their aliases decide which of them are write indices.
        `before` is from before the creation of the objects.
        """
        keeper = self._policies
        suspended = {entry.index for entry in keeper.suspended}
        if {ISM_OBJECTS, _ILM_STEPS}.intersection(before.unreadable) or ISM_OBJECTS in current.unreadable:
            return fresh.keys() - suspended
        names = [name for name in fresh if name in current.indices]
        await keeper.end_awaited_rollovers(names, current)
        managed = (name for name in names if current.get_ilm_policy(current.indices[name].settings.get(ILM_POLICY, "")))
        steps = find_interrupted_steps((name for name in managed if name not in suspended), before)
        await keeper.repeat_interrupted_steps(steps, is_ilm_stopped=current.is_ilm_stopped)
        hidden = self._report_hidden_indices(names, current)
        check = IsmRestoreCheck(self.saved_objects, current, now_ms)
        decisions = list(filter(None, (check.decide(fresh[name], name) for name in names if name not in hidden)))
        absent = {entry.name for entry in (*self._objects.missing, *self._missing) if entry.kind in LIFECYCLE_POLICIES}
        waiting = {entry.index for entry in decisions if entry.policy in absent}
        waiting |= {name for name in names if current.indices[name].settings.get(ILM_POLICY) in absent} - suspended
        await keeper.apply_ism_decisions([entry for entry in decisions if entry.index not in waiting])
        return hidden | waiting | {entry.name for entry in keeper.missing}

    def _report_hidden_indices(self, names: Sequence[str], current: ClusterObjects) -> set[str]:
        """Warn about the indices that ISM hides from the account, and return them."""
        if HIDDEN_ISM_OBJECTS not in current.unreadable:
            return set()
        if hidden := {*names}.difference(current.ism_positions, current.ism_unmanaged):
            listed = format_names([*map(quote_name, sorted(hidden))])
            problem = f"cannot resume the ISM policies of {listed}, because ISM hides them from Shardlift's account; "
            self._warnings.append(problem + self._format_remedy(HTTPStatus.FORBIDDEN))
        return hidden

    async def _add_policy_steps(self, names: Sequence[str], current: ClusterObjects) -> ClusterObjects:
        """Add the ILM steps of these indices. A step has the date that a shrunk index inherits from its source."""
        try:
            steps = await self.engine.restores.fetch_policy_steps(names) if names else {}
        except EngineError as error:
            errors = {} if error.status == HTTPStatus.FORBIDDEN else {_ILM_STEPS: error.message}
            return replace(
                current, unreadable=(*current.unreadable, _ILM_STEPS), read_errors={**current.read_errors, **errors}
            )
        explained = {name: replace(current.indices[name], policy_step=steps[name]) for name in names if name in steps}
        return replace(current, indices={**current.indices, **explained})

    async def _add_aliases(self, owners: list[str], saved: ClusterObjects, current: ClusterObjects) -> None:
        for change in plan_aliases(owners, saved, current):
            if isinstance(change, MissingDependency):
                self._missing.append(change)
            elif error := await self._try_change(self.engine.objects.update_aliases(change.actions)):
                self._missing.append(MissingDependency("alias", change.alias, error.message, change.as_request()))
            else:
                self._aliases.append(ObjectName("alias", change.alias))

    async def _try_change(self, change: Awaitable[None]) -> EngineError | None:
        self.lease.check()
        try:
            await change
        except EngineError as error:
            return error
        return None

    def _collect_warnings(self, plan: RestorePlan, saved: ClusterObjects, current: ClusterObjects) -> list[str]:
        warnings = []
        if self.saved_objects is None and not plan.global_state:
            warnings.append(remedies.warn_about_external_snapshot(plan))
        if self.may_be_foreign and (files := remedies.warn_about_analysis_files(plan.indices.values(), current)):
            warnings.append(files)
        # Aliases report their own problems.
        if skipped := [entry for entry in saved.unreadable if entry in {ISM_OBJECTS, HIDDEN_ISM_OBJECTS, SM_OBJECTS}]:
            warnings.append(f"Shardlift could not read the {' and '.join(skipped)} when it took this snapshot")
        if ISM_OBJECTS in current.unreadable:
            problem = "cannot resume the ISM policies of the restored indices, or check whether ISM will delete them"
            if error := current.read_errors.get(ISM_OBJECTS):
                hint = "check that the index .opendistro-ism-config is available"
                warnings.append(f"{problem}: {error}; {hint}, " + self._format_remedy(None))
            else:
                warnings.append(f"{problem}; " + self._format_remedy(HTTPStatus.FORBIDDEN))
        if _ILM_STEPS in current.unreadable:
            error = current.read_errors.get(_ILM_STEPS)
            problem = "cannot check whether ILM will delete the restored indices" + (f": {error}" if error else "")
            warnings.append(f"{problem}; " + self._format_remedy(None if error else HTTPStatus.FORBIDDEN))
        return warnings

    def _format_remedy(self, status: int | None) -> str:
        first = "fix the cause"
        if status == HTTPStatus.FORBIDDEN:
            first = advise(
                "add the role shardlift_restore from `shardlift cluster role {} --upgrade`", self.oldest_node.engine
            )
        return advise("{}, then run `{}`", first, self._format_resume_command())

    def _format_resume_command(self) -> str:
        return command("shardlift snapshot restore {} {} --indices {}", self.target.name, self.snapshot, NO_INDICES)


def _find_existing_indices(contents: SnapshotContents, current: ClusterObjects) -> Names:
    """Return the snapshot's indices and data streams that exist in the target, for a restore that selects none."""
    existing = {*contents.indices, *contents.data_streams} & {*current.indices, *current.data_streams}
    backing = {index for members in current.data_streams.values() for index in members}
    return {name: name for name in sorted(existing) if name in backing or not name.startswith(SYSTEM_PREFIXES)}


def _get_restored_names(plan: RestorePlan, current: ClusterObjects) -> Names:
    """Return the restored indices, and the data streams that they belong to."""
    indices = {old: plan.indices[old] for old in plan.names if old in plan.indices}
    new_names = {*indices.values()}
    old_names = {new: old for old, new in plan.streams.items()}
    streams = (name for name, members in current.data_streams.items() if not new_names.isdisjoint(members))
    return indices | {old_names.get(name, name): name for name in streams}
