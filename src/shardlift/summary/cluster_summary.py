"""Summaries of a cluster that is idle, has a problem, or is between the tasks of an upgrade path."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from shardlift.hosts.kinds import get_cluster_type
from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import command
from shardlift.messages.remedy import read_remedy
from shardlift.model import (
    Cluster,
    ClusterStatus,
    EngineKind,
    Health,
    Image,
    ReindexPlan,
    StepStatus,
    TaskKind,
    Version,
    WaitKind,
)
from shardlift.model.containers import advise_adoption
from shardlift.model.downtime import has_left_cluster_down
from shardlift.model.upgrade_path import UpgradePath
from shardlift.model.wait import ABSENT_NODES
from shardlift.planning.advice.diagnose_commands import build_diagnose_command
from shardlift.planning.rules.archived_settings import format_archived_settings_removal
from shardlift.service.clusters.repairs import get_interrupted_nodes
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.connection_summary import summarize_connection_problem
from shardlift.summary.data import ActionKind, Fact, Step, Summary, SummaryAction, SummaryState
from shardlift.summary.facts import build_action_required_fact, describe_client_impact, describe_node_versions
from shardlift.summary.failure import get_full_failure_cause, get_log_excerpt, get_short_failure_cause
from shardlift.summary.pauses import make_cluster_control, summarize_paused_job
from shardlift.summary.phase import Phase
from shardlift.summary.rollback_data import explain_automatic_rollback, format_rollback_data_size
from shardlift.summary.wording import (
    NOUNS,
    as_advice,
    as_message,
    as_node_name,
    format_count,
    format_engine_version,
    format_ms,
    format_node_list,
    format_nodes_with_verb,
    format_time,
    format_time_phrase,
    join_text,
    text,
    to_sentence,
    truncate_cause,
)

_MAX_SUGGESTIONS = 3
_AUTO_UNBLOCK_VERSION = Version.parse("7.4.0")  # the first Elasticsearch version that removes flood-stage blocks itself
_JOURNAL_COMMAND = "sudo journalctl --unit '*search*' --unit wazuh-indexer --unit graylog-datanode --since '1 hour ago'"


def summarize_idle_cluster(cluster_state: ClusterState, *more: Fact) -> Summary:
    """Summarize a cluster that has no active task and no problem."""
    cluster = cluster_state.cluster
    health = cluster_state.reading.health
    newer_image = cluster_state.newer_image
    if cluster_state.phase is Phase.INCOMPLETE:
        return _summarize_incomplete_cluster(cluster_state)
    if health is None:
        return _summarize_pending_cluster(cluster)
    policies = cluster_state.policies
    unknown = "the status of its policies is unknown" if policies.is_unknown else ""
    doubt = f"its {policies.failing} need attention" if policies.failing else unknown
    how = "is healthy" if health.status is Health.GREEN else f"is {health.status}"
    if doubt:
        how = f"is {health.status}, {'but' if health.status is Health.GREEN else 'and'} {doubt}"
    missing = f"{format_count(health.unassigned, 'copy is', 'copies are')} missing" if health.unassigned else ""
    load = cluster_state.reading.load
    mixed = cluster_state.has_mixed_versions
    speed = Fact("Latency", "No searches", "in the last few seconds") if load else Fact("Latency", "Not measured yet")
    if load is not None and load.search_ms is not None:
        writes = "" if load.write_ms is None else text("{} per write", format_ms(load.write_ms))
        speed = Fact("Latency", text("{} per search", format_ms(load.search_ms)), writes)
    runs = (
        ("Two versions", describe_node_versions(cluster_state))
        if mixed
        else (format_engine_version(cluster.engine, cluster.version),)
    )
    copies = missing or format_count(health.active_shards, "shard copy", "shard copies")
    facts = (Fact("Health", health.status.capitalize(), copies), Fact("Version", *runs), speed, *more, *policies.facts)
    failed = _describe_last_failure(cluster_state)
    if mixed and (rest := _suggest_new_upgrade(cluster_state, "Upgrade the remaining nodes")):
        detail = join_text(
            (failed, "Both versions can run together, but shards cannot relocate from a new node to an old one.")
        )
        return Summary(
            cluster_state.state,
            text("{} {}: {}", cluster.name, how, describe_node_versions(cluster_state)),
            detail,
            (rest,),
            facts,
        )
    if (rollback_data := cluster.kept) is not None:
        headline = text("{} {}. Rollback to {} is available", cluster.name, how, format_release(rollback_data.release))
        keeps = text(
            "Its hosts have {} from {}.",
            format_rollback_data_size(rollback_data),
            format_time(rollback_data.since, cluster_state.now),
        )
        return Summary(cluster_state.state, headline, join_text((failed, keeps)), (), facts)
    if newer_image is None:
        headline = text("{} {}{}", cluster.name, how, "" if doubt else " and up to date")
        return Summary(cluster_state.state, headline, failed, (), facts)
    headline = text(
        "{} {}. {} is available", cluster.name, how, format_engine_version(newer_image.engine, newer_image.version)
    )
    plan = make_check_upgrade_action(cluster, "Show the plan", newer_image.reference)
    detail = join_text((failed, "Run a check to see whether it can be upgraded now. The check makes no changes."))
    return Summary(cluster_state.state, headline, detail, (plan,), facts)


def add_archived_settings_step(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Add the remedy for archived settings, if the cluster has any."""
    if not (archived := cluster_state.reading.archived):
        return summary
    reason = f"The cluster rejects every settings update while it has {format_names(archived)}."
    step = Step("Remove the archived settings", as_message(reason), format_archived_settings_removal())
    return replace(summary, steps=(*summary.steps, step))


