"""Prediction of whether a node passes the discovery bootstrap check, and which nodes it will contact.

Sources: `BootstrapChecks`, `ClusterBootstrapService`, `PeerFinder` and `TcpTransport` in both engines. A node forgets
its peers when it stops. It then contacts only its seed addresses, and accepts only master-eligible nodes there. Other
nodes contact it only while they have no master.
"""

from collections.abc import Collection, Sequence
from enum import IntEnum
from ipaddress import IPv4Address, IPv6Address, ip_address

from shardlift.model import Cluster, EngineKind, Image, ObservedNode, Version
from shardlift.model.discovery import (
    BOOTSTRAP,
    DISCOVERY_TYPE,
    SEED_HOSTS,
    SEED_PROVIDERS,
    SEED_SETTINGS,
    DiscoveryConfig,
)
from shardlift.model.values.addresses import bracket_ipv6

_DEFAULT_PORTS = "9300-9399"
_DEFAULT_SEED_COUNT = 6
_PORT_DIGITS_MAX = 5
_FIRST_ZEN_2 = Version(7, 0, 0)
_FIRST_MULTI_NODE = Version(8, 0, 0)  # from here on, the discovery type `zen` skips the bootstrap check


class Reachability(IntEnum):
    """Whether seed addresses lead to a node. Host names and discovery plugins are assumed to work."""

    IMPOSSIBLE = 0
    UNLIKELY = 1
    LIKELY = 2


def needs_first_election(source: Cluster | ObservedNode, target: Image) -> bool:
    """Return whether an upgrade with a full-cluster restart must bootstrap the cluster again.

    Elasticsearch 6 stores no voting configuration, and only a rolling upgrade creates one automatically.
    """
    return _uses_zen_1(source.engine, source.version) and not _uses_zen_1(target.engine, target.version)


def _uses_zen_1(engine: EngineKind, version: Version) -> bool:
    return engine is EngineKind.ELASTICSEARCH and version < _FIRST_ZEN_2


def fails_bootstrap_check(config: DiscoveryConfig, node: ObservedNode, engine: EngineKind, version: Version) -> bool:
    """Return whether the given release refuses to start, because the node has no discovery setting."""
    is_elasticsearch = engine is EngineKind.ELASTICSEARCH
    if _uses_zen_1(engine, version) or (SEED_SETTINGS | BOOTSTRAP) & config.settings.keys():
        return False
    default_type = "multi-node" if is_elasticsearch and version >= _FIRST_MULTI_NODE else "zen"
    if config.settings.get(DISCOVERY_TYPE, default_type) != default_type:
        return False
    return not all(
        _is_loopback_setting(host, node)
        for use in ("bind_host", "publish_host")
        for host in config.get_list(f"transport.{use}", "transport.host", f"network.{use}", "network.host") or ()
    )


def list_seeds(config: DiscoveryConfig) -> list[str] | None:
    """Return the addresses that the node will contact, or None if a plugin or an unknown value supplies some."""
    providers = set(config.get_list(*SEED_PROVIDERS) or ())
    if providers - {"settings", "file"} or ("file" in providers and config.file_seeds is None):
        return None
    seeds = config.get_list(*SEED_HOSTS)
    if seeds is None:
        seeds = [f"127.0.0.1:{port}" for port in _list_transport_ports(config)[:_DEFAULT_SEED_COUNT]]
    return None if any("$" in seed for seed in seeds) else [*seeds, *(config.file_seeds or ())]


def describe_seeds(config: DiscoveryConfig) -> str:
    if config.get_list(*SEED_HOSTS) is None and not config.file_seeds:
        return "it has no seed hosts, so it searches only loopback addresses"
    if seeds := [*(config.get_list(*SEED_HOSTS) or ()), *(config.file_seeds or ())]:
        return f"none of its seed hosts ({', '.join(seeds)}) is the address of another master-eligible node"
    return "its list of seed hosts is empty"


def predict_reachability(
    config: DiscoveryConfig, name: str, address: str, targets: Collection[str], members: Collection[str]
) -> Reachability:
    """Predict whether the node with this name and transport address will contact one of the targets.

    `targets`, `members`: the transport addresses of the wanted nodes, and of all nodes.
    """
    seeds = list_seeds(config)
    if seeds is None:
        return Reachability.LIKELY
    own_host, _ = _split_address(address)
    wanted = {_split_address(target) for target in targets}
    local_ports = {port for host, port in wanted if host == own_host or _is_loopback(host)}
    default_port = str(_list_transport_ports(config)[0])

    def predict_seed(seed: str) -> Reachability:
        host, port = _split_address(seed)
        port = port or default_port
        if _is_loopback(host) or host in {own_host, "0.0.0.0"}:  # noqa: S104 - a connection to it stays on the host
            if port in local_ports:
                return Reachability.LIKELY
            return Reachability.UNLIKELY if local_ports else Reachability.IMPOSSIBLE
        if parse_ip(host) is None:  # the node's own name could also resolve to other hosts
            is_own = host in {name, config.service} and not local_ports
            return Reachability.UNLIKELY if is_own else Reachability.LIKELY
        if (host, port) in wanted:
            return Reachability.LIKELY
        # An unknown address could be a target's second interface, or a forwarded port.
        return Reachability.IMPOSSIBLE if format_address(host, port) in members else Reachability.UNLIKELY

    return max(map(predict_seed, seeds), default=Reachability.IMPOSSIBLE)


def format_address(host: str, port: int | str) -> str:
    return f"{bracket_ipv6(host)}:{port}"


def parse_host(address: str) -> str:
    """Return the host of an address such as `node-1/10.0.0.1:9200`."""
    return address.rpartition("/")[2].rpartition(":")[0].strip("[]")


def _list_transport_ports(config: DiscoveryConfig) -> Sequence[int]:
    ranges = config.get_list("transport.profiles.default.port", "transport.port", "transport.tcp.port") or ()
    return next(filter(None, map(_parse_port_range, (*ranges, _DEFAULT_PORTS))))


def _parse_port_range(text: str) -> range:
    ends = text.split("-")
    is_valid = all(end.isdecimal() and len(end) <= _PORT_DIGITS_MAX for end in ends)
    return range(int(ends[0]), int(ends[-1]) + 1) if is_valid else range(0)


def _split_address(address: str) -> tuple[str, str]:
    """Return the normalized host and the port, which may be empty."""
    host, _, port = address[1:].partition("]") if address.startswith("[") else address.partition(":")
    return str(parse_ip(host) or host), port.removeprefix(":")


def parse_ip(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None


def _is_loopback(host: str) -> bool:
    return address.is_loopback if (address := parse_ip(host)) else host == "localhost"


def _is_loopback_setting(host: str, node: ObservedNode) -> bool:
    """Return whether a value of `network.host` is a loopback address. For a host name, the running node decides."""
    if host.startswith("_"):
        return host.strip("_").partition(":")[0] in {"local", "lo"}
    host = host.strip("[]")
    is_literal = parse_ip(host) is not None or host in {"localhost", "0"}
    return _is_loopback(host if is_literal else _split_address(node.address)[0])
