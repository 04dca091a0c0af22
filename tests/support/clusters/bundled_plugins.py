"""Settings, indices and templates that OpenSearch 2.19's bundled plugins create, according to their source code."""

PLUGINS = (
    "query-insights",
    *(
        f"opensearch-{name}"
        for name in """alerting anomaly-detection asynchronous-search cross-cluster-replication custom-codecs
        flow-framework geospatial index-management job-scheduler knn ltr ml neural-search notifications
        notifications-core observability performance-analyzer reports-scheduler security security-analytics skills sql
        system-templates""".split()  # noqa: SIM905 - a list would take 23 lines
    ),
)
# ISM writes this setting one minute after each master election, and again one minute after it is removed.
TEMPLATE_MIGRATION = "plugins.index_state_management.template_migration.control"
CLUSTER_SETTINGS = {
    TEMPLATE_MIGRATION: "-1",
    "plugins.index_state_management.metadata_migration.status": "1",
    "knn.circuit_breaker.triggered": "false",
}
# The k-NN and security plugins add these settings, although opensearch.yml does not contain them.
NODE_SETTINGS = {
    "index.store.hybrid.mmap.extensions": "nvd,dvd,tim,tip,dim,kdd,kdi,cfs,doc,vec,vex",
    "transport.type": "org.opensearch.security.ssl.http.netty.SecuritySSLNettyTransport",
    "http.type": "org.opensearch.security.http.SecurityHttpServerTransport",
    "http.compression": "false",
}
_EXPAND = "index.auto_expand_replicas"
INDICES: dict[str, dict[str, str]] = {
    ".opendistro_security": {_EXPAND: "0-all"},
    ".opendistro-ism-config": {"index.hidden": "true"},
    ".opendistro-job-scheduler-lock": {},
    ".opensearch-observability": {_EXPAND: "0-2"},
    ".opensearch-sap-log-types-config": {_EXPAND: "0-20", "index.hidden": "true"},
    ".plugins-ml-config": {_EXPAND: "0-all"},
    "security-auditlog-2026.01.05": {},
    "top_queries-2026.01.05-04711": {_EXPAND: "0-2"},
}
TEMPLATES = ("query_insights_top_queries_template",)