def _summarize_pending_cluster(cluster: Cluster) -> Summary:
    headline = text("{} has not responded yet", cluster.name)
    if not (diagnose := build_diagnose_command(cluster)):
        return Summary(SummaryState.UNKNOWN, headline, "Querying the cluster.")
    detail = as_message(f"Querying the cluster. If its nodes are down, run `{diagnose}`.")
    return Summary(SummaryState.UNKNOWN, headline, detail, detail_commands=(diagnose,))


def _describe_last_failure(cluster_state: ClusterState) -> str:
    """Describe the last task's failure, or return an empty string if it did not fail.

    The summary shows this because the same cause would also affect the next task.
    """
    row = cluster_state.failure
    task = cluster_state.task
    if task is not None and task.plan.automatic and cluster_state.phase is Phase.DONE:
        return explain_automatic_rollback(cluster_state)
    if row is None or task is None or cluster_state.phase is not Phase.STOPPED:
        return ""
    return text(
        "Its last {} failed at {}: {}",
        NOUNS[task.kind],
        as_node_name(row.node),
        as_message(to_sentence(get_short_failure_cause(row))),
    )


def _summarize_incomplete_cluster(cluster_state: ClusterState) -> Summary:
    cluster = cluster_state.cluster
    creating = cluster.status is ClusterStatus.CREATING
    headline = text("{} {}", cluster.name, "is still being created" if creating else "is being deleted")
    delete = command("shardlift cluster delete {}", cluster.name)
    detail = (
        f"If `cluster create` is no longer running, repeat that command to continue, or remove it with `{delete}`."
        if creating
        else f"If `cluster delete` is no longer running, finish the deletion with `{delete}`."
    )
    action = SummaryAction(ActionKind.DELETE, "Delete the cluster", delete, cluster_id=cluster.id)
    return Summary(SummaryState.NEEDS_OPERATOR, headline, as_message(detail), (action,), detail_commands=(delete,))


