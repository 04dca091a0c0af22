"""The commands that turn an empty cluster into the one that a snapshot has saved.

Only the operator knows the new cluster's address and files, so the commands take them from shell variables. A command
whose variable is not set does not run.
"""

import hashlib
import json
import posixpath
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from urllib.parse import quote

from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import command, quote_name
from shardlift.model import Cluster
from shardlift.model.cluster_origin import ClusterOrigin, RepositoryDefinition, SecurityKind
from shardlift.model.repository_storage import find_directory
from shardlift.planning.restore.selection import ALL_FEATURES

_USER = "restore"
_NAME_LENGTH_MAX = 32
_KEYSTORE_ENTRIES = {"s3": ("access_key", "secret_key"), "gcs": ("credentials_file",), "azure": ("account", "key")}
_VARIABLES = {
    "NEW_URL": "its URL",
    "NEW_CA": "its CA file",
    "ADMIN_PEM": "one PEM file with its admin certificate and key",
}
_URL, _CA, _ADMIN = (f'"${{{name}:?}}"' for name in _VARIABLES)


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """The snapshot that a way back restores as a whole.

    `origin`: None if it was not saved, and the cluster does not respond.
    `is_own`: Shardlift has taken the snapshot, so it has the global state.
    `others`: further snapshots, which have indices that this one lacks.
    """

    snapshot: str
    repository: str = ""
    origin: ClusterOrigin | None = None
    is_own: bool = False
    others: Sequence[str] = ()
    is_simulated: bool = False


@dataclass(frozen=True, slots=True)
class Instruction:
    """A step of the way back. Without a `command`, the operator must do it in their own way."""

    title: str
    text: str = ""
    command: str = ""


@dataclass(frozen=True, slots=True)
class _Connection:
    """How curl and `cluster adopt` connect to the new cluster."""

    security: SecurityKind
    uses_tls: bool

    def format_options(self, *, ca: str, certificate: str) -> str:
        login = {SecurityKind.ELASTIC: f" --user {_USER}", SecurityKind.PLUGIN: f" {certificate} {_ADMIN}"}
        return f" {ca} {_CA}" * self.uses_tls + login.get(self.security, "")

    def describe_variables(self) -> str:
        used = _URL + self.format_options(ca="", certificate="")
        return ", and ".join(f"{name} to {meaning}" for name, meaning in _VARIABLES.items() if name in used)


def list_way_back_steps(cluster: Cluster, release: str, source: RestoreSource) -> list[Instruction]:
    """Return the steps from an empty cluster that runs `release`, such as `opensearch:2.19.4`, to the restore."""
    name = _choose_name(cluster, source.snapshot)
    if source.is_simulated:
        create = command("shardlift cluster create {} --image {} --driver sim --indices 1", name, release)
        restore = command(
            "shardlift snapshot restore {} {} --into {} --replace --yes", cluster.name, source.snapshot, name
        )
        return [
            Instruction("Create a simulated cluster", command=create),
            Instruction("Restore over its sample index", command=restore),
        ]
    title = f"Start an empty cluster that runs {format_release(release)}"
    origin = source.origin
    if origin is None or source.repository not in origin.repositories:
        unknown = (
            "Shardlift has not saved the repository's definition. Register it as read-only, and adopt the cluster as "
            f"{name}: see `shardlift docs snapshots#rebuild-a-cluster`."
        )
        return [Instruction(title, unknown), _build_restore_step(name, source)]
    names = dict.fromkeys((source.repository, *origin.mount_sources))
    repositories = {repository: origin.repositories[repository] for repository in names}
    uses_tls = origin.security is SecurityKind.PLUGIN or any(node.url.startswith("https:") for node in cluster.nodes)
    connection = _Connection(origin.security, uses_tls)
    needs = "; ".join(dict.fromkeys(_iter_node_needs(origin, [*repositories.values()])))
    adopt = command("shardlift cluster adopt {} ", name) + _URL
    return [
        Instruction(title, f"Its nodes need {needs}. In your shell, set {connection.describe_variables()}."),
        *([_build_file_user_step()] if origin.security is SecurityKind.ELASTIC else []),
        *(_build_registration_step(repository, entry, connection) for repository, entry in repositories.items()),
        Instruction(
            f"Adopt it into the project of {cluster.name}",
            command=adopt + connection.format_options(ca="--ca", certificate="--client-cert"),
        ),
        _build_restore_step(name, source),
    ]


def _choose_name(cluster: Cluster, snapshot: str) -> str:
    """Return a name that no other way back has. If the adoption fails, the restore then finds no cluster to change."""
    suffix = f"-restored-{hashlib.sha256(json.dumps([cluster.id, snapshot]).encode()).hexdigest()[:4]}"
    return cluster.name[: _NAME_LENGTH_MAX - len(suffix)] + suffix


def _iter_node_needs(origin: ClusterOrigin, repositories: Sequence[RepositoryDefinition]) -> Iterator[str]:
    yield "the original's node roles, attributes and analyzer files"
    if plugins := [*map(quote_name, origin.plugins)]:
        yield f"the {'plugins' if plugins[1:] else 'plugin'} {', '.join(plugins)}"
    if origin.security is SecurityKind.PLUGIN:
        yield "TLS for HTTP, and an admin certificate in plugins.security.authcz.admin_dn"
    for repository in repositories:
        kind = repository.body.get("type")
        if (directory := find_directory(repository.body)) is not None:
            root = directory if posixpath.isabs(directory) else origin.repository_root
            yield f"the shared directory {quote_name(root)} as path.repo" if root else "the original's path.repo"
        elif kind in _KEYSTORE_ENTRIES:
            client = f"{kind}.client.{repository.settings.get('client', 'default')}"
            entries = format_names([quote_name(f"{client}.{entry}") for entry in _KEYSTORE_ENTRIES[kind]])
            yield f"the settings {quote_name(client)}.*, and {entries} in the keystore unless the hosts have a role"


def _build_file_user_step() -> Instruction:
    return Instruction(
        "On each node, add a file-based user, because the restore replaces elastic and all native users",
        "Use the same password on all nodes, which load it within 5 seconds. In a container, omit sudo.",
        command("sudo /usr/share/elasticsearch/bin/elasticsearch-users useradd {} -r superuser", _USER),
    )


def _build_registration_step(name: str, repository: RepositoryDefinition, connection: _Connection) -> Instruction:
    """The repository keeps its name, because mounted indices and policies refer to that."""
    body = json.dumps({**repository.body, "settings": {**repository.settings, "readonly": True}})
    url = f"{_URL}/_snapshot/{quote(name, safe='', errors='surrogatepass')}"
    options = connection.format_options(ca="--cacert", certificate="--cert")
    line = command("curl -X PUT -H 'Content-Type: application/json' -d {}", body) + f"{options} {url}"
    omitted = format_names([*map(quote_name, repository.omitted)])
    note = omitted and f"Shardlift does not save secrets, so add the secret of {omitted} first."
    return Instruction(f"Register the repository {quote_name(name)} as read-only", note, line)


def _build_restore_step(name: str, source: RestoreSource) -> Instruction:
    notes = []
    if not source.is_own:
        notes.append("Omit --global-state if the snapshot was taken without it.")
    if source.others:
        others = format_names([*map(quote_name, source.others)])
        notes.append(f"Afterward, use --indices to restore the indices that it lacks from {others}.")
    line = command(
        "shardlift snapshot restore {} {} --global-state --feature-states {} --yes", name, source.snapshot, ALL_FEATURES
    )
    return Instruction("Restore the data, settings, templates, policies and users", " ".join(notes), line)
