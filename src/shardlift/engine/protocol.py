"""The interface to a cluster's REST API, implemented by `engine.rest` and, for simulations, `simulator.engine`."""

from collections.abc import AsyncGenerator, AsyncIterator, Collection, Mapping, Sequence
from typing import Any, Protocol, Self

from shardlift.engine.logins import LoginThrottle
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.errors import UnresponsiveMemberError
from shardlift.model import (
    ClusterSettings,
    EngineKind,
    Explanation,
    Health,
    IndexBody,
    Move,
    MoveVerdict,
    Observation,
    ObservedHealth,
    ObservedIndex,
    ObservedNode,
    ObservedRepository,
    ObservedSnapshot,
    ReindexTask,
    RetentionLease,
    ShardCopy,
    ShardRecovery,
    VotingConfig,
)
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.backups import Mount
from shardlift.model.cluster_objects import Body, ClusterObjects, ObjectKind, PolicyStep
from shardlift.model.comparison import IndexMetadata, Query
from shardlift.model.index_roles import IndexRoles
from shardlift.model.ism import IsmResumption, IsmState
from shardlift.model.lifecycle import PolicyStatus
from shardlift.model.observation import Disk, Members
from shardlift.model.read_filters import ReadFilters
from shardlift.model.reindexing import (
    HITS_MAX,
    CountProbe,
    DocumentKey,
    FieldGroup,
    IndexedValues,
    ValueCount,
    WordProbe,
)
from shardlift.model.repository_storage import RepositoryRoots
from shardlift.model.restore import NameKind, ObservedRestores, RestoreSpec, SnapshotContents
from shardlift.model.snapshot import RunningSnapshot
from shardlift.model.system_indices import IndexDocument
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.model.verification import NO_VERIFICATIONS, Verifications
from shardlift.timing.clock import Clock