def summarize_cluster_problem(cluster_state: ClusterState, *, may_act: bool) -> Summary:
    """Summarize a cluster that is unreachable, red, missing nodes or out of disk space."""
    cluster = cluster_state.cluster
    reading = cluster_state.reading
    down = text("{} down", format_nodes_with_verb(cluster_state.down_nodes))
    failure = (
        cluster_state.failure
        if cluster_state.failure and cluster_state.failure.node in cluster_state.down_nodes
        else None
    )
    if connection := summarize_connection_problem(cluster_state):
        headline, detail = connection.sentence, connection.detail
    elif cluster_state.problem is ClusterProblem.SILENT:
        headline = text(
            "{} has been unreachable since {}",
            cluster.name,
            format_time(reading.since or reading.at, cluster_state.now),
        )
        detail = as_message(to_sentence(truncate_cause(reading.problem)))
    elif cluster_state.problem is ClusterProblem.RED:
        headline = text("{} is red: {}", cluster.name, describe_lost_shards(cluster_state))
        also = text(" {}.", down) if cluster_state.down_nodes else ""
        others = ", unless they are being restored" if cluster_state.restores.is_running else ""
        detail = text("Searches on the affected indices fail. All other indices are available{}.{}", others, also)
    elif cluster_state.problem is ClusterProblem.FLOODED:
        headline = text(
            "{}: {} above the flood-stage watermark", cluster.name, format_nodes_with_verb(reading.flood_stage_nodes)
        )
        detail = "The engine blocks writes to every index with a shard on a full disk. Searches still work."
    else:
        cause = (
            text(". {}", as_message(to_sentence(get_short_failure_cause(failure)).removesuffix("."))) if failure else ""
        )
        headline = text("{}: {}{}", cluster.name, down, cause)
        detail = f"The other {format_count(len(reading.nodes), 'node is', 'nodes are')} serving all searches."
    if failure is not None and cluster_state.problem is not ClusterProblem.DOWN:
        detail = join_text((detail, _describe_last_failure(cluster_state)))
    if (
        (task := cluster_state.task)
        and cluster.busy_with is not None
        and cluster_state.problem is not ClusterProblem.FLOODED
    ):
        waits = any(ABSENT_NODES in row.progress for row in task.steps if row.status is StepStatus.RUNNING)
        then = "is waiting, and continues by itself once" if waits else "will not stop another node until"
        detail = text("{} The {} {} this is resolved.", detail, NOUNS[task.kind], then)
    facts = (
        build_action_required_fact(cluster_state, may_act=may_act),
        describe_client_impact(cluster_state),
        Fact(
            "Version",
            format_engine_version(cluster.engine, cluster.version),
            describe_node_versions(cluster_state) if cluster_state.has_mixed_versions else "",
        ),
    )
    steps = (
        _iter_disk_space_steps(cluster_state)
        if cluster_state.problem is ClusterProblem.FLOODED
        else _iter_repair_steps(cluster_state)
    )
    summary = Summary(SummaryState.TROUBLE, headline, detail, facts=facts, steps=tuple(steps))
    if connection and connection.steps:
        summary = replace(summary, steps=connection.steps)
    return (
        summary
        if failure is None
        else replace(summary, log=get_log_excerpt(failure), cause=get_full_failure_cause(failure))
    )


def describe_lost_shards(cluster_state: ClusterState) -> str:
    if cluster_state.reading.has_uncounted_shards:
        return "Some shards have no started copy"
    count = sum(cluster_state.reading.unavailable_shards.values())
    return f"{format_count(count, 'shard has', 'shards have')} no started copy"


def _iter_disk_space_steps(cluster_state: ClusterState) -> Iterator[Step]:
    yield Step(
        text("Free up disk space on {}", format_node_list(cluster_state.reading.flood_stage_nodes)),
        "Enlarge the disk, add a data node, or delete unneeded indices.",
    )
    if (
        cluster_state.cluster.engine is EngineKind.ELASTICSEARCH
        and cluster_state.cluster.version < _AUTO_UNBLOCK_VERSION
    ):
        yield Step(
            as_message("Then remove `index.blocks.read_only_allow_delete`"),
            "This version does not remove the block automatically.",
        )
    else:
        yield Step("Then wait", "The engine allows writes again when usage is below the high watermark.")


