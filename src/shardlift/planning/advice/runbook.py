"""The runbook: the requests and commands for performing an upgrade manually, in the order that Shardlift uses."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import ALLOCATION_ENABLE, EXCLUDE_ID, EXCLUDE_NAME, REBALANCE, RECOVERIES, NodePlan, Plan
from shardlift.planning.advice.manual_upgrade import (
    build_download_and_stop_commands,
    build_upgrade_command,
    describe_manual_upgrade,
    describe_required_repository,
)
from shardlift.planning.advice.remedy_requests import (
    format_settings_update,
    format_snapshot_request,
    iter_index_updates,
)
from shardlift.planning.rules.archived_settings import find_dropped_settings, format_archived_settings_removal
from shardlift.planning.rules.rule_input import RuleInput, format_cluster_setting_request

_REJOIN_RECOVERIES = 64
_REBUILD_RECOVERIES = 8
_INDEX_EXCLUDE = "index.routing.allocation.exclude._id"
_LISTENING = "the node responds over HTTP, even with an error"
_GREEN = "GET _cluster/health is green, or yellow only because new replicas are waiting for the next upgraded node"


@dataclass(frozen=True, slots=True)
class RunbookAction:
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

        Shell commands come only from `build_upgrade_command` and `build_download_and_stop_commands`.
        """
        return self.where == "cluster" or self.command.startswith("sudo ")


def choose_recovery_concurrency(plan: Plan) -> int | None:
    """Return the limit on concurrent shard recoveries per node, or None for the engine's default of two.

    The limit is raised if nodes rejoin with their data, because each shard copy then only replays a few operations.
    With the default, the next node would wait for many rounds of recoveries, each needing two cluster state updates.

    The increase is smaller if a node was down at planning time. That node may have lost its disk, so its shards may
    have to be copied in full and compete for network bandwidth.
    """
    if not plan.strategy.keeps_data and not any(node.takes_over for node in plan.nodes):
        return None
    return _REBUILD_RECOVERIES if any(node.repair for node in plan.nodes) else _REJOIN_RECOVERIES


def build_runbook(rule_input: RuleInput, plan: Plan) -> tuple[RunbookAction, ...]:
    """Build the runbook for a plan that has no spare nodes or zone changes."""
    actions = _iter_plan_actions(rule_input, plan)
    return tuple(_insert_archived_settings_cleanup(actions) if find_dropped_settings(rule_input) else actions)


def _insert_archived_settings_cleanup(actions: Iterable[RunbookAction]) -> Iterator[RunbookAction]:
    """Yield the actions, adding requests that remove archived cluster settings.

    A request is added before each settings update and at the end. Any update can archive the settings that the target
    version has removed, and archived settings would make the next update fail.
    """
    remove = format_archived_settings_removal()
    for action in actions:
        if action.command.startswith("PUT _cluster/settings"):
            yield RunbookAction(action.node, "cluster", remove)
        yield action
    yield RunbookAction("", "cluster", remove)


def _iter_plan_actions(rule_input: RuleInput, plan: Plan) -> Iterator[RunbookAction]:
    members = (rule_input.observation.members.get(node.name) for node in plan.nodes)
    for source in sorted(
        {describe_required_repository(member, rule_input.image) for member in members if member is not None} - {""}
    ):
        yield RunbookAction("", "you", f"add {source} to each host that does not have it", in_words=True)
    if plan.snapshot is not None:
        yield _build_snapshot_action(rule_input, plan.snapshot.repository)
    if plan.downtime:
        yield from _iter_full_restart_actions(rule_input, plan)
        return
    overrides: dict[str, str | int] = {REBALANCE: "none"}
    if (concurrency := choose_recovery_concurrency(plan)) is not None:
        overrides[RECOVERIES] = concurrency
    for key, value in overrides.items():
        yield _build_setting_action(rule_input, "", key, value)
    paused = False
    for node in plan.nodes:
        yield from _iter_node_actions(rule_input, plan, node, paused=paused)
        paused = not node.canary
    if paused:
        yield from _iter_upgrade_mode_actions(rule_input, "", enabled=False)
    for key in reversed(overrides):
        yield _build_restore_action(rule_input, "", key)


