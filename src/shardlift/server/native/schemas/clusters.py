"""Response models for clusters, nodes and snapshots."""

from collections.abc import Mapping, Sequence
from typing import Literal, Self

from pydantic import BaseModel, Field

from shardlift.hosts.kinds import get_cluster_type
from shardlift.model import Cluster, Node
from shardlift.model.requests import NodeState
from shardlift.server.native.schemas.base import Document, Text, Timestamp, make_nested_field
from shardlift.server.native.schemas.summaries import NowDocument, SummaryDocument


class NodeDocument(Document):
    """A cluster node, including its live state if requested."""

    id: str = Field(description="Node ID, which an upgrade preserves")
    name: str = Field(description="Node name, which an upgrade preserves")
    url: str = Field(description="Base URL of its REST API")
    zone: str = Field(description="Zone")
    roles: list[str] = Field(description="Node roles; empty for the engine's default")
    type: str = Field(validation_alias="instance_type", description="ess, ess-cold, ess-client or ess-master")
    image_id: str = Field(description="Image that it should run")
    version: str | None = Field(default=None, description="Version reported by the node; null if it is not responding")
    pid: int | None = Field(default=None, description="Process ID; null if it is not running")
    answers: bool | None = Field(default=None, description="Whether its REST API responds; null in lists")

    @classmethod
    def from_node(cls, node: Node, states: Mapping[str, NodeState] | None) -> Self:
        """Build the document for a node, including its live state if known."""
        document = cls.model_validate(node)
        state = (states or {}).get(node.name)
        if state is not None:
            document.version, document.pid, document.answers = state.version, state.pid, state.is_responding
        return document


class TrafficHookDocument(Document):
    """A traffic hook, without its secrets."""

    kind: Literal["command", "http", "haproxy"] = Field(description="Type of hook")
    command: list[str] | None = Field(
        default=None,
        description="Program, for command. Its arguments are `***`, except when the owner sets it or shows one cluster",
    )
    url: str | None = Field(default=None, description="Method, scheme, host and port, for http")
    headers: list[str] | None = Field(default=None, description="Names of headers, for http")
    socket: str | None = Field(default=None, description="Runtime socket, for haproxy")
    backends: list[str] | None = Field(default=None, description="Backends, for haproxy")
    types: list[str] = Field(description="Node types that receive client traffic")
    timeout_s: float = Field(description="Timeout for each call, in seconds")
    in_flight_timeout_s: float = Field(description="Timeout for in-flight requests, in seconds")
    leftovers: Literal["fail", "go-on"] = Field(description="What the task does if requests are still in flight")


class KeptDocument(Document):
    """The rollback data that the hosts keep after a full-cluster restart, until a rollback or `finalize`."""

    task_id: str = Field(description="The upgrade task")
    image_id: str = Field(description="Image that a rollback restores")
    release: str = Field(description="The same as engine:version")
    since: Timestamp = Field(description="ISO 8601, UTC; a rollback loses all writes after this")
    size_bytes: int = Field(
        description="Size of the rollback data on all nodes; it only takes space as the engine merges segments"
    )