def _iter_repair_steps(cluster_state: ClusterState) -> Iterator[Step]:
    cluster = cluster_state.cluster
    task = cluster_state.task
    half = [name for name in cluster_state.down_nodes if name in get_interrupted_nodes(task)]
    if (
        task is not None
        and has_left_cluster_down(task)
        and cluster.kept is not None
        and task.kind is not TaskKind.REBOOTING
    ):
        return  # the nodes may be partially upgraded, so only a rollback is offered
    if (
        half
        and task is not None
        and task.kind is TaskKind.UPGRADING
        and (upgrade_action := _suggest_new_upgrade(cluster_state, "Repair"))
    ):
        if cluster_state.failure is not None:
            yield Step(
                text("Fix the cause on {}", as_node_name(cluster_state.failure.node)), "Otherwise it will fail again."
            )
        others = len(task.total) - len(cluster_state.finished_nodes) - len(half)
        follow = f", and then upgrades {format_count(others, 'more node')}" if others > 0 else ""
        reason = f"It may be partially upgraded. A new upgrade repairs it first{follow}. You can review its plan."
        title = "Then repair {}" if cluster_state.failure else "The upgrade ended at {}"
        yield Step(text(title, format_node_list(half)), reason, actions=(upgrade_action,))
        return
    nodes = cluster_state.down_nodes or (
        tuple(node.name for node in cluster.nodes) if cluster_state.problem is ClusterProblem.SILENT else ()
    )
    if not nodes:
        yield Step("Find out why these shards are unassigned", command="GET _cluster/allocation/explain")
        return
    if diagnose := build_diagnose_command(cluster, nodes):
        yield Step("Find out why the engine is down, and which version is safe to start", command=diagnose)
    if get_cluster_type(cluster.driver).is_provisioned:
        yield Step("Check whether the engines are running", command=command("shardlift cluster show {}", cluster.name))
    elif get_cluster_type(cluster.driver).is_compose:
        show_logs = command("docker compose logs --tail 100")
        yield Step("In the project directory, check why the engine exited", command=show_logs)
    else:
        where = format_node_list(nodes) if cluster_state.down_nodes else "a host"
        show_logs = (
            command("sudo journalctl --unit {} --since '1 hour ago'", cluster_state.systemd_unit)
            if cluster_state.systemd_unit
            else _JOURNAL_COMMAND
        )
        yield Step(text("On {}, check why the engine exited", where), command=show_logs)
    if (
        get_cluster_type(cluster.driver).by_hand
        or cluster.busy_with is not None
        or {*nodes} & {*get_interrupted_nodes(task)}
    ):
        start = command("sudo systemctl start {}", cluster_state.systemd_unit) if cluster_state.systemd_unit else ""
        yield Step("Fix the cause, then start the engine", command=start)
    else:
        single = [(text("Start {}", as_node_name(name)), name) for name in nodes]
        offers = (
            single if cluster_state.down_nodes and len(nodes) <= _MAX_SUGGESTIONS else [(text("Start the nodes"), "")]
        )
        actions = tuple(
            SummaryAction(ActionKind.START_NODES, label, main=not at, cluster_id=cluster.id, node=node)
            for at, (label, node) in enumerate(offers)
        )
        yield Step("Fix the cause, then start the engine", actions=actions)
    if cluster_state.down_nodes and not get_cluster_type(cluster.driver).is_provisioned and cluster.busy_with is None:
        how = advise_adoption(cluster)
        adopt = SummaryAction(ActionKind.ADOPT_AGAIN, "Adopt again", how, cluster_id=cluster.id)
        yield Step(
            "If the node was removed permanently", "Adopt the cluster again, with the same name.", actions=(adopt,)
        )


def _suggest_new_upgrade(cluster_state: ClusterState, label: str) -> SummaryAction | None:
    task = cluster_state.task
    if cluster_state.cluster.kept is not None:  # a rule blocks upgrades while there is rollback data
        return None
    if task is not None and cluster_state.phase is Phase.STOPPED and task.kind is not TaskKind.REJECTING:
        return make_check_upgrade_action(cluster_state.cluster, label, cluster_state.reference or task.image_id)
    return (
        None
        if cluster_state.newer_image is None
        else make_check_upgrade_action(cluster_state.cluster, label, cluster_state.newer_image.reference)
    )


def make_check_upgrade_action(cluster: Cluster, label: str, image: str) -> SummaryAction:
    """Return the action that shows the plan of an upgrade to this image."""
    cli_command = command("shardlift check {} --to {}", cluster.name, image)
    return SummaryAction(ActionKind.CHECK_UPGRADE, label, cli_command, main=True, cluster_id=cluster.id, image=image)


