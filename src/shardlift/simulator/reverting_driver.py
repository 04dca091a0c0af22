"""Simulated hosts that can revert a failed node, as SSH hosts do.

The emulator uses the basic driver instead: like CSS, it leaves a failed node down until a retry.
"""

from shardlift.errors import DriverError
from shardlift.hosts.protocol import CannotRevertError, RevertDriver
from shardlift.model import Image, Node
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.interceptors import Interceptor
from shardlift.simulator.world import SimWorld

_STOP_TIMEOUT_S = 10.0


class RevertingDriver(SimDriver, RevertDriver):
    """A simulated driver that can revert a node to its old version.

    The node's old image must be included in `images`.
    """

    def __init__(self, world: SimWorld, images: tuple[Image, ...], interceptor: Interceptor | None = None) -> None:
        super().__init__(world, interceptor)
        self._images = {image.id: image for image in images}

    async def revert(self, node: Node, *, task_id: str) -> str:
        simulated = self._get_sim_node(node)
        old = self._images.get(node.image_id)
        if task_id not in simulated.backups:
            raise DriverError(f"no backup {task_id} of {node.name}")
        if old is None:
            raise CannotRevertError(f"the old release of {node.name} is not available")
        async with self._simulate_host_change("revert", node):
            simulated.restored.discard(task_id)
        await self.stop(node, timeout_s=_STOP_TIMEOUT_S)
        await self.switch_image(node, old, task_id=task_id, fresh_data=False)
        await self.start(node)
        return old.reference
