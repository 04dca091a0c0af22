"""The setting that enables Elasticsearch's security, whose default changes in version 8."""

from shardlift.messages.remedy import advise

SECURITY = "xpack.security.enabled"
# With a paid license, version 7 enables security without the setting. Setting it to false would open such a cluster.
KEEP_SECURITY_REMEDY = advise(
    "if Elasticsearch requires a login today, add `{}: true` to its settings; otherwise add `{}: false`",
    SECURITY,
    SECURITY,
)
