"""Summaries of a cluster that is idle, has a problem, or is between the tasks of an upgrade path."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from shardlift.hosts.kinds import kind_of
from shardlift.model import Cluster, ClusterStatus, EngineKind, Health, Image, TaskKind, Version, WaitKind
from shardlift.model.containers import advise_adoption
from shardlift.model.downtime import left_down
from shardlift.model.upgrade_path import UpgradePath
from shardlift.service.clusters.repairs import left_half_done
from shardlift.summary.data import Action, ActionKind, Fact, State, Step, Summary
from shardlift.summary.facts import must_act, releases, users
from shardlift.summary.failure import around_cause, cause_of, whole_cause
from shardlift.summary.kept_files import kept_size, why_returned
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing, Trouble
from shardlift.summary.wording import (
    NOUNS,
    at_time,
    count,
    cut,
    joined,
    message,
    ms,
    named,
    release,
    sentence,
    some,
    some_are,
    text,
    when,
)
from shardlift.text.printed import command
from shardlift.text.readable import release_name
from shardlift.text.remedy import read_remedy

_TODO_MAX = 3
_LIFTS_BLOCKS = Version.parse("7.4.0")  # the first Elasticsearch version that removes flood-stage blocks itself
_LOOK = "sudo journalctl --unit '*search*' --unit wazuh-indexer --unit graylog-datanode --since '1 hour ago'"


def idle_summary(standing: Standing, *more: Fact) -> Summary:
    """Summarize a cluster that has no active task and no problem."""
    cluster, health, newer = standing.cluster, standing.seen.health, standing.newer
    if standing.phase is Phase.INCOMPLETE:
        return _incomplete(standing)
    if health is None:
        return Summary(State.UNKNOWN, text("{} has not responded yet", cluster.name), "Querying the cluster.")
    how = "is healthy" if health.status is Health.GREEN else f"is {health.status}"
    missing = f"{count(health.unassigned, 'copy is', 'copies are')} missing" if health.unassigned else ""
    load, mixed = standing.seen.load, standing.is_mixed
    speed = Fact("Latency", "No searches", "in the last few seconds") if load else Fact("Latency", "Not measured yet")
    if load is not None and load.search_ms is not None:
        writes = "" if load.write_ms is None else text("{} per write", ms(load.write_ms))
        speed = Fact("Latency", text("{} per search", ms(load.search_ms)), writes)
    runs = ("Two versions", releases(standing)) if mixed else (release(cluster.engine, cluster.version),)
    copies = missing or count(health.active_shards, "shard copy", "shard copies")
    facts = (Fact("Health", health.status.capitalize(), copies), Fact("Version", *runs), speed, *more)
    failed = _last_failure(standing)
    if mixed and (rest := _upgrade_again(standing, "Upgrade the remaining nodes")):
        detail = joined(
            (failed, "Both versions can run together, but shards cannot relocate from a new node to an old one.")
        )
        return Summary(standing.state, text("{} {}: {}", cluster.name, how, releases(standing)), detail, (rest,), facts)
    if (kept := cluster.kept) is not None:
        said = text("{} {}. Rollback to {} is available", cluster.name, how, release_name(kept.release))
        keeps = text("Its hosts have {} from {}.", kept_size(kept), when(kept.since, standing.now))
        return Summary(standing.state, said, joined((failed, keeps)), (), facts)
    if newer is None:
        return Summary(standing.state, text("{} {} and up to date", cluster.name, how), failed, (), facts)
    said = text("{} {}. {} is available", cluster.name, how, release(newer.engine, newer.version))
    plan = check_upgrade(cluster, "Show the plan", newer.reference)
    detail = joined((failed, "Run a check to see whether it can be upgraded now. The check makes no changes."))
    return Summary(standing.state, said, detail, (plan,), facts)


def _last_failure(standing: Standing) -> str:
    """Describe why the last task failed, because the same cause would also affect the next one."""
    row, task = standing.failure, standing.task
    if task is not None and task.plan.automatic and standing.phase is Phase.DONE:
        return why_returned(standing)
    if row is None or task is None or standing.phase is not Phase.STOPPED:
        return ""
    return text("Its last {} failed at {}: {}", NOUNS[task.kind], named(row.node), message(sentence(cause_of(row))))


def _incomplete(standing: Standing) -> Summary:
    cluster = standing.cluster
    creating = cluster.status is ClusterStatus.CREATING
    said = text("{} {}", cluster.name, "is still being created" if creating else "is being deleted")
    delete = command("shardlift cluster delete {}", cluster.name)
    detail = (
        f"If `cluster create` is no longer running, repeat that command to continue, or remove it with `{delete}`."
        if creating
        else f"If `cluster delete` is no longer running, finish the deletion with `{delete}`."
    )
    action = Action(ActionKind.DELETE, "Delete the cluster", delete, cluster_id=cluster.id)
    return Summary(State.NEEDS_OPERATOR, said, message(detail), (action,), detail_commands=(delete,))


def trouble_summary(standing: Standing, *, may_act: bool) -> Summary:
    """Summarize a cluster that is unreachable, red, missing nodes or out of disk space."""
    cluster, seen, down = standing.cluster, standing.seen, text("{} down", some_are(standing.down))
    failure = standing.failure if standing.failure and standing.failure.node in standing.down else None
    if standing.trouble is Trouble.SILENT:
        said = text("{} has been unreachable since {}", cluster.name, when(seen.since or seen.at, standing.now))
        detail: str = message(sentence(cut(seen.problem)))
    elif standing.trouble is Trouble.RED:
        said = text("{} is red: {}", cluster.name, describe_lost_shards(standing))
        also = text(" {}.", down) if standing.down else ""
        detail = text("Searches on the affected indices fail. All other indices are available.{}", also)
    elif standing.trouble is Trouble.FLOODED:
        said = text("{}: {} above the flood-stage watermark", cluster.name, some_are(seen.flooded))
        detail = "The engine blocks writes to every index with a shard on a full disk. Searches still work."
    else:
        cause = text(". {}", message(sentence(cause_of(failure)).removesuffix("."))) if failure else ""
        said = text("{}: {}{}", cluster.name, down, cause)
        detail = f"The other {count(len(seen.nodes), 'node is', 'nodes are')} serving all searches."
    if failure is not None and standing.trouble is not Trouble.DOWN:
        detail = joined((detail, _last_failure(standing)))
    if (task := standing.task) and cluster.busy_with is not None and standing.trouble is not Trouble.FLOODED:
        detail = text("{} The {} will not stop another node until this is resolved.", detail, NOUNS[task.kind])
    facts = (
        must_act(standing, may_act=may_act),
        users(standing),
        Fact("Version", release(cluster.engine, cluster.version), releases(standing) if standing.is_mixed else ""),
    )
    steps = _make_room(standing) if standing.trouble is Trouble.FLOODED else _repairs(standing)
    summary = Summary(State.TROUBLE, said, detail, facts=facts, steps=tuple(steps))
    return summary if failure is None else replace(summary, log=around_cause(failure), cause=whole_cause(failure))


def describe_lost_shards(standing: Standing) -> str:
    return f"{count(sum(standing.seen.lost.values()), 'shard has', 'shards have')} no started copy"


def _make_room(standing: Standing) -> Iterator[Step]:
    yield Step(
        text("Free up disk space on {}", some(standing.seen.flooded)),
        "Enlarge the disk, add a data node, or delete unneeded indices.",
    )
    if standing.cluster.engine is EngineKind.ELASTICSEARCH and standing.cluster.version < _LIFTS_BLOCKS:
        yield Step(
            message("Then remove `index.blocks.read_only_allow_delete`"),
            "This version does not remove the block automatically.",
        )
    else:
        yield Step("Then wait", "The engine allows writes again when usage is below the high watermark.")


def _repairs(standing: Standing) -> Iterator[Step]:
    cluster, task = standing.cluster, standing.task
    half = [name for name in standing.down if name in left_half_done(task)]
    if task is not None and left_down(task) and cluster.kept is not None and task.kind is not TaskKind.REBOOTING:
        return  # the nodes may be partially upgraded, so only a rollback is offered
    if half and task is not None and task.kind is TaskKind.UPGRADING and (again := _upgrade_again(standing, "Repair")):
        if standing.failure is not None:
            yield Step(text("Fix the cause on {}", named(standing.failure.node)), "Otherwise it will fail again.")
        others = len(task.total) - len(standing.done) - len(half)
        follow = f", and then upgrades {count(others, 'more node')}" if others > 0 else ""
        why = f"It may be partially upgraded. A new upgrade repairs it first{follow}. You can review its plan."
        title = "Then repair {}" if standing.failure else "The upgrade ended at {}"
        yield Step(text(title, some(half)), why, actions=(again,))
        return
    nodes = standing.down or (tuple(node.name for node in cluster.nodes) if standing.trouble is Trouble.SILENT else ())
    if not nodes:
        yield Step("Find out why these shards are unassigned", command="GET _cluster/allocation/explain")
        return
    if kind_of(cluster.driver).created:
        yield Step("Check whether the engines are running", command=command("shardlift cluster show {}", cluster.name))
    elif kind_of(cluster.driver).compose:
        look = command("docker compose logs --tail 100")
        yield Step("In the project directory, check why the engine exited", command=look)
    else:
        where = some(nodes) if standing.down else "a host"
        look = command("sudo journalctl --unit {} --since '1 hour ago'", standing.unit) if standing.unit else _LOOK
        yield Step(text("On {}, check why the engine exited", where), command=look)
    if kind_of(cluster.driver).by_hand or cluster.busy_with is not None or half:
        start = command("sudo systemctl start {}", standing.unit) if standing.unit else ""
        yield Step("Fix the cause, then start the engine", command=start)
    else:
        single = [(text("Start {}", named(name)), name) for name in nodes]
        offers = single if standing.down and len(nodes) <= _TODO_MAX else [(text("Start the nodes"), "")]
        actions = tuple(
            Action(ActionKind.START_NODES, label, main=not at, cluster_id=cluster.id, node=node)
            for at, (label, node) in enumerate(offers)
        )
        yield Step("Fix the cause, then start the engine", actions=actions)
    if standing.down and not kind_of(cluster.driver).created and cluster.busy_with is None:
        how = advise_adoption(cluster)
        adopt = Action(ActionKind.ADOPT_AGAIN, "Adopt again", how, cluster_id=cluster.id)
        yield Step(
            "If the node was removed permanently", "Adopt the cluster again, with the same name.", actions=(adopt,)
        )


def _upgrade_again(standing: Standing, label: str) -> Action | None:
    task = standing.task
    if standing.cluster.kept is not None:  # a rule blocks upgrades while there is rollback data
        return None
    if task is not None and standing.phase is Phase.STOPPED and task.kind is not TaskKind.REJECTING:
        return check_upgrade(standing.cluster, label, standing.reference or task.image_id)
    return None if standing.newer is None else check_upgrade(standing.cluster, label, standing.newer.reference)


def check_upgrade(cluster: Cluster, label: str, image: str) -> Action:
    """Return the action that shows the plan of an upgrade to this image."""
    how = command("shardlift check {} --to {}", cluster.name, image)
    return Action(ActionKind.CHECK_UPGRADE, label, how, main=True, cluster_id=cluster.id, image=image)


def create_finding_step(found: Mapping[str, Any]) -> Step:
    """Build an operator step from a stored finding."""
    title, remedy = message(f"{found['subject']}: {found['reason']}"), read_remedy(found)
    return Step(title, message(sentence(remedy)), commands=remedy.commands)


def too_old(standing: Standing) -> bool:
    """Return whether old indices are the only thing blocking the upgrade path's next hop."""
    waits = standing.path.waits if standing.path else None
    return waits is not None and standing.phase is Phase.PATH_BLOCKED and waits.rules == ("index_compatible",)


