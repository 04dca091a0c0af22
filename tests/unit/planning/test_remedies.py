"""Tests that remedies match the task type and warn before any destructive action."""

import math
import re
from dataclasses import replace
from urllib.parse import unquote

import pytest
import typer

from shardlift.cli.commands import moves
from shardlift.cli.display.findings import split_copyable_parts
from shardlift.model import ClusterSettings, EngineKind, Finding, Severity, Strategy, TaskKind, Version
from shardlift.planning.advice.remedies import suggest_allocation_remedy
from shardlift.planning.advice.remedy_requests import iter_index_updates
from shardlift.planning.advice.system_indices import describe_system_index_rebuild
from shardlift.planning.plan.dry_run import plan_and_forecast
from shardlift.planning.rules.registry import check_node
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    AWARENESS,
    CLUSTER,
    NAMES,
    OLD,
    make_elasticsearch_9_input,
    make_input_with_roles,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
)
from tests.support.planning.rule_cases import BLOCKS, BLOCKS_ORDER, WARNS
from tests.support.remedies.remedy_parser import RemedyOption, RestRequest, extract_shell_commands, parse_remedy_options

TASKS: dict[str, tuple[str, dict[str, object]]] = {
    "restart": ("restart", {"kind": TaskKind.REBOOTING, "strategy": Strategy.IN_PLACE}),
    "replace": ("replace", {"kind": TaskKind.REPLACING, "strategy": Strategy.DRAIN}),
    "unsaved": ("replace", {"kind": TaskKind.REPLACING, "strategy": Strategy.IN_PLACE, "discards_data": True}),
    "migrate": ("migrate", {"kind": TaskKind.AZ_MIGRATION, "strategy": Strategy.DRAIN}),
}
DECIDERS = (
    "enable", "closed_index", "filter", "shards_limit", "data_tier", "awareness",
    "disk_threshold", "node_version", "same_shard", "no_node",
)  # fmt: skip
ONE_NODE = make_rule_input(
    cluster=replace(CLUSTER, nodes=CLUSTER.nodes[:1]), nodes=(make_observed_node(NAMES[0]),), shards=()
)
PROBLEM_INPUTS = (*BLOCKS.values(), *WARNS.values(), *(inputs for inputs, _ in BLOCKS_ORDER.values()), ONE_NODE)
MOUNTED = {"index.store.type": "snapshot", "index.store.snapshot.partial": "true"}


def adapt_input_to_task(inputs: RuleInput, task: str) -> RuleInput:
    """Return the rule input for a task of the given type that covers all nodes and keeps their version."""
    first = inputs.observation.nodes[0]
    image = replace(OLD, engine=first.engine, version=first.version)
    chosen = frozenset(node.name for node in inputs.cluster.nodes)
    overrides = {
        "image": image,
        "selected_nodes": chosen,
        "max_nodes_down": 1,
        "canary": inputs.canary and task == "restart",
        "downtime": inputs.downtime and task == "restart",
        "discards_data": False,
    }
    return replace(inputs, **(overrides | TASKS[task][1]))  # type: ignore[arg-type]


def get_command_options(command: str) -> set[str]:
    app = typer.Typer()
    app.command()(getattr(moves, command))
    return {name for param in typer.main.get_command(app).params for name in param.opts}


def format_finding(finding: Finding) -> str:
    return f"{finding.reason}; {finding.remedy}"


@pytest.mark.parametrize("task", TASKS)
def test_restart_and_move_findings_do_not_mention_upgrades(task: str) -> None:
    texts = {
        format_finding(finding)
        for problem in PROBLEM_INPUTS
        for finding in plan_and_forecast(adapt_input_to_task(problem, task))[2]
    }
    texts |= {
        suggest_allocation_remedy(adapt_input_to_task(make_rule_input(), task), "books", decider)
        for decider in DECIDERS
    }
    # Ignore commands in backticks, which have their own options.
    texts = {re.sub("`[^`]*`", "", text) for text in texts}
    assert {text for text in texts if re.search("upgrad|strateg|batch", text)} == set()
    assert {name for text in texts for name in re.findall(r"--[a-z-]+", text)} <= get_command_options(TASKS[task][0])


@pytest.mark.slow
def test_finding_lists_all_commands_from_its_remedy() -> None:
    findings = [finding for problem in PROBLEM_INPUTS for finding in plan_and_forecast(problem)[2]]
    findings += [
        finding
        for task in TASKS
        for problem in PROBLEM_INPUTS
        for finding in plan_and_forecast(adapt_input_to_task(problem, task))[2]
    ]
    in_text = {
        finding: {part for part, to_copy in split_copyable_parts(finding.remedy) if to_copy} for finding in findings
    }
    assert sum(map(bool, in_text.values())) >= 20
    assert [finding for finding, expected in in_text.items() if set(finding.as_dict()["commands"]) != expected] == []


