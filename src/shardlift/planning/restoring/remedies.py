"""Messages about objects that the operator must provide after a restore, because no definition was saved."""

from __future__ import annotations

from collections.abc import Iterable

from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks, ObjectKind
from shardlift.model.restore import Missing
from shardlift.planning.restore import RestorePlan
from shardlift.planning.restoring.dependencies import Dependency
from shardlift.text.printed import named, request
from shardlift.text.readable import some


def unknown_object(needed: Dependency) -> Missing:
    reason = f"{named(needed.user)} refers to it, and Shardlift has no saved definition"
    create = request("PUT " + needed.kind.path, needed.name)
    return Missing(needed.kind, needed.name, reason, "send your definition with " + create)


def no_stream_template(stream: str) -> Missing:
    template = {"index_patterns": [stream], "data_stream": {}, "priority": 500}
    reason = f"no index template matches the data stream {named(stream)}, so it cannot roll over"
    create = request("PUT _index_template/{}", stream, body=template)
    return Missing(ObjectKind.INDEX_TEMPLATE, stream, reason, "add your mappings and settings to " + create)


def detached(index: str, stream: str, engine: EngineKind) -> Missing:
    """Report a restored index that no longer belongs to its data stream.

    OpenSearch has no API that adds an index to a data stream, so the remedy there is to reindex.
    """
    if engine is EngineKind.ELASTICSEARCH:
        add = {"add_backing_index": {"data_stream": stream, "index": index}}
        remedy = request("POST _data_stream/_modify", body={"actions": [add]})
    else:
        body = {"source": {"index": index}, "dest": {"index": stream, "op_type": "create"}}
        remedy = "copy its documents with " + request("POST _reindex", body=body)
    reason = f"it is restored, but no longer part of the data stream {named(stream)}"
    return Missing("backing_index", index, reason, remedy)


def foreign_snapshot(plan: RestorePlan) -> str:
    """Return the warning for a snapshot without saved objects."""
    renamed = any(old != new for old, new in plan.indices.items())
    aliases = "" if plan.aliases or renamed else " Add any missing aliases yourself."
    return (
        "Shardlift did not save the templates, pipelines, scripts and aliases of this snapshot, so it cannot restore "
        f"them individually.{aliases} On the command line, --global-state restores all templates, pipelines and scripts"
    )


def analysis_files(indices: Iterable[str], current: ClusterObjects) -> str:
    """Return the warning for indices whose analyzers read files, or an empty string."""
    files: dict[str, list[str]] = {}
    for index in indices:
        for key, value in current.indices.get(index, IndexLinks()).settings.items():
            if key.startswith("index.analysis.") and key.endswith("_path"):
                files.setdefault(value, []).append(index)
    users = some(sorted({named(index) for names in files.values() for index in names}))
    needed = f"each data node needs {some([*map(named, sorted(files))])} in its configuration directory"
    return f"the analyzers of {users} read files that no snapshot contains: {needed}" if files else ""
