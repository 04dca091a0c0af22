"""The expected state of a simulated cluster after its nodes have moved."""

from collections.abc import Mapping

from shardlift.model import Task
from tests.support.clusters.worlds import OLD, SimulationLab


async def assert_moved(lab: SimulationLab, task: Task, persistent: Mapping[str, str] | None = None) -> Task:
    """Assert that the task succeeded and that the database records the nodes' new zones."""
    done = await lab.assert_success(task.id, persistent)
    lab.assert_no_repeated_work()
    after = await lab.service.load_cluster(lab.cluster.id)
    same = [(node.id, node.name, node.address) for node in lab.cluster.nodes]
    assert [(node.id, node.name, node.address) for node in after.nodes] == same
    assert {node.name: node.zone for node in after.nodes} == {node.name: node.zone for node in lab.world.nodes.values()}
    assert after.image_id == OLD.id
    return done
