"""Diagnosis of nodes that fail to start.

A diagnosis is not stored, and makes no changes on the hosts.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import PurePosixPath

from shardlift.access.permissions import Permission, deny_by_default, needs_permission
from shardlift.config.settings import Settings
from shardlift.errors import EngineError, UsageError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.kinds import get_cluster_type
from shardlift.hosts.this_machine import read_machine_id
from shardlift.messages.diagnose_hints import list_compose_options, list_ssh_options
from shardlift.messages.remedy import advise
from shardlift.model import Access, Cluster, SshAccess, TaskStatus
from shardlift.model.access import ComposeProject
from shardlift.planning.advice.connection import ACCESS_PROBLEMS, CONNECTION_PHRASES, advise_connection
from shardlift.planning.advice.diagnose_commands import build_diagnose_command
from shardlift.service.clusters.discovery import add_host_access, validate_host
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import decrypt_connection_settings
from shardlift.store.store import Store
from shardlift.timing.clock import Clock
lazy from shardlift.diagnosis.examination import Examination
lazy from shardlift.diagnosis.report import Diagnosis
lazy from shardlift.diagnosis.upgrade_steps import DiagnosisScope


@deny_by_default
class DiagnosisService:
    def __init__(
        self, store: Store, backend: ClusterBackend, encryption: Encryption, clock: Clock, settings: Settings
    ) -> None:
        self._store = store
        self._backend = backend
        self._encryption = encryption
        self._clock = clock
        self._settings = settings

    @needs_permission(Permission.ADOPT)
    async def diagnose(
        self, ssh_access: SshAccess, *, hosts: Sequence[str], here: bool, project: ComposeProject | None
    ) -> Diagnosis:
        """Diagnose the nodes on some hosts, on this machine, or in a Compose project."""
        if [bool(hosts), here, project is not None].count(True) != 1:
            raise UsageError("a diagnosis needs exactly one target", remedy="specify one of hosts, here and compose")
        if project is not None:
            return await self._diagnose_project(ssh_access, project)
        if here:
            local = SshAccess(None, ssh_access.sudo_password, machine=read_machine_id())
            return await self._prepare(local, ["--here"], ["--here"]).diagnose_units([("127.0.0.1", None)])
        for host in hosts:
            validate_host(host)
        hosts = list(dict.fromkeys(hosts))
        arguments = list_ssh_options(hosts, ssh_access.user)
        examination = self._prepare(ssh_access, arguments, ["--ssh", f"{ssh_access.user or ''}@"])
        return await examination.diagnose_units([(host, None) for host in hosts])

    @needs_permission(Permission.ADOPT)
    async def diagnose_cluster(self, cluster: Cluster) -> Diagnosis:
        """Diagnose all nodes of an adopted cluster. There are no steps while a task is responsible for them."""
        _require_host_access(cluster)
        self._backend.get_cluster_driver(cluster)  # refuses a cluster of a different site or machine
        access = decrypt_connection_settings(self._encryption, cluster)
        assert access.ssh is not None, "the cluster has host access"
        examination = self._prepare(access.ssh, [cluster.name], name=cluster.name)
        if access.compose is not None:
            diagnosis = await examination.diagnose_project(access.compose)
        else:
            units = [(node.address, access.ssh.units.get(node.name)) for node in cluster.nodes]
            names = {
                (address, unit or ""): node.name for (address, unit), node in zip(units, cluster.nodes, strict=True)
            }
            diagnosis = replace(await examination.diagnose_units(units), names=names)
        if diagnosis.is_healthy:
            return replace(diagnosis, notes=(*await self._describe_access_problem(cluster), *diagnosis.notes))
        if not await self._has_unfinished_task(cluster):
            return diagnosis
        note = advise(
            "A task on this cluster has not finished, and manual steps would conflict with it. "
            "Run `shardlift status {}` to see how to continue or recover it.",
            cluster.name,
        )
        return replace(diagnosis, steps=(), notes=(note, *diagnosis.notes))

    async def _describe_access_problem(self, cluster: Cluster) -> tuple[str, ...]:
        """Return a note if Shardlift cannot use the REST API of the running nodes."""
        try:
            async with self._backend.open_engine(cluster) as engine:
                await engine.fetch_health()
        except EngineError as error:
            if (problem := error.connection_problem) is not None:
                remedy = "check the network to and between its nodes, and their logs for discovery errors"
                remedy = advise_connection(cluster, problem) if problem in ACCESS_PROBLEMS else remedy
                return (advise("The cluster {}: {}.", CONNECTION_PHRASES[problem], remedy),)
        return ()

    async def _diagnose_project(self, ssh_access: SshAccess, project: ComposeProject) -> Diagnosis:
        access = add_host_access(Access(()), ssh_access, here=False, project=project)
        arguments = list_compose_options(project.directory, project.host, ssh_access.user, project.variables)
        examination = self._prepare(
            access.ssh or ssh_access, arguments, arguments, PurePosixPath(project.directory).name
        )
        return await examination.diagnose_project(project)

    def _prepare(
        self, ssh_access: SshAccess, arguments: Sequence[str], adoption_options: Sequence[str] = (), name: str = ""
    ) -> Examination:
        scope = DiagnosisScope(arguments, adoption_options, name)
        stamp = f"{self._clock.now():%Y%m%d-%H%M%S}"
        return Examination(ssh_access, scope, stamp, self._backend.list_images(), self._settings)

    async def _has_unfinished_task(self, cluster: Cluster) -> bool:
        _, newest = await self._store.list_tasks(cluster.id, limit=1)
        is_retryable = any(task.status is TaskStatus.FAILED and not task.aborting for task in newest)
        return cluster.busy_with is not None or is_retryable


def _require_host_access(cluster: Cluster) -> None:
    kind = get_cluster_type(cluster.driver)
    if kind.is_provisioned:
        problem = f"the cluster {cluster.name} was created by Shardlift, so it has no units or containers"
        remedy = advise("run `shardlift cluster show {}` to see its nodes", cluster.name)
    elif kind.by_hand:
        problem = f"Shardlift has no access to the hosts of {cluster.name}"
        remedy = advise("run `{}`", build_diagnose_command(cluster))
    else:
        return
    raise UsageError(problem, field="cluster", value=cluster.name, remedy=remedy)
