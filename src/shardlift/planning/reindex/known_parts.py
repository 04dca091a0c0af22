"""The index settings and mapping types with which a copy of the `_source` is known to give an equivalent index.

Anything else may keep data elsewhere, change what is read or written, or tie the index to its name. Sources: the
engines' `IndexScopedSettings` and `IndicesModule`, and the modules and plugins in their repositories.
"""

from collections.abc import Iterator

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import IndexBody
from shardlift.planning.reindex.copy_evidence import CopyObstacle, find_search_pipeline_obstacle
from shardlift.planning.reindex.definitions import is_copied_on_rebuild
from shardlift.planning.reindex.indexed_fields import iter_all_fields
from shardlift.planning.restore.patterns import PatternIndex

_SETTINGS = (
    # Shards and their placement
    "allocation.*", "auto_expand_replicas", "number_of_*", "priority", "recovery.type", "remote_store.*",
    "replication.type", "routing.*", "routing_partition_size", "shard.check_on_startup", "shard_limit.group",
    "unassigned.*", "write.wait_for_active_shards",
    # Storage
    "check_pending_flush.*", "codec", "codec.*", "compound_format", "data_path", "flush_after_merge",
    "force_memory_term_dictionary", "format", "gc_deletes", "global_checkpoint_sync.*", "merge.*", "merge_on_flush.*",
    "optimize_auto_generated_id", "optimize_doc_id_lookup.*", "refresh_interval", "seq_no.*", "soft_deletes.*",
    "sort.*", "store.fs.*", "store.hybrid.*", "store.preload", "store.stats_refresh_interval", "store.type",
    "translog.*", "unreferenced_file_cleanup.*", "use_compound_file",
    # Indexing
    "analysis.*", "analyze.*", "default_pipeline", "final_pipeline", "indexing.slowlog.*", "mapping.*.limit",
    "mapping.coerce", "mapping.ignore_malformed", "mapping.total_fields.*", "percolator.*", "similarity.*",
    # Searches
    "fielddata.*", "hidden", "highlight.*", "load_fixed_bitset_filters_eagerly", "max_*", "queries.*", "query.*",
    "query_string.*", "requests.cache.*", "search.concurrent*", "search.default_pipeline", "search.idle.*",
    "search.slowlog.*", "warmer.*",
    # Plugins
    "ccr.*", "knn", "knn.advanced.*", "knn.algo_param.*", "knn.disk.*", "knn.space_type", "lifecycle.*",
    "opendistro.index_state_management.*", "plugins.index_state_management.*", "plugins.replication.translog.*",
    "xpack.version", "xpack.watcher.template.version",
)  # fmt: skip
_KNOWN_SETTINGS = PatternIndex([[f"index.{pattern}" for pattern in _SETTINGS]])
_KNOWN_TYPES = frozenset({
    "alias", "binary", "boolean", "flat_object", "flattened", "ip", "join", "nested", "object", "percolator", "version",
    "byte", "double", "float", "half_float", "integer", "long", "scaled_float", "short", "unsigned_long",
    "date", "date_nanos", "date_range", "double_range", "float_range", "integer_range", "ip_range", "long_range",
    "completion", "constant_keyword", "keyword", "match_only_text", "search_as_you_type", "text", "token_count",
    "wildcard", "geo_point", "geo_shape", "point", "shape", "xy_point", "xy_shape",
    "aggregate_metric_double", "histogram", "dense_vector", "knn_vector", "rank_feature", "rank_features",
    "annotated_text", "icu_collation_keyword", "murmur3",
})  # fmt: skip


def find_definition_obstacle(index: IndexBody) -> CopyObstacle | None:
    """Return an obstacle unless each of the index's settings and mapping types is known to be harmless."""
    if obstacle := find_search_pipeline_obstacle(index):
        return obstacle
    if not (unknown := list(_iter_unknown_parts(index))):
        return None
    return CopyObstacle(
        "it is unknown whether a copy would have the same data",
        f"it has {format_names(unknown)}",
        advise("reindex it manually, as `shardlift docs rebuilds#alternatives` describes, and check the result"),
    )


def _iter_unknown_parts(index: IndexBody) -> Iterator[str]:
    for key, value in index.settings.items():
        if is_copied_on_rebuild(key) and not _KNOWN_SETTINGS.find(key) and (key, value) != ("index.mode", "standard"):
            yield f"the setting {quote_name(key)}"
    for field in iter_all_fields(index.mappings):
        if field.definition.get("type", "object") not in _KNOWN_TYPES:
            yield f"the type {quote_name(field.type)} in {quote_name(field.name)}"