def _build_snapshot_action(rule_input: RuleInput, repository: str, suffix: str = "") -> RunbookAction:
    observation = rule_input.observation
    if repository not in {registered.name for registered in observation.repositories}:
        creation = advise("run `shardlift snapshot create {}`", rule_input.cluster.name)
        return RunbookAction("", "you", creation, "the snapshot has succeeded", in_words=True)
    name = f"before-{observation.at:%Y%m%d-%H%M%S}{suffix}"
    until = f"{request('GET _snapshot/{}/{}', repository, name)} shows SUCCESS"
    return RunbookAction("", "cluster", format_snapshot_request(observation, repository, name), until)


def _iter_full_restart_actions(rule_input: RuleInput, plan: Plan) -> Iterator[RunbookAction]:
    """Yield the actions of a full-cluster restart. Master-eligible nodes stop last and start first."""
    image = rule_input.image
    members = rule_input.observation.members
    lines = {node.name: build_upgrade_command(members[node.name], image) for node in plan.nodes}
    before = {name: build_download_and_stop_commands(members[name], image) for name, line in lines.items() if line}
    for name in lines:
        sentence = f"download {image.reference} and its plugins"
        yield RunbookAction("", name, before[name][0] if name in before else sentence, in_words=name not in before)
    if rule_input.cluster.traffic_hook is not None:
        yield RunbookAction(
            "", "load balancer", "remove all nodes", "their active requests have finished", in_words=True
        )
    yield from _iter_upgrade_mode_actions(rule_input, "", enabled=True)
    yield RunbookAction(
        "", "cluster", format_cluster_setting_request("persistent", ALLOCATION_ENABLE, "primaries")
    )  # survives the restart
    yield RunbookAction("", "cluster", "POST _flush")
    for name in lines:
        stop = before[name][1] if name in before else "stop the node"
        yield RunbookAction(name, name, stop, "its process has exited", in_words=name not in before)
    first = plan.starts_first or ()
    starts = [*first, *(name for name in reversed(lines) if name not in first)]
    for name in starts:
        line = lines[name]
        until = _LISTENING if name in first else ""
        if name == starts[-1]:
            until = f"GET _cat/nodes?h=name,version shows all nodes with {image.version}"
        yield RunbookAction(
            name, name, line or describe_manual_upgrade(members[name], image, stopped=True), until, in_words=not line
        )
    previous = rule_input.observation.settings.persistent.get(ALLOCATION_ENABLE)
    yield RunbookAction(
        "",
        "cluster",
        format_cluster_setting_request("persistent", ALLOCATION_ENABLE, previous),
        "GET _cluster/health is not red",
    )
    yield from _iter_upgrade_mode_actions(rule_input, "", enabled=False)
    if rule_input.cluster.traffic_hook is not None:
        yield RunbookAction("", "load balancer", "add all nodes", in_words=True)


def _iter_upgrade_mode_actions(rule_input: RuleInput, name: str, *, enabled: bool) -> Iterator[RunbookAction]:
    for feature in sorted(rule_input.observation.active_features, reverse=not enabled):
        yield RunbookAction(
            name, "cluster", request("POST _{}/set_upgrade_mode?enabled={}", feature, str(enabled).lower())
        )


