"""Rules about the discovery settings that each node will have at its next start."""

import json
import posixpath
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property

from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Finding, ObservedNode, Severity, TaskKind
from shardlift.model.discovery import BOOTSTRAP, DISCOVERY_TYPE, SEED_SETTINGS, DiscoveryConfig
from shardlift.planning.advice.discovery import advise_seed_hosts, advise_setting
from shardlift.planning.discovery import (
    Reachability,
    describe_seeds,
    fails_bootstrap_check,
    format_address,
    needs_first_election,
    predict_reachability,
)
from shardlift.planning.rules.rule_input import RuleInput, blocks, predicts_failed_start, predicts_harm, warns
from shardlift.planning.rules.scope import RuleStage, rule
from shardlift.planning.start_order import SeedGraph

_NOT_RECOVERIES = frozenset(TaskKind) - {TaskKind.ROLLING_BACK, TaskKind.REJECTING}
_INITIAL_MASTERS = "cluster.initial_master_nodes"
_RUNNING = "these are the running node's settings, and its files may have changed since"


def _is_checked(rule_input: RuleInput) -> bool:
    """Shardlift writes the settings of its own nodes. If the hosts will be queried, the rules wait for that."""
    return rule_input.has_operator_installation and not rule_input.defers_host_checks


@rule(
    RuleStage.PLAN | RuleStage.HOSTS,
    kinds=_NOT_RECOVERIES,
    only_if=_is_checked,
    verified_if=lambda rule_input: bool(rule_input.discovery),
    ignorable="missing or unreachable seed hosts of a node, or a changed `path.data`",
)
def node_finds_cluster(rule_input: RuleInput) -> Iterator[Finding]:
    """On an adopted cluster: the discovery settings let each node start again and rejoin.

    A node needs the address of another master-eligible node. Elasticsearch's enrollment gives none to the first node.
    With host access, the rule reads the settings file, `unicast_hosts.txt`, `-E` options and the environment, so it
    passes as soon as you have fixed a file. It also blocks if `cluster.name` or `path.data` was changed, and warns if
    `node.name` was. Host names and discovery plugins are assumed to work.

    With `--downtime`, a master-eligible node needs no seed hosts if the others list it. The rule then warns, and the
    task starts that node first. It blocks only if no start order can work.

    The rule only warns without host access, or if a script could change the settings. It ignores nodes that are already
    down.
    """
    check = _DiscoveryCheck(rule_input)
    alike = defaultdict[Finding, list[str]](list)
    for node in check.stopping:
        for finding in check.iter_findings(node):
            alike[finding].append(node.name)
    for finding, names in alike.items():
        yield replace(finding, subject=format_names(names))


