"""What Shardlift uses of a cluster's REST API. `engine.rest` calls real clusters, `simulator.engine` simulated ones."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Collection, Mapping, Sequence
from typing import Any, Protocol, Self

from shardlift.errors import EngineError
from shardlift.model import (
    ClusterSettings,
    EngineKind,
    Explanation,
    Health,
    HealthSeen,
    IndexBody,
    Move,
    MoveVerdict,
    NodeSeen,
    Observation,
    Recovery,
    ReindexTask,
    RepositorySeen,
    RetainedCopy,
    ShardCopy,
    SnapshotSeen,
    VotingSeen,
)
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.backups import Mount
from shardlift.model.cluster_objects import Body, ClusterObjects, ObjectKind
from shardlift.model.comparison import Described, Query
from shardlift.model.read_filters import ReadFilters
from shardlift.model.restore import Contents, NameKind, RestoreOrder, RestoresSeen
from shardlift.model.verification import NO_VERIFICATIONS, Verifications


class Indices(Protocol):
    """The indices of one cluster, and how to copy one into another. All calls are safe to repeat.

    Each method raises EngineError as those of `Engine`.
    """

    async def read(self, name: str) -> IndexBody | None:
        """Return the index of exactly this name. None if there is none, or if it is the name of an alias."""

    async def marked(self) -> tuple[IndexBody, ...]:
        """Return names and `_meta` of all indices that Shardlift has made."""

    async def create(self, body: IndexBody) -> None:
        """Create an index without aliases. The caller makes sure that there is none."""

    async def delete(self, name: str) -> None:
        """Delete an index. Does nothing if there is none."""

    async def put_settings(self, name: str, settings: Mapping[str, object]) -> None:
        """Change settings of an index. None removes one."""

    async def block_writes(self, name: str) -> None:
        """Let the engine refuse documents (`index.blocks.write`), and wait for the writes that are under way."""

    async def count(self, name: str) -> int:
        """Refresh the index, and count the documents that the account can see."""

    async def count_stored(self, name: str, primaries: int) -> int:
        """Count the documents in the statistics of all primaries, including nested ones, as of the last refresh.

        No security filter changes this number. Raises EngineError unless every primary reports.
        """

    async def has_only_empty_documents(self, name: str) -> bool:
        """Return whether a search finds documents, but returns no field of the first few."""

    async def read_filters(self) -> ReadFilters:
        """Return the security filters that hide documents or fields from the account."""

    async def begin_reindex(self, old: str, new: str, per_second: int) -> str:
        """Start to copy the documents that the new index lacks, at most so many a second. Return the id of the task."""

    async def find_reindex(self, new: str) -> str | None:
        """Return the id of a task that copies documents into this index now, None without one."""

    async def reindex_task(self, task: str) -> ReindexTask:
        """Return how far the task is, also after its end."""

    async def rethrottle(self, task: str, per_second: int) -> None:
        """Change how many documents a second the task may copy."""

    async def cancel_reindex(self, task: str) -> None:
        """Ask the engine to end the task. It runs on for a moment."""

    async def replace(self, old: str, new: str, aliases: Mapping[str, Mapping[str, Any]]) -> None:
        """Delete the old index and give these aliases to the new one, in one step."""

    async def write_index(self, data_stream: str) -> str:
        """Return the index to which the data stream writes."""

    async def rollover(self, name: str, index: str) -> None:
        """Let the data stream or the alias write to a new index instead of this one, unless that has happened."""

    async def rolled_over_ms(self, name: str) -> int | None:
        """Return when another index replaced this one as the place for new documents, None if that never happened."""

    async def replace_in_stream(self, data_stream: str, old: str, new: str) -> None:
        """Put the new index into the data stream and take the old one out, in one step. Deletes nothing."""


class Restores(Protocol):
    """How one cluster restores snapshots. Each method raises EngineError as those of `Engine`."""

    async def holders(self, snapshot: str, uuid: str = "") -> Mapping[str, str]:
        """Return the readable repositories with a snapshot of this name, each with its id. `uuid`: only with this."""

    async def contents(self, repository: str, snapshot: str) -> Contents:
        """Return what a finished snapshot has."""

    async def names(self) -> Mapping[str, NameKind]:
        """Return the names of all indices, aliases and data streams."""

    async def begin(self, order: RestoreOrder) -> None:
        """Start a restore, and return while it runs. A refusal has the status 400.

        The engine overwrites closed indices. If it gets the call twice, it refuses the second one.
        """

    async def set_closed(self, index: str, *, closed: bool) -> None:
        """Close or open an index, without waiting for its shards."""

    async def seen(self) -> RestoresSeen:
        """Return the indices that come from snapshots, whoever has restored them."""

    async def lacking(self, engine: EngineKind) -> tuple[str, ...]:
        """Return the privileges for restores and rollbacks that the login lacks, as far as the engine tells them."""


class Objects(Protocol):
    """The templates, pipelines, stored scripts, lifecycle policies and aliases of one cluster.

    Each method raises EngineError as those of `Engine`. A rejected definition has the status 400.
    """

    async def read(self, engine: EngineKind) -> ClusterObjects:
        """Return the objects. Failing to read alias definitions or ISM is no error."""

    async def create(self, kind: ObjectKind, name: str, body: Body) -> None:
        """Create an object. The caller makes sure that there is none of this name."""

    async def update_aliases(self, actions: Sequence[Body]) -> None:
        """Apply all these actions, or none."""

    async def set_ism_policy(self, index: str, policy: str | None) -> None:
        """Attach an ISM policy to the index. None detaches its policy, if it has one."""


class Samples(Protocol):
    """What a comparison reads of one cluster. Each method raises EngineError as those of `Engine`."""

    def described(self, names: Sequence[str]) -> AsyncIterator[Described]:
        """Yield those of these indices that exist. It reads a few at a time."""

    def documents(self, index: str) -> AsyncGenerator[list[dict[str, Any]]]:
        """Yield the documents of the index as hits of a search, about 1 MiB at a time. The caller closes it."""

    async def searches(self) -> list[Query]:
        """Return the searches that run in this moment, in the engine's words."""