class IndicesApi(Protocol):
    """Index management and reindexing operations for a cluster.

    The methods raise EngineError like those of `Engine`.
    """

    async def fetch_index(self, name: str) -> IndexBody | None:
        """Return the index with this exact name, or None if it does not exist or the name is an alias."""

    async def list_rebuilt_indices(self) -> tuple[IndexBody, ...]:
        """Return the name and `_meta` of every index created by Shardlift."""

    async def create(self, body: IndexBody) -> None:
        """Create an index without aliases. The caller must ensure that it does not exist yet."""

    async def delete(self, name: str) -> None:
        """Delete an index if it exists."""

    async def put_settings(self, name: str, settings: Mapping[str, object]) -> None:
        """Update index settings. A value of None removes the setting."""

    async def put_meta(self, index: IndexBody) -> None:
        """Replace the `_meta` field of the index's mapping with the given one."""

    async def block_writes(self, name: str) -> None:
        """Add a write block (`index.blocks.write`) to the index. Only newer releases also wait for in-flight writes."""

    async def wait_for_writes(self, name: str) -> None:
        """Wait for in-flight writes that were accepted before the write block reached all nodes."""

    async def flush(self, name: str) -> None:
        """Commit the documents of the index's assigned shard copies to disk."""

    async def count(self, name: str) -> int:
        """Refresh the index, and count the documents that the account can see."""

    async def count_stored_documents(self, name: str, primaries: int) -> int:
        """Return the document count from the primary shard statistics, as of the last refresh.

        The count includes nested documents and is not affected by security filters. Raises EngineError unless every
        primary reports.
        """

    async def fetch_max_seq_nos(self, name: str, primaries: int) -> list[int]:
        """Return each primary's `max_seq_no`, which every write raises. Raises EngineError unless all report."""

    async def has_only_empty_documents(self, name: str) -> bool:
        """Return whether a sample search finds documents, but all of them appear to have no fields."""

    async def sample_documents(self, name: str, size: int) -> list[DocumentKey]:
        """Return up to `size` documents, chosen at random."""

    async def list_documents(self, name: str, hits_max: int) -> list[DocumentKey]:
        """Return all documents of a small index. A repeated request can skip some, so the caller must count them."""

    async def sample_shard(self, name: str, shard: int, size: int, *, is_random: bool) -> list[DocumentKey]:
        """Return up to `size` documents of a shard: its first ones, or random ones."""

    async def fetch_sources(self, name: str, documents: Sequence[DocumentKey]) -> list[str | None]:
        """Return the stored text of each document, or None if it is missing. This does not use a search."""

    async def count_word_matches(
        self, name: str, documents: Sequence[DocumentKey], probes: Sequence[WordProbe]
    ) -> list[int]:
        """Return how many of these documents each probe finds."""

    async def fetch_indexed_values(
        self, name: str, documents: Sequence[DocumentKey], group: FieldGroup
    ) -> IndexedValues:
        """Return the values that searches see in these documents, which are not read from `_source`.

        A document has no values if it has more nested documents than the group's limit.
        """

    async def count_values(self, name: str, probes: Sequence[CountProbe]) -> list[ValueCount]:
        """Return what each probe finds in the whole index."""

    async def fetch_read_filters(self) -> ReadFilters:
        """Return the security filters that hide documents or fields from the account."""

    async def fetch_roles(self) -> IndexRoles:
        """Return the index privileges of all roles and API keys, or the reason why the account cannot read them."""

    async def fetch_mapping_parts(self, paths: Sequence[str]) -> Mapping[str, Mapping[str, Any]]:
        """Return at least these `filter_path` parts of all mappings, by index name. Needs no index privileges."""

    async def start_reindex(self, old: str, new: str, per_second: int, hits_max: int = HITS_MAX) -> str:
        """Start copying the missing documents with their versions, throttled to `per_second`. Return the task ID.

        `hits_max` is how many documents one search of the old index may return.
        """

    async def find_reindex_task(self, new: str) -> str | None:
        """Return the ID of a running task that reindexes into the given index and was not canceled, or None."""

    async def fetch_reindex_task(self, task: str) -> ReindexTask:
        """Return the progress of a running or finished reindex task."""

    async def rethrottle(self, task: str, per_second: int) -> None:
        """Change the rate limit of a reindex task, in documents per second."""

    async def cancel_reindex(self, task: str) -> None:
        """Request cancellation of a reindex task. The task may keep running briefly."""

    async def replace(self, old: str, new: str, aliases: Mapping[str, Mapping[str, Any]]) -> None:
        """Atomically delete the old index and add the aliases to the new one."""

    async def delete_copy(self, new: str, old: str, guard: str) -> None:
        """Atomically delete the new index and add the alias `guard` to the old one.

        This fails if `old` is no longer an index, or if either index belongs to a data stream.
        """

    async def delete_standalone(self, name: str) -> None:
        """Delete an index. Unlike `delete`, this fails if the index belongs to a data stream by then."""

    async def add_alias(self, index: str, alias: str) -> None:
        """Add an alias to an index. This fails if the index belongs to a data stream."""

    async def remove_alias(self, index: str, alias: str) -> None:
        """Remove an alias from an index, if it has that alias."""

    async def rollover(self, name: str, index: str) -> None:
        """Roll over a data stream or alias, unless `index` has already been rolled over."""

    async def fetch_rollover_time_ms(self, name: str) -> int | None:
        """Return when the index was rolled over, in epoch milliseconds, or None if it never was."""

    async def replace_backing_index(self, data_stream: str, old: str, new: str) -> None:
        """Atomically replace a backing index of a data stream. The old index is not deleted."""

    async def fetch_policy_step(self, name: str) -> PolicyStep | None:
        """Return the index's position in its ILM policy, or None if it has none or does not exist."""

    async def move_to_policy_step(self, name: str, current: PolicyStep, phase: str, action: str) -> None:
        """Move an index to the start of an action of its ILM policy. This fails unless the index is at `current`."""

    async def list_followed_indices(self, names: Sequence[str]) -> frozenset[str]:
        """Return those of these indices that another cluster replicates."""

    async def has_template(self, name: str) -> bool:
        """Return whether a composable index template with this name exists."""

    async def put_empty_template(self, name: str, indices: Sequence[str]) -> None:
        """Create or replace a template that defines nothing, and takes precedence over all others for these names."""

    async def delete_template(self, name: str) -> None:
        """Delete a composable index template if it exists."""