@rule(RuleStage.PLAN)
def bootstrap_over(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns if a node of an adopted cluster still has `cluster.initial_master_nodes` or its OpenSearch equivalent.

    If that node ever starts with an empty data directory, it can form a separate cluster. If it is the node's only
    discovery setting, set `discovery.seed_hosts` first, or the node may not start again. The edit does not require a
    restart. Without host access, Shardlift sees only the running node's settings, so it warns until the node restarts.
    """
    if not _is_checked(rule_input):
        return
    check = _DiscoveryCheck(rule_input)
    # The engine rejects a duplicate setting, so only one finding may print the line to add.
    advised = {node.name for node in check.stopping if node.name in check.configs and check.check_discovery(node)}
    alike = defaultdict[tuple[str, str], list[str]](list)
    for name, config in sorted(check.configs.items()):
        for key in filter(config.get_list, sorted(BOOTSTRAP)):
            if SEED_SETTINGS & config.settings.keys() or config.settings.get(DISCOVERY_TYPE) == "single-node":
                remedy = f"remove {key} in {config.location}; it is only needed to bootstrap a new cluster"
            else:
                remedy = advise(
                    "first {}. Only then remove {}, because a node without any discovery setting may not start",
                    "add the seed hosts from the finding node_finds_cluster"
                    if name in advised
                    else check.advise_seeds(config),
                    key,
                )
            alike[key, remedy].append(name)
    for (key, remedy), names in alike.items():
        yield warns(
            format_names(names),
            reason=f"{key} is still set",
            evidence="a node that loses its data directory would form a separate cluster",
            remedy=remedy,
        )


def list_first_nodes(rule_input: RuleInput) -> tuple[str, ...]:
    """Return the nodes that a full-cluster restart must start before the others."""
    return _DiscoveryCheck(rule_input).first_nodes if _is_checked(rule_input) else ()


def check_first_election(rule_input: RuleInput, *, can_roll: bool) -> Iterator[Finding]:
    """Yield a finding if an adopted cluster would elect no master after a full-cluster restart from Elasticsearch 6."""
    master = rule_input.observation.find_node(rule_input.observation.elected_master or "")
    target = rule_input.image
    is_upgrade = rule_input.kind is TaskKind.UPGRADING
    if not (is_upgrade and _is_checked(rule_input) and master and needs_first_election(master, target)):
        return
    config = _DiscoveryCheck(rule_input).configs.get(master.name)
    if config is None:
        config = DiscoveryConfig({}, f"{master.engine}.yml", uncertainty="the node's settings are unknown")
    elif config.settings.get(DISCOVERY_TYPE) == "single-node":
        return
    elif config.get_list(_INITIAL_MASTERS):
        yield warns(
            reason=f"a rollback would fail, because Elasticsearch 6 does not start with {_INITIAL_MASTERS}",
            evidence=f"it is set for {master.name}",
            remedy=advise("remove it, and {}", _advise_first_election(rule_input, config, can_roll=can_roll)),
        )
        return
    elif SEED_SETTINGS.isdisjoint(config.settings) and not fails_bootstrap_check(
        config, master, target.engine, target.version
    ):
        return  # nodes on loopback without any discovery setting bootstrap automatically
    evidence = f"the new version needs {_INITIAL_MASTERS} for its first election, but Elasticsearch 6 rejects it"
    report = warns if config.uncertainty else blocks
    yield report(
        reason="the cluster would not elect a master after the upgrade",
        evidence="; ".join(filter(None, (evidence, config.uncertainty))),
        remedy=_advise_first_election(rule_input, config, can_roll=can_roll),
    )


def _advise_first_election(rule_input: RuleInput, config: DiscoveryConfig, *, can_roll: bool) -> str:
    nodes = rule_input.observation.nodes
    if len(nodes) == 1:
        return advise_setting(config, DISCOVERY_TYPE, "single-node")
    masters = ",".join(node.name for node in nodes if node.is_master_eligible)
    return advise(
        "{}upgrade with --by-hand, and edit each master-eligible node when prompted to upgrade it: {}. "
        "Remove the line after the upgrade",
        "omit --downtime; or " if can_roll else "",
        advise_setting(DiscoveryConfig({}, config.location), _INITIAL_MASTERS, json.dumps(masters)),
    )


class _DiscoveryCheck:
    """The checks of one cluster. A node whose host was not read is judged by the settings that it runs with."""

    def __init__(self, rule_input: RuleInput) -> None:
        observation = rule_input.observation
        readiness = observation.readiness
        self._input = rule_input
        self._containers = readiness.containers if readiness else frozenset()
        self._masters = [node for node in observation.nodes if node.is_master_eligible]
        self._addresses = {node.address for node in observation.nodes}
        self._running = {
            host.node: DiscoveryConfig(host.settings, self._locate_settings(host.node), uncertainty=_RUNNING)
            for host in (readiness.hosts if readiness else ())
            if readiness and host.settings and host.node not in readiness.unknown_settings
        }
        readable = {name: config for name, config in rule_input.discovery.items() if not config.read_error}
        self.configs = self._running | readable
        self.stopping = [member for node in rule_input.nodes_to_stop if (member := observation.find_node(node.name))]

    @cached_property
    def _graph(self) -> SeedGraph:
        addresses = {node.name: node.address for node in self._input.observation.nodes}
        return SeedGraph(addresses, [node.name for node in self._masters], self._list_voters(), self.configs)

    @cached_property
    def first_nodes(self) -> tuple[str, ...]:
        return self._graph.list_first_nodes()

    def _list_voters(self) -> set[str]:
        """Return the names of the voting nodes. A voter that has left the cluster is listed by its ID."""
        voting = self._input.observation.voting
        names = {master.id: master.name for master in self._masters}
        return {names.get(node_id, node_id) for node_id in (voting and voting.config_ids) or names}

    def _locate_settings(self, name: str) -> str:
        if name in self._containers:
            return "the container's environment or configuration file"
        return f"{self._input.cluster.engine}.yml"

    def advise_seeds(self, config: DiscoveryConfig) -> str:
        return advise_seed_hosts(config, self._masters, self._containers, self._input.discovery)

    def iter_findings(self, node: ObservedNode) -> Iterator[Finding]:
        """Yield the node's findings, without a subject."""
        host = self._input.hosts.get(node.name)
        on_host = self._input.discovery.get(node.name)
        if on_host and on_host.read_error:
            yield warns(
                reason="Shardlift cannot read the node's discovery settings",
                evidence=on_host.read_error,
                remedy="fix the cause and check again",
            )
        if node.name not in self.configs:
            return
        is_scripted = host is not None and host.has_operator_script
        uncertainty = "your script may change the settings" if is_scripted else self.configs[node.name].uncertainty
        for finding in filter(None, (self.check_discovery(node), *self._check_identity(node))):
            if uncertainty:
                yield replace(finding, severity=Severity.WARN, evidence=f"{finding.evidence}; {uncertainty}")
            else:
                yield finding

    def check_discovery(self, node: ObservedNode) -> Finding | None:
        config = self.configs[node.name]
        if config.settings.get(DISCOVERY_TYPE) == "single-node":
            return self._check_single_node(config)
        release = self._input.image if self._input.kind is TaskKind.UPGRADING else node
        if fails_bootstrap_check(config, node, release.engine, release.version):
            return predicts_failed_start(
                reason="the node would not start again, because it has no discovery setting",
                evidence="the engine requires one unless its transport address is on loopback",
                remedy=self.advise_seeds(config),
            )
        if self._input.downtime and node.is_master_eligible and len(self._masters) > 1:
            return self._check_start_order(node, config)
        return self._check_seeds(node, config)

    def _check_single_node(self, config: DiscoveryConfig) -> Finding | None:
        evidence = f"{DISCOVERY_TYPE} is single-node"
        if len(self._addresses) > 1:
            remedy = advise("remove {}, and {}", DISCOVERY_TYPE, self.advise_seeds(config))
            return blocks(reason="the node would not rejoin the other nodes", evidence=evidence, remedy=remedy)
        if keys := " and ".join(sorted(BOOTSTRAP & config.settings.keys())):
            return blocks(
                reason="the node would not start again, because its discovery settings conflict",
                evidence=f"{evidence}, which forbids {keys}",
                remedy=f"remove {keys} in {config.location}",
            )
        return None

    def _check_seeds(self, node: ObservedNode, config: DiscoveryConfig) -> Finding | None:
        others = [master for master in self._masters if master is not node]
        reachability = self._predict_reachability(node, others)
        if not others or reachability is Reachability.LIKELY:
            return None
        if node.is_master_eligible and not self._can_elect_without(node):
            return None  # nodes without a master search for the masters that they knew
        report, outcome = (
            (predicts_failed_start, "would") if reachability is Reachability.IMPOSSIBLE else (warns, "may")
        )
        reason = f"the node {outcome} not find its cluster after a restart"
        return report(reason=reason, evidence=describe_seeds(config), remedy=self.advise_seeds(config))

    def _check_start_order(self, node: ObservedNode, config: DiscoveryConfig) -> Finding | None:
        """Check a master-eligible node for a full-cluster restart, after which all nodes know only their seed hosts."""
        is_isolated = self._graph.is_isolated(node.name)
        if not (is_isolated or self._graph.may_miss_election(node.name)):
            return None
        found = sorted(self._graph.find_reachable_masters(node.name) - {node.name})
        seeds = f"its seed hosts lead only to {format_names(found)}" if found else describe_seeds(config)
        remedy = self.advise_seeds(config)
        if is_isolated:
            report = warns if any(other.uncertainty for other in self.configs.values()) else blocks
            return report(
                reason="the node would not find its cluster after a restart",
                evidence=f"{seeds}; in any start order, no node that can elect a master would contact it",
                remedy=remedy,
            )
        if node.name in self.first_nodes:
            return warns(
                reason="the node must start before the others, which extends the downtime",
                evidence=f"{seeds}; the other nodes stop searching for it once they have elected a master",
                remedy=remedy,
            )
        return warns(reason="the node may not find its cluster after a restart", evidence=seeds, remedy=remedy)

    def _predict_reachability(self, node: ObservedNode, targets: list[ObservedNode]) -> Reachability:
        new_host = self._input.new_hosts.get(node.name)
        address = format_address(new_host.address, "") if new_host else node.address
        wanted = [target.address for target in targets]
        return predict_reachability(self.configs[node.name], node.name, address, wanted, self._addresses)

    def _can_elect_without(self, node: ObservedNode) -> bool:
        voters = self._list_voters()
        return 2 * len(voters - {node.name}) > len(voters)

    def _check_identity(self, node: ObservedNode) -> Iterator[Finding]:
        """Check the settings that the rehearsal overrides. A full-cluster restart can rename the whole cluster."""
        config = self.configs[node.name]
        running = self._running.get(node.name)
        if running is None or running is config:
            return
        master = (
            self.configs.get(self._input.observation.elected_master or "", running) if self._input.downtime else running
        )
        name, expected = (source.settings.get("cluster.name", str(node.engine)) for source in (config, master))
        if name != expected and "$" not in name + expected:
            yield blocks(
                reason="the node would not rejoin, because it would have a different cluster name",
                evidence=f"cluster.name would be {name} instead of {expected}",
                remedy=advise_setting(config, "cluster.name", json.dumps(expected)),
            )
        for key, consequence in (("node.name", "under a different name"), ("path.data", "without its data")):
            new, old = (",".join(map(posixpath.normpath, source.get_list(key) or ())) for source in (config, running))
            is_comparable = new and old and "$" not in new and (key == "node.name" or new.startswith("/"))
            if is_comparable and new != old:
                yield (predicts_harm if key == "path.data" and not config.uncertainty else warns)(
                    reason=f"the node may rejoin {consequence}, because {key} has changed since it started",
                    evidence=f"it would be {new} instead of {old}",
                    remedy=advise_setting(config, key, json.dumps(old)),
                )