def test_remedies_for_running_task_do_not_suggest_strategy() -> None:
    running = [replace(problem, node=node) for problem in PROBLEM_INPUTS for node in problem.cluster.nodes]
    texts = {format_finding(finding) for inputs in running for finding in check_node(inputs)}
    texts |= {suggest_allocation_remedy(running[0], "books", decider) for decider in DECIDERS}
    assert {text for text in texts if "strateg" in text} == set()


def test_upgrade_suggests_in_place_if_copies_do_not_fit() -> None:
    shards = tuple(make_shard_copy(name, primary=name == NAMES[0]) for name in NAMES)
    (finding,) = plan_and_forecast(make_rule_input(indices=(make_observed_index(replicas=2),), shards=shards))[2]
    assert (finding.rule, Strategy.IN_PLACE in finding.remedy) == ("copies_fit", True)


@pytest.mark.parametrize("task", ["replace", "migrate"])
def test_auto_expanded_index_does_not_block_node_move(task: str) -> None:
    inputs = make_rule_input(
        nodes=tuple(
            make_observed_node(name, attributes={"zone": zone}) for name, zone in zip(NAMES, "aab", strict=True)
        ),
        settings=ClusterSettings(defaults={AWARENESS + "attributes": "zone"}),
        indices=(make_observed_index(replicas=2, settings={"index.auto_expand_replicas": "0-all"}),),
        shards=tuple(make_shard_copy(name, primary=name == NAMES[0]) for name in NAMES),
    )
    assert plan_and_forecast(adapt_input_to_task(inputs, task))[2] == ()


@pytest.mark.parametrize(
    ("role", "settings"), [("data_frozen", MOUNTED), ("search", {"index.store.type": "remote_snapshot"})]
)
def test_searchable_snapshot_index_moves_within_tier_or_blocks_restart(
    role: str, settings: dict[str, str], wording
) -> None:
    def make_restart_input(*roles: str) -> RuleInput:
        mounted = {
            "indices": (make_observed_index(replicas=0, settings=settings),),
            "shards": (make_shard_copy(NAMES[1], primary=True),),
        }
        return replace(
            adapt_input_to_task(make_input_with_roles(*roles, **mounted), "restart"),
            selected_nodes=frozenset({NAMES[1]}),
        )

    plan, forecast, _ = plan_and_forecast(make_restart_input("data+master", role, role))
    assert plan is not None
    assert forecast is not None
    assert [target.node for target in forecast.nodes[0].targets] == [NAMES[2]]
    findings = plan_and_forecast(make_restart_input("data+master", role, "data"))[2]
    (finding,) = (candidate for candidate in findings if candidate.severity is Severity.BLOCK)
    assert finding.remedy == wording


def test_file_cache_of_search_node_does_not_count_as_used_disk() -> None:
    mounted = make_observed_index(replicas=0, settings={"index.store.type": "remote_snapshot"})
    inputs = make_input_with_roles(
        "data+master", "search", "search", indices=(mounted,), shards=(make_shard_copy(NAMES[1], primary=True),)
    )
    first, *others = inputs.observation.nodes
    nodes = (first, *(replace(node, disk_available_bytes=0) for node in others))
    inputs = adapt_input_to_task(replace(inputs, observation=replace(inputs.observation, nodes=nodes)), "restart")
    assert plan_and_forecast(replace(inputs, selected_nodes=frozenset({NAMES[1]})))[0] is not None


def is_destructive(option: RemedyOption, inputs: RuleInput) -> bool:
    """Return whether a remedy option deletes an index or reduces a shard below its number of started copies."""
    for method, path, body in option.requests:
        names = unquote(path.split("/")[1]).split(",")
        if method == "DELETE" and (not path.startswith("/_") or path.startswith("/_dangling")):
            return True
        started = [
            sum(copy.is_serving for copy in group)
            for key, group in inputs.observation.groups.items()
            if key[0] in names
        ]
        if (body or {}).get("index.number_of_replicas", math.inf) + 1 < max(started, default=0):
            return True
    return False