class SystemIndicesApi(Protocol):
    """Operations for rebuilding OpenSearch's system indices. The methods raise EngineError like those of `Engine`."""

    async def fetch_cluster_uuid(self) -> str:
        """Return the cluster UUID, which identifies the saved copies of this cluster's documents."""

    async def is_unrestricted(self) -> bool:
        """Return whether the client has unrestricted access to system indices.

        This is true if it uses the admin certificate, or if security is known to be disabled.
        """

    def scroll_documents(self, index: str) -> AsyncGenerator[list[IndexDocument]]:
        """Yield all documents, in non-empty pages that fit into a bulk request."""

    async def fetch_documents(self, index: str, wanted: Sequence[IndexDocument]) -> list[IndexDocument | None]:
        """Fetch documents by ID and routing value. The result contains None for each missing document."""

    async def create_documents(
        self, index: str, documents: Sequence[IndexDocument], *, keeps_versions: bool = False
    ) -> dict[str, str]:
        """Create the documents that do not exist yet, bypassing the default ingest pipeline.

        With `keeps_versions`, they get their versions, and replace any document that has no higher one. Return the
        error type for each document that the engine rejects as invalid.
        """

    async def create_with_aliases(self, body: IndexBody) -> None:
        """Create an index together with its aliases. Fails if it exists."""

    async def delete_with_token(self, index: str, token: str) -> None:
        """Atomically delete an index and the empty index `token`. This fails if either is missing.

        Deleting the token revokes the request, so that it cannot delete a later index with the same name.
        """

    async def reload_security(self, nodes: Sequence[str]) -> None:
        """Make all nodes reload the security index. Fails if one of the given nodes cannot authenticate users yet."""


class RestoresApi(Protocol):
    """Snapshot restore operations for a cluster. The methods raise EngineError like those of `Engine`."""

    async def locate_snapshot(self, snapshot: str, uuid: str = "") -> Mapping[str, str]:
        """Map each readable repository that contains the named snapshot to the snapshot's UUID.

        If `uuid` is given, only snapshots with that UUID match.
        """

    async def fetch_contents(self, repository: str, snapshot: str) -> SnapshotContents:
        """Return the contents of a finished snapshot."""

    async def list_names(self) -> Mapping[str, NameKind]:
        """Return the names of all indices, aliases and data streams."""

    async def fetch_indices(self) -> tuple[ObservedIndex, ...]:
        """Return all indices with their settings. There are none until the cluster has recovered its state."""

    async def fetch_placement_settings(self) -> Mapping[str, Mapping[str, str]]:
        """Return the allocation filters, shard counts and mount settings of all indices, as flat settings."""

    async def fetch_host_names(self) -> Mapping[str, str]:
        """Return the host name that a `_host` filter matches, by node ID."""

    async def fetch_policy_steps(self, indices: Sequence[str]) -> Mapping[str, PolicyStep]:
        """Return the ILM step of those indices that have one. The cluster state of Elasticsearch 6.8 omits it."""

    async def delete_data_stream(self, name: str) -> None:
        """Delete a data stream with its backing indices."""

    async def start_restore(self, order: RestoreSpec) -> None:
        """Start a restore without waiting for it to finish. A rejection raises EngineError with status 400.

        The engine overwrites closed indices, and rejects a duplicate request.
        """

    async def set_closed(self, indices: Sequence[str], *, closed: bool) -> None:
        """Close or open indices with one request, without waiting for their shards. See `calls.split_names`."""

    async def put_settings(self, indices: Sequence[str], settings: Mapping[str, object]) -> None:
        """Update the settings of any number of indices. A value of None removes the setting."""

    async def fetch_deletion_times(self) -> Mapping[str, float]:
        """Return the Unix time of the latest deletion of each name. By default, the engine remembers 500 deletions."""

    async def fetch_progress(self) -> ObservedRestores:
        """Return the progress of all indices restored from snapshots, including those restored by other clients."""

    async def find_missing_privileges(self, engine: EngineKind) -> tuple[str, ...]:
        """Return the privileges that the account lacks for restores and rollbacks.

        The result may be incomplete, because it is limited to what the engine reports.
        """


