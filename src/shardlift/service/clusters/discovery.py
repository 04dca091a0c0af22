"""Input validation and discovery results for cluster adoption."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from shardlift.errors import UsageError
from shardlift.hosts.this_machine import read_machine_id
from shardlift.model import (
    Access,
    Cluster,
    ClusterSettings,
    ClusterStatus,
    InstanceType,
    Node,
    ObservedNode,
    SshAccess,
    Strategy,
)
from shardlift.model.access import DOCKER_CLIENT_VARIABLES, ComposeProject
from shardlift.model.observation import find_oldest_node

_HOST = re.compile(r"\w[\w.-]{0,254}|[\da-fA-F]{0,4}(:[\da-fA-F.]{0,15}){2,7}")


@dataclass(frozen=True, slots=True)
class DiscoveredCluster:
    """The information collected about a cluster before it is adopted.

    `urls`, `directories` and `kinds` are keyed by node name. For `unreachable` and `reached`, see `AdoptionResult`.
    """

    access: Access
    members: tuple[ObservedNode, ...]
    settings: ClusterSettings
    urls: Mapping[str, str]
    directories: Mapping[str, Mapping[str, str]]
    kinds: Mapping[str, str]
    unreachable: tuple[str, ...]
    reached: int
    down_services: tuple[str, ...] = ()


def add_host_access(
    access: Access, ssh_access: SshAccess | None, *, here: bool, project: ComposeProject | None
) -> Access:
    """Return `access` with its host access method set: SSH, local or none. Raises UsageError for invalid input."""
    if not access.urls and project is None:
        raise UsageError("the URL is missing", field="urls", remedy="specify a URL or a Compose project directory")
    if project is not None and not project.directory.isprintable():
        raise UsageError("the directory name contains control characters", field="compose", remedy="rename it")
    if project is not None and project.host:
        validate_host(project.host)
    for name, value in project.variables.items() if project else ():
        _validate_variable(name, value)
    if here and project is not None and project.host:
        raise UsageError(
            f"the project is on {project.host}, not on this machine", field="here", remedy="specify only one of them"
        )
    if here or (project is not None and not project.host):
        ssh_access = SshAccess(None, ssh_access.sudo_password if ssh_access else None, machine=read_machine_id())
    return replace(access, ssh=ssh_access or (SshAccess() if project else None), compose=project)


def validate_host(host: str) -> None:
    if not _HOST.fullmatch(host):
        raise UsageError(
            "the host is not a valid name or address",
            field="--ssh",
            value=host,
            remedy="specify only the host, and set its port in your SSH configuration",
        )


def _validate_variable(name: str, value: str) -> None:
    if not (name.isascii() and name.isidentifier()):
        problem = "this is not the name of a shell variable"
        remedy = "use only letters, digits and underscores"
    elif name in DOCKER_CLIENT_VARIABLES:
        problem, remedy = "this variable controls the Docker client", "set it for Shardlift's user on the Docker host"
    elif "\0" in value or value.encode(errors="replace").decode() != value:
        problem, remedy = "the variable's value is not text", "use UTF-8, without null characters"
    else:
        return
    raise UsageError(problem, field="--compose-env", value=name.partition("=")[0], remedy=remedy)


def build_observed_cluster(
    name: str, members: Sequence[ObservedNode], zone: str, at: datetime, image_of: Callable[[ObservedNode], str]
) -> Cluster:
    """Build a cluster record from observed nodes, without Shardlift IDs. `zone` is the name of the zone attribute."""
    oldest = find_oldest_node(members)
    return Cluster(
        id="",
        project_id="",
        name=name,
        engine=oldest.engine,
        version=oldest.version,
        image_id=image_of(oldest),
        driver="",
        strategy=Strategy.AUTO,
        status=ClusterStatus.AVAILABLE,
        created_at=at,
        updated_at=at,
        heap_mib=0,
        nodes=tuple(_build_node(member, image_of(member), zone) for member in members),
    )


def _build_node(member: ObservedNode, image_id: str, attribute: str) -> Node:
    address, _, port = member.address.rpartition(":")
    return Node(
        id=member.id,
        cluster_id="",
        name=member.name,
        instance_type=get_instance_type(member),
        roles=tuple(sorted(member.roles)),
        zone=member.attributes.get(attribute, ""),
        address=address.strip("[]"),
        http_port=0,
        transport_port=int(port),
        image_id=image_id,
    )


def get_instance_type(member: ObservedNode) -> InstanceType:
    """Return the CSS instance type that corresponds to the node's roles."""
    if member.is_data_node:
        return InstanceType.ESS
    return InstanceType.MASTER if member.is_master_eligible else InstanceType.CLIENT
