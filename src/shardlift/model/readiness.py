"""What only the check before an upgrade reads: templates, deprecations, security documents, files, Java and clients.

None always means "not known". `Readiness.unread` then says why.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from shardlift.model.authentication import AuthenticationMethod


@dataclass(frozen=True, slots=True)
class TemplateSeen:
    """One template of indices. `path`: where the REST API has it, such as `_index_template/logs`."""

    path: str
    settings: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Deprecation:
    """One finding of Elasticsearch's own check for the next major version.

    `group` is the engine's word, such as `cluster_settings`. `subject` names the index, template or policy, and is
    empty for the cluster and its nodes. `in_passing`: the rolling upgrade itself resolves it. `rebuild`: the index is
    too old. `settings`: remove these, and it is resolved.
    """

    group: str
    subject: str
    critical: bool
    message: str
    details: str
    url: str
    in_passing: bool = False
    rebuild: bool = False
    settings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class HostSeen:
    """What a node reports about its host over the REST API.

    `settings`: those of its configuration file. `own_java`: it does not run on the engine's bundled Java. `java`: the
    feature release, such as 21. `collectors`: the garbage collectors, such as `G1 Young Generation`.
    """

    node: str
    settings: Mapping[str, str]
    java: int | None
    own_java: bool
    collectors: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class DataMount:
    """A data path, and the mount point and type of its file system, as the node reports them."""

    path: str
    mount_point: str
    file_system: str


@dataclass(frozen=True, slots=True)
class Readiness:
    """What the rules need to know to say whether a cluster is ready for a newer release.

    `expiry`: until when each certificate of the node that answered is valid, by its path on that node. `old_security`:
    whether the security plugin's documents have the format that OpenSearch 3 does not read. `agents`: the programs that
    have called the node that answered, such as `Filebeat/7.17.0`. `served`: until when the certificate at each URL is
    valid; it may be that of a proxy. `open_searches`: the contexts of scrolls and points in time on each node that has
    any, one for each shard. `date_formats`: those in each template, only on Elasticsearch 6. `nested_documents`: only
    known before OpenSearch 2.12. `containers`: the nodes that run in one. `data_mounts`: by node name; only read if
    there are containers. `endpoints`: the number of URLs through which Shardlift reaches the cluster. `authentication`:
    the enabled authentication methods. `unknown_settings`: the nodes that have not reported their settings, or that
    hide their paths.
    """

    templates: tuple[TemplateSeen, ...] = ()
    deprecations: tuple[Deprecation, ...] | None = None
    hosts: tuple[HostSeen, ...] = ()
    expiry: Mapping[str, datetime] = field(default_factory=dict)
    old_security: bool | None = None
    agents: frozenset[str] = frozenset()
    unread: Mapping[str, str] = field(default_factory=dict)
    served: Mapping[str, datetime] = field(default_factory=dict)
    open_searches: Mapping[str, int] = field(default_factory=dict)
    date_formats: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    nested_documents: bool = False
    containers: frozenset[str] = frozenset()
    data_mounts: Mapping[str, tuple[DataMount, ...]] = field(default_factory=dict)
    unknown_settings: frozenset[str] = frozenset()
    endpoints: int | None = None
    authentication: tuple[AuthenticationMethod, ...] | None = None