class ProbeError(EngineError):
    """The probe of a repository's definition failed, so the repository was left unchanged."""


class Engine(Protocol):
    """One cluster. Any of its nodes can answer.

    Each method has a time limit, is safe to repeat, and raises EngineError if no node answers or the engine refuses the
    call. Node names are the engine's `node.name`, which are the same as Shardlift's.
    """

    indices: Indices
    restores: Restores
    objects: Objects
    samples: Samples | None = None  # a simulated cluster has no documents

    async def observe(
        self,
        *,
        readiness: bool = False,
        backups: bool = False,
        abandoned: tuple[AbandonedHistory, ...] = (),
        verifications: Verifications = NO_VERIFICATIONS,
    ) -> Observation:
        """Read everything that the rules need. This takes about ten calls, so do not poll it.

        `readiness`: also read what only matters before an upgrade. This takes up to four calls more. `backups`: also
        read the snapshots of all repositories, which can be slow. Pass `Cluster.abandoned` and
        `Cluster.verifications` with it.
        """

    async def nodes(self) -> tuple[NodeSeen, ...]:
        """Return the nodes that the elected master sees, with their versions, but without disk and load. Cheap."""

    async def nodes_with_load(self) -> tuple[NodeSeen, ...]:
        """Return the same with disk and load. Each node must answer this, in three calls, so do not poll it often."""

    async def places(self) -> Mapping[str, tuple[str, int, Mapping[str, str]]]:
        """Return the HTTP address (host and port), the process id and the folders of each node, by its name."""

    async def elected(self) -> str | None:
        """Return the name of the elected master, or None while there is none."""

    async def answers(self, node: str) -> bool:
        """Return whether this node itself answers HTTP within 2 s. Never raises.

        If we do not know the node's address, as for a spare node, another node asks it for us.
        """

    async def search_through(self, node: str, index: str) -> None:
        """Send this node the smallest search: it ends at the first document of each shard, and returns none."""

    async def snapshot_runs(self) -> bool:
        """Return whether a snapshot is under way."""

    async def is_stray(self, node: str) -> bool:
        """Return whether this node itself answers, but belongs to another cluster."""

    async def health(
        self,
        *,
        wait_stable: bool = False,
        wait_status: Health | None = None,
        wait_nodes: int = 0,
        timeout_s: float = 0,
    ) -> HealthSeen:
        """Return the cluster health. The engine waits for it up to `timeout_s` before it answers.

        `wait_stable`: until the cluster is stable: no shard relocates or initializes, and no cluster task is queued.
        `wait_nodes`: until it has at least so many nodes.
        """

    async def shards(self) -> tuple[ShardCopy, ...]:
        """Return every shard copy in the master's routing table, without sizes."""

    async def settings(self, *, defaults: bool = False) -> ClusterSettings:
        """Return both layers of the cluster settings, flat. `defaults`: also the elected master's defaults."""

    async def configured(self, key: str) -> Mapping[str, str | None]:
        """Return the value of a key of `indices.` in the configuration file of each node that answers, by node name."""

    async def put_setting(self, layer: str, key: str, value: str | None) -> None:
        """Set one key in `persistent` or `transient`. None deletes it."""

    async def remove_archived_settings(self) -> None:
        """Remove all `archived.` cluster settings. The engine only accepts that for both layers in one request."""

    async def voting(self) -> VotingSeen | None:
        """Return the voting configuration and its exclusions, or None for an engine that has none (6.8)."""

    async def exclude_from_voting(self, node: str) -> bool:
        """Remove the node from the voting configuration. If it is the elected master, another node becomes master.

        False if the engine has no such call (6.8).
        """

    async def clear_voting_exclusions(self) -> None:
        """Remove all voting exclusions, without waiting until the nodes have left."""

    async def jobs(self) -> frozenset[str]:
        """Return those of `ml` and `transform` (Elasticsearch) that have running jobs and no upgrade mode."""

    async def set_upgrade_mode(self, feature: str, *, on: bool) -> None:
        """Pause the jobs of this feature, or let them go on. Returns once they have paused."""

    async def explain(self, copy: ShardCopy) -> Explanation:
        """Ask the engine why this copy is on its node, and whether it can move."""

    async def retry_failed(self) -> None:
        """Let the engine try again to place the copies on which it has given up."""

    async def try_moves(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        """Ask the engine whether it would allow each move (`_cluster/reroute?dry_run&explain`). Nothing moves.

        At most 100 moves per call.
        """

    async def move(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        """Start each move that the engine allows (`_cluster/reroute?explain`), and return which ones it refused.

        At most 100 moves per call. Raises EngineError if a copy is not started on its source.
        """

    async def flush(self) -> None:
        """Flush all indices, synced if the engine still has that. Then the copies of a shard differ little."""

    async def retained(self, node: str) -> tuple[RetainedCopy, ...]:
        """Return the retention leases of the node's copies. Omits copies without a lease, or without other copies."""

    async def in_flight(self, node: str) -> int | None:
        """Count the data and search requests that the node works on now. None if unknown."""

    async def recoveries(self) -> tuple[Recovery, ...]:
        """Return the peer recoveries of the present copies, with the bytes that each has copied."""

    async def add_repository(self, name: str, settings: Mapping[str, str]) -> None:
        """Register a snapshot repository of type `fs`, or change its settings.

        Raises EngineError if a node cannot write to its `location`.
        """

    async def repository_definitions(self) -> Mapping[str, Mapping[str, object]]:
        """Return type and settings of each repository by its name, as JSON for `register_again`.

        The engines hide secret settings in every answer. So `access_key` and `secret_key` are missing if an S3
        repository has them in its own settings, which is deprecated, instead of the keystore.
        """

    async def register_again(self, name: str, definition: Mapping[str, object]) -> None:
        """Let the engine forget the repository and register it anew, so that it reads its present contents.

        Store the definition first, because a crash can leave the repository unregistered. One that the engine does not
        let go, because indices use it or it is the default one, stays as it is. Raises EngineError if a node cannot use
        the repository; it is registered all the same. A registration that needs its hidden settings stays unchanged.
        """

    async def verify_repository(self, name: str) -> str:
        """Test whether all master-eligible and data nodes can use a writable repository. This writes test files.

        Return why they cannot, or an empty string. Raises EngineError if the verification could not run.
        """

    async def repositories(self) -> tuple[RepositorySeen, ...]:
        """Return the repositories for snapshots, without reading any."""

    async def snapshots(self, repository: str, detailed: Collection[str] | None = None) -> tuple[SnapshotSeen, ...]:
        """List a repository's snapshots, with the running ones. Empty if there is no such repository.

        `detailed`: only these need their times, shards and version. The engine reads a file for each, which is slow.
        """

    async def mounts(self) -> tuple[Mount, ...]:
        """Return the indices that read their documents from a snapshot."""

    async def take_snapshot(self, repository: str, name: str, indices: str, *, partial: bool = False) -> None:
        """Start a snapshot and return while it runs. `indices` are names and patterns joined by commas.

        The caller makes sure that the repository has no snapshot of that name. Raises EngineError with the status 404
        if no index matches, except for `*`. `partial`: the snapshot skips unavailable shards, and may have no index.
        """

    async def delete_snapshot(self, repository: str, name: str) -> None:
        """Delete a snapshot, or stop it if it runs. Does nothing if there is no such snapshot."""

    async def close(self) -> None:
        """Close all connections."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
