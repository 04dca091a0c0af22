"""The settings that determine whether a node starts and finds its cluster."""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass

SEED_HOSTS = ("discovery.seed_hosts", "discovery.zen.ping.unicast.hosts")
SEED_PROVIDERS = ("discovery.seed_providers", "discovery.zen.hosts_provider")
SEED_SETTINGS = frozenset({*SEED_HOSTS, *SEED_PROVIDERS})
BOOTSTRAP = frozenset({"cluster.initial_master_nodes", "cluster.initial_cluster_manager_nodes"})
DISCOVERY_TYPE = "discovery.type"
HOSTS_FILE = "unicast_hosts.txt"  # the engine reads it again while it runs


@dataclass(frozen=True, slots=True)
class DiscoveryConfig:
    """A node's discovery, network and identity settings, and `xpack.security.enabled`. Lists are joined with commas.

    `settings`: a variable with an unknown value remains as `${NAME}`.
    `location`: where an operator changes the settings.
    `file_seeds`: the entries of `HOSTS_FILE`, or None if it was not read.
    `uncertainty`: why the next start may use different settings, or empty if it cannot.
    `option_names`: all settings that its command line sets with `-E`.
    `service`: the node's Compose service, which is also its host name.
    `read_error`: why the host's settings could not be read. If set, all other fields are empty.
    """

    settings: Mapping[str, str]
    location: str = ""
    file_seeds: tuple[str, ...] | None = None
    uncertainty: str = ""
    option_names: frozenset[str] = frozenset()
    service: str = ""
    read_error: str = ""

    def get_list(self, *names: str) -> list[str] | None:
        """Return the items of the first of these settings that is set, or None."""
        value = next((self.settings[name] for name in names if name in self.settings), None)
        if value is None:
            return None
        if value == "[]" or re.match(r'\[\s*"', value):  # variables and options can contain a JSON array
            value = value[1:-1].replace('"', "")
        return [item.strip() for item in value.split(",") if item.strip()]


def get_bootstrap_replacement(names: Collection[str]) -> dict[str, str]:
    """Return the settings to add when the initial master nodes are removed from a node with these settings.

    Without any discovery setting, a node fails a bootstrap check, or on loopback can form a cluster by itself. Naming
    the `settings` provider prevents both. It has no other effect, because that provider is always active.
    """
    if BOOTSTRAP.isdisjoint(names) or not SEED_SETTINGS.isdisjoint(names):
        return {}
    return {SEED_PROVIDERS[0]: "settings"}
