"""The entry points of a diagnosis. They connect to the hosts, read the evidence, and return the advice."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from shardlift.config.settings import Settings
from shardlift.diagnosis.compose_nodes import examine_container, find_node_containers, read_container_log
from shardlift.diagnosis.compose_steps import ComposeRunbook
from shardlift.diagnosis.evidence import NodeEvidence
from shardlift.diagnosis.joins import add_join_problems
from shardlift.diagnosis.report import Diagnosis, NodeDiagnosis, build_diagnosis, decide_recovery_for_all_nodes
from shardlift.diagnosis.systemd_nodes import UnitEvidence, examine_host, examine_unit, read_unit_log
from shardlift.diagnosis.systemd_steps import UnitRunbook
from shardlift.diagnosis.upgrade_steps import DiagnosisScope
from shardlift.errors import DriverError
from shardlift.hosts.compose.connection import ComposeConnection
from shardlift.hosts.compose.services import Services
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.ssh.agents import HostAgents
from shardlift.model import Image, SshAccess
from shardlift.model.access import ComposeProject


@dataclass(frozen=True, slots=True)
class Examination:
    """A single diagnosis run.

    `backup_suffix` is a suffix that makes backup names unique. `images` lists the releases that a suggested upgrade
    path can use.
    """

    ssh_access: SshAccess
    scope: DiagnosisScope
    backup_suffix: str
    images: Sequence[Image]
    settings: Settings = field(repr=False)

    async def diagnose_units(self, units: Sequence[tuple[str, str | None]]) -> Diagnosis:
        """Diagnose the systemd units given as (host, unit) pairs.

        A unit of None selects all engine units on the host. An inaccessible host is reported as unknown. Raises
        DriverError if all hosts are inaccessible.
        """
        agents = HostAgents(self.ssh_access, self.settings)
        errors = []

        async def examine(pair: tuple[str, str | None]) -> list[UnitEvidence]:
            address, unit = pair
            host = "" if self.ssh_access.machine else address
            try:
                agent = agents.get_agent(address)
                return [await examine_unit(agent, host, unit)] if unit else await examine_host(agent, host)
            except DriverError as error:
                errors.append(error)
                return [UnitEvidence(host, unit or "", gaps=(error.explanation,))]

        try:
            nodes = [node for host_nodes in await map_concurrently(units, examine) for node in host_nodes]
            nodes = await add_join_problems(
                nodes, lambda node: read_unit_log(agents.get_agent(node.host or units[0][0]), node.service)
            )
        finally:
            await agents.close()
        if len(errors) == len(units):
            raise errors[0]
        decisions = decide_recovery_for_all_nodes(nodes, self.scope)
        down = [(node, decision) for node, decision in zip(nodes, decisions, strict=True) if node.needs_recovery]
        steps = [
            step for node, decision in down for step in UnitRunbook(node, decision, self.backup_suffix).iter_steps()
        ]
        return build_diagnosis(self.scope, list(map(NodeDiagnosis, nodes, decisions, strict=True)), steps, self.images)

    async def diagnose_project(self, project: ComposeProject) -> Diagnosis:
        connection = ComposeConnection(self.ssh_access, project, self.settings)
        try:
            docker, containers = await find_node_containers(connection.host, project)
            services = Services(docker, connection.state_directory, self.settings.helper_image)
            examined = await map_concurrently(containers, lambda container: examine_container(services, container))
            examined = await add_join_problems(examined, lambda node: read_container_log(services, node.container))
            missing = {node.service for node in project.nodes.values()} - {node.service for node in examined}
            gaps = ("the service has no container; create it with `docker compose create`",)
            nodes = [*examined, *(NodeEvidence(project.host, service, gaps=gaps) for service in sorted(missing))]
            decisions = decide_recovery_for_all_nodes(nodes, self.scope)
            down = [
                (node, decision) for node, decision in zip(examined, decisions, strict=False) if node.needs_recovery
            ]
            steps = await ComposeRunbook(services, self.backup_suffix).list_steps(down)
        finally:
            await connection.close()
        return build_diagnosis(self.scope, list(map(NodeDiagnosis, nodes, decisions, strict=True)), steps, self.images)
