"""The steps that complete a snapshot restore after the engine has accepted it.

They handle lifecycle policies, templates, pipelines, scripts and aliases. Each step first checks what already exists in
the target cluster. An interrupted restore can therefore be finished by a second restore that selects no indices (`-*`).

If a step fails, the restore still succeeds, and the failure is reported with its remedy.
"""

from collections.abc import Awaitable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from http import HTTPStatus

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError, FencedError
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, EngineKind, ObservedNode, Version
from shardlift.model.cluster_objects import ILM_POLICY, ClusterObjects, ObjectKind, format_object_kind
from shardlift.model.restore import (
    NO_INDICES,
    MissingDependency,
    ObjectName,
    RestoreReport,
    SnapshotContents,
    Suspension,
)
from shardlift.planning.ism_templates import ISM_OFF
from shardlift.planning.restore import remedies
from shardlift.planning.restore.aliases import plan_aliases
from shardlift.planning.restore.dependencies import (
    Key,
    build_creation_body,
    find_missing_dependencies,
    list_missing_objects,
    list_streams_without_template,
    sort_by_creation_order,
)
from shardlift.planning.restore.lifecycle import (
    PolicyAssignment,
    find_policy_assignments,
    list_indices_without_step,
)
from shardlift.planning.restore.plan import RestorePlan
from shardlift.planning.restore.selection import SYSTEM_PREFIXES
from shardlift.store.leases import Lease

_POLICIES = (ObjectKind.ILM_POLICY, ObjectKind.ISM_POLICY)
_ILM_STEPS = "ILM steps of the restored indices"
_FIRST_TYPELESS = Version(7, 0, 0)

Names = Mapping[str, str]  # maps old names to new names


