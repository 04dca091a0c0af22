"""Warnings for engine messages that suggest a destructive action, such as `elasticsearch-node repurpose`.

A warning is part of the quoted text, so it reaches every view, stored record and API response that shows the quote.
Add it where the engine's text enters Shardlift. Code that shortens such text passes the original as `full_text`.
"""

from collections.abc import Iterator

_REPURPOSE = "the repurpose tool deletes all shards on this node"
_REPURPOSE_METADATA = "the repurpose tool deletes all shards and index metadata on this node"
# Each group describes one action, and its first match wins. The engines list all shard paths before they suggest
# `repurpose`, so these phrases come from the start of the message, which remains if a host has truncated the line.
_ACTIONS: tuple[dict[tuple[str, ...], str], ...] = (
    {
        ("the data role but has shard data",): f"{_REPURPOSE}. To keep them, add the data role back to node.roles",
        ("the data and master roles but has index metadata",): (
            f"{_REPURPOSE_METADATA}. To keep them, add the node's previous roles (data, master) back to node.roles"
        ),
        ("the data and cluster_manager roles but has index metadata",): (
            f"{_REPURPOSE_METADATA}. To keep them, add the node's previous roles (data, cluster_manager) back to "
            "node.roles"
        ),
        ("role but has data within node search cache", "role but has data within node warm cache"): (
            "the repurpose tool deletes this node's file cache, and all its shards if it has no data role. To keep "
            "them, add the missing role back to node.roles"
        ),
        ("-node repurpose", "=false, but has shard data", "=false, but has index metadata"): (
            f"{_REPURPOSE}. To keep them, restore the node's previous roles"
        ),
    },
    {
        ("unsafe-bootstrap",): (
            "unsafe-bootstrap forms a new cluster from this node's possibly stale metadata, which can lose any data. "
            "Start the missing master-eligible nodes instead, or restore a snapshot"
        )
    },
    {
        ("detach-cluster",): (
            "detach-cluster discards this node's cluster membership, which can lose any of its data. Check the "
            "discovery settings, and start the original master-eligible nodes instead"
        )
    },
    {
        ("override-version",): (
            "override-version lets an incompatible version open this node's data, which can corrupt or lose it. "
            "Start the version that last wrote the data instead"
        )
    },
    {
        ("remove-customs",): (
            "remove-customs permanently deletes cluster metadata, such as ingest pipelines or data stream "
            "definitions. Back up the data path first"
        )
    },
    {
        ("-node remove-settings", "-node remove-index-settings"): (
            "this tool permanently deletes the matching settings from the cluster metadata. Use the settings API if "
            "the cluster can still start, or back up the data path first"
        )
    },
    {
        ("remove-corrupted-data",): (
            "remove-corrupted-data deletes the documents in the corrupt part of the shard. Recover the shard from a "
            "replica or a snapshot instead"
        )
    },
    {
        ("allocation of an empty primary",): (
            "deleting the index or allocating an empty primary discards its documents. Fix the cause, close the "
            "index, and restore it again instead"
        ),
        ("accept_data_loss ", "accept_data_loss=true"): (
            "accept_data_loss can permanently discard some or all documents of the index. Start the node that has "
            "the latest copy instead, or restore a snapshot"
        ),
    },
    {
        ("is a fully-formed single-node cluster",): (
            "clearing the data path deletes all shards and cluster metadata on this node. If the node is meant to "
            "run alone, remove the discovery settings instead"
        ),
        ("previously joined a cluster with UUID", "deleting the contents of the node's data"): (
            "clearing the data path deletes all shards and cluster metadata on this node. Check "
            "discovery.seed_hosts, cluster.initial_master_nodes and path.data on all nodes instead"
        ),
    },
    {
        ("and delete any indices ",): (
            "deleting these indices deletes their documents. To keep them, reindex them on the previous version"
        )
    },
    {
        ("close or delete the existing index",): (
            "deleting the index, or restoring over it, discards its current documents. To keep them, restore under "
            "a different name"
        )
    },
)
_WARNINGS = tuple(
    {phrases: f" [Shardlift warning: {warning}]" for phrases, warning in action.items()} for action in _ACTIONS
)


def add_warnings(quote: str, *, full_text: str = "") -> str:
    """Return the quote, followed by one warning for each destructive action that it suggests. Idempotent.

    `full_text` is the text from which the quote was taken. Its warnings are added too, because the operator will find
    the suggestion in the log.
    """
    return strip_warnings(quote) + "".join(_find_warnings(f"{quote}\n{full_text}"))


def strip_warnings(text: str) -> str:
    """Return the text without the warnings that `add_warnings` has added."""
    for action in _WARNINGS:
        for warning in action.values():
            text = text.replace(warning, "")
    return text


def _find_warnings(text: str) -> Iterator[str]:
    """Yield the warnings that the text needs or already has."""
    words = strip_warnings(text)
    for action in _WARNINGS:
        for phrases, warning in action.items():
            if warning in text or any(phrase in words for phrase in phrases):
                yield warning
                break
