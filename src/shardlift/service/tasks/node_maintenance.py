"""Admission checks for zone migrations, node replacements and restarts."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

import structlog

from shardlift.access.agencies import ACTION_BY_TASK_KIND
from shardlift.access.audit import audit_waivers, set_audit_action
from shardlift.admission.admission import Admission, RequestDeadline
from shardlift.admission.checks.check import check_with_downtime_alternative
from shardlift.admission.checks.reports import CheckReport
from shardlift.admission.checks.task_history import add_node_duration_estimate
from shardlift.config.settings import Settings
from shardlift.errors import UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.protocol import Driver, MachineDriver, Provisioner
from shardlift.hosts.ssh.scripts import load_script
from shardlift.model import Cluster, Finding, Image, Task
from shardlift.model.requests import Intent, MigrateRequest, Move, RestartRequest
from shardlift.service.clusters.node_versions import NodeVersionTracker
from shardlift.service.clusters.spare_hosts import SpareHosts
from shardlift.service.tasks import moves
from shardlift.service.tasks.upgrade_types import validate_host_options
from shardlift.store.cluster_status import require_not_busy
from shardlift.store.host_commands import HostCommandStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock

_log = structlog.get_logger(__name__)


@dataclass(frozen=True)
class NodeMaintenance:
    """The service that checks and starts zone migrations, node replacements and restarts."""

    _store: Store
    _backend: ClusterBackend
    _settings: Settings
    _clock: Clock
    _node_versions: NodeVersionTracker
    _spare_hosts: SpareHosts
    _admission: Admission
    _host_commands: HostCommandStore

    async def start(self, cluster: Cluster, request: Move, deadline: RequestDeadline | None) -> Task:
        set_audit_action(moves.ACTIONS[type(request)], project_id=cluster.project_id, cluster_id=cluster.id)
        if isinstance(request, RestartRequest):
            audit_waivers(request.ignore_rules)
        cluster = await self._node_versions.refresh_versions(cluster)
        if isinstance(request, MigrateRequest):
            for new in await self._check_zones(cluster, request):
                _log.warning("new_zone", cluster=cluster.name, zone=new.subject, reason=new.reason, remedy=new.remedy)
            require_not_busy(cluster)  # Check before selecting nodes, because a running task can move them.
        intent = moves.build_move_intent(cluster, request, self._get_spare_hosts(cluster))
        require_not_busy(cluster)  # Check before selecting the image, because a running task can change it.
        await self._validate_host_options(cluster, intent)
        intent = replace(intent, policy=await self._host_commands.seal(cluster.id, intent.policy))
        task = await self._admission.admit_task(
            cluster, self._get_current_image(cluster, intent), intent, deadline=deadline
        )
        set_audit_action(ACTION_BY_TASK_KIND[intent.kind], task_id=task.id)
        return task

    async def check(self, cluster: Cluster, request: Move) -> CheckReport:
        cluster = await self._node_versions.refresh_versions(cluster, save=False)
        new_zones = await self._check_zones(cluster, request) if isinstance(request, MigrateRequest) else ()
        if not isinstance(self._backend.get_cluster_driver(cluster), Driver) and not request.policy.is_operator_managed:
            # As with upgrades, only a start request must specify who performs the host steps.
            request = replace(request, policy=replace(request.policy, by_hand=True))
        intent = moves.build_move_intent(cluster, request, self._get_spare_hosts(cluster))
        await self._validate_host_options(cluster, intent)
        intent = await add_node_duration_estimate(self._store, cluster, intent)
        image = self._get_current_image(cluster, intent)
        if intent.rehearse and self._backend.get_cluster_driver(cluster).inspects:
            report = await self._admission.check_with_rehearsal(cluster, image, intent)
        else:
            with self._admission.activities.record(cluster.id):
                report = await check_with_downtime_alternative(self._backend, self._clock, cluster, image, intent)
        return replace(report, findings=(*new_zones, *report.findings))

    def _get_spare_hosts(self, cluster: Cluster) -> Mapping[str, str] | None:
        """Return the cluster's spare hosts, or None if its nodes change zones without changing hosts."""
        return (
            None
            if isinstance(self._backend.get_cluster_driver(cluster), Provisioner)
            else self._spare_hosts.get_host_zones(cluster)
        )

    async def _validate_host_options(self, cluster: Cluster, intent: Intent) -> None:
        """Raise UsageError if the requested host steps cannot be performed on this cluster."""
        policy = intent.policy
        hosts = self._backend.get_cluster_driver(cluster)
        validate_host_options(cluster, hosts, policy, intent.strategy)
        if policy.script and not policy.is_operator_managed:
            load_script(policy.script)
        if not policy.reboot or policy.is_operator_managed:
            return
        nodes = [node for node in cluster.nodes if node.name in (intent.selected_nodes or ())]
        shared = "Shardlift and all nodes of this cluster run on this machine"
        shared = "all containers share one host" if get_cluster_type(cluster.driver).is_compose else shared
        if problem := await hosts.find_reboot_problem(nodes) if isinstance(hosts, MachineDriver) else shared:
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
        known = self._settings.zone_names | await self._store.list_zones(cluster.project_id)
        known |= frozenset(self._spare_hosts.get_host_zones(cluster).values())
        return moves.check_migration(cluster, request, known, closed=bool(self._settings.zone_names))

    def _get_current_image(self, cluster: Cluster, intent: Intent) -> Image:
        return self._backend.get_target_image(cluster, moves.require_common_image(cluster, intent.selected_nodes or ()))