def create_finding_step(finding: Mapping[str, Any], *, with_evidence: bool = False) -> Step:
    """Build an operator step from a stored finding."""
    subject, reason = finding["subject"], finding["reason"]
    title = as_message(f"{subject}: {reason}" if subject else to_sentence(reason).removesuffix("."))
    remedy = read_remedy(finding)
    evidence = f"Evidence: {finding['evidence'].rstrip('.')}." if with_evidence and finding.get("evidence") else ""
    return Step(title, join_text((as_message(evidence), as_advice(remedy))), commands=remedy.commands)


def is_blocked_by_old_indices(cluster_state: ClusterState) -> bool:
    """Return whether old indices are the only thing blocking the upgrade path's next hop."""
    wait = cluster_state.path.waits if cluster_state.path else None
    return wait is not None and cluster_state.phase is Phase.PATH_BLOCKED and wait.rules == ("index_compatible",)


def summarize_upgrade_path(
    cluster_state: ClusterState,
    final_target: Image | None,
    *,
    may_act: bool,
    may_rebuild: bool,
    old: ReindexPlan | None = None,
) -> Summary:
    """Summarize an upgrade path that has no running task.

    `final_target` is the target of its next hop, and `old` is the plan for the indices that are too old for it.
    """
    path = cluster_state.path
    assert path is not None, "checked by the caller"
    if path.waits is not None and path.waits.kind is WaitKind.PAUSE:
        where = f"before hop {path.begun + 1}" if path.begun else "before its upgrade"
        detail = _describe_progress(path) + "The pause holds its whole group." * (path.group_size > 1)
        version = _build_version_fact(cluster_state.cluster, final_target)
        return summarize_paused_job(cluster_state, path.waits, where, detail.rstrip(), version, may_act=may_act)
    if cluster_state.phase is not Phase.PATH_WAITS:
        return _summarize_blocked_path(cluster_state, path, final_target, old, may_act=may_act, may_rebuild=may_rebuild)
    facts = (
        build_action_required_fact(cluster_state, may_act=may_act),
        describe_client_impact(cluster_state),
        _build_version_fact(cluster_state.cluster, final_target),
    )
    headline, detail = _describe_waiting_upgrade_path(
        cluster_state, path, _describe_next_version(final_target), _describe_progress(path)
    )
    resume = (make_cluster_control(cluster_state, ActionKind.RESUME),) if path.paused else ()
    return Summary(SummaryState.WAITING, headline, detail, resume, facts)


def _describe_next_version(image: Image | None) -> str:
    return "its next version" if image is None else format_engine_version(image.engine, image.version)


def _describe_progress(path: UpgradePath) -> str:
    return f"Hop {path.begun} of {len(path.hops)} is done. " if path.begun else "No node has been changed. "


def _build_version_fact(cluster: Cluster, image: Image | None) -> Fact:
    return Fact("Version", f"{cluster.version} to {image.version if image else 'the next one'}")


def _format_resume_command(cluster_state: ClusterState) -> str:
    """Return the command that checks a blocked hop again. If no process runs the path, the command must do that."""
    return command("shardlift task retry {}" + " --watch" * cluster_state.unattended, cluster_state.cluster.name)


