"""The REST client for Elasticsearch 6.8 to 9.x and OpenSearch 1.x to 3.x.

Requests are defined in `engine.calls`, sent to an available node by `engine.transport`, and parsed by the pure
functions in `engine.parsers`. Engine capabilities are derived from the version, never by probing.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from http import HTTPStatus
from itertools import chain
from typing import Any

from shardlift.engine import calls, explanations, parsers
from shardlift.engine.authentication import find_api_prefix
from shardlift.engine.calls import Call
from shardlift.engine.cluster_objects import RestObjects
from shardlift.engine.indices import RestIndices
from shardlift.engine.ism import RestIsm
from shardlift.engine.lifecycle import fetch_policy_status
from shardlift.engine.outcomes import PENDING_FACTOR
from shardlift.engine.plugin_lists import complete_plugins, find_known_plugins
from shardlift.engine.protocol import Engine
from shardlift.engine.readiness import count_long_lived_searches, fetch_readiness, parse_templates
from shardlift.engine.restores import RestRestores
from shardlift.engine.samples import RestSamples
from shardlift.engine.snapshot_policies import parse_slm_repositories
from shardlift.engine.snapshots import RestSnapshots
from shardlift.engine.system_indices import SECURITY_HEALTH, RestSystemIndices
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError, SameNameError, UnresponsiveMemberError
from shardlift.model import (
    ClusterSettings,
    CopyState,
    EngineKind,
    Explanation,
    Health,
    Move,
    MoveVerdict,
    Observation,
    ObservedHealth,
    ObservedNode,
    Readiness,
    RetentionLease,
    ShardCopy,
    ShardRecovery,
    Version,
    VotingConfig,
)
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.lifecycle import PolicyStatus
from shardlift.model.observation import CLOSED_SHARDS, Members
from shardlift.model.snapshot_marks import SnapshotMarks
from shardlift.model.upgrade_periods import UpgradePeriods
from shardlift.model.verification import NO_VERIFICATIONS, Verifications
from shardlift.timing.clock import SystemClock

_PING_TIMEOUT_S = 2.0
DIRECT_TIMEOUT_S = 15.0  # a busy host may need seconds for the first TLS connection
_STATUS_OK = frozenset({401, 403, 405})  # HTTP works, but access is denied or Elasticsearch 8 has no root page
_PROXY_STATUSES = frozenset({502, 504})  # a proxy responds for a node that is down
_INDEX_BATCHES_MAX = 10
_STATUS_NO_MASTER = 503
_STATUS_FORBIDDEN = 403
_FIRST_VOTING = Version(7, 0, 0)
_FIRST_VOTING_BY_NAME = Version(7, 8, 0)
_PLAIN_FLUSH = Version(7, 6, 0)  # from this version, a normal flush has the effect of a synced flush
_FIRST_DANGLING = Version(7, 9, 0)
_REROUTE_WITHOUT_STATE = Version(9, 0, 0)
_FIRST_UPGRADE_MODE = {"ml": Version(6, 7, 0), "transform": Version(8, 18, 0)}
# These responses grow with the cluster. They are parsed in a thread to avoid blocking work on other clusters.
_LARGE_CALLS = (calls.ROUTING, calls.STATS_WITH_SIZES)


class RestEngine(RestSnapshots, Engine):
    """REST implementation of `engine.protocol.Engine`.

    Long polls and flushes get more time than the transport's request timeout. `denied_requests` collects the errors of
    optional requests in `observe` that were denied because the account lacks a privilege.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self.logins = transport.logins
        self.clock = SystemClock()
        self.pending_timeout_s = PENDING_FACTOR * transport.slow_timeout_s
        self.indices: RestIndices = RestIndices(transport)
        self.restores: RestRestores = RestRestores(self._fetch, self._supports_closed_indices)
        self.ism = RestIsm(self._fetch)
        self.objects: RestObjects = RestObjects(self._fetch, self._supports_closed_indices)
        self.samples: RestSamples = RestSamples(transport)
        self.system_indices: RestSystemIndices = RestSystemIndices(transport)
        self.denied_requests: list[str] = []
        self._with_state: bool | None = None
        self._has_read_names = False
        self._closed_have_shards = False  # never reset, because nodes are only upgraded

    async def observe(
        self,
        *,
        readiness: bool = False,
        backups: bool = False,
        abandoned: tuple[AbandonedHistory, ...] = (),
        verifications: Verifications = NO_VERIFICATIONS,
        periods: UpgradePeriods = (),
    ) -> Observation:
        at = datetime.now(UTC)
        state_call = calls.build_metadata_call(templates=readiness)
        known_ids = dict(self._transport.names.ids)
        health = await self.fetch_health()  # first, so that the request with the long timeout goes to a live node
        (members, elected), routing, metadata, settings, stats, (running, work) = await asyncio.gather(
            self._fetch_members(),
            self._fetch(
                calls.ROUTING, lambda state: (parsers.parse_shard_copies(state), parsers.parse_node_names(state))
            ),
            self._transport.request(state_call),
            # The readiness data includes every node's configuration file, including the master's.
            self._fetch(calls.ALL_SETTINGS, parsers.parse_settings_with_defaults)
            if readiness
            else self.fetch_settings(defaults=True),
            self._fetch_optional(self._transport.request(calls.STATS_WITH_SIZES)),
            asyncio.gather(  # `gather` keeps the types of six results at most
                self._fetch_optional(self._fetch(calls.RUNNING_SNAPSHOTS, parsers.count_running_snapshots)),
                self._fetch_optional(self._fetch_running_work()),
            ),
        )
        if self._transport.names.ids != known_ids:  # the other responses may have an emptied node's reported name
            return await self.observe(
                readiness=readiness, backups=backups, abandoned=abandoned, verifications=verifications, periods=periods
            )
        copies, node_names = routing
        if not (nodes := members.responding):
            raise UnresponsiveMemberError(members.unresponsive_names)
        stats = stats or {}
        operations, merging_ids = work or (None, frozenset[str]())
        ids = {name: node_id for node_id, name in node_names.items()}
        indices = await asyncio.to_thread(_parse_response, state_call, parsers.parse_indices, metadata)
        sizes = await asyncio.to_thread(_parse_response, calls.STATS_WITH_SIZES, parsers.parse_shard_sizes, stats)
        dangling = None if members.unresponsive else await self.fetch_dangling_indices(nodes)  # it waits for all
        readiness_data = None
        if readiness:
            readiness_data = await self._fetch_readiness(nodes, state_call, metadata, stats)
            settings = parsers.merge_master_awareness_settings(
                settings, next((host.settings for host in readiness_data.hosts if host.node == elected), {})
            )
        observation = Observation(
            at=at,
            health=health,
            nodes=_parse_response(calls.STATS, lambda body: parsers.add_load_stats(nodes, body), stats),
            elected_master=elected,
            shards=await asyncio.to_thread(parsers.add_shard_sizes, copies, ids, sizes),
            indices=indices,
            settings=settings,
            voting=_parse_response(state_call, parsers.parse_voting_config, metadata),
            running_snapshots=running,
            snapshotted_indices=None,
            running_operations=operations,
            merging_nodes=frozenset(node_names[node_id] for node_id in merging_ids & node_names.keys()),
            dangling=dangling,
            shutdown_nodes=frozenset(
                node_names[node_id]
                for node_id in _parse_response(state_call, parsers.parse_node_shutdowns, metadata)
                if node_id in node_names
            ),
            active_features=_parse_response(state_call, parsers.parse_active_features, metadata)
            & _get_pausable_features(node.version for node in nodes),
            readiness=readiness_data,
            unresponsive=members.unresponsive_names,
        )
        if not backups:
            return observation
        marks = SnapshotMarks(abandoned, verifications).with_observed_versions(observation, periods)
        return await self._add_backups(
            observation, marks, _parse_response(state_call, parse_slm_repositories, metadata)
        )

    async def _fetch_readiness(
        self, nodes: tuple[ObservedNode, ...], state_call: Call, metadata: Any, stats: Any
    ) -> Readiness:
        readiness, served, searches = await asyncio.gather(
            fetch_readiness(self._fetch, nodes, _parse_response(state_call, parse_templates, metadata)),
            self._transport.fetch_certificate_expiry(),
            self._fetch_optional(count_long_lived_searches(self._fetch, nodes, stats)),
        )
        return replace(
            readiness,
            endpoint_expiry=served,
            open_searches=searches or {},
            running_features=_parse_response(state_call, parsers.parse_active_features, metadata),
            endpoints=len(self._transport.list_endpoints()),
            sends_credentials=self._transport.sends_credentials,
        )

    async def _fetch_running_work(self) -> tuple[tuple[str, ...] | None, frozenset[str]]:
        """Return the running operations, and the IDs of the nodes that run a force merge.

        Descriptions contain whole scripts, so they are only requested if needed.
        """
        work, merging = await self._fetch(
            calls.RUNNING_WORK, lambda body: (parsers.parse_running_tasks(body), parsers.parse_merging_nodes(body))
        )
        if any("update/byquery" in task or "write/reindex" in task for task in work or ()):
            work = await self._fetch(calls.RUNNING_WORK_DETAILS, parsers.parse_running_tasks)
        return work, merging

    async def fetch_policy_status(self, engine: EngineKind, expected: Collection[str] = ()) -> PolicyStatus:
        return await fetch_policy_status(self._fetch, engine, expected, self.clock.now())

    async def fetch_members(self) -> Members:
        return (await self._fetch_members())[0]

    async def fetch_node_locations(self) -> Mapping[str, tuple[str, int, Mapping[str, str]]]:
        return await self._fetch(calls.NODE_LOCATIONS, parsers.parse_node_locations)

    async def fetch_nodes_with_load(self) -> tuple[ObservedNode, ...]:
        nodes, stats = await asyncio.gather(
            self.fetch_nodes(), self._fetch_optional(self._transport.request(calls.STATS))
        )
        return _parse_response(calls.STATS, lambda body: parsers.add_load_stats(nodes, body), stats or {})

    async def fetch_elected_master(self) -> str | None:
        try:
            return await self._fetch(calls.ELECTED, parsers.parse_elected_master)
        except EngineError as error:
            if error.status == _STATUS_NO_MASTER:
                return None
            raise

    async def is_reachable(self, node: str) -> bool:
        try:
            if not self._transport.has_endpoint(node):  # a spare node
                return bool(
                    (
                        await self._transport.request(
                            calls.build_node_ping_call(await self._resolve_node_selector(node))
                        )
                    ).get("nodes")
                )
            await self._transport.query_node(node, calls.ROOT, timeout_s=_PING_TIMEOUT_S)
        except EngineError as error:
            return error.status in _STATUS_OK
        return True

    async def is_security_starting(self, member: ObservedNode) -> bool:
        if (prefix := find_api_prefix([member])) is None:
            return False
        call = replace(SECURITY_HEALTH, path=f"/{prefix}/_security/health")
        try:
            await self._transport.query_node(member.name, call, timeout_s=self._transport.timeout_s)
        except EngineError as error:
            return error.status == HTTPStatus.SERVICE_UNAVAILABLE
        return False

    async def is_listening(self, node: str) -> bool:
        try:
            await self._transport.query_node(node, replace(calls.ROOT, anonymous=True), timeout_s=_PING_TIMEOUT_S)
        except EngineError as error:
            return error.status is not None and error.status not in _PROXY_STATUSES
        return True

    async def send_test_search(self, node: str, index: str) -> None:
        await self._transport.query_node(node, calls.build_test_search_call(index), timeout_s=_PING_TIMEOUT_S)

    async def fetch_cluster_uuid(self) -> str | None:
        """Return the cluster UUID, or None if no node reports it."""
        return await self._transport.identity.fetch_cluster_uuid()

    async def is_snapshot_running(self) -> bool:
        return await self._fetch(calls.RUNNING_SNAPSHOTS, parsers.count_running_snapshots) > 0

    async def is_in_other_cluster(self, node: str) -> bool:
        return self._transport.has_endpoint(node) and await self._transport.identity.is_in_other_cluster(node)

    async def fetch_health(
        self, *, wait_stable: bool = False, wait_status: Health | None = None, wait_nodes: int = 0, timeout_s: float = 0
    ) -> ObservedHealth:
        call = calls.build_health_call(
            wait_stable=wait_stable, wait_status=wait_status, wait_nodes=wait_nodes, timeout_s=timeout_s
        )
        return await self._fetch(call, parsers.parse_health)

    async def fetch_shards(self) -> tuple[ShardCopy, ...]:
        return await self._fetch(calls.ROUTING, parsers.parse_shard_copies)

    async def fetch_shards_on_node(self, node: str) -> tuple[ShardCopy, ...]:
        if (batches := await self._fetch_index_batches(node)) is None:
            return await self.fetch_shards()
        parts = [await self._fetch(calls.build_routing_call(batch), parsers.parse_shard_copies) for batch in batches]
        return tuple(chain.from_iterable(parts))

    async def _fetch_index_batches(self, node: str) -> list[list[str]] | None:
        """Return a node's indices in batches for one request each, or None if one request for all indices is better."""
        call = calls.build_node_indices_call(await self._resolve_node_selector(node))
        if (names := await self._fetch_optional(self._fetch(call, parsers.parse_node_indices))) is None:
            return None
        batches = list(calls.split_names(names, len(names)))
        return batches if len(batches) <= _INDEX_BATCHES_MAX else None

    async def fetch_settings(self, *, defaults: bool = False) -> ClusterSettings:
        if not defaults:
            return await self._fetch(calls.SETTINGS, parsers.parse_cluster_settings)
        settings, master_settings = await asyncio.gather(
            self._fetch(calls.ALL_SETTINGS, parsers.parse_settings_with_defaults),
            self._fetch_optional(self._fetch(calls.MASTERS_AWARENESS, parsers.parse_file_settings)),
        )
        return parsers.merge_master_awareness_settings(settings, master_settings or {})

    async def fetch_node_setting(self, key: str) -> Mapping[str, str | None]:
        return await self._fetch(calls.CONFIGURED, lambda body: parsers.parse_node_setting(body, key))

    async def put_setting(self, layer: str, key: str, value: str | None) -> None:
        await self._transport.request(calls.build_put_setting_call(layer, key, value))

    async def remove_archived_settings(self) -> None:
        await self._transport.request(calls.REMOVE_ARCHIVED)

    async def fetch_voting_config(self) -> VotingConfig | None:
        return await self._fetch(calls.VOTING, parsers.parse_voting_config)

    async def exclude_from_voting(self, node: str) -> bool:
        """Exclude a node and wait for the new voting configuration. An elected master steps down up to 1 s later."""
        oldest = await self._find_oldest_elasticsearch()
        if _is_older_than(oldest, _FIRST_VOTING):
            return False
        if _is_older_than(oldest, _FIRST_VOTING_BY_NAME):
            await self._transport.request(
                calls.build_legacy_voting_exclusion_call(await self._resolve_node_selector(node))
            )
        elif "," not in node and await self._resolve_node_selector(node) == node:
            await self._transport.request(calls.build_voting_exclusion_call("node_names", node))
        else:  # the name would match several nodes, or none
            member = (await self.fetch_members()).by_name.get(node)
            if member is None:
                raise EngineError(
                    f"{node} is not in the cluster, and its name contains a comma", remedy="start it again"
                )
            await self._transport.request(calls.build_voting_exclusion_call("node_ids", member.id))
        return True

    async def clear_voting_exclusions(self) -> None:
        if not _is_older_than(await self._find_oldest_elasticsearch(), _FIRST_VOTING):
            await self._transport.request(calls.CLEAR_VOTING)

    async def fetch_active_features(self) -> frozenset[str]:
        pausable = _get_pausable_features(await self._fetch(calls.VERSIONS, parsers.parse_versions))
        return pausable & await self._fetch(calls.JOBS, parsers.parse_active_features) if pausable else pausable

    async def set_upgrade_mode(self, feature: str, *, enabled: bool) -> None:
        await self._transport.request(calls.build_upgrade_mode_call(feature, enabled=enabled))

    async def explain_allocation(self, copy: ShardCopy) -> Explanation:
        node = (
            await self._resolve_node_selector(copy.node)
            if copy.node and copy.state is not CopyState.UNASSIGNED
            else None
        )
        return await self._fetch(
            calls.build_allocation_explain_call(copy, node), lambda body: explanations.parse_explanation(copy, body)
        )

    async def retry_failed_allocations(self) -> None:
        await self._transport.request(calls.build_retry_failed_call(metric=await self._has_state_in_reroute_response()))

    async def validate_moves(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        return await self._reroute(moves, dry_run=True)

    async def move_shards(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        return await self._reroute(moves, dry_run=False)

    async def cancel_moves(self, moves: tuple[Move, ...]) -> None:
        selected = [replace(move, target=await self._resolve_node_selector(move.target)) for move in moves]
        call = calls.build_cancel_moves_call(tuple(selected), metric=await self._has_state_in_reroute_response())
        await self._fetch(call, lambda body: explanations.parse_reroute_explanations(moves, body))

    async def _reroute(self, moves: tuple[Move, ...], *, dry_run: bool) -> tuple[MoveVerdict, ...]:
        selected = [
            replace(
                move,
                source=await self._resolve_node_selector(move.source),
                target=await self._resolve_node_selector(move.target),
            )
            for move in moves
        ]
        call = calls.build_reroute_call(
            tuple(selected), dry_run=dry_run, metric=await self._has_state_in_reroute_response()
        )
        return await self._fetch(call, lambda body: explanations.parse_reroute_explanations(moves, body))

    async def _has_state_in_reroute_response(self) -> bool:
        """Return whether any node would include the cluster state in a reroute response.

        The result is cached, because a stale value only causes an extra log line.
        """
        if self._with_state is None:
            oldest = await self._find_oldest_elasticsearch()
            self._with_state = oldest is None or oldest < _REROUTE_WITHOUT_STATE
        return self._with_state

    async def flush(self) -> None:
        synced = _is_older_than(await self._find_oldest_elasticsearch(), _PLAIN_FLUSH)
        await self._transport.request(calls.build_flush_call(synced=synced))

    async def fetch_retention_leases(self, node: str) -> tuple[RetentionLease, ...]:
        return await self._fetch(
            calls.build_retention_leases_call(await self._resolve_node_selector(node)), parsers.parse_retention_leases
        )

    async def count_in_flight_requests(self, node: str) -> int | None:
        try:
            body = await self._transport.query_node(node, calls.CLIENT_REQUESTS, timeout_s=_PING_TIMEOUT_S)
            return _parse_response(calls.CLIENT_REQUESTS, parsers.count_client_requests, body)
        except EngineError:
            return None

    async def fetch_recoveries(self) -> tuple[ShardRecovery, ...]:
        call = calls.build_recoveries_call(hidden_and_closed=await self._supports_closed_indices())
        return await self._fetch_recoveries(call)

    async def fetch_active_recoveries(self) -> tuple[ShardRecovery, ...]:
        call = calls.build_active_recoveries_call(hidden_and_closed=await self._supports_closed_indices())
        return await self._fetch_recoveries(call)

    async def fetch_recoveries_on_node(self, node: str) -> tuple[ShardRecovery, ...]:
        batches = await self._fetch_index_batches(node)
        if batches is None or not await self._supports_closed_indices():
            return await self.fetch_recoveries()
        try:
            parts = [await self._fetch_recoveries(calls.build_index_recoveries_call(batch)) for batch in batches]
        except EngineError as error:
            if error.status != _STATUS_FORBIDDEN:  # an account may not be allowed to name a protected index
                raise
            return await self.fetch_recoveries()
        return tuple(chain.from_iterable(parts))

    async def _fetch_recoveries(self, call: Call) -> tuple[ShardRecovery, ...]:
        recoveries = await self._fetch(call, parsers.parse_recoveries)
        stored = self._transport.names.to_stored_name
        return tuple(
            replace(recovery, source=stored(recovery.source), target=stored(recovery.target)) for recovery in recoveries
        )

    async def close(self) -> None:
        try:
            await self.indices.close()
        finally:
            await self._transport.close()

    async def _fetch_members(self) -> tuple[Members, str | None]:
        state = await self._transport.request(calls.MEMBERS)
        plugins = _parse_response(calls.MEMBERS, find_known_plugins, state)
        nodes = await self._fetch(
            calls.NODES_WITHOUT_PLUGINS if plugins else calls.NODES,
            lambda body: parsers.add_processor_counts(parsers.parse_members(state, body), body),
        )
        nodes = complete_plugins(nodes, plugins)
        if await self._identify_recreated_nodes(nodes):
            return await self._fetch_members()
        _require_unique_names(nodes)
        self._has_read_names, renamed = True, self._transport.names.renamed
        nodes = tuple(
            replace(node, reported_name=renamed[node.name]) if node.name in renamed else node for node in nodes
        )
        ambiguous = [
            name for name in parsers.find_nodes_with_ambiguous_version(nodes) if self._transport.has_endpoint(name)
        ]
        reported_versions = await asyncio.gather(
            *(self._fetch_optional(self._fetch_node_version(name)) for name in ambiguous)
        )
        nodes = parsers.apply_reported_versions(nodes, dict(zip(ambiguous, reported_versions, strict=True)))
        others = _parse_response(calls.MEMBERS, lambda body: parsers.parse_unresponsive_members(body, nodes), state)
        # A dead process can still be listed beside its successor.
        unresponsive = tuple(other for other in others if all(other.name != node.name for node in nodes))
        return Members(nodes, unresponsive), _parse_response(calls.MEMBERS, parsers.parse_elected_master, state)

    async def _identify_recreated_nodes(self, nodes: tuple[ObservedNode, ...]) -> bool:
        """Update the stored node IDs of recreated containers, and return whether any were found.

        A recreated node has both a new container ID and a new node ID, so it is identified by its URL.
        """
        ids = self._transport.names.ids
        present = {node.name for node in nodes}
        unknown = {node.name: node.id for node in nodes if node.is_named_after_container and node.name not in ids}
        missing = [name for name in ids if unknown and name not in present and self._transport.has_endpoint(name)]
        reported = await asyncio.gather(*(fetch_node_name(self._transport, name, _PING_TIMEOUT_S) for name in missing))
        recreated = {
            name: unknown[reported_name]
            for name, reported_name in zip(missing, reported, strict=True)
            if reported_name in unknown
        }
        recreated = {name: node_id for name, node_id in recreated.items() if node_id not in ids.values()}
        ids.update(recreated)
        return bool(recreated)

    async def _resolve_node_selector(self, node: str) -> str:
        if node in self._transport.names.ids and not self._has_read_names:
            await self._fetch_members()
        return self._transport.names.to_selector(node)

    async def _fetch_node_version(self, node: str) -> Version:
        body = await self._transport.query_node(node, calls.OWN_VERSION, timeout_s=_PING_TIMEOUT_S)
        return _parse_response(calls.OWN_VERSION, lambda response: min(parsers.parse_versions(response)), body)

    async def fetch_dangling_indices(self, nodes: tuple[ObservedNode, ...]) -> tuple[str, ...] | None:
        if any(node.engine is EngineKind.ELASTICSEARCH and node.version < _FIRST_DANGLING for node in nodes):
            return None
        return await self._fetch_optional(self._fetch(calls.DANGLING, parsers.parse_dangling_indices))

    async def _supports_closed_indices(self) -> bool:
        if not self._closed_have_shards:
            self._closed_have_shards = not _is_older_than(await self._find_oldest_elasticsearch(), CLOSED_SHARDS)
        return self._closed_have_shards

    async def _find_oldest_elasticsearch(self) -> Version | None:
        """Return the oldest Elasticsearch version in the cluster, or None if all nodes run OpenSearch."""
        versions = await self._fetch(calls.VERSIONS, parsers.parse_versions)
        elasticsearch = [version for version in versions if parsers.infer_engine(version) is EngineKind.ELASTICSEARCH]
        return min(elasticsearch, default=None)

    async def _fetch[T](self, call: Call, read: Callable[[Any], T]) -> T:
        body = await self._transport.request(call)
        return (
            await asyncio.to_thread(_parse_response, call, read, body)
            if call in _LARGE_CALLS
            else _parse_response(call, read, body)
        )

    async def _fetch_optional[T](self, reading: Awaitable[T]) -> T | None:
        """Await a request and return None if it fails. The rules treat None as unknown."""
        try:
            return await reading
        except EngineError as error:
            if error.status == _STATUS_FORBIDDEN:
                self.denied_requests.append(error.message)
            return None


async def fetch_node_name(transport: Transport, endpoint: str, timeout_s: float = DIRECT_TIMEOUT_S) -> str | None:
    try:
        (node,) = (await transport.query_node(endpoint, calls.OWN_NAME, timeout_s=timeout_s))["nodes"].values()
        return str(node["name"])
    except EngineError, LookupError, TypeError, ValueError, AttributeError:
        return None


def _require_unique_names(nodes: tuple[ObservedNode, ...]) -> None:
    """Raise SameNameError if two nodes have the same name."""
    addresses: dict[str, list[str]] = {}
    for node in nodes:
        addresses.setdefault(node.name, []).append(node.address)
    for name, duplicates in addresses.items():
        if len(duplicates) > 1:
            raise SameNameError(name, sorted(duplicates))


def _parse_response[T](call: Call, read: Callable[[Any], T], body: Any) -> T:
    """Apply a parser to a response body. Raises EngineError, naming the request, if the structure is unexpected."""
    try:
        return read(body)
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        raise EngineError(
            f"{call.method} {call.path}: unexpected response ({type(error).__name__}: {error})"
        ) from error


def _get_pausable_features(versions: Iterable[Version]) -> frozenset[str]:
    """Return the features that all nodes can pause through Elasticsearch's upgrade mode.

    OpenSearch has no upgrade mode. It needs no special case here, because its version numbers are below the required
    Elasticsearch versions.
    """
    oldest = min(versions, default=Version(0, 0, 0))
    return frozenset(feature for feature, first in _FIRST_UPGRADE_MODE.items() if oldest >= first)


def _is_older_than(oldest: Version | None, first: Version) -> bool:
    """Return whether the cluster's oldest Elasticsearch version is older than the version `first`.

    `oldest` is None if no node runs Elasticsearch, in which case the result is False.
    """
    return oldest is not None and oldest < first
