"""How to reach a cluster that Shardlift did not create, and how to log in there."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

DOCKER_CLIENT_VARIABLES = (
    "PATH", "PWD", "XDG_RUNTIME_DIR", "SSH_AUTH_SOCK", "DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_CONFIG",
    "DOCKER_CERT_PATH", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_API_VERSION", "DOCKER_AUTH_CONFIG",
    "DOCKER_CUSTOM_HEADERS", "DOCKER_DEFAULT_PLATFORM", "DOCKER_BUILDKIT",
)  # fmt: skip
"""They must be the same for all Docker commands, so they come from the login on the host, and cannot be stored."""


@dataclass(frozen=True, slots=True)
class SshLogin:
    """The login on the hosts of one cluster. Keys come from the SSH configuration and the SSH agent, never from here.

    `user` None: the user that the SSH configuration names. `sudo_password` is secret, and only needed where sudo asks.
    `units`: the systemd unit of each node, by the node's name. `machine`: if set, commands run locally instead of over
    SSH, and only on the machine with this ID.
    """

    user: str | None = None
    sudo_password: str | None = field(default=None, repr=False)
    units: Mapping[str, str] = field(default_factory=dict)
    machine: str = ""


@dataclass(frozen=True, slots=True)
class ComposeNode:
    """The service that runs a node. Paths are those inside its container. `user`: the engine's `uid:gid`."""

    service: str
    port: int
    home: str
    config: str
    data_paths: tuple[str, ...]
    user: str


@dataclass(frozen=True, slots=True)
class ComposeProject:
    """A Docker Compose project. A request has only `directory`, `host` and `variables`, and adoption finds the rest.

    `host`: empty for this machine. `sudo`: Docker commands need it. `docker_id`: the ID of the Docker engine. `files`
    and `env_files`: those with which the containers were created. `nodes`: by node name. `variables`: those that the
    user's shell provides to Compose. They are secret.
    """

    directory: str
    host: str = ""
    name: str = ""
    sudo: bool = False
    docker_id: str = ""
    files: tuple[str, ...] = ()
    env_files: tuple[str, ...] = ()
    nodes: Mapping[str, ComposeNode] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)


@dataclass(frozen=True, slots=True)
class Access:
    """The REST API of one cluster. Any of the `urls` can answer; each may have a path.

    `authorization` is the whole HTTP header of that name: basic authentication, an API key or a bearer token.
    `client_pem` has a client certificate and its private key. Both are secret.

    For HTTPS, the servers' certificates must come from an authority that this machine trusts, or from one in `ca_pem`.
    `fingerprint` (SHA-256, hexadecimal) pins one certificate of the server's chain instead, and the host name no longer
    matters. `unverified` accepts any certificate. `pinned_pem` has the pinned certificate, once it is known.

    `ssh`: the login on the cluster's hosts, or None if Shardlift may not work there. `cluster_uuid`: the engine's own
    id of the cluster, once it is known. `spare_hosts`: the zone of each host to which nodes may move. `node_ids`: the
    engine's ID of each node, by name. `compose`: the project whose services are the hosts in `urls`.
    """

    urls: tuple[str, ...]
    authorization: str | None = field(default=None, repr=False)
    client_pem: str | None = field(default=None, repr=False)
    ca_pem: str | None = None
    fingerprint: str | None = None
    unverified: bool = False
    pinned_pem: str | None = None
    ssh: SshLogin | None = None
    cluster_uuid: str | None = None
    spare_hosts: Mapping[str, str] = field(default_factory=dict)
    node_ids: Mapping[str, str] = field(default_factory=dict)
    compose: ComposeProject | None = None