def _summarize_blocked_path(
    cluster_state: ClusterState,
    path: UpgradePath,
    final_target: Image | None,
    old: ReindexPlan | None,
    *,
    may_act: bool,
    may_rebuild: bool,
) -> Summary:
    """Summarize an upgrade path whose next hop needs an operator."""
    cluster = cluster_state.cluster
    wait = path.waits
    audience = "you" if may_act else "an operator"
    target, so_far = _describe_next_version(final_target), _describe_progress(path)
    version = _build_version_fact(cluster, final_target)
    required_action = build_action_required_fact(
        cluster_state, may_act=may_act, answer="Yes", reason="The upgrade can wait indefinitely"
    )
    facts = (required_action, describe_client_impact(cluster_state), version)
    resume = _format_resume_command(cluster_state)
    retry = SummaryAction(ActionKind.RESUME_PATH, "Try again", resume, main=True, cluster_id=cluster.id)
    summary = Summary(SummaryState.NEEDS_OPERATOR, "", actions=(retry,), facts=facts)
    assert wait is not None, "a blocked path has a wait reason"
    if path.begun and cluster.kept is not None:
        headline = text("{} is waiting for {}: finalize this hop to continue to {}", cluster.name, audience, target)
        return replace(
            summary, sentence=headline, detail=f"{so_far}A rollback ends the whole upgrade path.", actions=()
        )
    findings = wait.evidence.get("findings")
    finding_list = findings if isinstance(findings, list) else []
    if old and old.findings and not path.reindex:  # a rebuild alone would not let the path continue
        refused = {finding.subject for finding in old.findings}
        others = [finding for finding in finding_list if finding["subject"] not in refused]
        finding_list = [*(finding.as_dict() for finding in old.findings), *others]
    elif is_blocked_by_old_indices(cluster_state) and not path.reindex:
        indices = format_count(len(old.rebuilds if old else ()) or len(finding_list), "index is", "indices are")
        who = "you" if may_rebuild else "an administrator"
        can = "Shardlift can" if may_rebuild else "An administrator can have Shardlift"
        admin_fact = build_action_required_fact(
            cluster_state, may_act=may_act, answer="Yes", reason="Ask an administrator"
        )
        image = final_target.reference if final_target else path.hops[path.begun].image_id
        how = command("shardlift reindex {} --for {}", cluster.name, image)
        rebuild = SummaryAction(
            ActionKind.REBUILD_FOR_PATH, "Rebuild and continue", how, main=True, cluster_id=cluster.id
        )
        then = (
            f"Then continue with `{resume}`"
            if cluster_state.unattended
            else "The upgrade then continues automatically."
        )
        return replace(
            summary,
            sentence=text("{} is waiting for {}: {} too old for {}", cluster.name, who, indices, target),
            detail=as_message(f"{so_far}{can} rebuild these indices now. {then}"),
            detail_commands=(resume,) if cluster_state.unattended else (),
            actions=(rebuild,) if may_rebuild else (),
            facts=facts if may_rebuild else (admin_fact, *facts[1:]),
        )
    retry_at = None if cluster_state.unattended else path.look_at
    retry_note = text("Shardlift will retry {}.", format_time_phrase(retry_at, cluster_state.now)) if retry_at else ""
    steps = tuple(create_finding_step(finding, with_evidence=True) for finding in finding_list)
    return replace(
        summary,
        sentence=text("{} is waiting for {}: it cannot be upgraded to {} yet", cluster.name, audience, target),
        detail=text(
            "{}{}{}", so_far, "" if finding_list else text("{} ", as_message(to_sentence(wait.reason))), retry_note
        ),
        steps=steps[:_MAX_SUGGESTIONS],
        detail_commands=() if finding_list else tuple(cmd for cmd in wait.commands if cmd in wait.reason),
    )


def _describe_waiting_upgrade_path(
    cluster_state: ClusterState, path: UpgradePath, target: str, so_far: str
) -> tuple[str, str]:
    """Return the headline and the detail text for a waiting upgrade path that continues automatically."""
    name = cluster_state.cluster.name
    wait = path.waits
    if wait is None or wait.kind is WaitKind.HOP_BLOCKED:
        return text("{} is about to be upgraded to {}", name, target), f"{so_far}Shardlift checks it first."
    if wait.kind is WaitKind.QUEUE:
        headline = text(
            "{} will be upgraded to {} after {}", name, target, wait.evidence.get("before", "another cluster")
        )
        return (
            headline,
            "It starts automatically when that upgrade succeeds. Aborting that upgrade also aborts this one.",
        )
    headline = text("{} will be upgraded to {} automatically", name, target)
    if path.paused:
        headline = text("{} will pause after the index that it is rebuilding", name)
    if path.look_at is not None and wait.kind is WaitKind.WINDOW:
        opens = format_time_phrase(path.look_at, cluster_state.now)
        return headline, text("{}Its maintenance window opens {}.", so_far, opens)
    return headline, text("{}Waiting for {}.", so_far, as_message(wait.reason))
