"""The facts that several summaries share."""

from __future__ import annotations

from datetime import datetime

from shardlift.model import TaskStatus
from shardlift.model.downtime import left_down
from shardlift.model.task import NEW_IMAGE
from shardlift.model.time_series import Served
from shardlift.planning.snapshots import LastSnapshots
from shardlift.summary.data import Fact
from shardlift.summary.phase import Phase
from shardlift.summary.standing import Standing, Trouble
from shardlift.summary.wording import ENGINES, count, ms, release, some_are, text, when
from shardlift.text.readable import some

_SLOWER = 1.5  # relative to the baseline latency
_SLOWER_MS = 20  # the latency must also rise by this much


def must_act(standing: Standing, *, may_act: bool, answer: str = "No", why: str = "") -> Fact:
    """Return the "Action required" fact. A cluster problem overrides the given value and reason."""
    label = "Action required" if may_act else "Operator action required"
    if standing.trouble is Trouble.SILENT:
        return Fact(label, "Yes", "The cluster is unreachable")
    if standing.down:
        return Fact(label, "Yes", text("{} down", some_are(standing.down)))
    if standing.trouble is Trouble.RED:
        return Fact(label, "Yes", "The cluster is red")
    if standing.seen.flooded:
        return Fact(label, "Yes", text("{} out of disk space", some_are(standing.seen.flooded)))
    if standing.seen.health is None and answer == "No" and not (standing.away or standing.in_downtime):
        return Fact(label, "Unknown", "Querying the cluster")
    return Fact(label, answer, why)


def users(standing: Standing) -> Fact:
    """Return the fact that reports whether the cluster's clients are affected."""
    label, seen = "Clients affected", standing.seen
    if standing.serves_without_data:
        return Fact(label, "Yes", "They can reach an empty node, and their writes to it will be lost")
    if seen.health is None:
        return Fact(label, *_without_answer(standing))
    if standing.trouble is Trouble.RED or seen.flooded:
        lost = f"Searches fail on {count(len(seen.lost), 'index', 'indices')}"
        full = Fact(label, "Possibly", "Writes fail on every index with a shard on a full disk")
        return Fact(label, "Yes", lost) if seen.lost else full
    before = None if standing.is_idle else standing.series.before
    if doubt := _led_away(standing) or (seen.load is not None and _slower(seen.load, before)):
        return Fact(label, "Possibly", doubt)
    if standing.down and seen.health.unassigned:
        return Fact(
            label, "No", f"{count(seen.health.unassigned, 'copy is', 'copies are')} missing: do not stop another node"
        )
    return Fact(label, "No", _searches(seen.load, before))


def _without_answer(standing: Standing) -> tuple[str, str]:
    if standing.in_downtime:
        return "Yes", "They get no response until the cluster is back"
    if standing.seen.since is None:
        return "Unknown", "Querying the cluster"
    if standing.task is not None and left_down(standing.task) and not standing.superseded:
        return "Yes", "They get no response"
    return "Unknown", "Shardlift cannot reach the cluster, so clients may not be able to either"


def _led_away(standing: Standing) -> str:
    task = standing.task
    out = task is not None and standing.phase is Phase.FAILED and standing.cluster.traffic_hook and left_down(task)
    return "The restart has not finished, so the load balancer may have no nodes" if out else ""


def _slower(now: Served, before: Served | None) -> str:
    if now.refused:
        return f"Nodes recently rejected {count(now.refused, 'request')}"
    usual = before or Served()
    for what, took, level in (("Searches", now.search_ms, usual.search_ms), ("Writes", now.write_ms, usual.write_ms)):
        if took is not None and level is not None and took > max(level * _SLOWER, level + _SLOWER_MS):
            return text("{} take {} instead of {}", what, ms(took), ms(level))
    return ""


def _searches(now: Served | None, before: Served | None) -> str:
    took, level = (now or Served()).search_ms, (before or Served()).search_ms
    if took is None:
        return "Every shard has an available copy"
    if level is None:
        return text("Searches take {}", ms(took))
    earlier = "as before" if ms(took) == ms(level) else text("compared with {} before", ms(level))
    return text("Searches take {}, {}", ms(took), earlier)


def version(standing: Standing) -> Fact:
    """Return the cluster's release, or the source and target versions if the task changes it."""
    cluster, task, target = standing.cluster, standing.task, standing.target
    if task is None or task.kind not in NEW_IMAGE or target is None:
        return Fact("Version", release(cluster.engine, cluster.version))
    before = next((node.from_version for node in task.plan.nodes if node.from_version), str(cluster.version))
    other = cluster.engine is not target.engine and task.status is not TaskStatus.SUCCESS
    engines = f"{ENGINES[cluster.engine]} to {ENGINES[target.engine]}" if other else ENGINES[target.engine]
    return Fact("Version", f"{before} to {target.version}", engines)


def releases(standing: Standing) -> str:
    """Describe the versions that the nodes report, such as "2 nodes run 3.8.0, and 4 nodes run 2.19.4"."""
    found = sorted({node.release for node in standing.seen.nodes}, reverse=True)
    counts = [(sum(node.release == one for node in standing.seen.nodes), one[1]) for one in found]
    return ", and ".join(f"{count(number, 'node runs', 'nodes run')} {one}" for number, one in counts)


def last_snapshot(saved: LastSnapshots | None, now: datetime) -> Fact:
    label = "Last snapshot"
    if saved is None or saved.missing is None:
        return Fact(label, "Unknown")
    if not saved.indices:
        return Fact(label, "Not needed", "There are no indices")
    if saved.unsafe:
        last = "No complete backup" if saved.missing or not saved.oldest_at else when(saved.oldest_at, now)
        return Fact(label, last, "A rollback made a repository unsafe. See shardlift docs snapshots", warns=True)
    if saved.failed:
        last = "No complete backup" if saved.missing or not saved.oldest_at else when(saved.oldest_at, now)
        return Fact(label, last, describe_failed(saved), warns=True)
    if saved.missing:
        none = len(saved.missing) == saved.indices
        lacking = f"{count(len(saved.missing), 'index', 'indices')} of {saved.indices:,}"
        why = "No index is in a snapshot" if none else f"Not in any snapshot: {lacking}"
        return Fact(label, "None" if none else "Incomplete", why, warns=True)
    every = "the only index" if saved.indices == 1 else f"all {saved.indices:,} indices"
    last = when(saved.oldest_at, now) if saved.oldest_at else "Complete"
    return Fact(label, last, f"It contains {every}{note_unverified(saved)}")


def describe_failed(saved: LastSnapshots) -> str:
    """Return a sentence that lists the repositories that failed verification."""
    return f"{'Repository' if len(saved.failed) == 1 else 'Repositories'} {some(saved.failed)} failed verification"


def note_unverified(saved: LastSnapshots) -> str:
    """Return a sentence to append if a backup is unverified, or an empty string."""
    return ". Its repository is unverified" if saved.unverified else ""