def path_summary(
    standing: Standing, goal: Image | None, *, may_act: bool, may_rebuild: bool, old_indices: int | None = None
) -> Summary:
    """Summarize an upgrade path that has no running task. `goal` is the target of its next hop."""
    cluster, path = standing.cluster, standing.path
    assert path is not None, "the caller has looked"
    waits, you = path.waits, "you" if may_act else "an operator"
    there = "its next version" if goal is None else release(goal.engine, goal.version)
    so_far = f"Hop {path.begun} of {len(path.hops)} is done. " if path.begun else "No node has been changed. "
    version = Fact("Version", f"{cluster.version} to {goal.version if goal else 'the next one'}")
    if standing.phase is Phase.PATH_WAITS:
        facts = (must_act(standing, may_act=may_act), users(standing), version)
        return Summary(State.WAITING, *_describe_path_wait(standing, path, there, so_far), facts=facts)
    act = must_act(standing, may_act=may_act, answer="Yes", why="The upgrade can wait indefinitely")
    facts = (act, users(standing), version)
    resume = command("shardlift route resume {}", cluster.name)
    retry = Action(ActionKind.RESUME_PATH, "Try again", resume, main=True, cluster_id=cluster.id)
    summary = Summary(State.NEEDS_OPERATOR, "", actions=(retry,), facts=facts)
    assert waits is not None, "it is blocked"
    if path.begun and cluster.kept is not None:
        said = text("{} is waiting for {}: finalize this hop to continue to {}", cluster.name, you, there)
        return replace(summary, sentence=said, detail=f"{so_far}A rollback ends the whole upgrade path.", actions=())
    findings = waits.evidence.get("findings")
    found = findings if isinstance(findings, list) else []
    if too_old(standing) and not path.reindex:
        indices = count(old_indices or len(found), "index is", "indices are")
        who = "you" if may_rebuild else "an administrator"
        can = "Shardlift can" if may_rebuild else "An administrator can have Shardlift"
        ask = must_act(standing, may_act=may_act, answer="Yes", why="Ask an administrator")
        image = goal.reference if goal else path.hops[path.begun].image_id
        how = command("shardlift reindex {} --for {}", cluster.name, image)
        rebuild = Action(ActionKind.REBUILD_FOR_PATH, "Rebuild and continue", how, main=True, cluster_id=cluster.id)
        return replace(
            summary,
            sentence=text("{} is waiting for {}: {} too old for {}", cluster.name, who, indices, there),
            detail=f"{so_far}{can} rebuild these indices now. The upgrade then continues automatically.",
            actions=(rebuild,) if may_rebuild else (),
            facts=facts if may_rebuild else (ask, *facts[1:]),
        )
    retry_at = None if standing.unattended else path.look_at
    again = text("Shardlift will retry {}.", at_time(retry_at, standing.now)) if retry_at else ""
    todo = tuple(create_finding_step(one) for one in found)
    return replace(
        summary,
        sentence=text("{} is waiting for {}: it cannot be upgraded to {} yet", cluster.name, you, there),
        detail=text("{}{}{}", so_far, "" if found else text("{} ", message(sentence(waits.reason))), again),
        steps=todo[:_TODO_MAX],
        detail_commands=() if found else tuple(one for one in waits.commands if one in waits.reason),
    )


def _describe_path_wait(standing: Standing, path: UpgradePath, target: str, so_far: str) -> tuple[str, str]:
    """Return the sentence and the detail for an upgrade path that continues automatically."""
    name, waits = standing.cluster.name, path.waits
    if waits is None:
        return text("{} is about to be upgraded to {}", name, target), f"{so_far}Shardlift checks it first."
    if waits.kind is WaitKind.QUEUE:
        said = text("{} will be upgraded to {} after {}", name, target, waits.evidence.get("before", "another cluster"))
        return said, "It starts automatically when that upgrade succeeds. Aborting that upgrade also aborts this one."
    said = text("{} will be upgraded to {} automatically", name, target)
    if path.look_at is not None and "window_opens" in waits.evidence:
        opens = at_time(path.look_at, standing.now)
        return said, text("{}Its maintenance window opens {}. The snapshot is taken then.", so_far, opens)
    return said, text("{}Waiting for {}.", so_far, message(waits.reason))
