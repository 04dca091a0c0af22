"""Native API routes for checking, adopting and forgetting clusters that Shardlift did not create."""

from dataclasses import replace
from typing import Annotated

from fastapi import APIRouter, Path, Query
from pydantic import BeforeValidator, Field, field_validator

from shardlift.access.permissions import Permission, authorize_as
from shardlift.model import Access, Policy, SshAccess, Strategy
from shardlift.model.access import ComposeProject
from shardlift.model.values import addresses
from shardlift.server.bodies import parse_native_body
from shardlift.server.docs import build_body_spec
from shardlift.server.native.access import CallerDep, ClusterDep, resolve_target_project
from shardlift.server.native.check_summaries import attach_summary
from shardlift.server.native.schemas.base import Document, ImageRef, RequestBody, make_nested_field
from shardlift.server.native.schemas.checks import CheckAnswer, UpgradePathReportDocument
from shardlift.server.native.schemas.clusters import ClusterDocument
from shardlift.server.native.schemas.requests import RuleOptionsBody, Via
from shardlift.service.clusters.discovery import add_host_access
from shardlift.service.clusters.spare_hosts import SpareHosts
from shardlift.service.clusters.url_check import UrlCheckReport, check_cluster_by_url, detect_ongoing_restart
from shardlift.service.service import Service
from shardlift.summary.check_summary import build_url_check_verdict, build_url_upgrade_path_verdict

router = APIRouter(prefix="/api/v1", tags=["native"])


class AccessBody(RequestBody):
    """The connection settings and credentials for a cluster's REST API."""

    urls: Annotated[list[str], BeforeValidator(addresses.parse_cluster_urls)] = Field(
        min_length=1, max_length=100, description="URLs of nodes or a proxy; any of them may be used"
    )
    authorization: str | None = Field(default=None, description="The Authorization header; null for no authentication")
    client_pem: str | None = Field(default=None, description="Client certificate and private key, as PEM")
    ca_pem: str | None = Field(default=None, description="CA certificates to trust, as PEM")
    fingerprint: Annotated[str, BeforeValidator(addresses.parse_fingerprint)] | None = Field(
        default=None, description="SHA-256 fingerprint of the certificate to trust"
    )
    unverified: bool = Field(default=False, description="Whether to accept any certificate")

    def to_access(self) -> Access:
        return Access(
            tuple(self.urls), self.authorization, self.client_pem, self.ca_pem, self.fingerprint, self.unverified
        )


class SpareHostBody(RequestBody):
    """A host to which nodes may move."""

    zone: str = Field(min_length=1, max_length=64, description="Zone of the host")


Host = Annotated[str, Path(description="Name or address, as used for SSH", max_length=255)]


class ExistingBody(AccessBody, RuleOptionsBody):
    """A request to check an existing cluster without storing anything about it."""

    image: ImageRef = Field(default="", description="Target; by default, the latest version within one hop")
    strategy: Strategy = Field(default=Strategy.AUTO, description="Upgrade strategy")
    via: Via = Field(default_factory=list)
    canary: bool = Field(default=False, description="Plan the upgrade with a canary")
    downtime: bool = Field(default=False, description="All nodes stop together")


