"""Creates the saved templates, pipelines, scripts and policies in a restore's target, unless they could do harm."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, ObservedNode, Version
from shardlift.model.cluster_objects import (
    HIDDEN_ISM_OBJECTS,
    LIFECYCLE_POLICIES,
    SM_OBJECTS,
    SNAPSHOT_POLICIES,
    Body,
    ClusterObjects,
    ObjectKind,
)
from shardlift.model.restore import MissingDependency, ObjectName
from shardlift.planning.restore.dependencies import Key, build_creation_body
from shardlift.planning.restore.lifecycle import DueIndex
from shardlift.planning.restore.remedies import explain_endangered_indices
from shardlift.planning.restore.writing_policies import (
    TargetRepositories,
    describe_endangered,
    iter_repositories,
    list_used_repositories,
)
from shardlift.restores.repositories import fetch_target_repositories
from shardlift.store.leases import Lease

_FIRST_TYPELESS = Version(7, 0, 0)


@dataclass(frozen=True, slots=True)
class PolicyRisks:
    """Why a lifecycle policy could delete an index.

    `others_due`: the indices that it would delete, and that this restore has not restored.
    `unsafe_policies`: the error of each policy whose suspension has failed.
    """

    others_due: Sequence[DueIndex]
    unsafe_policies: Mapping[str, EngineError]


@dataclass
class ObjectCreator:
    """Creates objects one by one, so that a failure stops only those that depend on it.

    `advise_repetition` returns the remedy for an error's status, and `resume_command` repeats the creation.
    """

    engine: Engine
    lease: Lease
    saved: ClusterObjects
    oldest_node: ObservedNode
    may_be_foreign: bool
    advise_repetition: Callable[[int | None], str]
    resume_command: str
    created: list[ObjectName] = field(default_factory=list)
    overwritten: list[ObjectName] = field(default_factory=list)
    missing: list[MissingDependency] = field(default_factory=list)
    _repositories: TargetRepositories | None = None

    async def create_all(
        self, keys: Sequence[Key], current: ClusterObjects, risks: PolicyRisks, outdated: Collection[Key]
    ) -> None:
        """Create the objects in the given order. Those in `outdated` exist, and are overwritten."""
        for key in keys:
            if problem := await self._create(key, current, risks, overwrite=key in outdated):
                self.missing.append(MissingDependency(*key, *problem))
            else:
                (self.overwritten if key in outdated else self.created).append(ObjectName(*key))

    async def fetch_repositories(self, current: ClusterObjects) -> TargetRepositories:
        if self._repositories is None:
            self._repositories = await fetch_target_repositories(self.engine, list_used_repositories(current))
        return self._repositories

    async def _create(
        self, key: Key, current: ClusterObjects, risks: PolicyRisks, *, overwrite: bool
    ) -> tuple[str, str] | None:
        """Return why the object was not created, and the remedy."""
        kind, name = key
        typeless = self.oldest_node.engine is EngineKind.OPENSEARCH or self.oldest_node.version >= _FIRST_TYPELESS
        body = build_creation_body(kind, self.saved.get_definitions(kind)[name], typeless=typeless)
        if kind in LIFECYCLE_POLICIES and (
            problem := self._find_deletion_problem(name, current, risks)
            or await self._find_repository_problem(kind, body, current)
        ):
            return problem
        if kind in SNAPSHOT_POLICIES and self.may_be_foreign:
            body = (await self.fetch_repositories(current)).turn_off(kind, body)
        self.lease.check()
        try:
            await self.engine.objects.create(kind, name, body, overwrite=overwrite)
        except EngineError as error:
            return error.message, self.advise_repetition(error.status)
        return None

    async def _find_repository_problem(
        self, kind: ObjectKind, policy: Body, current: ClusterObjects
    ) -> tuple[str, str] | None:
        if not (self.may_be_foreign and any(iter_repositories(kind, policy))):
            return None
        repositories = await self.fetch_repositories(current)
        if not (endangered := repositories.list_endangered(iter_repositories(kind, policy))):
            return None
        remedy = advise("{}, then run `{}`", repositories.advise_protection(endangered), self.resume_command)
        return f"it writes to {describe_endangered(endangered)}", remedy

    def _find_deletion_problem(self, name: str, current: ClusterObjects, risks: PolicyRisks) -> tuple[str, str] | None:
        if others := [entry.index for entry in risks.others_due if entry.policy == name]:
            return explain_endangered_indices(others, self.resume_command)
        suspension_error = risks.unsafe_policies.get(name)
        if not (suspension_error or {*current.unreadable} - {HIDDEN_ISM_OBJECTS, SM_OBJECTS}):
            return None
        if suspension_error and suspension_error.status != HTTPStatus.FORBIDDEN:
            reason = f"it would delete a restored index, and could not be suspended: {suspension_error.message}"
            return reason, self.advise_repetition(suspension_error.status)
        if current.read_errors:
            what, error = next(iter(current.read_errors.items()))
            return f"Shardlift could not read the {what}: {error}", self.advise_repetition(None)
        # A policy runs with the permissions of its author, and these are probably too few.
        reason = "Shardlift's account does not appear to have permission to manage the policy's indices"
        return reason, self.advise_repetition(HTTPStatus.FORBIDDEN)
