"""A test start of the old version on every host, before a manual rollback stops a running cluster."""

from shardlift.errors import DriverError, RefusedError
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import RollbackDriver
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Node, Rehearsal, RollbackData
from shardlift.model.host_report import RehearsalResult
from shardlift.model.rehearsal_results import format_causes
from shardlift.timing.deadlines import Stopwatch, active_timeout


async def rehearse_rollback(
    driver: RollbackDriver, cluster: Cluster, rollback_data: RollbackData, timeout_s: float
) -> tuple[str, ...]:
    """Test that the old version starts on every host, and return a warning if any result is inconclusive.

    Raises RefusedError only for a definite failure.
    """
    stopwatch = Stopwatch()

    async def is_possibly_running(node: Node) -> bool:
        try:
            return await driver.find_process(node) is not None
        except DriverError:
            return True

    async def rehearse_node(node: Node) -> tuple[str, Rehearsal]:
        try:
            async with active_timeout(timeout_s - stopwatch.elapsed_s()):
                return node.name, await driver.rehearse_rollback(node, task_id=rollback_data.task_id)
        except DriverError as error:
            return node.name, Rehearsal(starts=None, cause=error.message)
        except TimeoutError:
            return node.name, Rehearsal(starts=None, cause="the rehearsal timed out")

    with stopwatch:
        if not any(await map_concurrently(cluster.nodes, is_possibly_running)):
            return ()
        results = dict(await map_concurrently(cluster.nodes, rehearse_node))
    if failed := format_causes(results, RehearsalResult.FAILED):
        raise RefusedError(
            f"cluster {cluster.name} cannot be rolled back: {rollback_data.release} failed its rehearsal on {failed}",
            remedy=advise(
                "no node was stopped; fix the cause and try again, or skip the rehearsal with "
                "`shardlift task rollback {} --no-rehearse`",
                cluster.name,
            ),
        )
    unknown = format_causes(results, RehearsalResult.INCONCLUSIVE)
    return (f"Shardlift could not verify that {rollback_data.release} starts on {unknown}.",) if unknown else ()