@dataclass
class RestoreFinisher:
    """Recreates the policies, templates, pipelines, scripts and aliases that restored indices need.

    `saved_objects`: the objects saved with the snapshot; None if Shardlift did not take it.
    `oldest_node`: the target's node with the oldest version.
    `may_be_foreign`: the snapshot may come from a different cluster.
    """

    engine: Engine
    lease: Lease
    target: Cluster
    snapshot: str
    saved_objects: ClusterObjects | None
    oldest_node: ObservedNode
    may_be_foreign: bool = False
    _created: list[ObjectName] = field(default_factory=list)
    _missing: list[MissingDependency] = field(default_factory=list)
    _suspended: list[Suspension] = field(default_factory=list)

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
                "dependency_check",
                self.snapshot,
                f"cannot check templates, pipelines, policies and aliases: {error.message}",
                advise("run `{}`", self._format_resume_command()),
            )
            return RestoreReport(
                created=tuple(self._created), missing=(*self._missing, unchecked), suspended=tuple(self._suspended)
            )

    async def _complete(
        self, plan: RestorePlan, contents: SnapshotContents, now: datetime, *, everything: bool
    ) -> RestoreReport:
        saved = self.saved_objects or ClusterObjects()
        current = await self.engine.objects.read(self.oldest_node.engine)
        restored, fresh = (
            await self._find_existing_indices(contents, current)
            if everything and not plan.names
            else _get_restored_names(plan, current)
        )
        current = await self._add_policy_steps(list_indices_without_step(fresh.values(), saved, current), current)
        assignments = [*find_policy_assignments(fresh, saved, current, int(now.timestamp() * 1000))]
        unsafe = {
            (entry.kind, entry.policy): error
            for entry in assignments
            if entry.deletes and (error := await self._suspend_policy(entry))
        }
        needed = find_missing_dependencies(restored, saved, current)
        absent = list_missing_objects(saved, current)
        known = {dependency.key for dependency in needed if dependency.name in saved.get_definitions(dependency.kind)}
        for key in (wanted := sort_by_creation_order([*known, *(absent if everything else ())])):
            await self._create_object(key, saved, current, suspension_error=unsafe.get(key))
        failed = {(obj.kind, obj.name) for obj in self._missing}
        for assignment in assignments:
            if not (assignment.attached or assignment.deletes or (assignment.kind, assignment.policy) in failed):
                await self._attach_policy(assignment)
        self._missing += [
            remedies.report_unknown_object(dependency)
            for dependency in needed
            if dependency.key not in known and not dependency.optional
        ]
        self._missing += map(
            remedies.report_missing_stream_template, list_streams_without_template(restored.values(), saved, current)
        )
        self._missing += [
            remedies.report_detached_index(index, stream, self.oldest_node.engine)
            for index, stream in plan.detached.items()
        ]
        await self._add_aliases([old for old, new in restored.items() if old == new], saved, current)
        return RestoreReport(
            created=tuple(self._created),
            missing=tuple(self._missing),
            not_needed=tuple(ObjectName(*key) for key in sort_by_creation_order({*absent} - {*wanted})),
            suspended=tuple(self._suspended),
            warnings=tuple(self._collect_warnings(plan, saved, current)),
        )

    async def _find_existing_indices(self, contents: SnapshotContents, current: ClusterObjects) -> tuple[Names, Names]:
        """Return the snapshot's indices and data streams that already exist in the target cluster.

        This is used instead of `_get_restored_names` when a restore selects no indices, and returns the same structure.
        """
        existing = {*contents.indices, *contents.data_streams} & {*current.indices, *current.data_streams}
        backing = {index for members in current.data_streams.values() for index in members}
        user_indices = {
            name: name for name in sorted(existing) if name in backing or not name.startswith(SYSTEM_PREFIXES)
        }
        progress = await self.engine.restores.fetch_progress()
        return user_indices, {
            index.index: index.index for index in progress.restored if index.snapshot == self.snapshot
        }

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

    async def _suspend_policy(self, assignment: PolicyAssignment) -> EngineError | None:
        """Detach a lifecycle policy so that it cannot delete the restored index. Returns the error, if any."""

        async def detach_policy() -> None:
            if assignment.kind is ObjectKind.ILM_POLICY:
                await self.engine.indices.put_settings(assignment.index, {ILM_POLICY: None})
            elif assignment.attached:
                await self.engine.indices.put_settings(assignment.index, ISM_OFF)
                await self.engine.objects.set_ism_policy(assignment.index, None)

        if error := await self._try_change(detach_policy()):
            reason = (
                f"the {format_object_kind(assignment.kind)} {quote_name(assignment.policy)} is about to delete it: "
                f"{error.message}"
            )
            self._missing.insert(
                0,
                MissingDependency(
                    "lifecycle_suspension",
                    assignment.index,
                    reason,
                    "immediately send " + assignment.format_suspend_request(),
                ),
            )
            return error
        self._suspended.append(Suspension(assignment.index, assignment.policy, assignment.format_resume_request()))
        return None

    async def _create_object(
        self, key: Key, saved: ClusterObjects, current: ClusterObjects, *, suspension_error: EngineError | None
    ) -> None:
        kind, name = key
        if kind in _POLICIES and (suspension_error or current.unreadable):
            self._missing.append(
                MissingDependency(kind, name, *self._explain_skipped_policy(current, suspension_error))
            )
            return
        typeless = self.oldest_node.engine is EngineKind.OPENSEARCH or self.oldest_node.version >= _FIRST_TYPELESS
        body = build_creation_body(kind, saved.get_definitions(kind)[name], typeless=typeless)
        if error := await self._try_change(self.engine.objects.create(kind, name, body)):
            self._missing.append(MissingDependency(kind, name, error.message, self._format_remedy(error.status)))
        else:
            self._created.append(ObjectName(kind, name))

    def _explain_skipped_policy(self, current: ClusterObjects, suspension_error: EngineError | None) -> tuple[str, str]:
        """Return why it is unsafe to create a lifecycle policy, and the remedy."""
        if suspension_error and suspension_error.status != HTTPStatus.FORBIDDEN:
            reason = f"it would delete a restored index, and could not be suspended: {suspension_error.message}"
            return reason, self._format_remedy(suspension_error.status)
        if current.read_errors:
            what, error = next(iter(current.read_errors.items()))
            return f"Shardlift could not read the {what}: {error}", self._format_remedy(None)
        # A policy runs with the permissions of its author, and these are probably too few.
        reason = "Shardlift's account does not appear to have permission to manage the policy's indices"
        return reason, self._format_remedy(HTTPStatus.FORBIDDEN)

    async def _attach_policy(self, assignment: PolicyAssignment) -> None:
        if error := await self._try_change(self.engine.objects.set_ism_policy(assignment.index, assignment.policy)):
            self._missing.append(
                MissingDependency("ism_assignment", assignment.index, error.message, assignment.format_resume_request())
            )

    async def _add_aliases(self, owners: list[str], saved: ClusterObjects, current: ClusterObjects) -> None:
        for change in plan_aliases(owners, saved, current):
            if isinstance(change, MissingDependency):
                self._missing.append(change)
            elif error := await self._try_change(self.engine.objects.update_aliases(change.actions)):
                self._missing.append(MissingDependency("alias", change.alias, error.message, change.as_request()))
            else:
                self._created.append(ObjectName("alias", change.alias))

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
        if skipped := [entry for entry in saved.unreadable if "ISM" in entry]:
            warnings.append(f"Shardlift could not read the {' and '.join(skipped)} when it took this snapshot")
        if unreadable := next((entry for entry in current.unreadable if "ISM" in entry), None):
            problem = "cannot check whether ISM will delete the restored indices"
            if error := current.read_errors.get(unreadable):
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


def _get_restored_names(plan: RestorePlan, current: ClusterObjects) -> tuple[Names, Names]:
    """Return two mappings from names in the snapshot to names in the target cluster.

    The first covers the indices and data streams that need post-restore steps. The second covers only the indices whose
    documents come from the snapshot.
    """
    indices = {old: plan.indices[old] for old in plan.names if old in plan.indices}
    new_names = {*indices.values()}
    old_names = {new: old for old, new in plan.streams.items()}
    streams = (name for name, members in current.data_streams.items() if not new_names.isdisjoint(members))
    return indices | {old_names.get(name, name): name for name in streams}, indices
