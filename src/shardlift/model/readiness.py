"""Data used only by the pre-upgrade check: templates, deprecations, security, files, Java and clients.

None always means unknown, and `Readiness.read_errors` gives the reason.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import date, datetime
from typing import Any

from shardlift.model.authentication import AuthenticationMethod
from shardlift.model.image import Version
from shardlift.model.templates import TemplateDefinition


@dataclass(frozen=True, slots=True)
class ObservedTemplate:
    """An index template. `path` is its REST path, such as `_index_template/logs`."""

    path: str
    settings: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Deprecation:
    """An issue reported by Elasticsearch's deprecation API for the next major version.

    `group`: the engine's category, such as `cluster_settings`.
    `subject`: the index, template or policy, or empty for the cluster and its nodes.
    `resolved_by_upgrade`: the rolling upgrade itself resolves the issue.
    `needs_rebuild`: the index is too old and must be rebuilt.
    `settings`: the settings to remove to resolve the issue.
    """

    group: str
    subject: str
    critical: bool
    message: str
    details: str
    url: str
    resolved_by_upgrade: bool = False
    needs_rebuild: bool = False
    settings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ObservedHost:
    """Host information that a node reports through the REST API.

    `settings`: the settings in its configuration file.
    `has_custom_java`: the node does not use the bundled JDK.
    `java`: the feature release, such as 21.
    `collectors`: the garbage collectors, such as `G1 Young Generation`.
    """

    node: str
    settings: Mapping[str, str]
    java: int | None
    has_custom_java: bool
    collectors: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class DataMount:
    """A data path, and the mount point and type of its file system, as the node reports them."""

    path: str
    mount_point: str
    file_system: str


@dataclass(frozen=True, slots=True)
class Readiness:
    """The data that rules need to decide whether a cluster is ready for an upgrade.

    `templates`: the settings of the templates. `template_definitions` has the whole templates.
    `certificate_expiry`: the expiry date of each certificate on the responding node, by path.
    `has_legacy_security`: whether the security plugin's documents have the legacy format that OpenSearch 3 cannot read.
    `user_agents`: the user agents seen by the responding node, such as `Filebeat/7.17.0`.
    `endpoint_expiry`: the expiry date of the certificate at each URL. The certificate may belong to a proxy.
    `open_searches`: the number of scroll and point-in-time contexts (one per shard) on each node that has any.
    `date_formats`: the date formats in each template. They are collected only on Elasticsearch 6.
    `legacy_templates`: the operator's templates among those, with their aliases, if the account may read them.
    `nested_documents`: whether the cluster has nested documents. This is checked only before OpenSearch 2.12.
    `build_dates`: the responding node's build date. It is fetched only if the release list lacks one.
    `containers`: the nodes that run in a container.
    `data_mounts`: the mounts of the data paths, by node name. They are fetched only if there are containers.
    `endpoints`: the number of URLs that Shardlift uses to reach the cluster.
    `sends_credentials`: whether Shardlift logs in with a password, an API key or a token.
    `authentication`: the enabled authentication methods.
    `unknown_settings`: the nodes that did not report their settings, or that hide their paths.
    `ingested_documents`: the documents that pipelines have processed. They are counted only if one node runs them all.
    `running_features`: like `Observation.active_features`, but including those that the engine cannot pause.
    """

    templates: tuple[ObservedTemplate, ...] = ()
    deprecations: tuple[Deprecation, ...] | None = None
    hosts: tuple[ObservedHost, ...] = ()
    certificate_expiry: Mapping[str, datetime] = field(default_factory=dict)
    has_legacy_security: bool | None = None
    user_agents: frozenset[str] = frozenset()
    read_errors: Mapping[str, str] = field(default_factory=dict)
    endpoint_expiry: Mapping[str, datetime] = field(default_factory=dict)
    open_searches: Mapping[str, int] = field(default_factory=dict)
    date_formats: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    legacy_templates: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    nested_documents: bool = False
    build_dates: Mapping[Version, date] = field(default_factory=dict)
    containers: frozenset[str] = frozenset()
    data_mounts: Mapping[str, tuple[DataMount, ...]] = field(default_factory=dict)
    unknown_settings: frozenset[str] = frozenset()
    endpoints: int | None = None
    authentication: tuple[AuthenticationMethod, ...] | None = None
    sends_credentials: bool = False
    template_definitions: tuple[TemplateDefinition, ...] | None = ()
    ingested_documents: int | None = 0
    running_features: frozenset[str] = frozenset()
