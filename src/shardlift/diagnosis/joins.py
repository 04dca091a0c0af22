"""Detection of running nodes that cannot join their cluster."""

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from shardlift.diagnosis.evidence import NodeEvidence, ServiceState
from shardlift.diagnosis.membership import has_unexamined_members
from shardlift.engine_logs.failure_cause import sanitize_log_text
from shardlift.engine_logs.join_failures import JOINED, find_join_problem, is_without_master
from shardlift.errors import DriverError
from shardlift.hosts.concurrency import map_concurrently

_FAILED = re.compile(r"failed to (?:join|send join request)")
# From the engines' classes JoinTaskExecutor, NodeJoinExecutor and CompatibilityVersions.
_REFUSAL = re.compile(
    r"node (?:with (?:transport )?)?version \[[^\]]{1,40}\] (?:is not supported|may not join)[^\"\\]{0,200}"
    r"|may not join a cluster with minimum system index mappings versions"
    r"|index \[[^ ]{1,300}\] version not supported[^\"\\]{0,200}"
)


def find_join_refusal(log: Sequence[str]) -> str:
    """Return why the cluster refused the node's version, or an empty string if it did not or has accepted it since.

    A master also logs its refusals of other nodes, but not as its own failure to join.
    """
    refusal = ""
    has_failed = False
    for line in log:
        if JOINED.search(line):
            refusal = ""
        if line.startswith(("[", "{")):  # other lines continue a record
            has_failed = bool(_FAILED.search(line))
        if has_failed and (match := _REFUSAL.search(line)):
            refusal = match[0]
    return sanitize_log_text(refusal)


async def add_join_problems[Evidence: NodeEvidence](
    nodes: Sequence[Evidence], read_log: Callable[[Evidence], Awaitable[Sequence[str]]]
) -> list[Evidence]:
    """Check whether each running node is in its cluster. `read_log` returns its current process's log."""
    newest = max((node.written_by for node in nodes if node.written_by), default=None)
    is_complete = not has_unexamined_members(nodes) and all(node.written_by for node in nodes)

    async def check(node: Evidence) -> Evidence:
        # Without a master, a node opens its HTTP port only after a timeout.
        if node.state not in {ServiceState.RUNNING, ServiceState.STARTING} or node.written_by is None:
            return node
        try:
            log = await read_log(node)
        except DriverError as error:
            return replace(node, gaps=(*node.gaps, error.explanation))
        may_be_refused = node.state is ServiceState.RUNNING and not (is_complete and node.written_by == newest)
        if may_be_refused and (refusal := find_join_refusal(log)):
            return replace(node, log_cause=refusal, is_refused=True)
        return replace(node, join_problem=find_join_problem(log) if is_without_master(log) else "")

    return list(await map_concurrently(nodes, check))
