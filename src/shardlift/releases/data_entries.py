"""The files and directories that an engine owns in a data path.

Both the host agent and the commands printed for operators use this list.
"""

DATA_ENTRIES = ("nodes", "_state", "indices", "node.lock", "snapshot_cache", "shared_snapshot_cache")
"""The files and directories that belong to the engine in a data path.

Shardlift never moves or deletes anything else there, such as a snapshot repository, logs or a heap dump. OpenSearch and
Elasticsearch 7 use only `nodes`. Elasticsearch 8 moves the contents of `nodes/0` up into the data path.
"""