class ExistingAnswer(CheckAnswer):
    """The result of the check. Nothing was changed or stored."""

    cluster: str = Field(description="Name of the cluster")
    running: list[str] = Field(description="Running versions, oldest first")
    target: str = Field(description="Target version")
    nodes: int = Field(description="Number of nodes")
    upgraded: int = Field(description="Number of nodes that already run the target version")
    restarting: str | None = Field(description="Evidence that its nodes are being restarted; null if there is none")
    refused: list[str] = Field(description="What the check could not read, because the account lacks a privilege")
    indices: int = Field(description="Number of indices")
    shards: int = Field(description="Number of shard copies")
    duration_low_s: float | None = Field(description="Lower end of the estimated duration; null without a plan")
    duration_high_s: float | None = Field(description="Upper end of the estimated duration")
    adopt_with: str | None = Field(
        default=None, description="`compose` for containers, `here` for nodes on the server's machine; otherwise null"
    )
    is_local: bool = Field(default=False, description="Whether the URL points to the server's machine")
    route: UpgradePathReportDocument | None = Field(
        default=None, description="The check of the upgrade path, with `via` or several hops; otherwise null"
    )

    @classmethod
    def from_report(cls, report: UrlCheckReport) -> ExistingAnswer:
        observation = report.observation
        image = report.image
        check = CheckAnswer.model_validate(report.check)
        running = sorted({(node.release, f"{node.engine}:{node.version}") for node in observation.nodes})
        route = None
        if report.path is not None:
            route = attach_summary(
                UpgradePathReportDocument.model_validate(report.path), build_url_upgrade_path_verdict(report)
            )
        return cls.model_construct(
            **dict(check),
            cluster=report.cluster.name,
            running=[name for _, name in running],
            target=image.reference,
            nodes=len(observation.nodes),
            upgraded=sum((node.engine, node.version) == (image.engine, image.version) for node in observation.nodes),
            restarting=detect_ongoing_restart(observation),
            refused=list(report.denied_requests),
            indices=len(observation.indices),
            shards=len(observation.shards),
            duration_low_s=report.low_s,
            duration_high_s=report.high_s,
            adopt_with=report.adopt_with,
            is_local=report.is_local,
            route=route,
        )


class SshBody(RequestBody):
    """The SSH settings for the cluster's hosts.

    SSH keys come from the configuration of the user who runs the Shardlift server.
    """

    user: str | None = Field(
        default=None, min_length=1, max_length=64, description="SSH user; null for the one in the SSH configuration"
    )
    sudo_password: str | None = Field(default=None, description="Only for hosts where sudo requires a password")


class ComposeBody(RequestBody):
    """A running Docker Compose project."""

    directory: str = Field(min_length=1, max_length=4096, description="Directory of the Compose file")
    host: str | None = Field(default=None, max_length=255, description="SSH host; null for the server's machine")
    variables: dict[str, str] = Field(
        default={}, description="Shell variables that the Compose files need. They are stored encrypted"
    )

    def build_project(self) -> ComposeProject:
        return ComposeProject(self.directory, self.host or "", variables=self.variables)


class AdoptBody(AccessBody):
    """An existing cluster to register with Shardlift. The credentials are stored encrypted."""

    name: str = Field(description="1 to 32 letters, digits, - . or _, starting with a letter")
    ssh: SshBody | None = Field(default=None, description="SSH access to the hosts; null for no host access")
    urls: Annotated[list[str], BeforeValidator(addresses.parse_cluster_urls)] = Field(
        default=[], max_length=100, description="URLs of nodes or of a proxy; optional only with `compose`"
    )
    here: bool = Field(
        default=False, description="The nodes run on the server's machine. Only `sudo_password` in `ssh` is used"
    )
    compose: ComposeBody | None = Field(default=None, description="The project that runs the nodes")
    replace: bool = Field(
        default=False, description="If another cluster has this name, forget that cluster with its tasks and settings"
    )

    def to_access(self) -> Access:
        ssh_access = None if self.ssh is None else SshAccess(self.ssh.user, self.ssh.sudo_password)
        project = self.compose.build_project() if self.compose else None
        return add_host_access(super().to_access(), ssh_access, here=self.here, project=project)


class PlaceDocument(Document):
    """The installation type and directories of a node."""

    installed_as: str = Field(description="deb, rpm, archive, docker and so on; empty if unknown")
    folders: dict[str, str] = Field(description="Its directories by name: home, data, logs")