class ObjectsApi(Protocol):
    """Operations on a cluster's templates, pipelines, stored scripts, lifecycle policies and aliases.

    The methods raise EngineError like those of `Engine`, with status 400 for a rejected definition.
    """

    async def read(self, engine: EngineKind) -> ClusterObjects:
        """Return the cluster's objects. Unreadable alias definitions or ISM data do not raise an error."""

    async def read_metadata(self) -> ClusterObjects:
        """Return only what the cluster state has, which lacks alias definitions and ISM data. This is one request."""

    async def create(self, kind: ObjectKind, name: str, body: Body, *, overwrite: bool = False) -> None:
        """Create an object. The name must not be in use, except with `overwrite`, which ISM and SM do not support."""

    async def repeat_policy_step(self, index: str, step: PolicyStep) -> None:
        """Make ILM run the index's current step again. This fails unless the index is at `step`."""

    async def update_aliases(self, actions: Sequence[Body]) -> None:
        """Apply alias actions atomically."""


class IsmApi(Protocol):
    """The Index State Management (ISM) plugin of OpenSearch. The methods raise EngineError like those of `Engine`."""

    async def read_policies(self) -> IsmState:
        """Return the policies, without any position. A cluster without the plugin has none."""

    async def read(self, index: str = "", *, expected: Collection[str] = ()) -> IsmState:
        """Return the policies, and the position of this index or of all. A position appears a second after `resume`.

        `index`, or else each of the `expected` indices, has a position, is `unmanaged`, is `hidden`, or does not exist.
        """

    async def detach(self, indices: Sequence[str]) -> None:
        """Detach the policies of those indices that have one."""

    async def resume(self, indices: Sequence[str], resumption: IsmResumption) -> None:
        """Attach a policy at the start of a state, in place of any other. This takes several requests."""


class SamplesApi(Protocol):
    """Read access to sample data for version comparisons. The methods raise EngineError like those of `Engine`."""

    def iter_index_metadata(self, names: Sequence[str]) -> AsyncIterator[IndexMetadata]:
        """Yield the metadata of the given indices, fetched in batches. Missing indices are skipped."""

    def scroll_documents(self, index: str) -> AsyncGenerator[list[dict[str, Any]]]:
        """Yield the index's documents as search hits, in pages of about 1 MiB. The caller must close the generator."""

    async def count_documents(self, index: str) -> int | None:
        """Count the searchable documents, without a refresh. Return None unless all shards respond."""

    async def fetch_running_searches(self) -> list[Query]:
        """Return the currently running searches, as serialized by the engine."""


class ProbeError(ChangeRefusedError):
    """Raised when a test registration of a snapshot repository's definition fails.

    The actual repository is left unchanged.
    """


