"""The main card where the cluster itself is the news: it is well, or in trouble, or between the tasks of a path."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from urllib.parse import urlencode

from markupsafe import Markup

from shardlift.hosts.kinds import kind_of
from shardlift.model import ClusterStatus, Health, Image, TaskKind, WaitKind
from shardlift.planning.snapshots import LastSnapshots
from shardlift.server.web.views.lead import Button, Fact, Lead, Todo, must_act, releases, users
from shardlift.server.web.views.standing import Standing, State, Trouble, Work
from shardlift.server.web.views.words import NOUNS, at_time, count, cut, ms, release, rich, sentence, text, when
from shardlift.service.clusters.repairs import left_half_done
from shardlift.text.printed import command

_TODO_MAX = 3
_LOOK = "sudo journalctl --unit '*search*' --unit wazuh-indexer --unit graylog-datanode --since '1 hour ago'"


def idle_lead(standing: Standing, saved: LastSnapshots | None) -> Lead:
    """Return the card of a cluster on which nothing works, and which is not in trouble."""
    cluster, health, newer = standing.cluster, standing.seen.health, standing.newer
    if standing.work is Work.INCOMPLETE:
        return _incomplete(standing)
    if health is None:
        return Lead(State.UNKNOWN, text("{} has not answered yet", cluster.name), "Shardlift is asking it.")
    how = "is well" if health.status is Health.GREEN else f"is {health.status}"
    missing = f"{count(health.unassigned, 'copy is', 'copies are')} missing" if health.unassigned else ""
    load, mixed = standing.seen.load, standing.is_mixed
    speed = Fact("Speed", "No searches", "in the last seconds") if load else Fact("Speed", "Not measured yet")
    if load is not None and load.search_ms is not None:
        writes = "" if load.write_ms is None else text("{} a write", ms(load.write_ms))
        speed = Fact("Speed", text("{} a search", ms(load.search_ms)), writes)
    runs = ("Two versions", releases(standing)) if mixed else (release(cluster.engine, cluster.version),)
    copies = missing or count(health.active_shards, "shard copy", "shard copies")
    facts = (
        Fact("Health", health.status.capitalize(), copies),
        Fact("Runs", *runs),
        speed,
        last_snapshot(saved, standing),
    )
    if mixed and (rest := _upgrade_again(standing, "Upgrade the others")):
        detail = "Both versions work side by side, but shards cannot move from a new node to an old one."
        return Lead(standing.state, text("{} {}: {}", cluster.name, how, releases(standing)), detail, (rest,), facts)
    if newer is None:
        return Lead(standing.state, text("{} {}, and up to date", cluster.name, how), "", (), facts)
    headline = text("{} {}, and {} is available", cluster.name, how, release(newer.engine, newer.version))
    plan = Button("See the plan", f"/clusters/{cluster.id}/upgrade", main=True)
    return Lead(
        standing.state, headline, "The plan says whether it can go there now. It changes nothing.", (plan,), facts
    )


def last_snapshot(saved: LastSnapshots | None, standing: Standing, label: str = "Last snapshot") -> Fact:
    if saved is None or saved.missing is None:
        return Fact(label, "Unknown")
    indices = count(saved.indices, "index", "indices")
    if not saved.indices:
        return Fact(label, "Not needed", "There is no index")
    if saved.missing:
        none = len(saved.missing) == saved.indices
        return Fact(label, "None" if none else "Incomplete", f"{len(saved.missing)} of {indices} are in no snapshot")
    return Fact(label, when(saved.oldest_at, standing.now) if saved.oldest_at else "Complete", f"It has {indices}: all")


def _incomplete(standing: Standing) -> Lead:
    cluster = standing.cluster
    creating = cluster.status is ClusterStatus.CREATING
    headline = text("{} {}", cluster.name, "is not complete yet" if creating else "is not deleted yet")
    what = "creation" if creating else "deletion"
    how = command("shardlift cluster show {}", cluster.name)
    detail = rich(f"Its {what} still runs, or has broken off. `{how}` says how to finish it.")
    return Lead(State.YOU, headline, detail, (Button("Delete it", f"/clusters/{cluster.id}/remove"),))


def trouble_lead(standing: Standing, *, may_act: bool) -> Lead:
    """Return the card of a cluster that is silent or red, or that misses nodes."""
    cluster, seen, names = standing.cluster, standing.seen, standing.names
    down = text("{} {} down", names.some(standing.down), "is" if len(standing.down) == 1 else "are")
    if standing.trouble is Trouble.SILENT:
        headline = text("{} has not answered since {}", cluster.name, when(seen.since or seen.at, standing.now))
        detail: str = rich(sentence(cut(names.short(seen.problem))))
    elif standing.trouble is Trouble.RED:
        headline = text(
            "{} is red: {} no copy", cluster.name, count(sum(seen.lost.values()), "shard has", "shards have")
        )
        detail = text(
            "Searches in these indices fail, and all others work.{}", text(" {}.", down) if standing.down else ""
        )
    else:
        headline = text("{}: {}", cluster.name, down)
        detail = f"The other {count(len(seen.nodes), 'node answers', 'nodes answer')} all searches."
    if standing.task is not None and cluster.busy_with is not None:
        detail = text("{} The {} stops no further node until then.", detail, NOUNS[standing.task.kind])
    facts = (
        must_act(standing, may_act=may_act),
        users(standing),
        Fact("Version", release(cluster.engine, cluster.version), releases(standing) if standing.is_mixed else ""),
    )
    return Lead(State.BAD, headline, detail, facts=facts, todo=tuple(_repairs(standing)))


def _repairs(standing: Standing) -> Iterator[Todo]:
    cluster, names, task = standing.cluster, standing.names, standing.task
    half = [name for name in standing.down if name in left_half_done(task)]
    if (
        half
        and task is not None
        and task.kind is TaskKind.UPGRADING
        and (again := _upgrade_again(standing, "Repair it"))
    ):
        why = "It may have half of the new release. A new upgrade repairs it first, and you see the plan before."
        yield Todo(text("The upgrade has ended at {}", names.some(half)), why, buttons=(again,))
        return
    nodes = standing.down or (tuple(node.name for node in cluster.nodes) if standing.trouble is Trouble.SILENT else ())
    if not nodes:
        yield Todo("Ask the cluster why it has no place for these shards", code="GET _cluster/allocation/explain")
        return
    if kind_of(cluster.driver).created:
        yield Todo("See whether the engines run", code=command("shardlift cluster show {}", cluster.name))
    else:
        where = names.some(nodes) if standing.down else "a host"
        look = command("sudo journalctl --unit {} --since '1 hour ago'", standing.unit) if standing.unit else _LOOK
        yield Todo(text("See on {} why the engine has ended", where), code=look)
    if kind_of(cluster.driver).by_hand or cluster.busy_with is not None or half:
        start = command("sudo systemctl start {}", standing.unit) if standing.unit else ""
        yield Todo("Remove the cause, then start the engine there", code=start)
    else:
        url = f"/clusters/{cluster.id}/start"
        single = [(text("Start {}", names.short(name)), f"{url}?{urlencode({'node': name})}") for name in nodes]
        offers = single if standing.down and len(nodes) <= _TODO_MAX else [(Markup("Start the nodes"), url)]
        buttons = tuple(Button(label, there, post=True, main=not at) for at, (label, there) in enumerate(offers))
        yield Todo("Remove the cause, then start the engine", buttons=buttons)
    if standing.down and not kind_of(cluster.driver).created and cluster.busy_with is None:
        again_url = f"/add?{urlencode({'name': cluster.name})}"
        yield Todo(
            "Has it left for good?", text('Then <a href="{}">add the cluster again</a>, with the same name.', again_url)
        )


def _upgrade_again(standing: Standing, label: str) -> Button | None:
    task = standing.task
    image = (
        task.image_id if task is not None and standing.work is Work.STOPPED else standing.newer and standing.newer.id
    )
    return (
        Button(label, f"/clusters/{standing.cluster.id}/upgrade?{urlencode({'image': image})}", main=True)
        if image
        else None
    )


def too_old(standing: Standing) -> bool:
    """Return whether only old indices hold up the next hop of the path."""
    waits = standing.path.waits if standing.path else None
    return waits is not None and standing.work is Work.PATH_BLOCKED and waits.rules == ("index_compatible",)


def path_lead(
    standing: Standing, goal: Image | None, *, may_act: bool, may_rebuild: bool, old_indices: int | None = None
) -> Lead:
    """Return the card of an upgrade path without a running task. `goal`: the release of its next hop."""
    cluster, path = standing.cluster, standing.path
    assert path is not None, "the caller has looked"
    waits, url, you = path.waits, f"/clusters/{cluster.id}/path", "you" if may_act else "an operator"
    there = "its next release" if goal is None else release(goal.engine, goal.version)
    so_far = f"Step {path.begun} of {len(path.hops)} is done. " if path.begun else "No node has changed. "
    version = Fact("Version", f"{cluster.version} to {goal.version if goal else 'the next one'}")
    if standing.work is Work.PATH_WAITS:
        headline, detail = text("{} is about to go to {}", cluster.name, there), f"{so_far}Shardlift checks it first."
        if waits is not None and waits.kind is WaitKind.QUEUE:
            headline = text("{} goes to {} after {}", cluster.name, there, waits.evidence.get("before", "another one"))
            detail = "It begins by itself once that upgrade has succeeded. If someone ends that one, this one ends too."
        elif waits is not None:
            headline = text("{} goes to {} by itself", cluster.name, there)
            detail = text("{}It waits for {}.", so_far, rich(waits.reason))
        return Lead(State.WAIT, headline, detail, facts=(must_act(standing, may_act=may_act), users(standing), version))
    facts = (
        must_act(standing, may_act=may_act, answer="Yes", why="Take as long as you like"),
        users(standing),
        version,
    )
    lead = Lead(State.YOU, Markup(), buttons=(Button("Try again", f"{url}/resume", post=True, main=True),), facts=facts)
    assert waits is not None, "it is blocked"
    findings = waits.evidence.get("findings")
    found = findings if isinstance(findings, list) else []
    if too_old(standing) and not path.reindex:
        indices = count(old_indices or len(found), "index is", "indices are")
        who, can = (
            ("you", "Shardlift can") if may_rebuild else ("an administrator", "An administrator can let Shardlift")
        )
        ask = must_act(standing, may_act=may_act, answer="Yes", why="Ask an administrator")
        return replace(
            lead,
            headline=text("{} waits for {}: {} too old for {}", cluster.name, who, indices, there),
            detail=f"{so_far}{can} rebuild these indices now. The upgrade then goes on by itself.",
            buttons=(Button("Rebuild them and go on", f"{url}/rebuild", post=True, main=True),) if may_rebuild else (),
            facts=facts if may_rebuild else (ask, *facts[1:]),
        )
    again = text(" Shardlift tries again {}.", at_time(path.look_at, standing.now)) if path.look_at else ""
    todo = tuple(Todo(rich(f"{one['subject']}: {one['reason']}"), rich(sentence(one["remedy"]))) for one in found)
    return replace(
        lead,
        headline=text("{} waits for {}: it cannot go to {} yet", cluster.name, you, there),
        detail=text("{}{}{}", so_far, "" if found else rich(sentence(waits.reason)), again),
        todo=todo[:_TODO_MAX],
    )
