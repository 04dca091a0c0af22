"""Admission checks for zone migrations, node replacements and restarts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import structlog

from shardlift.access.agencies import ACTION_OF
from shardlift.access.audit import note
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.execution.backend import Backend
from shardlift.hosts.kinds import kind_of
from shardlift.hosts.protocol import Driver, Machines, Provisioner
from shardlift.hosts.ssh.scripts import script_of
from shardlift.model import Cluster, Finding, Image, Task
from shardlift.model.requests import Intent, MigrateRequest, Move
from shardlift.service.clusters.adoption import Adoption
from shardlift.service.clusters.spare_hosts import SpareHosts
from shardlift.service.tasks import moves
from shardlift.service.tasks.upgrade_types import require_hands
from shardlift.store.store import Store, require_free
from shardlift.system.clock import Clock
from shardlift.work.admission import Admission, Patience
from shardlift.work.checking.check import check_intent
from shardlift.work.checking.earlier_tasks import with_usual_time
from shardlift.work.checking.reports import CheckReport

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class NodeWork:
    """The service that checks and starts zone migrations, node replacements and restarts."""

    _store: Store
    _backend: Backend
    _settings: Settings
    _clock: Clock
    _adoption: Adoption
    _spare: SpareHosts
    _admission: Admission

    async def begin(self, cluster: Cluster, request: Move, patience: Patience | None) -> Task:
        note(moves.ACTIONS[type(request)], project_id=cluster.project_id, cluster_id=cluster.id)
        cluster = await self._adoption.refreshed(cluster)
        if isinstance(request, MigrateRequest):
            for new in await self._check_zones(cluster, request):
                _log.warning("new_zone", cluster=cluster.name, zone=new.subject, reason=new.reason, remedy=new.remedy)
            require_free(cluster)  # Check before selecting nodes, because a running task can move them.
        intent = moves.intent_of(cluster, request, self._spare_hosts(cluster))
        for one in intent.skipped:
            _log.warning("unknown_name", cluster=cluster.name, reason=one.reason, remedy=one.remedy)
        require_free(cluster)  # Check before selecting the image, because a running task can change it.
        await self._require_possible(cluster, intent)
        task = await self._admission.admit(cluster, self._image_of(cluster, intent), intent, patience=patience)
        note(ACTION_OF[intent.kind], task_id=task.id)
        return task

    async def check(self, cluster: Cluster, request: Move) -> CheckReport:
        cluster = await self._adoption.refreshed(cluster, keep=False)
        new_zones = await self._check_zones(cluster, request) if isinstance(request, MigrateRequest) else ()
        if not isinstance(self._backend.hosts(cluster), Driver) and not request.policy.operated:
            # As with upgrades, only a start request must specify who performs the host steps.
            request = replace(request, policy=replace(request.policy, by_hand=True))
        intent = moves.intent_of(cluster, request, self._spare_hosts(cluster))
        await self._require_possible(cluster, intent)
        intent = await with_usual_time(self._store, cluster, intent)
        report = await check_intent(self._backend, self._clock, cluster, self._image_of(cluster, intent), intent)
        return replace(report, findings=(*new_zones, *intent.skipped, *report.findings))

    def _spare_hosts(self, cluster: Cluster) -> Mapping[str, str] | None:
        """Return the cluster's spare hosts, or None if its nodes change zones without changing hosts."""
        return None if isinstance(self._backend.hosts(cluster), Provisioner) else self._spare.of(cluster)

    async def _require_possible(self, cluster: Cluster, intent: Intent) -> None:
        """Raise UsageError if the requested host steps cannot be performed on this cluster."""
        policy, hosts = intent.policy, self._backend.hosts(cluster)
        require_hands(cluster, hosts, policy, intent.strategy)
        if policy.script and not policy.operated:
            script_of(policy.script)
        if not policy.reboot or policy.operated:
            return
        nodes = [node for node in cluster.nodes if node.name in (intent.chosen or ())]
        shared = "Shardlift and all nodes of this cluster run on this machine"
        shared = "all containers share one host" if kind_of(cluster.driver).compose else shared
        if problem := await hosts.reboot_problem(nodes) if isinstance(hosts, Machines) else shared:
            raise UsageError(
                f"Shardlift cannot reboot the hosts of {cluster.name} one at a time: {problem}",
                field="reboot",
                value=cluster.name,
                remedy="omit --reboot, or reboot these hosts manually",
            )

    async def _check_zones(self, cluster: Cluster, request: MigrateRequest) -> tuple[Finding, ...]:
        """Validate a migration against the configured zones and those that the project uses.

        New zones are accepted only if no zones are configured.
        """
        known = self._settings.zone_names | await self._store.zones(cluster.project_id)
        known |= frozenset(self._spare.of(cluster).values())
        return moves.check_migration(cluster, request, known, closed=bool(self._settings.zone_names))

    def _image_of(self, cluster: Cluster, intent: Intent) -> Image:
        return self._backend.target(cluster, moves.one_image(cluster, intent.chosen or ()))
