"""The REST client for Elasticsearch 6.8 to 9.x and OpenSearch 1.x to 3.x.

Requests are defined in `engine.calls`, sent to an available node by `engine.transport`, and parsed by the pure
functions in `engine.parse`. Engine capabilities are derived from the version, never by probing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, TypeVar

from shardlift.engine import calls, explain, parse
from shardlift.engine.access import cluster_name, tls_context
from shardlift.engine.calls import Call
from shardlift.engine.cluster_objects import RestObjects
from shardlift.engine.indices import RestIndices
from shardlift.engine.protocol import Engine
from shardlift.engine.readiness import lasting_searches, read_readiness, templates
from shardlift.engine.relay import Relay
from shardlift.engine.restores import RestRestores
from shardlift.engine.samples import RestSamples
from shardlift.engine.snapshots import RestSnapshots
from shardlift.engine.state_recovery import RecoveryGuard
from shardlift.engine.transport import Transport
from shardlift.errors import EngineError, SameNameError
from shardlift.model import (
    Access,
    ClusterSettings,
    CopyState,
    EngineKind,
    Explanation,
    Health,
    HealthSeen,
    Move,
    MoveVerdict,
    Node,
    NodeSeen,
    Observation,
    Recovery,
    RetainedCopy,
    ShardCopy,
    Version,
    VotingSeen,
)
from shardlift.model.abandoned_history import AbandonedHistory
from shardlift.model.verification import NO_VERIFICATIONS, Verifications

T = TypeVar("T")

_ANSWERS_WITHIN_S = 2.0
_CREATED_TIMEOUT_S = 10.0
_ADOPTED_TIMEOUT_S = 10.0
_OWN_URL_S = 15.0  # a busy host may need seconds for the first TLS connection
_TIMEOUT_S = 60.0  # per request to an existing cluster, which may be large and remote
_STATUS_OK = frozenset({401, 405})  # HTTP works, but a password is missing or Elasticsearch 8 has no root page
_STATUS_NO_MASTER = 503
_STATUS_FORBIDDEN = 403
_FIRST_VOTING = Version(7, 0, 0)
_FIRST_VOTING_BY_NAME = Version(7, 8, 0)
_PLAIN_FLUSH = Version(7, 6, 0)  # from this version, a normal flush has the effect of a synced flush
_FIRST_DANGLING = Version(7, 9, 0)
_REROUTE_WITHOUT_STATE = Version(9, 0, 0)
_FIRST_UPGRADE_MODE = {"ml": Version(6, 7, 0), "transform": Version(8, 18, 0)}
# These responses grow with the cluster. They are parsed in a thread to avoid blocking work on other clusters.
_LARGE = (calls.ROUTING, calls.STATS_WITH_SIZES)
_CLOSED_SHARDS = Version(7, 2, 0)  # in earlier versions, closed indices have no shards and make requests fail


class RestEngine(RestSnapshots, Engine):
    """REST implementation of `engine.protocol.Engine`.

    Long polls and flushes get more time than the transport's request timeout. `refused` collects the errors of optional
    requests in `observe` that were denied because the account lacks a privilege.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self.indices: RestIndices = RestIndices(transport)
        self.restores: RestRestores = RestRestores(self._ask, self._closed_count)
        self.objects: RestObjects = RestObjects(self._ask, self._closed_count)
        self.samples: RestSamples = RestSamples(transport)
        self.refused: list[str] = []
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
    ) -> Observation:
        at = datetime.now(UTC)
        state_call = calls.metadata(templates=readiness)
        known_ids = dict(self._transport.names.ids)
        health = await self.health()  # first, so that the request with the long timeout goes to a live node
        members, routing, metadata, settings, stats, running, work = await asyncio.gather(
            self._members(),
            self._ask(calls.ROUTING, lambda state: (parse.copies(state), parse.node_names(state))),
            self._transport.ask(state_call),
            # The readiness data includes every node's configuration file, including the master's.
            self._ask(calls.ALL_SETTINGS, parse.all_settings) if readiness else self.settings(defaults=True),
            self._or_none(self._transport.ask(calls.STATS_WITH_SIZES)),
            self._or_none(self._ask(calls.RUNNING_SNAPSHOTS, parse.running_snapshots)),
            self._or_none(self._ask(calls.RUNNING_WORK, parse.running_work)),
        )
        if self._transport.names.ids != known_ids:  # the other responses may have an emptied node's reported name
            return await self.observe(
                readiness=readiness, backups=backups, abandoned=abandoned, verifications=verifications
            )
        copies, node_names = routing
        nodes, elected = members
        stats = stats or {}
        ids = {name: node_id for node_id, name in node_names.items()}
        indices = await asyncio.to_thread(_read, state_call, parse.indices, metadata)
        sizes = await asyncio.to_thread(_read, calls.STATS_WITH_SIZES, parse.sizes, stats)
        dangling = await self._dangling(nodes)
        ready = None
        if readiness:
            ready, served, searches = await asyncio.gather(
                read_readiness(self._ask, nodes, _read(state_call, templates, metadata)),
                self._transport.certificates(),
                self._or_none(lasting_searches(self._ask, nodes, stats)),
            )
            ready = replace(ready, served=served, open_searches=searches or {}, endpoints=len(self._transport.order()))
            settings = parse.with_masters_file(
                settings, next((one.settings for one in ready.hosts if one.node == elected), {})
            )
        seen = Observation(
            at=at,
            health=health,
            nodes=_read(calls.STATS, lambda body: parse.with_load(nodes, body), stats),
            elected=elected,
            shards=await asyncio.to_thread(parse.with_sizes, copies, ids, sizes),
            indices=indices,
            settings=settings,
            voting=_read(state_call, parse.voting, metadata),
            running_snapshots=running,
            snapshotted=None,
            running_work=work,
            dangling=dangling,
            leaving=frozenset(
                node_names[node_id] for node_id in _read(state_call, parse.leaving, metadata) if node_id in node_names
            ),
            jobs=_read(state_call, parse.jobs, metadata) & _pausable(node.version for node in nodes),
            readiness=ready,
        )
        return await self._with_backups(seen, abandoned, verifications) if backups else seen

    async def nodes(self) -> tuple[NodeSeen, ...]:
        return (await self._members())[0]

    async def places(self) -> Mapping[str, tuple[str, int, Mapping[str, str]]]:
        return await self._ask(calls.PLACES, parse.places)

    async def nodes_with_load(self) -> tuple[NodeSeen, ...]:
        (nodes, _), stats = await asyncio.gather(self._members(), self._or_none(self._transport.ask(calls.STATS)))
        return _read(calls.STATS, lambda body: parse.with_load(nodes, body), stats or {})

    async def elected(self) -> str | None:
        try:
            return await self._ask(calls.ELECTED, parse.elected)
        except EngineError as error:
            if error.status == _STATUS_NO_MASTER:
                return None
            raise

    async def answers(self, node: str) -> bool:
        try:
            if not self._transport.knows(node):  # a spare node
                return bool((await self._transport.ask(calls.heard_of(await self._selector(node)))).get("nodes"))
            await self._transport.ask_node(node, calls.ROOT, timeout_s=_ANSWERS_WITHIN_S)
        except EngineError as error:
            return error.status in _STATUS_OK
        return True

    async def search_through(self, node: str, index: str) -> None:
        await self._transport.ask_node(node, calls.small_search(index), timeout_s=_ANSWERS_WITHIN_S)

    async def cluster_uuid(self) -> str | None:
        """Return the cluster UUID, or None if no node reports it."""
        return await self._transport.identity.cluster_uuid()

    async def snapshot_runs(self) -> bool:
        return await self._ask(calls.RUNNING_SNAPSHOTS, parse.running_snapshots) > 0

    async def is_stray(self, node: str) -> bool:
        return self._transport.knows(node) and await self._transport.identity.is_stray(node)

    async def health(
        self, *, wait_stable: bool = False, wait_status: Health | None = None, wait_nodes: int = 0, timeout_s: float = 0
    ) -> HealthSeen:
        call = calls.health(
            wait_stable=wait_stable, wait_status=wait_status, wait_nodes=wait_nodes, timeout_s=timeout_s
        )
        return await self._ask(call, parse.health)

    async def shards(self) -> tuple[ShardCopy, ...]:
        return await self._ask(calls.ROUTING, parse.copies)

    async def settings(self, *, defaults: bool = False) -> ClusterSettings:
        if not defaults:
            return await self._ask(calls.SETTINGS, parse.settings)
        found, of_master = await asyncio.gather(
            self._ask(calls.ALL_SETTINGS, parse.all_settings),
            self._or_none(self._ask(calls.MASTERS_AWARENESS, parse.file_settings)),
        )
        return parse.with_masters_file(found, of_master or {})

    async def configured(self, key: str) -> Mapping[str, str | None]:
        return await self._ask(calls.CONFIGURED, lambda body: parse.configured(body, key))

    async def put_setting(self, layer: str, key: str, value: str | None) -> None:
        await self._transport.ask(calls.put_setting(layer, key, value))

    async def remove_archived_settings(self) -> None:
        await self._transport.ask(calls.REMOVE_ARCHIVED)

    async def voting(self) -> VotingSeen | None:
        return await self._ask(calls.VOTING, parse.voting)

    async def exclude_from_voting(self, node: str) -> bool:
        """Exclude a node and wait for the new voting configuration. An elected master steps down up to 1 s later."""
        oldest = await self._oldest_elasticsearch()
        if _before(oldest, _FIRST_VOTING):
            return False
        if _before(oldest, _FIRST_VOTING_BY_NAME):
            await self._transport.ask(calls.exclude_from_voting_first(await self._selector(node)))
        elif "," not in node and await self._selector(node) == node:
            await self._transport.ask(calls.exclude_from_voting("node_names", node))
        else:  # the name would match several nodes, or none
            ids = [member.id for member in await self.nodes() if member.name == node]
            if not ids:
                raise EngineError(
                    f"{node} is not in the cluster, and its name contains a comma", remedy="start it again"
                )
            await self._transport.ask(calls.exclude_from_voting("node_ids", ids[0]))
        return True

    async def clear_voting_exclusions(self) -> None:
        if not _before(await self._oldest_elasticsearch(), _FIRST_VOTING):
            await self._transport.ask(calls.CLEAR_VOTING)

    async def jobs(self) -> frozenset[str]:
        pausable = _pausable(await self._ask(calls.VERSIONS, parse.versions))
        return pausable & await self._ask(calls.JOBS, parse.jobs) if pausable else pausable

    async def set_upgrade_mode(self, feature: str, *, on: bool) -> None:
        await self._transport.ask(calls.set_upgrade_mode(feature, on=on))

    async def explain(self, copy: ShardCopy) -> Explanation:
        node = await self._selector(copy.node) if copy.node and copy.state is not CopyState.UNASSIGNED else None
        return await self._ask(calls.explain(copy, node), lambda body: explain.explanation(copy, body))

    async def retry_failed(self) -> None:
        await self._transport.ask(calls.retry_failed(metric=await self._reroute_has_state()))

    async def try_moves(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        return await self._reroute(moves, dry_run=True)

    async def move(self, moves: tuple[Move, ...]) -> tuple[MoveVerdict, ...]:
        return await self._reroute(moves, dry_run=False)

    async def _reroute(self, moves: tuple[Move, ...], *, dry_run: bool) -> tuple[MoveVerdict, ...]:
        selected = [
            replace(move, source=await self._selector(move.source), target=await self._selector(move.target))
            for move in moves
        ]
        call = calls.moves(tuple(selected), dry_run=dry_run, metric=await self._reroute_has_state())
        return await self._ask(call, lambda body: explain.move_verdicts(moves, body))

    async def _reroute_has_state(self) -> bool:
        """Return whether any node would include the cluster state in a reroute response.

        The result is cached, because a stale value only causes an extra log line.
        """
        if self._with_state is None:
            oldest = await self._oldest_elasticsearch()
            self._with_state = oldest is None or oldest < _REROUTE_WITHOUT_STATE
        return self._with_state

    async def flush(self) -> None:
        synced = _before(await self._oldest_elasticsearch(), _PLAIN_FLUSH)
        await self._transport.ask(calls.flush(synced=synced))

    async def retained(self, node: str) -> tuple[RetainedCopy, ...]:
        return await self._ask(calls.retained(await self._selector(node)), parse.retained)

    async def in_flight(self, node: str) -> int | None:
        try:
            body = await self._transport.ask_node(node, calls.CLIENT_REQUESTS, timeout_s=_ANSWERS_WITHIN_S)
            return _read(calls.CLIENT_REQUESTS, parse.client_requests, body)
        except EngineError:
            return None

    async def recoveries(self) -> tuple[Recovery, ...]:
        found = await self._ask(calls.recoveries(hidden_and_closed=await self._closed_count()), parse.recoveries)
        stored = self._transport.names.to_stored
        return tuple(replace(one, source=stored(one.source), target=stored(one.target)) for one in found)

    async def close(self) -> None:
        try:
            await self.indices.close()
        finally:
            await self._transport.close()

    async def _members(self) -> tuple[tuple[NodeSeen, ...], str | None]:
        state, info = await asyncio.gather(self._transport.ask(calls.MEMBERS), self._transport.ask(calls.NODES))
        nodes = _read(calls.NODES, lambda body: parse.with_processors(parse.members(state, body), body), info)
        if await self._identify_emptied(nodes):
            return await self._members()
        _require_names(nodes)
        self._has_read_names, renamed = True, self._transport.names.renamed
        nodes = tuple(
            replace(node, reported_name=renamed[node.name]) if node.name in renamed else node for node in nodes
        )
        doubtful = [name for name in parse.disguised(nodes) if self._transport.knows(name)]
        own = await asyncio.gather(*(self._or_none(self._own_version(name)) for name in doubtful))
        nodes = parse.with_own_versions(nodes, dict(zip(doubtful, own, strict=True)))
        return nodes, _read(calls.MEMBERS, parse.elected, state)

    async def _identify_emptied(self, nodes: tuple[NodeSeen, ...]) -> bool:
        """Recognize nodes with both a new container ID and a new node ID by their URL. Return whether there are any."""
        ids, present = self._transport.names.ids, {node.name for node in nodes}
        unknown = {node.name: node.id for node in nodes if node.named_by_container and node.name not in ids}
        missing = [name for name in ids if unknown and name not in present and self._transport.knows(name)]
        reported = await asyncio.gather(*(_name_at(self._transport, name, _ANSWERS_WITHIN_S) for name in missing))
        found = {name: unknown[own] for name, own in zip(missing, reported, strict=True) if own in unknown}
        found = {name: node_id for name, node_id in found.items() if node_id not in ids.values()}
        ids.update(found)
        return bool(found)

    async def _selector(self, node: str) -> str:
        if node in self._transport.names.ids and not self._has_read_names:
            await self._members()
        return self._transport.names.to_selector(node)

    async def _own_version(self, node: str) -> Version:
        body = await self._transport.ask_node(node, calls.OWN_VERSION, timeout_s=_ANSWERS_WITHIN_S)
        return _read(calls.OWN_VERSION, lambda found: min(parse.versions(found)), body)

    async def _dangling(self, nodes: tuple[NodeSeen, ...]) -> tuple[str, ...] | None:
        """Return the dangling indices, or None if any node is too old to list them."""
        if any(node.engine is EngineKind.ELASTICSEARCH and node.version < _FIRST_DANGLING for node in nodes):
            return None
        return await self._or_none(self._ask(calls.DANGLING, parse.dangling))

    async def _closed_count(self) -> bool:
        if not self._closed_have_shards:
            self._closed_have_shards = not _before(await self._oldest_elasticsearch(), _CLOSED_SHARDS)
        return self._closed_have_shards

    async def _oldest_elasticsearch(self) -> Version | None:
        """Return the oldest Elasticsearch version in the cluster, or None if all nodes run OpenSearch."""
        found = await self._ask(calls.VERSIONS, parse.versions)
        elasticsearch = [version for version in found if parse.engine_of(version) is EngineKind.ELASTICSEARCH]
        return min(elasticsearch, default=None)

    async def _ask(self, call: Call, read: Callable[[Any], T]) -> T:
        body = await self._transport.ask(call)
        return await asyncio.to_thread(_read, call, read, body) if call in _LARGE else _read(call, read, body)

    async def _or_none(self, reading: Awaitable[T]) -> T | None:
        """Await a request and return None if it fails. The rules treat None as unknown."""
        try:
            return await reading
        except EngineError as error:
            if error.status == _STATUS_FORBIDDEN:
                self.refused.append(error.message)
            return None


class _GuardedEngine(RecoveryGuard, RestEngine):
    """The client for real clusters."""


def open_engine(nodes: Iterable[Node]) -> RestEngine:
    """Return a client for the cluster formed by the given nodes. The caller must close it."""
    return _GuardedEngine(Transport({node.name: node.url for node in nodes}, request_timeout_s=_CREATED_TIMEOUT_S))


def open_adopted(nodes: Iterable[Node], access: Access, relay: Relay | None = None) -> RestEngine:
    """Return a client for an adopted cluster. A node can be addressed by name if `access` includes its URL."""
    names = {node.url: node.name for node in nodes}
    endpoints = {names.get(url, url): url for url in access.urls}
    return _GuardedEngine(
        Transport(
            endpoints,
            request_timeout_s=_ADOPTED_TIMEOUT_S,
            authorization=access.authorization,
            tls=tls_context(access),
            cluster_uuid=access.cluster_uuid,
            node_ids=access.node_ids,
            relay=relay,
        )
    )


async def _open_transport(access: Access, endpoints: Mapping[str, str], timeout_s: float, **options: Any) -> Transport:
    tls = await asyncio.to_thread(tls_context, access)
    return Transport(endpoints, request_timeout_s=timeout_s, authorization=access.authorization, tls=tls, **options)


async def reachable(access: Access, urls: Mapping[str, str]) -> tuple[frozenset[str], frozenset[str]]:
    """Return the nodes reachable at their own URL, and those reachable at one of the URLs in `access`.

    `urls` maps node names to their own URLs. All requests use the credentials in `access`.
    """
    transport = await _open_transport(access, {url: url for url in access.urls} | dict(urls), _OWN_URL_S)
    try:
        own, given = await asyncio.gather(
            asyncio.gather(*(answers_as(transport, name) for name in urls)),
            asyncio.gather(*(_name_at(transport, url) for url in access.urls)),
        )
    finally:
        await transport.close()
    return frozenset(name for name, answer in zip(urls, own, strict=True) if answer), frozenset(urls.keys() & given)


async def identify_nodes(access: Access, urls: Mapping[str, str], relay: Relay) -> dict[str, str]:
    """Map the reported name of each cluster member to the key of the URL at which it responds."""
    transport = await _open_transport(access, urls, _OWN_URL_S, relay=relay, cluster_uuid=access.cluster_uuid)
    try:
        keys = [key for key in urls if not await transport.identity.is_stray(key)]
        names = await asyncio.gather(*(_name_at(transport, key) for key in keys))
    finally:
        await transport.close()
    return {name: key for name, key in zip(names, keys, strict=True) if name is not None}


async def answers_as(transport: Transport, name: str) -> bool:
    """Return whether the node at the named endpoint responds and reports that name."""
    return await _name_at(transport, name) == name


async def _name_at(transport: Transport, endpoint: str, timeout_s: float = _OWN_URL_S) -> str | None:
    try:
        (node,) = (await transport.ask_node(endpoint, calls.OWN_NAME, timeout_s=timeout_s))["nodes"].values()
        return str(node["name"])
    except (EngineError, LookupError, TypeError, ValueError, AttributeError):
        return None


async def enter(access: Access, relay: Relay | None = None) -> tuple[RestEngine, str]:
    """Connect to an existing cluster, and return the client and the cluster name. The caller must close the client.

    Raises UsageError if the server is unreachable or is not Elasticsearch or OpenSearch, and EngineError if the cluster
    rejects the credentials.
    """
    transport = await _open_transport(access, {url: url for url in access.urls}, _TIMEOUT_S, relay=relay)
    try:
        return _GuardedEngine(transport), await cluster_name(transport)
    except BaseException:
        await transport.close()
        raise


def _require_names(nodes: tuple[NodeSeen, ...]) -> None:
    """Raise SameNameError if two nodes have the same name."""
    addresses: dict[str, list[str]] = {}
    for node in nodes:
        addresses.setdefault(node.name, []).append(node.address)
    for name, places in addresses.items():
        if len(places) > 1:
            raise SameNameError(name, sorted(places))


def _read(call: Call, read: Callable[[Any], T], body: Any) -> T:
    """Apply a parser to a response body. Raises EngineError, naming the request, if the structure is unexpected."""
    try:
        return read(body)
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        raise EngineError(
            f"{call.method} {call.path}: unexpected response ({type(error).__name__}: {error})"
        ) from error


def _pausable(versions: Iterable[Version]) -> frozenset[str]:
    """Return the features whose upgrade mode is supported by all nodes.

    OpenSearch has no upgrade mode, and is excluded by its lower version numbers.
    """
    oldest = min(versions, default=Version(0, 0, 0))
    return frozenset(feature for feature, first in _FIRST_UPGRADE_MODE.items() if oldest >= first)


def _before(oldest: Version | None, first: Version) -> bool:
    """Return whether the oldest version precedes `first`. `oldest` is None if no node runs Elasticsearch."""
    return oldest is not None and oldest < first