def _iter_node_actions(rule_input: RuleInput, plan: Plan, node: NodePlan, *, paused: bool) -> Iterator[RunbookAction]:
    """Yield the actions that upgrade one node. `paused` means that ML jobs and transforms are already paused."""
    name = node.name
    image = rule_input.image
    observation = rule_input.observation
    member = observation.members.get(name)
    excluded = ""
    empty = f"GET _cat/shards lists no copy on {quote_name(name)}"
    if node.canary:  # excluded by name only, as in a task's own evacuation
        excluded = EXCLUDE_NAME
        yield _build_setting_action(rule_input, name, EXCLUDE_NAME, name, until=empty)
    elif node.drained and member is not None:
        excluded = EXCLUDE_ID
        yield _build_setting_action(rule_input, name, EXCLUDE_ID, member.id, until=empty)
    elif node.moves_last_copies and member is not None:
        yield from _iter_last_copy_actions(rule_input, name, member.id)
    if observation.elected_master == name:
        yield RunbookAction(
            name,
            "cluster",
            # The engine splits names at commas.
            request("POST _cluster/voting_config_exclusions?node_ids={}", member.id)
            if member is not None and "," in name
            else request("POST _cluster/voting_config_exclusions?node_names={}", name),
            "GET _cat/master shows a different node",
        )
        yield RunbookAction(name, "cluster", "DELETE _cluster/voting_config_exclusions?wait_for_removal=false")
    if rule_input.cluster.traffic_hook is not None:
        yield RunbookAction(
            name, "load balancer", f"remove {quote_name(name)}", "its active requests have finished", in_words=True
        )
    if not paused:
        yield from _iter_upgrade_mode_actions(rule_input, name, enabled=True)
    if plan.strategy.keeps_data:
        yield _build_setting_action(rule_input, name, ALLOCATION_ENABLE, "primaries")
        yield RunbookAction(name, "cluster", "POST _flush")
    line = build_upgrade_command(member, image)
    rejoin_check = f"GET _cat/nodes?h=name,version shows {quote_name(name)} with {image.version}"
    yield RunbookAction(name, name, line or describe_manual_upgrade(member, image), rejoin_check, in_words=not line)
    yield from _iter_rejoin_actions(rule_input, plan, node, excluded)


def _iter_rejoin_actions(rule_input: RuleInput, plan: Plan, node: NodePlan, excluded: str) -> Iterator[RunbookAction]:
    name = node.name
    if plan.strategy.keeps_data:
        yield _build_restore_action(rule_input, name, ALLOCATION_ENABLE, until="" if node.canary else _GREEN)
    if node.moves_last_copies and not node.drained:
        for before, names in _group_unreplicated_indices(rule_input).items():
            yield from (
                RunbookAction(name, "cluster", update) for update in iter_index_updates(names, {_INDEX_EXCLUDE: before})
            )
    if node.canary:
        yield from _iter_upgrade_mode_actions(rule_input, name, enabled=False)
        yield RunbookAction(
            name, "you", f"check that {quote_name(name)} works; it has no shard copies yet", "an operator approves it"
        )
        if plan.snapshot is not None:  # the wait can take days, and this one copies only the changes
            yield _build_snapshot_action(rule_input, plan.snapshot.repository, "-approved")
    if excluded:
        yield _build_restore_action(rule_input, name, excluded, until=_GREEN)
    if rule_input.cluster.traffic_hook is not None:
        yield RunbookAction(name, "load balancer", f"add {quote_name(name)}", in_words=True)


def _iter_last_copy_actions(rule_input: RuleInput, name: str, node_id: str) -> Iterator[RunbookAction]:
    """Yield the actions that move unreplicated shards off the node.

    They use an allocation filter instead of explicit moves, because the location of the copies at that time is not yet
    known.
    """
    for before, names in _group_unreplicated_indices(rule_input).items():
        until = f"GET _cat/shards lists no copy of these indices on {quote_name(name)}"
        for update in iter_index_updates(names, {_INDEX_EXCLUDE: f"{before},{node_id}" if before else node_id}):
            yield RunbookAction(name, "cluster", update, until)


def _group_unreplicated_indices(rule_input: RuleInput) -> dict[str | None, list[str]]:
    """Return the indices that have a shard with only one started copy.

    They are grouped by the current value of their allocation filter that excludes node IDs.
    """
    groups = rule_input.observation.groups
    names = {index for (index, _), copies in groups.items() if sum(copy.is_serving for copy in copies) == 1}
    by_value: dict[str | None, list[str]] = {}
    for index in rule_input.observation.indices:
        if index.name in names:
            by_value.setdefault(index.settings.get(_INDEX_EXCLUDE), []).append(index.name)
    return by_value


def _build_setting_action(
    rule_input: RuleInput, node: str, key: str, value: str | int, *, until: str = ""
) -> RunbookAction:
    return RunbookAction(node, "cluster", format_settings_update(rule_input.observation.settings, {key: value}), until)


def _build_restore_action(rule_input: RuleInput, node: str, key: str, *, until: str = "") -> RunbookAction:
    layer = (
        "transient" if key in rule_input.observation.settings.transient else "persistent"
    )  # as in `format_settings_update`
    return RunbookAction(
        node,
        "cluster",
        format_cluster_setting_request(layer, key, rule_input.observation.settings.get_layer(layer).get(key)),
        until,
    )