class Engine(Protocol):
    """A client for one cluster. Any node can serve a request.

    Every method has a timeout, and raises EngineError if no node responds or the engine rejects the request. A failed
    change raises one of the errors in `engine.outcomes`. Send changes through `execution.changes`, unless they are
    harmless if they arrive late. Nodes are identified by `node.name`, which is also their name in Shardlift.

    `clock`: measures time as the cluster experiences it.
    `pending_timeout_s`: how long a change without a response is expected to stay pending at most.
    """

    logins: LoginThrottle
    clock: Clock
    pending_timeout_s: float
    indices: IndicesApi
    restores: RestoresApi
    objects: ObjectsApi
    ism: IsmApi
    samples: SamplesApi | None = None  # a simulated cluster has no documents
    system_indices: SystemIndicesApi | None = None

    async def observe(
        self,
        *,
        readiness: bool = False,
        backups: bool = False,
        abandoned: tuple[AbandonedHistory, ...] = (),
        verifications: Verifications = NO_VERIFICATIONS,
        periods: UpgradePeriods = (),
    ) -> Observation:
        """Fetch all cluster data that the rules need. This takes about ten requests, so do not poll it.

        If `readiness` is true, also fetch the data needed only before an upgrade, which takes up to four more requests.
        If `backups` is true, also list the snapshots in all repositories, which can be slow. In that case, pass
        `Cluster.abandoned`, `Cluster.verifications` and `Cluster.upgrade_periods` as well.
        """

    async def fetch_members(self) -> Members:
        """Return the nodes known to the elected master, with versions but no disk or load statistics. This is cheap."""

    async def fetch_nodes(self) -> tuple[ObservedNode, ...]:
        """Return the members that respond. A node that is missing here may still be in the cluster."""
        return (await self.fetch_members()).responding

    async def fetch_all_nodes(self) -> tuple[ObservedNode, ...]:
        """Return all members. Raises UnresponsiveMemberError if one does not respond."""
        members = await self.fetch_members()
        if members.unresponsive:
            raise UnresponsiveMemberError(members.unresponsive_names)
        return members.responding

    async def fetch_node(self, name: str) -> ObservedNode | None:
        """Return a node, or None if it has left the cluster. Raises UnresponsiveMemberError if it does not respond."""
        members = await self.fetch_members()
        if name in members.unresponsive_names:
            raise UnresponsiveMemberError([name])
        return members.details.get(name)

    async def fetch_nodes_with_load(self) -> tuple[ObservedNode, ...]:
        """Return the nodes with disk and load statistics.

        This takes three requests and involves every node, so avoid frequent polling.
        """

    async def fetch_node_locations(self) -> Mapping[str, tuple[str, int, Mapping[str, str]]]:
        """Return each node's HTTP address (host and port), process ID and directories, by node name."""

    async def fetch_elected_master(self) -> str | None:
        """Return the name of the elected master, or None if there is none."""

    async def is_reachable(self, node: str) -> bool:
        """Return whether the node responds to HTTP within 2 s. Never raises.

        If its address is unknown, as for a spare node, it is checked through another node.
        """

    async def is_security_starting(self, member: ObservedNode) -> bool:
        """Return whether the node reports that its security plugin cannot authenticate users yet. Never raises."""

    async def is_listening(self, node: str) -> bool:
        """Return whether the node sends any HTTP response within 2 s, even an error. Never raises.

        Unlike `is_reachable`, this does not depend on a master, which a secured node needs to check credentials.
        """

    async def send_test_search(self, node: str, index: str) -> None:
        """Send a minimal search to the node. It stops at the first document of each shard and returns no hits."""

    async def is_snapshot_running(self) -> bool:
        """Return whether a snapshot is in progress."""

    async def is_in_other_cluster(self, node: str) -> bool:
        """Return whether the node is reachable but belongs to a different cluster."""

    async def fetch_health(
        self,
        *,
        wait_stable: bool = False,
        wait_status: Health | None = None,
        wait_nodes: int = 0,
        timeout_s: float = 0,
    ) -> ObservedHealth:
        """Return the cluster health, waiting up to `timeout_s` for the given conditions.

        `wait_stable`: wait until no shard is relocating or initializing, and no cluster task is queued.
        `wait_nodes`: wait until the cluster has at least this many nodes.
        """

    async def fetch_dangling_indices(self, nodes: tuple[ObservedNode, ...]) -> tuple[str, ...] | None:
        """Return the indices that are only on a disk, or None if one of these members cannot list them."""

    async def fetch_shards(self) -> tuple[ShardCopy, ...]:
        """Return every shard copy in the master's routing table, without sizes."""

    async def fetch_shards_on_node(self, node: str) -> tuple[ShardCopy, ...]:
        """Return all copies of at least the indices that the node says it holds. This is cheaper on a large cluster.

        Alone, it is not evidence for stopping the node, because only the master knows where a copy is assigned.
        """

    async def fetch_settings(self, *, defaults: bool = False) -> ClusterSettings:
        """Return the flat persistent and transient cluster settings, and optionally the elected master's defaults."""

    async def fetch_node_setting(self, key: str) -> Mapping[str, str | None]:
        """Return the value of an `indices.*` setting in each responding node's configuration file, by node name."""

    async def put_setting(self, layer: str, key: str, value: str | None) -> None:
        """Set a persistent or transient cluster setting. A value of None removes it."""

    async def remove_archived_settings(self) -> None:
        """Remove all archived cluster settings.

        The engine requires the persistent and transient settings to be cleared in the same request.
        """

    async def fetch_voting_config(self) -> VotingConfig | None:
        """Return the voting configuration and its exclusions, or None for an engine that has none (6.8)."""

    async def exclude_from_voting(self, node: str) -> bool:
        """Exclude a node from the voting configuration. If it is the elected master, another node takes over.

        Return False if the engine does not support voting exclusions (6.8).
        """

    async def clear_voting_exclusions(self) -> None:
        """Remove all voting exclusions, without waiting until the nodes have left."""

    async def fetch_policy_status(self, engine: EngineKind, expected: Collection[str] = ()) -> PolicyStatus:
        """Return the status of the lifecycle and snapshot policies. What cannot be read is unknown, and no error.

        `expected`: the indices to report as hidden if ISM omits them. The default is a sample of all.
        """

    async def fetch_active_features(self) -> frozenset[str]:
        """Return the Elasticsearch features (`ml`, `transform`) that have running jobs and are not in upgrade mode."""

    async def set_upgrade_mode(self, feature: str, *, enabled: bool) -> None:
        """Pause or resume a feature's jobs. When pausing, return once all jobs have paused."""

    async def explain_allocation(self, copy: ShardCopy) -> Explanation:
        """Return the engine's explanation of a shard copy's allocation, including whether it can move."""

    async def retry_failed_allocations(self) -> None:
        """Retry the allocation of shard copies that have exceeded their retry limit."""

    async def validate_moves(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        """Check whether the engine would allow each shard move (`_cluster/reroute?dry_run&explain`).

        Nothing is moved. Pass at most 100 moves per call.
        """

    async def move_shards(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        """Start the shard moves that the engine allows (`_cluster/reroute?explain`), and return each move's result.

        Pass at most 100 moves per call. Raises EngineError if a copy is not started on its source node.
        """

    async def cancel_moves(self, moves: tuple[Move, ...]) -> None:
        """Cancel the relocations of primaries on their target nodes, so that the sources keep serving.

        The engine ignores a relocation that has finished, because the request does not allow it to fail a primary.
        """

    async def flush(self) -> None:
        """Flush all indices to minimize differences between shard copies. Uses a synced flush on older engines."""

    async def fetch_retention_leases(self, node: str) -> tuple[RetentionLease, ...]:
        """Return the retention leases of a node's shard copies, omitting copies without a lease or without peers."""

    async def count_in_flight_requests(self, node: str) -> int | None:
        """Return the number of in-flight data and search requests on the node, or None if unknown."""

    async def fetch_recoveries(self) -> tuple[ShardRecovery, ...]:
        """Return the peer recoveries of existing shard copies, with the bytes transferred by each."""

    async def fetch_active_recoveries(self) -> tuple[ShardRecovery, ...]:
        """Return the peer recoveries that are in progress."""

    async def fetch_recoveries_on_node(self, node: str) -> tuple[ShardRecovery, ...]:
        """Return the peer recoveries of at least the indices that the node says it holds."""

    async def add_repository(self, name: str, settings: Mapping[str, str]) -> None:
        """Register a snapshot repository of type `fs`, or change its settings.

        Raises EngineError if a node cannot write to its `location`.
        """

    async def fetch_repository_definitions(self) -> Mapping[str, Mapping[str, object]]:
        """Return each repository's type and settings by name, in the format that `reregister_repository` accepts.

        The engines hide secret settings in all responses. `access_key` and `secret_key` are therefore missing if an S3
        repository defines them inline (deprecated) instead of in the keystore.
        """

    async def reregister_repository(self, name: str, definition: Mapping[str, object]) -> None:
        """Unregister a repository and register it again, so that the engine reloads its contents.

        The caller must save the definition first, because a crash can leave the repository unregistered.

        The repository is left unchanged if it depends on hidden settings or cannot be unregistered. The engine refuses
        to unregister the default repository, or one that indices use.

        Raises EngineError if a node cannot use the repository. The repository is still registered in that case.
        """

    async def verify_repository(self, name: str) -> str:
        """Verify that all master-eligible and data nodes can use a writable repository.

        This writes test files to the repository. Return the failure reason, or an empty string on success. Raises
        EngineError if the verification could not run.
        """

    async def list_repositories(self) -> tuple[ObservedRepository, ...]:
        """List the snapshot repositories without reading their contents."""

    async def list_snapshots(
        self, repository: str, detailed: Collection[str] | None = None
    ) -> tuple[ObservedSnapshot, ...]:
        """List a repository's snapshots, including running ones, without their indices.

        The result is empty if the repository does not exist. If `detailed` is given, only the snapshots named in it are
        guaranteed to have times, shard counts and a version. Fetching these details is slow, because the engine reads
        one file per snapshot.
        """

    async def add_snapshot_details(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]:
        """Return listed snapshots of one repository with their details, which may come from a cache.

        A finished snapshot whose details are unreadable is returned as failed.
        """

    async def add_snapshot_indices(self, listed: Sequence[ObservedSnapshot]) -> list[ObservedSnapshot]:
        """Return listed snapshots of one repository with their indices, which may come from a cache.

        A snapshot that has been deleted is omitted.
        """

    async def fetch_snapshots(
        self, repository: str, names: Collection[str], *, indices: bool = True
    ) -> dict[str, ObservedSnapshot]:
        """Read snapshots by name, without a listing or a cache. Those that are missing or unreadable are omitted."""

    async def list_running_snapshots(self) -> tuple[RunningSnapshot, ...]:
        """Return the progress of the snapshots that are running in any repository."""

    async def list_policy_repositories(self) -> Mapping[str, bool]:
        """Return the repositories that SLM or SM policies write to, each with whether a policy saves all indices."""

    async def fetch_repository_roots(self) -> Mapping[str, RepositoryRoots]:
        """Return the directories that may hold each responding node's repositories, by node name."""

    async def fetch_data_disks(self) -> Mapping[str, tuple[Disk, ...]]:
        """Return the disk of each data path, by node name. The master is not involved."""

    async def require_readable_snapshot(self, repository: str, name: str) -> None:
        """Raise EngineError, with the engine's reason, if the details of a listed snapshot cannot be read."""

    async def clean_up_repository(self, repository: str) -> None:
        """Delete the files that no snapshot refers to. That includes those that another cluster is writing now."""

    async def list_mounted_indices(self) -> tuple[Mount, ...]:
        """List the indices mounted as searchable snapshots."""

    async def take_snapshot(
        self, repository: str, name: str, indices: str, *, partial: bool = False, temporary_settings: str = ""
    ) -> None:
        """Start a snapshot without waiting for it to finish.

        `indices` is a comma-separated list of names and patterns. The caller must ensure that the snapshot name is not
        in use. Raises EngineError with status 404 if no index matches, except for `*`. A `partial` snapshot skips
        unavailable shards and may contain no indices. `temporary_settings` is stored for `SnapshotContents`.
        """

    async def delete_snapshot(self, repository: str, name: str) -> None:
        """Delete a snapshot if it exists, aborting it if it is still running."""

    async def close(self) -> None:
        """Close all connections."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
