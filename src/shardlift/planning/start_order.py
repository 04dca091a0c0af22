"""The order in which nodes must start after a full-cluster restart, so that all of them find the cluster.

Sources: `PeerFinder`, `UnicastZenPing` and `Node.start` in both engines. A node without a master contacts its seed
hosts. If they have no master either, they learn its address and those of its peers. A node that has a master contacts
no one. So a node whose own seed hosts lead nowhere must already be running when the others search for it.

A node accepts such contacts before it opens its HTTP port. Without a master, it opens that port 30 s later.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping

from shardlift.model.discovery import DiscoveryConfig
from shardlift.planning.discovery import Reachability, predict_reachability

_Contacts = Mapping[str, Collection[str]]


class SeedGraph:
    """The master-eligible nodes that each node contacts when it starts. Nodes are identified by name.

    `addresses`: the transport address of each node.
    `voters`: the voting configuration.
    `configs`: the known settings. Any other node is assumed to list all master-eligible nodes.
    """

    def __init__(
        self,
        addresses: Mapping[str, str],
        masters: Collection[str],
        voters: Collection[str],
        configs: Mapping[str, DiscoveryConfig],
    ) -> None:
        self._masters = frozenset(masters)
        self._voters = frozenset(voters)
        self._likely = defaultdict[str, set[str]](set)
        self._possible = defaultdict[str, set[str]](set)
        members = frozenset(addresses.values())
        for name, address in addresses.items():
            for master in self._masters - {name}:
                reachability = Reachability.LIKELY
                if name in configs:
                    reachability = predict_reachability(configs[name], name, address, [addresses[master]], members)
                if reachability is Reachability.LIKELY:
                    self._likely[name].add(master)
                # The only voter elects itself without waiting for its seed hosts.
                if reachability is not Reachability.IMPOSSIBLE and not self._has_majority({name}):
                    self._possible[name].add(master)
                    self._possible[master].add(name)

    def find_reachable_masters(self, name: str) -> frozenset[str]:
        """Return the nodes that this node finds through its own seed hosts and theirs, including itself."""
        return _follow_contacts(self._likely, name)

    def may_miss_election(self, name: str) -> bool:
        """Return whether a master can be elected without this node and all nodes that it finds."""
        return self._has_majority(self._voters - self.find_reachable_masters(name))

    def is_isolated(self, name: str) -> bool:
        """Return whether this master-eligible node cannot meet a majority of the voters, in any start order."""
        return not self._has_majority(_follow_contacts(self._possible, name))

    def list_first_nodes(self) -> tuple[str, ...]:
        """Return the nodes that must respond before any other starts. Empty if the order makes no difference."""
        first = set(filter(self.may_miss_election, self._masters))
        return () if first == self._masters else tuple(sorted(first))

    def _has_majority(self, names: Collection[str]) -> bool:
        return 2 * len(self._voters.intersection(names)) > len(self._voters)


def _follow_contacts(contacts: _Contacts, start: str) -> frozenset[str]:
    found, pending = {start}, [start]
    while pending:
        new = set(contacts.get(pending.pop(), ())) - found
        found |= new
        pending += new
    return frozenset(found)
