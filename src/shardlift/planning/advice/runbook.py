"""The runbook: the requests and commands for performing an upgrade manually, in the order that Shardlift uses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from shardlift.model import ALLOCATION_ENABLE, EXCLUDE_ID, EXCLUDE_NAME, REBALANCE, RECOVERIES, NodePlan, Plan
from shardlift.planning.advice.by_hand import before_downtime, instruction, new_source, upgrade_commands
from shardlift.planning.advice.changes import change_settings, each_change
from shardlift.planning.rules.archived_settings import dropped_settings, remove_all_archived
from shardlift.planning.rules.rule_input import RuleInput, put_settings
from shardlift.text.printed import named, request

_RETURNING, _REBUILT = 64, 8
_INDEX_EXCLUDE = "index.routing.allocation.exclude._id"
_GREEN = "GET _cluster/health is green, or yellow only because new replicas are waiting for the next upgraded node"


@dataclass(frozen=True, slots=True)
class Action:
    """One request, command or instruction in a runbook.

    `node`: the node being upgraded; empty before the first node and after the last.
    `where`: `cluster` for a REST request, `you` for a manual step, or else the host or the load balancer.
    `until`: the condition to wait for before the next action, if any.
    `in_words`: whether `command` is a sentence rather than something to copy.
    """

    node: str
    where: str
    command: str
    until: str = ""
    in_words: bool = False

    @property
    def can_be_pasted(self) -> bool:
        """Whether `command` is a REST request or a shell command, rather than a written instruction.

        Shell commands come only from `upgrade_commands` and `before_downtime`.
        """
        return self.where == "cluster" or self.command.startswith("sudo ")


def recoveries_at_once(plan: Plan) -> int | None:
    """Return the number of concurrent shard recoveries per node, or None for the engine's default of two.

    A copy that rejoins with its node only replays a few operations. With two at a time, the next node would wait for
    many rounds, each needing two cluster state updates. A node that was down at planning time may have lost its disk.
    Full copies then share the network, so the limit is lower.
    """
    if not plan.strategy.keeps_data and not any(node.takes_over for node in plan.nodes):
        return None
    return _REBUILT if any(node.repair for node in plan.nodes) else _RETURNING


def runbook(rule_input: RuleInput, plan: Plan) -> tuple[Action, ...]:
    """Build the runbook for a plan that has no spare nodes or zone changes."""
    actions = _actions(rule_input, plan)
    return tuple(_with_archived_removed(actions) if dropped_settings(rule_input) else actions)


def _with_archived_removed(actions: Iterable[Action]) -> Iterator[Action]:
    """Insert a request that removes archived settings before each settings update, and at the end.

    Any update can archive the settings that the target version has removed, which would make the next update fail.
    """
    remove = remove_all_archived()
    for action in actions:
        if action.command.startswith("PUT _cluster/settings"):
            yield Action(action.node, "cluster", remove)
        yield action
    yield Action("", "cluster", remove)


def _actions(rule_input: RuleInput, plan: Plan) -> Iterator[Action]:
    members = (rule_input.seen.members.get(node.name) for node in plan.nodes)
    for source in sorted({new_source(member, rule_input.image) for member in members if member is not None} - {""}):
        yield Action("", "you", f"add {source} to each host that does not have it", in_words=True)
    if plan.downtime:
        yield from _with_downtime(rule_input, plan)
        return
    held: dict[str, str | int] = {REBALANCE: "none"}
    if (at_once := recoveries_at_once(plan)) is not None:
        held[RECOVERIES] = at_once
    for key, value in held.items():
        yield _put(rule_input, "", key, value)
    paused = False
    for node in plan.nodes:
        yield from _upgrade(rule_input, plan, node, paused=paused)
        paused = not node.canary
    if paused:
        yield from _upgrade_modes(rule_input, "", on=False)
    for key in reversed(held):
        yield _restore(rule_input, "", key)


def _with_downtime(rule_input: RuleInput, plan: Plan) -> Iterator[Action]:
    """Yield the actions of a full-cluster restart. Master-eligible nodes stop last and start first."""
    image, members = rule_input.image, rule_input.seen.members
    lines = {node.name: upgrade_commands(members[node.name], image) for node in plan.nodes}
    before = {name: before_downtime(members[name], image) for name, line in lines.items() if line}
    snapshot = "take a snapshot of all indices, because these commands save no rollback data"
    yield Action("", "you", snapshot, "the snapshot has succeeded", in_words=True)
    for name in lines:
        words = f"download {image.reference} and its plugins"
        yield Action("", name, before[name][0] if name in before else words, in_words=name not in before)
    if rule_input.cluster.traffic_hook is not None:
        yield Action("", "load balancer", "remove all nodes", "their active requests have finished", in_words=True)
    yield from _upgrade_modes(rule_input, "", on=True)
    yield Action("", "cluster", put_settings("persistent", ALLOCATION_ENABLE, "primaries"))  # survives the restart
    yield Action("", "cluster", "POST _flush")
    for name in lines:
        stop = before[name][1] if name in before else "stop the node"
        yield Action(name, name, stop, "its process has exited", in_words=name not in before)
    for name, line in reversed(lines.items()):
        until = f"GET _cat/nodes?h=name,version shows all nodes with {image.version}" * (name == plan.nodes[0].name)
        yield Action(name, name, line or instruction(members[name], image, stopped=True), until, in_words=not line)
    was = rule_input.seen.settings.persistent.get(ALLOCATION_ENABLE)
    yield Action("", "cluster", put_settings("persistent", ALLOCATION_ENABLE, was), "GET _cluster/health is not red")
    yield from _upgrade_modes(rule_input, "", on=False)
    if rule_input.cluster.traffic_hook is not None:
        yield Action("", "load balancer", "add all nodes", in_words=True)


def _upgrade_modes(rule_input: RuleInput, name: str, *, on: bool) -> Iterator[Action]:
    for feature in sorted(rule_input.seen.jobs, reverse=not on):
        yield Action(name, "cluster", request("POST _{}/set_upgrade_mode?enabled={}", feature, str(on).lower()))


def _upgrade(rule_input: RuleInput, plan: Plan, node: NodePlan, *, paused: bool) -> Iterator[Action]:
    """Yield the actions that upgrade one node. `paused` means that ML jobs and transforms are already paused."""
    name, image, seen = node.name, rule_input.image, rule_input.seen
    member = seen.members.get(name)
    excluded, empty = "", f"GET _cat/shards lists no copy on {named(name)}"
    if node.canary:  # excluded by name only, as in a task's own evacuation
        excluded = EXCLUDE_NAME
        yield _put(rule_input, name, EXCLUDE_NAME, name, until=empty)
    elif node.drained and member is not None:
        excluded = EXCLUDE_ID
        yield _put(rule_input, name, EXCLUDE_ID, member.id, until=empty)
    elif node.moves_last_copies and member is not None:
        yield from _move_last_copies(rule_input, name, member.id)
    if seen.elected == name:
        yield Action(
            name,
            "cluster",
            # The engine splits names at commas.
            request("POST _cluster/voting_config_exclusions?node_ids={}", member.id)
            if member is not None and "," in name
            else request("POST _cluster/voting_config_exclusions?node_names={}", name),
            "GET _cat/master shows a different node",
        )
        yield Action(name, "cluster", "DELETE _cluster/voting_config_exclusions?wait_for_removal=false")
    if rule_input.cluster.traffic_hook is not None:
        yield Action(name, "load balancer", f"remove {named(name)}", "its active requests have finished", in_words=True)
    if not paused:
        yield from _upgrade_modes(rule_input, name, on=True)
    if plan.strategy.keeps_data:
        yield _put(rule_input, name, ALLOCATION_ENABLE, "primaries")
        yield Action(name, "cluster", "POST _flush")
    line = upgrade_commands(member, image)
    back = f"GET _cat/nodes?h=name,version shows {named(name)} with {image.version}"
    yield Action(name, name, line or instruction(member, image), back, in_words=not line)
    yield from _rejoin(rule_input, plan, node, excluded)


def _rejoin(rule_input: RuleInput, plan: Plan, node: NodePlan, excluded: str) -> Iterator[Action]:
    name = node.name
    if plan.strategy.keeps_data:
        yield _restore(rule_input, name, ALLOCATION_ENABLE, until="" if node.canary else _GREEN)
    if node.moves_last_copies and not node.drained:
        for before, names in _single(rule_input).items():
            yield from (Action(name, "cluster", one) for one in each_change(names, {_INDEX_EXCLUDE: before}))
    if node.canary:
        yield from _upgrade_modes(rule_input, name, on=False)
        yield Action(
            name, "you", f"check that {named(name)} works; it has no shard copies yet", "an operator approves it"
        )
    if excluded:
        yield _restore(rule_input, name, excluded, until=_GREEN)
    if rule_input.cluster.traffic_hook is not None:
        yield Action(name, "load balancer", f"add {named(name)}", in_words=True)


def _move_last_copies(rule_input: RuleInput, name: str, node_id: str) -> Iterator[Action]:
    """Yield the actions that move unreplicated shards off the node.

    They use an allocation filter instead of explicit moves, because the location of the copies at that time is not yet
    known.
    """
    for before, names in _single(rule_input).items():
        until = f"GET _cat/shards lists no copy of these indices on {named(name)}"
        for one in each_change(names, {_INDEX_EXCLUDE: f"{before},{node_id}" if before else node_id}):
            yield Action(name, "cluster", one, until)


def _single(rule_input: RuleInput) -> dict[str | None, list[str]]:
    """Return the indices that have a shard with only one started copy, grouped by the node IDs they already exclude."""
    groups = rule_input.seen.groups
    names = {index for (index, _), copies in groups.items() if sum(copy.serving for copy in copies) == 1}
    found: dict[str | None, list[str]] = {}
    for index in rule_input.seen.indices:
        if index.name in names:
            found.setdefault(index.settings.get(_INDEX_EXCLUDE), []).append(index.name)
    return found


def _put(rule_input: RuleInput, node: str, key: str, value: str | int, *, until: str = "") -> Action:
    return Action(node, "cluster", change_settings(rule_input.seen.settings, {key: value}), until)


def _restore(rule_input: RuleInput, node: str, key: str, *, until: str = "") -> Action:
    layer = "transient" if key in rule_input.seen.settings.transient else "persistent"  # as in `change_settings`
    return Action(node, "cluster", put_settings(layer, key, rule_input.seen.settings.layer(layer).get(key)), until)
