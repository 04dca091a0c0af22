"""Messages about objects that the operator must provide after a restore, because no definition was saved."""

from collections.abc import Iterable, Sequence

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind
from shardlift.model.analysis_files import list_analysis_files
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind, PolicyStep
from shardlift.model.rebuilt_names import IndexNames
from shardlift.model.restore import DETACHED, MissingDependency, SnapshotContents
from shardlift.planning.restore.dependencies import Dependency
from shardlift.planning.restore.plan import RestorePlan


def report_unknown_object(needed: Dependency) -> MissingDependency:
    reason = f"{quote_name(needed.referrer)} refers to it, and Shardlift has no saved definition"
    create = request("PUT " + needed.kind.path, needed.name)
    return MissingDependency(needed.kind, needed.name, reason, "send your definition with " + create)


def report_missing_stream_template(stream: str) -> MissingDependency:
    template = {"index_patterns": [stream], "data_stream": {}, "priority": 500}
    reason = f"no index template matches the data stream {quote_name(stream)}, so it cannot roll over"
    create = request("PUT _index_template/{}", stream, body=template)
    return MissingDependency(ObjectKind.INDEX_TEMPLATE, stream, reason, "add your mappings and settings to " + create)


def report_detached_index(index: str, stream: str, engine: EngineKind) -> MissingDependency:
    """Report a restored index that no longer belongs to its data stream.

    OpenSearch has no API that adds an index to a data stream, so the remedy there is to reindex.
    """
    if engine is EngineKind.ELASTICSEARCH:
        add = {"add_backing_index": {"data_stream": stream, "index": index}}
        remedy = request("POST _data_stream/_modify", body={"actions": [add]})
    else:
        body = {"source": {"index": index}, "dest": {"index": stream, "op_type": "create"}}
        remedy = "copy its documents with " + request("POST _reindex", body=body)
    reason = f"it is restored, but no longer part of the data stream {quote_name(stream)}"
    return MissingDependency(DETACHED, index, reason, remedy)


def warn_about_external_snapshot(plan: RestorePlan) -> str:
    """Return the warning for a snapshot without saved objects."""
    renamed = any(old != new for old, new in plan.indices.items())
    aliases = "" if plan.aliases or renamed else " Add any missing aliases yourself."
    return (
        "Shardlift did not save the templates, pipelines, scripts and aliases of this snapshot, so it cannot restore "
        f"them individually.{aliases} On the command line, --global-state restores all templates, pipelines and scripts"
    )


def warn_about_analysis_files(indices: Iterable[str], current: ClusterObjects) -> str:
    """Return the warning for indices whose analyzers read files, or an empty string."""
    files: dict[str, list[str]] = {}
    for index in indices:
        for path in list_analysis_files(current.indices.get(index, IndexLinks()).settings):
            files.setdefault(path, []).append(index)
    users = format_names(sorted({quote_name(index) for names in files.values() for index in names}))
    needed = f"each data node needs {format_names([*map(quote_name, sorted(files))])} in its configuration directory"
    return f"the analyzers of {users} read files that no snapshot contains: {needed}" if files else ""


def explain_endangered_indices(indices: Sequence[str], resume: str) -> tuple[str, str]:
    """Return why a missing ILM policy was not created, and the remedy."""
    reason = f"it would delete {format_names([*map(quote_name, indices)])}, which this restore has not restored"
    removal = request("POST {}/_ilm/remove", indices[0])
    return reason, advise("detach it from each index that must stay, as with {}, then run `{}`", removal, resume)


def warn_about_interrupted_step(index: str, step: PolicyStep, cause: str = "") -> str:
    position = {"phase": step.phase, "action": step.action, "name": step.name}
    return advise(
        "{} was in the ILM action {}, and may stay there until the next master election{}. If it does not advance "
        "once its shards have started, send {}",
        quote_name(index),
        quote_name(step.action),
        cause and f" ({cause})",
        request("POST _ilm/move/{}", index, body={"current_step": position, "next_step": position}),
    )


def warn_about_unfinished_copies(skipped: Iterable[str], contents: SnapshotContents) -> list[str]:
    """Return a warning for the unfinished copies whose originals the snapshot lacks too."""
    names = IndexNames(contents.indices)
    lost = format_names([quote_name(name) for name in sorted(skipped) if not names.list_earlier(name)])
    if not lost:
        return []
    return [f"the snapshot was taken during the rebuild of {lost}, so a restore skips that incomplete data"]