class AdoptedAnswer(Document):
    """The result of adopting a cluster. Adoption does not modify the cluster itself."""

    cluster: ClusterDocument = Field(description="The registered cluster")
    places: dict[str, PlaceDocument] = Field(description="Where each node is installed, by its name")
    silent: list[str] = Field(
        description="Nodes that do not respond at their own URL; Shardlift sees them through other nodes"
    )
    reached: int = Field(description="Number of nodes that respond at their own URL, or at one from the request")
    down: list[str] = Field(description="Nodes outside the cluster that were adopted before, or have a container")
    diagnose_command: str | None = Field(description="The command that examines those nodes; null if there are none")
    credentials_only: bool = Field(
        default=False, description="Whether only the credentials were replaced, as during a task; no node was examined"
    )


class HomeFileDocument(Document):
    """A file of the engine that differs from the release."""

    name: str = Field(description="Path relative to the home directory; absolute in `outside_files`")
    change: str = Field(description="changed, added, linked, deleted, or plugin for a file in an added plugin")
    copied: bool = Field(description="Whether an upgrade keeps a copy")


class HomeChangesDocument(Document):
    """The differences between the engine's installation and its release."""

    files: list[HomeFileDocument] = Field(description="Up to 200 files, without configuration, data and logs")
    omitted: int = Field(description="Number of further files")
    unchecked: str = Field(description="Why the differences are unknown; empty if they are known")
    outside_files: list[HomeFileDocument] = Field(
        default=[], description="Files outside the home directory that the next package replaces, such as its unit"
    )


class HostDocument(Document):
    """The host of one node: how the engine is installed, and what could affect an upgrade."""

    kind: str = make_nested_field("installed.kind", "deb, rpm, archive or compose")
    package: str = make_nested_field("installed.package", "Name of the package")
    version: str = make_nested_field("installed.version", "Package version")
    state: str = make_nested_field("installed.state", "Package status in dpkg, usually installed")
    held: bool = Field(description="Whether the package is on hold")
    offered: list[str] = Field(description="Versions in the host's package repository, oldest first")
    source_problem: str = Field(description="Why the package repository is unavailable; empty if it is available")
    obstacles: list[str] = Field(default=[], description="Empty: Shardlift replaces the engine of every archive")
    home: str = Field(description="Directory of the engine")
    masked: bool = Field(description="Whether the systemd unit is masked")
    enabled: bool = Field(description="Whether systemd starts the engine after a reboot")
    start_timeout_s: float | None = Field(description="Start timeout of the systemd unit; null for none")
    config: str = Field(description="Directory of the configuration")
    edited: list[str] = Field(description="Configuration files of the package that operators have edited")
    home_changes: HomeChangesDocument | None = Field(description="Changed and added engine files; null for Compose")
    drop_ins: list[str] = Field(description="Drop-ins of the systemd unit")
    certificates: Annotated[dict[str, float | None], BeforeValidator(dict)] = Field(
        description="Certificates and their expiry in seconds since the epoch; null if unreadable"
    )
    java: str = Field(description="Directory of the JVM that the engine uses")
    java_version: str = Field(description="Java version")
    free: Annotated[dict[str, int], BeforeValidator(dict)] = Field(description="Free bytes by mount point")
    extra_plugins: dict[str, str] = Field(description="Plugins that do not come with the package, and their versions")
    keystore: str = Field(description="none, plain, password or unknown")
    interferes: list[str] = Field(description="Units and cron files that could change the host during an upgrade")
    ahead_s: int = Field(description="Seconds by which the host's clock is ahead of Shardlift's")
    missing_programs: list[str] = make_nested_field(
        "missing_programs.names", "Programs that tasks need and the host lacks"
    )

    @field_validator("extra_plugins", mode="before")
    @classmethod
    def _extract_plugin_versions(cls, value: object) -> object:
        return {plugin.name: str(plugin.version) for plugin in value} if isinstance(value, tuple) else value