@pytest.mark.slow
def test_destructive_remedy_option_has_warning_and_comes_last() -> None:
    everywhere = tuple(make_shard_copy(name, primary=name == NAMES[0]) for name in NAMES)
    problems = (*PROBLEM_INPUTS, make_rule_input(indices=(make_observed_index(replicas=2),), shards=everywhere))
    offered = [(finding.remedy, inputs) for inputs in problems for finding in plan_and_forecast(inputs)[2]]
    offered += [
        (suggest_allocation_remedy(inputs, "books", decider), inputs) for inputs in problems for decider in DECIDERS
    ]
    assert any(is_destructive(option, inputs) for text, inputs in offered for option in parse_remedy_options(text))
    for text, inputs in offered:
        *first, last = parse_remedy_options(text)
        assert not any(option.has_deletion_warning or is_destructive(option, inputs) for option in first), text
        assert last.has_deletion_warning or not is_destructive(last, inputs), text


def get_remedy_write_requests(rule: str, inputs: RuleInput) -> list[RestRequest]:
    finding = next(candidate for candidate in plan_and_forecast(inputs)[2] if candidate.rule == rule)
    return [
        request for option in parse_remedy_options(finding.remedy) for request in option.requests if request[0] != "GET"
    ]


@pytest.mark.parametrize(
    ("reason", "offered"),
    [("REPLICA_ADDED", [("PUT", "/books/_settings", {"index.number_of_replicas": 2})]), ("NODE_LEFT", [])],
)
def test_remedy_lowers_replica_count_unless_replica_is_unassigned_because_node_left(
    reason: str, offered: list[RestRequest]
) -> None:
    waiting = replace(make_shard_copy(None, primary=False), unassigned_reason=reason)
    shards = (*(make_shard_copy(name, primary=name == NAMES[0]) for name in NAMES), waiting)
    assert (
        get_remedy_write_requests(
            "cluster_healthy", make_rule_input(indices=(make_observed_index(replicas=3),), shards=shards)
        )
        == offered
    )


def test_last_copy_remedy_does_not_lower_replica_count() -> None:
    shards = (
        make_shard_copy(NAMES[0], primary=True),
        make_shard_copy(None, primary=False),
        make_shard_copy(None, primary=False),
    )
    inputs = make_rule_input(Strategy.IN_PLACE, indices=(make_observed_index(replicas=2),), shards=shards)
    assert get_remedy_write_requests("last_started_copy", inputs) == []


@pytest.mark.parametrize(("name", "marked"), [(".security-7", True), (".security-6", False), (".kibana_7_001", True)])
def test_remedy_for_old_system_index_uses_migration_api(name: str, marked: bool) -> None:
    old = replace(
        make_observed_index(name, created_on=Version(7, 17, 0)), created_by=EngineKind.ELASTICSEARCH, system=marked
    )
    inputs = make_elasticsearch_9_input()
    inputs = replace(inputs, observation=replace(inputs.observation, indices=(old,), shards=()))
    assert get_remedy_write_requests("index_compatible", inputs) == [("POST", "/_migration/system_features", None)]


def test_remedy_backs_up_security_index_before_deleting_it() -> None:
    inputs = make_rule_input(
        indices=(make_observed_index(".opendistro_security", created_on=Version(1, 3, 20)),), shards=()
    )
    (finding,) = plan_and_forecast(inputs)[2]
    assert [line.split()[-1] for line in finding.commands] == ["--system-indices"]
    nodes = tuple(replace(node, version=Version(1, 3, 20)) for node in inputs.observation.nodes)
    manual = describe_system_index_rebuild(inputs.observation.indices[0], replace(inputs.observation, nodes=nodes))
    assert [line.split()[1] for line in extract_shell_commands(manual)] == ["-backup", "-dci", "-cd"]
    assert get_remedy_write_requests("index_compatible", inputs) == []


def test_remedy_preserves_allocation_exclusion_of_running_task() -> None:
    key, task_exclusion, user_exclusion = "cluster.routing.allocation.exclude._id", f"id-{NAMES[0]}", f"id-{NAMES[1]}"
    for value, expected in (
        (task_exclusion, []),
        (f"{task_exclusion},{user_exclusion}", [{"persistent": {key: task_exclusion}}]),
    ):
        inputs = make_rule_input(settings=ClusterSettings({key: value}), own_exclusions=frozenset({task_exclusion}))
        assert [
            body
            for option in parse_remedy_options(suggest_allocation_remedy(inputs, "books", "filter"))
            for _, _, body in option.requests
        ] == expected


def test_requests_for_many_indices_stay_below_url_length_limit() -> None:
    names = [f"logs-%{at:05}" for at in range(1000)]
    paths = [
        parse_remedy_options(line)[0].requests[0][1]
        for line in iter_index_updates(names, {"index.number_of_replicas": 1})
    ]
    assert max(map(len, paths)) < 4000
    assert [unquote(name) for path in paths for name in path.split("/")[1].split(",")] == names