class ClusterDocument(Document):
    """A cluster."""

    cluster_id: str = Field(validation_alias="id", description="Cluster ID")
    project_id: str = Field(description="Project that it belongs to")
    name: str = Field(description="Cluster name")
    status: str = Field(description="200 available, 100 being created, 303 unavailable")
    engine: str = Field(description="elasticsearch or opensearch")
    version: Text = Field(description="Engine version that the cluster should run")
    image_id: str = Field(description="Image that it should run")
    driver: str = Field(description="Where its nodes run")
    can_rehearse: bool = Field(default=False, description="Whether `rehearse` has an effect, also in a restart")
    strategy: str = Field(description="The strategy for requests without one")
    busy_with: str | None = Field(description="Kind of the running task; null when idle")
    failed_reason: str | None = Field(description="Why it is not available")
    kept: KeptDocument | None = Field(default=None, description="Rollback data; null if no rollback is possible")
    traffic_hook: TrafficHookDocument | None = Field(description="The traffic hook; null for none")
    created_at: Timestamp = Field(description="ISO 8601, UTC")
    updated_at: Timestamp = Field(description="ISO 8601, UTC")
    nodes: list[NodeDocument] = Field(description="Its nodes")
    spares: list[NodeDocument] | None = Field(
        default=None, description="Spare nodes and temporary masters; null in lists"
    )
    now: NowDocument | None = Field(default=None, description="One-line status; null without `states`")
    summary: SummaryDocument | None = Field(
        default=None, description="Status summary; null in lists and without `states`"
    )
    hops_needed: int | None = Field(
        default=None, description="Number of upgrades needed to reach the image `to`; null without it"
    )
    upgrade_kind: str | None = Field(
        default=None,
        description="How to start the upgrade to the image `to`: task (POST upgrade) or path (POST route); null "
        "without `to`",
    )

    @classmethod
    def from_cluster(
        cls, cluster: Cluster, states: Mapping[str, NodeState] | None = None, spares: Sequence[Node] | None = None
    ) -> Self:
        """Build the API response for a cluster.

        Without `states`, each node's `version`, `pid` and `answers` are null. `spares` is also null unless given.
        """
        document = cls.model_validate(cluster)
        document.can_rehearse = get_cluster_type(cluster.driver).has_host_access
        document.nodes = [NodeDocument.from_node(node, states) for node in cluster.nodes]
        document.spares = None if spares is None else [NodeDocument.from_node(node, states) for node in spares]
        return document


class ClusterPage(BaseModel):
    total: int = Field(description="Total count")
    clusters: list[ClusterDocument] = Field(description="The items on this page")


class SnapshotDocument(Document):
    """One snapshot."""

    snapshot_id: str = Field(validation_alias="id", description="Snapshot ID, the same as in the CSS API")
    name: str = make_nested_field("observed.name", "Its name in the repository")
    repository: str = make_nested_field("observed.repository", "The repository that has it")
    state: str = make_nested_field("observed.state", "IN_PROGRESS, SUCCESS, PARTIAL (shards are missing) or FAILED")
    unreadable: bool = make_nested_field(
        "observed.is_unreadable", "Whether it is FAILED only because this cluster cannot read it; see `errors`"
    )
    needs_watch: bool = Field(description="Whether it could fill a data disk, so that Shardlift may cancel it")
    description: str = Field(description="Description from the request")
    automatic: bool = Field(description="Whether a policy took it")
    archive: str = Field(description="The read-only repository that has held it since a rollback; otherwise empty")
    skipped: list[str] = Field(
        default=[],
        exclude_if=lambda names: not names,
        description="Only in the response that starts it: objects that Shardlift could not save for a later restore",
    )
    unsafe: bool = make_nested_field(
        "observed.unsafe", "Whether it may contain files from a rolled-back upgrade, and so does not count as a backup"
    )
    verification: str = make_nested_field(
        "observed.verification",
        "Its repository's verification: `passed`, `unverified`, or `failed`, which does not count as a backup",
    )
    verification_error: str = Field(
        description="Why the repository's latest verification failed or could not run; otherwise empty"
    )
    version: str = make_nested_field(
        "observed.version", "Engine version that took it, or a range of versions; empty if unknown"
    )
    required_version: str = make_nested_field(
        "observed.required_version",
        "Engine version that a restore may need, if it was taken during an upgrade or is newer than a node; otherwise "
        "empty. Such a snapshot does not count for a rollback",
    )
    indices: list[str] | None = make_nested_field(
        "observed.indices",
        "Names of the indices in it; null if they were not read, as for the older ones in a large listing",
    )
    shards: int = make_nested_field("observed.shards", "Total number of shards")
    failed_shards: int = make_nested_field("observed.failed_shards", "Number of missing shards")
    started_at: Timestamp | None = make_nested_field("observed.started_at", "ISO 8601, UTC")
    ended_at: Timestamp | None = make_nested_field("observed.ended_at", "ISO 8601, UTC; null while it is running")