@router.post("/checks", summary="Checks an existing cluster, by its URL", openapi_extra=build_body_spec(ExistingBody))
@authorize_as(check_cluster_by_url)
async def check_existing_cluster(caller: CallerDep) -> ExistingAnswer:
    """Check an existing cluster by its URL.

    Only for the owner of the state directory, because the server connects to this URL. Stores nothing.
    """
    body = parse_native_body(ExistingBody, caller.body)
    request = replace(body.build_request(""), policy=Policy(canary=body.canary, downtime=body.downtime))
    report = await check_cluster_by_url(caller.service.backend, caller.service.settings, body.to_access(), request)
    report = report if body.image else replace(report, check=report.check.clear_findings_if_up_to_date())
    return attach_summary(ExistingAnswer.from_report(report), build_url_check_verdict(report, named=bool(body.image)))


@router.post("/adoptions", summary="Adopts an existing cluster", openapi_extra=build_body_spec(AdoptBody))
@authorize_as(Service.adopt)
async def adopt_cluster(caller: CallerDep) -> AdoptedAnswer:
    """Adopt an existing cluster by its URL, or refresh one that is already adopted.

    Only for the owner of the state directory, because the server connects to this URL.
    """
    body = parse_native_body(AdoptBody, caller.body)
    adopted = await caller.service.adopt(
        await resolve_target_project(caller), body.name, body.to_access(), replaces=body.replace
    )
    return AdoptedAnswer.model_validate(adopted)


@router.get("/clusters/{cluster}/hosts", summary="Inspects the hosts of an adopted cluster")
@authorize_as(Service.inspect_hosts)
async def inspect_hosts(caller: ClusterDep) -> dict[str, HostDocument]:
    """Report how the engine is installed on each host of an adopted cluster, keyed by node name.

    Only for the owner of the state directory. Changes nothing except refreshing the hosts' package indexes.
    """
    reports = await caller.service.inspect_hosts(caller.cluster)
    return {name: HostDocument.model_validate(report) for name, report in reports.items()}


@router.get("/clusters/{cluster}/spare-hosts", summary="Hosts to which nodes of an adopted cluster may move")
@authorize_as(Permission.READ)
async def list_spare_hosts(caller: ClusterDep) -> dict[str, str]:
    """List a cluster's spare hosts and their zones."""
    return dict(caller.service.spare_hosts.get_host_zones(caller.cluster))


@router.put(
    "/clusters/{cluster}/spare-hosts/{host}",
    summary="Registers a spare host",
    openapi_extra=build_body_spec(SpareHostBody),
)
@authorize_as(SpareHosts.add)
async def add_spare_host(caller: ClusterDep, host: Host) -> dict[str, str]:
    """Register a spare host.

    Only for the owner of the state directory. Returns all of the cluster's spare hosts. Does not change the host.
    """
    zone = parse_native_body(SpareHostBody, caller.body).zone
    return dict(await caller.service.spare_hosts.add(caller.cluster, host, zone))


@router.delete("/clusters/{cluster}/spare-hosts/{host}", summary="Forgets a spare host")
@authorize_as(SpareHosts.remove)
async def remove_spare_host(caller: ClusterDep, host: Host) -> dict[str, str]:
    """Unregister a spare host. Only for the owner of the state directory. Returns the remaining spare hosts."""
    return dict(await caller.service.spare_hosts.remove(caller.cluster, host))


@router.delete("/adoptions/{cluster}", summary="Forgets an adopted cluster")
@authorize_as(Service.forget)
async def forget_cluster(
    caller: ClusterDep,
    force: Annotated[bool, Query(description="Proceed even if settings have not been restored yet")] = False,
) -> ClusterDocument:
    """Remove an adopted cluster from Shardlift.

    Only for the owner of the state directory. The cluster keeps running. Refused while a task is running.
    """
    await caller.service.forget(caller.cluster, force=force)
    return ClusterDocument.from_cluster(caller.cluster)
