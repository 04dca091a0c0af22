"""Connection settings and credentials for clusters that Shardlift did not create."""

from collections.abc import Mapping
from dataclasses import dataclass, field

DOCKER_CLIENT_VARIABLES = (
    "PATH", "PWD", "XDG_RUNTIME_DIR", "SSH_AUTH_SOCK", "DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_CONFIG",
    "DOCKER_CERT_PATH", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_API_VERSION", "DOCKER_AUTH_CONFIG",
    "DOCKER_CUSTOM_HEADERS", "DOCKER_DEFAULT_PLATFORM", "DOCKER_BUILDKIT",
)  # fmt: skip
"""Variables that must be the same for all Docker commands. They come from the host account and cannot be stored."""


@dataclass(frozen=True, slots=True)
class SshAccess:
    """The SSH settings for a cluster's hosts. Keys always come from the SSH configuration or agent.

    `user`: None to use the SSH configuration's user.
    `sudo_password`: a secret, needed only if sudo prompts for it.
    `units`: the systemd unit of each node, by node name.
    `machine`: if set, commands run locally instead of over SSH, and only on the machine with this ID.
    """

    user: str | None = None
    sudo_password: str | None = field(default=None, repr=False)
    units: Mapping[str, str] = field(default_factory=dict)
    machine: str = ""


@dataclass(frozen=True, slots=True)
class ComposeNode:
    """The Compose service that runs a node. Paths are inside the container, and `user` is the engine's `uid:gid`."""

    service: str
    port: int
    home: str
    config: str
    data_paths: tuple[str, ...]
    user: str


@dataclass(frozen=True, slots=True)
class ComposeProject:
    """A Docker Compose project. A request sets only `directory`, `host` and `variables`; adoption detects the rest.

    `host`: empty for this machine.
    `sudo`: whether Docker commands require sudo.
    `docker_id`: the ID of the Docker engine.
    `files`, `env_files`: the files that the containers were created from.
    `nodes`: the services, by node name.
    `variables`: the variables that the user's shell passes to Compose. They are secret.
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
    """Connection settings for a cluster's REST API. Any of the `urls` can serve requests, and each may have a path.

    `authorization` is the full Authorization header: basic authentication, an API key or a bearer token. `client_pem`
    contains a client certificate and its private key. Both are secret.

    For HTTPS, server certificates must be signed by a CA in the system trust store or in `ca_pem`. Alternatively,
    `fingerprint` (SHA-256, hexadecimal) pins one certificate in the server's chain and disables the host name check.
    `pinned_pem` holds that certificate once it is known. `unverified` accepts any certificate.

    `ssh`: access to the cluster's hosts, or None if Shardlift may not manage them.
    `cluster_uuid`: the cluster UUID, once it is known.
    `spare_hosts`: the zone of each host that nodes can move to.
    `node_ids`: the engine's node IDs, by name.
    `compose`: the project whose service names are the hosts in `urls`.
    """

    urls: tuple[str, ...]
    authorization: str | None = field(default=None, repr=False)
    client_pem: str | None = field(default=None, repr=False)
    ca_pem: str | None = None
    fingerprint: str | None = None
    unverified: bool = False
    pinned_pem: str | None = None
    ssh: SshAccess | None = None
    cluster_uuid: str | None = None
    spare_hosts: Mapping[str, str] = field(default_factory=dict)
    node_ids: Mapping[str, str] = field(default_factory=dict)
    compose: ComposeProject | None = None
