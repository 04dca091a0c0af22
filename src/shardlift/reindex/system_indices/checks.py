"""Collects the facts that `reindex.system_indices.requirements` evaluates."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from shardlift.engine.protocol import Engine
from shardlift.errors import DriverError, RefusedError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import Hosts
from shardlift.model import Cluster, Finding, IndexBody, Node, Observation, Rebuild, ReindexPlan
from shardlift.model.system_indices import StartupSettings
from shardlift.planning.advice.system_indices import is_plugin_index
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.obstacles import build_rebuild_finding
from shardlift.planning.reindex.plan import exclude_blocked_rebuilds
from shardlift.reindex.system_indices.requirements import (
    RebuildFacts,
    Requirement,
    find_unmet_requirements,
    has_security_plugin,
    is_security_index,
)
from shardlift.reindex.system_indices.security_settings import is_protected_index
from shardlift.store.database import Database
from shardlift.store.saved_indices import list_saved_indices
from shardlift.timing.deadlines import Deadline

_POLL_INTERVAL_S = 1.0
_PROTECTED = CopyObstacle(
    "a copy under a new name would not be protected",
    "the security plugin's settings list this index",
    "add --system-indices to rebuild it under its own name",
)


class SystemIndexChecker:
    """A checker that selects system indices and tests the requirements for rebuilding them.

    It caches the settings that it reads from the hosts, so create a new instance for each decision.
    """

    def __init__(self, cluster: Cluster, engine: Engine, hosts: Hosts) -> None:
        self._cluster = cluster
        self._engine = engine
        self._hosts = hosts
        self._settings: dict[str, StartupSettings] = {}

    async def select_indices(self, observation: Observation, bodies: Mapping[str, IndexBody]) -> frozenset[str]:
        """Return the indices in `bodies` that must be rebuilt as system indices.

        These indices must keep their names, and their documents must not be copied to another index in the cluster.
        """
        if self._engine.system_indices is None:
            return frozenset()
        if bodies and has_security_plugin(observation):
            await self._read_settings()
        return frozenset(
            index.name
            for index in observation.indices
            if index.name in bodies
            and (is_plugin_index(index) or is_protected_index(index.name, self._settings.values()))
        )

    async def exclude_unready_indices(
        self, plan: ReindexPlan, bodies: Mapping[str, IndexBody], *, snapshot_first: bool = False
    ) -> ReindexPlan:
        """Return the plan without the system indices that fail a requirement, adding a finding for each."""
        indices = [bodies[rebuild.index] for rebuild in plan.rebuilds if rebuild.in_place]
        findings = await self._check_indices(indices, snapshot_first=snapshot_first)
        refused = {finding.subject for finding in findings}
        rebuilds = tuple(rebuild for rebuild in plan.rebuilds if rebuild.index not in refused)
        return replace(plan, rebuilds=rebuilds, findings=(*plan.findings, *findings))

    async def exclude_protected_indices(self, plan: ReindexPlan, observation: Observation) -> ReindexPlan:
        """Return the plan without the copies of indices that the security plugin may protect, with a finding for each.

        A copy under a new name would not be protected, so other users could read it. Only the nodes' settings tell
        which indices these are, because the admin certificate can read them all, and so can a privileged role.
        """
        if (api := self._engine.system_indices) is None or not (plan.rebuilds and has_security_plugin(observation)):
            return plan
        await self._read_settings()
        nodes = self._settings.values()
        copied = [rebuild.index for rebuild in plan.rebuilds if rebuild.is_renaming]
        protected = {name: _PROTECTED for name in copied if is_protected_index(name, nodes)}
        if all(node.unknown_reason for node in nodes) and await api.is_unrestricted():
            unknown = CopyObstacle(
                "it may be protected, and a copy under a new name would not be",
                f"the security plugin's settings are unknown: {next(iter(nodes)).unknown_reason}",
                "let Shardlift read them with host access; or adopt the cluster with an account whose only role is "
                "all_access instead of the admin certificate, so that the engine refuses a protected index",
            )
            protected = dict.fromkeys(copied, unknown) | protected
        return exclude_blocked_rebuilds(plan, protected)

    async def require_ready(self, index: IndexBody) -> None:
        """Raise RefusedError unless the index may be deleted now. First waits for members that are stalled."""
        engine = self._engine
        deadline = Deadline(engine.pending_timeout_s, engine.clock.elapsed_s)
        while (await engine.fetch_members()).unresponsive and not deadline.has_expired():
            await engine.clock.sleep(_POLL_INTERVAL_S)
        if findings := await self._check_indices([index]):
            first = findings[0]
            raise RefusedError(f"{index.name}: {first.reason} ({first.evidence})", findings, remedy=first.remedy)

    async def _check_indices(
        self, indices: Sequence[IndexBody], *, snapshot_first: bool = False
    ) -> tuple[Finding, ...]:
        cluster, api = self._cluster, self._engine.system_indices
        if not indices:
            return ()
        has_security_index = any(map(is_security_index, indices))
        if has_security_index:
            await self._read_settings()
        observation = await self._engine.observe(
            readiness=has_security_index,
            backups=True,
            abandoned=cluster.abandoned,
            verifications=cluster.verifications,
            periods=cluster.upgrade_periods,
        )
        facts = RebuildFacts(cluster, observation, api is not None and await api.is_unrestricted(), self._settings)
        return tuple(
            build_rebuild_finding(index.name, obstacle.reason, obstacle.evidence, obstacle.remedy)
            for index in indices
            for requirement, obstacle in find_unmet_requirements(facts, index).items()
            if not (snapshot_first and requirement is Requirement.SNAPSHOT)
        )

    async def _read_settings(self) -> None:
        async def read_node_settings(node: Node) -> tuple[str, StartupSettings]:
            try:
                return node.name, await self._hosts.read_startup_settings(node)
            except DriverError as error:
                return node.name, StartupSettings(unknown_reason=error.explanation)

        self._settings = self._settings or dict(await map_concurrently(self._cluster.nodes, read_node_settings))


async def find_unfinished_rebuilds(database: Database, cluster: Cluster, engine: Engine) -> tuple[Rebuild, ...]:
    """Return the system index rebuilds that have started but not finished.

    They are read from the database, because in the cluster such an index may be missing or may appear to be complete.
    """
    if engine.system_indices is None or not (saved := await list_saved_indices(database, cluster.project_id)):
        return ()
    uuid = await engine.system_indices.fetch_cluster_uuid()
    return tuple(Rebuild(name, name) for cluster_uuid, name in saved if cluster_uuid == uuid)
