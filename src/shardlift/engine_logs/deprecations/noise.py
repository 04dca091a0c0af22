"""Detection of log entries that do not come from the operator's applications."""

import re

from shardlift.engine_logs.deprecations.entries import DeprecationEntry
from shardlift.model.deprecation_log import OWN_CLIENT

# These classes report on the node's installation and configuration, which other rules check.
_NODE_SOURCES = frozenset(
    {
        "Bootstrap",
        "DiscoveryModule",
        "DiscoveryNode",
        "DiscoveryNodeRole",
        "DiskThresholdDecider",
        "Environment",
        "HttpInfo",
        "LogConfigurator",
        "Node",
        "NodeConstruction",
        "NodeEnvironment",
        "Realms",
        "SSLService",
        "SecurityStatusChangeListener",
        "TransportHandshaker",  # about an old node during a rolling upgrade
        "TransportInfo",
    }
)
# These products are upgraded with the engine. Logstash and Beats also send what the operator has configured.
_STACK_PRODUCTS = frozenset({"kibana", "fleet", "elasticsearch", "cloud"})
# Plugins and Dashboards cause these messages, also during a client's request. The first appears for any wildcard.
_INTERNAL_MESSAGE = re.compile(
    r"this request accesses (?:system indices|aliases with names reserved)"
    r"|index name \[\.(?:reindexed-v\d{1,2}-)?"  # the Upgrade Assistant adds this prefix
    r"(?:(?:opendistro|opensearch|kibana|ltrstore)[-_\]]|(?:tasks|security|async-search)\]"
    r"|plugins-|ql-datasources|geospatial-ip2geo|reporting-\d|security-(?:\d|tokens|profile)"
    r"|monitoring-(?:es|kibana|logstash|beats|alerts|ent-search)-|apm-(?:agent-configuration|custom-link|source-map))"
    r"|\[index\.store\.hybrid\.mmap\.extensions\]"
)
# Shardlift causes these messages, and a text log has no client to show that. The next major version still accepts them.
_OWN_MESSAGE = re.compile(r"\[master_node\]|\[master_timeout\]|\[transient settings removal\]|to the reroute API")
# OpenSearch's alerting and job scheduler plugins sort by `_id` at each start. Their entry hides those of anonymous
# clients, whose searches OpenSearch 3 still accepts. Elasticsearch 8 rejects them.
_ID_FIELD_MESSAGE = "Loading the fielddata on the _id field"


def is_noise(entry: DeprecationEntry) -> bool:
    """Return whether the engine, a product that is upgraded with it, or Shardlift caused the entry."""
    if entry.client == OWN_CLIENT or entry.product in _STACK_PRODUCTS:
        return True
    if entry.source in _NODE_SOURCES or _INTERNAL_MESSAGE.match(entry.message):
        return True
    is_node_setting = entry.source == "Settings" and not entry.message.startswith("[index.")
    is_plugin_sort = entry.is_opensearch and entry.message.startswith(_ID_FIELD_MESSAGE)
    return not entry.client and (is_node_setting or is_plugin_sort or _OWN_MESSAGE.search(entry.message) is not None)
