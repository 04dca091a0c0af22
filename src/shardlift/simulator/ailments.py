"""Nodes that run but do not respond properly. tests/data/sick_nodes has the responses of real nodes."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus

from shardlift.engine.logins import REFUSALS_MAX, LoginThrottle
from shardlift.errors import ConnectionProblem, EngineError
from shardlift.simulator.delays import MasterDelays
from shardlift.simulator.entities import SimNode


@dataclass(slots=True)
class Ailments:
    """Faults that only trials and tests inject. They are not saved with the simulation.

    `slow`: the members that miss the timeout for node information, but pass the master's checks.
    `isolated`: the hung nodes that still respond to HTTP, as after losing their connection to the other nodes.
    `masterless_status`: the response of a running node outside the cluster. It is 401 for Elasticsearch's native users.
    `security_starting`: the members whose security plugin accepts only the admin certificate so far.
    `revoked`: the values of `Cluster.access` that the cluster rejects.
    `failed_logins`: how often a member has rejected them.
    `updates`: the number of writes to each index that have not changed its document count.
    `unflushed`: the indices with copied documents that a power cut could lose.
    `partial_bytes`: the size of each shard of an index whose reindex task was canceled.
    `delays`: the master's late changes and slow reads.
    """

    slow: set[str] = field(default_factory=set)
    isolated: set[str] = field(default_factory=set)
    masterless_status: int = HTTPStatus.SERVICE_UNAVAILABLE
    security_starting: set[str] = field(default_factory=set)
    revoked: set[str | None] = field(default_factory=set)
    failed_logins: int = 0
    updates: Counter[str] = field(default_factory=Counter)
    unflushed: set[str] = field(default_factory=set)
    partial_bytes: dict[str, int] = field(default_factory=dict)
    delays: MasterDelays = field(default_factory=MasterDelays)

    def is_rejecting_all_logins(self, node: SimNode) -> bool:
        is_listening = node.pid is not None and (not node.hung or node.name in self.isolated)
        return is_listening and not node.up and self.masterless_status == HTTPStatus.UNAUTHORIZED

    def log_in(self, nodes: Mapping[str, SimNode], logins: LoginThrottle, credentials: str | None) -> None:
        """Try the nodes in turn, as `engine.transport` does. Raises EngineError if the request ends with a 401."""
        if not (self.revoked or logins.has_refusals or self.masterless_status == HTTPStatus.UNAUTHORIZED):
            return
        refusals = 0
        for name in logins.select_endpoints(list(nodes)):
            node = nodes[name]
            if node.is_active_member and credentials not in self.revoked:
                logins.record_success(name)
                return
            if node.pid is None:
                logins.record_outage(name)
            elif node.is_active_member or self.is_rejecting_all_logins(node):
                logins.record_refusal(name)
                self.failed_logins += node.is_active_member
                refusals += 1
                if refusals == REFUSALS_MAX:
                    break
        if logins.has_refusals:
            problem = ConnectionProblem.CREDENTIALS if logins.is_rejected(list(nodes)) else ConnectionProblem.NO_MASTER
            raise EngineError("the cluster rejected the credentials", status=HTTPStatus.UNAUTHORIZED, problem=problem)
