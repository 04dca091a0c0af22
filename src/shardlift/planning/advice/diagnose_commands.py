"""The `shardlift diagnose` command that examines the nodes of a cluster."""

from collections.abc import Collection, Sequence

from shardlift.messages.diagnose_hints import build_host_diagnose_command, format_diagnose_command, list_compose_options
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model import ADOPTED, SSH, Access, Cluster, SshAccess
from shardlift.model.cluster import COMPOSE, COMPOSE_SSH, HERE

_HOSTS_MAX = 5


def build_diagnose_command(cluster: Cluster, down: Collection[str] = ()) -> str:
    """Return the `shardlift diagnose` command for a cluster.

    `down` contains the names of the nodes that are missing from the cluster. Returns an empty string for a cluster that
    Shardlift created.
    """
    if cluster.driver in {SSH, HERE, COMPOSE, COMPOSE_SSH}:
        return command("shardlift diagnose {}", cluster.name)
    if cluster.driver != ADOPTED:
        return ""
    nodes = sorted(cluster.nodes, key=lambda node: node.name not in down)
    return build_access_diagnose_command(Access(()), [node.address for node in nodes])


def build_access_diagnose_command(access: Access, addresses: Sequence[str] = ()) -> str:
    """Return a `shardlift diagnose` command with the host access options used to adopt the cluster.

    The command includes at most the first `_HOSTS_MAX` addresses.
    """
    ssh_access = access.ssh or SshAccess()
    if (project := access.compose) is not None:
        options = list_compose_options(project.directory, project.host, ssh_access.user, project.variables)
        return format_diagnose_command(options)
    hosts = ["localhost"] if ssh_access.machine else list(dict.fromkeys(addresses))
    return build_host_diagnose_command(hosts[:_HOSTS_MAX], ssh_access.user)


def advise_diagnosis(cluster: Cluster, remedy: str, down: Collection[str] = ()) -> str:
    """Prefix a remedy with the advice to run `shardlift diagnose` first.

    The operator should examine a node before starting it, because the start can upgrade its data to a newer version.
    """
    line = build_diagnose_command(cluster, down)
    return advise("first run `{}`; {}", line, remedy) if line else remedy
