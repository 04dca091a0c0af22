"""Rules about nodes in containers."""

from collections.abc import Iterator

from shardlift.messages.remedy import advise
from shardlift.model import Finding, ObservedNode, TaskKind
from shardlift.model.containers import advise_mount
from shardlift.model.readiness import DataMount
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RestartMode, RuleStage, rule

_IN_MEMORY = frozenset({"tmpfs", "ramfs"})


def _has_mount_info_only_from_api(rule_input: RuleInput) -> bool:
    readiness = rule_input.observation.readiness
    return readiness is not None and bool(readiness.data_mounts) and not rule_input.hosts


@rule(RuleStage.PLAN, verified_if=_has_mount_info_only_from_api)
def data_outlives_container(rule_input: RuleInput) -> Iterator[Finding]:
    """A node in a container has its data on a volume or a bind mount.

    Upgrading a container recreates it, which deletes its own file system. The rule blocks an upgrade, and warns before
    a restart. It only warns about a deb or rpm inside a container, because that can be upgraded in place. Data on tmpfs
    always blocks.
    """
    readiness = rule_input.observation.readiness
    if (
        readiness is None
        or not rule_input.has_operator_installation
        or rule_input.hosts
        or rule_input.defers_host_checks
    ):
        return  # Shardlift inspects these hosts itself
    for node in rule_input.nodes_to_stop:
        member = rule_input.observation.find_node(node.name)
        if member is not None and node.name in readiness.containers:
            for mount in readiness.data_mounts.get(node.name, ()):
                yield from _check_mount(rule_input, member, mount)


def _check_mount(rule_input: RuleInput, member: ObservedNode, mount: DataMount) -> Iterator[Finding]:
    if mount.file_system in _IN_MEMORY:
        yield blocks(
            member.name,
            reason="the node's data is in memory, and stopping the container deletes it",
            evidence=f"{mount.path} is on {mount.file_system}",
            remedy="take a snapshot, mount a volume at the data path, and restore the snapshot",
        )
    elif mount.mount_point == "/":
        directory = mount.path.removesuffix("/nodes/0")
        container = member.reported_name or member.name if member.is_named_after_container else "CONTAINER"
        yield (blocks if not member.is_package_install and rule_input.kind is TaskKind.UPGRADING else warns)(
            member.name,
            reason="the node's data is inside its container, and recreating the container deletes it",
            evidence=f"{directory} is on the root file system ({mount.file_system})",
            remedy=advise_mount(container, directory, "./data"),
        )


def _is_adopted_container_cluster(rule_input: RuleInput) -> bool:
    readiness = rule_input.observation.readiness
    return readiness is not None and bool(readiness.containers) and bool(rule_input.cluster.id)


@rule(RuleStage.PLAN, mode=RestartMode.ROLLING, verified_if=_is_adopted_container_cluster)
def cluster_stays_reachable(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if Shardlift has only one URL for several nodes in containers.

    Usually only one container publishes its port. Shardlift cannot monitor a rolling task while that node is down.
    """
    readiness = rule_input.observation.readiness
    cluster = rule_input.cluster
    if cluster.id and readiness and readiness.endpoints == 1 < len(cluster.nodes) and readiness.containers:
        yield warns(
            reason="the cluster is unreachable while the node behind its only URL is down",
            evidence=f"Shardlift has one URL for {len(cluster.nodes)} nodes",
            remedy=advise(
                "unless that URL is a load balancer, adopt the cluster again with the URLs of several nodes, or with "
                "`shardlift cluster adopt {} --compose DIRECTORY`",
                cluster.name,
            ),
        )


def _has_compose_hosts(rule_input: RuleInput) -> bool:
    return any(report.installed.kind == "compose" for report in rule_input.hosts.values())


@rule(RuleStage.PLAN | RuleStage.HOSTS, verified_if=_has_compose_hosts)
def compose_project_ready(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--compose`: the files describe what is running, and each container can be recreated without loss.

    `shardlift docs compose#requirements` lists what blocks and what warns.
    """
    yield from dict.fromkeys(finding for host in rule_input.hosts.values() for finding in host.findings)
    if not rule_input.downtime:
        yield from (finding for host in rule_input.hosts.values() for finding in host.rolling_findings)
    published = [name for name, host in rule_input.hosts.items() if host.publishes_port]
    stopping = {node.name for node in rule_input.nodes_to_stop}
    if len(published) == 1 < len(rule_input.hosts) and published[0] in stopping and not rule_input.downtime:
        yield warns(
            published[0],
            reason="clients outside Docker lose access while this node restarts",
            evidence="no other node publishes its HTTP port",
            remedy="let the clients retry, or publish a second node's port and add it to their configuration",
        )
