"""A plain script of the documented upgrade procedures, used as the baseline of `make bench-moves`.

- Drain: exclude the node from allocation, wait until it holds no shards, and replace it with an empty disk.
- In place: allocate only primaries, flush, and replace the node but keep its data.

The script then restores the setting, waits for green, and continues with the next node. The elected master is upgraded
last.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from shardlift.engine.protocol import Engine
from shardlift.errors import EngineError
from shardlift.hosts.protocol import Driver
from shardlift.model import Cluster, CopyState, Health, Image, Node
from shardlift.timing.clock import Clock

_ALLOCATION = "cluster.routing.allocation."
_KEY = "plain-script"
_STALL_TIMEOUT_S = 60.0
_TIMEOUT_S = 3600.0


@dataclass
class PlainUpgrade:
    """One run of the baseline upgrade script.

    `poll_s`: the poll interval.
    `recovered`: the bytes copied by each shard recovery.
    """

    engine: Engine
    driver: Driver
    clock: Clock
    cluster: Cluster
    image: Image
    poll_s: float
    boots_s: float = 0.0
    recovered: dict[str, int] = field(default_factory=dict)

    async def run(self, *, drain: bool) -> str:
        """Upgrade all nodes. Returns SUCCESS, or the node at which the script got stuck."""
        elected = await self.engine.fetch_elected_master()
        for node in sorted(self.cluster.nodes, key=lambda node: node.name == elected):
            key, value = ("exclude._name", node.name) if drain else ("enable", "primaries")
            await self.engine.put_setting("persistent", _ALLOCATION + key, value)
            if not drain:
                await self.engine.flush()
            elif not await self._wait_until_drained(node):
                return f"STUCK at {node.name}"
            await self._record_recoveries()
            await self._replace_node(node, fresh_data=drain)
            await self.engine.put_setting("persistent", _ALLOCATION + key, None)
            await self._wait_until("the cluster is green", self._is_green)
            await self._record_recoveries()
        return "SUCCESS"

    async def _wait_until_drained(self, node: Node) -> bool:
        """Wait until the node holds no shards. Return False if no shard has moved for a minute.

        A replica cannot be allocated to an older node than its primary's. Primaries accumulate on the first upgraded
        node, so the replicas of a later node may have no valid target.
        """
        moved_s = self.clock.elapsed_s()
        copies = await self.engine.fetch_shards()
        while any(copy.node == node.name for copy in copies):
            if any(copy.state is CopyState.RELOCATING for copy in copies):
                moved_s = self.clock.elapsed_s()
            elif self.clock.elapsed_s() - moved_s > _STALL_TIMEOUT_S:
                return False
            await self.clock.sleep(self.poll_s)
            copies = await self.engine.fetch_shards()
        return True

    async def _replace_node(self, node: Node, *, fresh_data: bool) -> None:
        await self.driver.back_up_config(node, task_id=_KEY)
        await self.driver.stop(node, timeout_s=60)
        await self.driver.switch_image(node, self.image, task_id=_KEY, fresh_data=fresh_data)
        await self.driver.restore_config(node, self.image, task_id=_KEY)
        start_s = self.clock.elapsed_s()
        await self.driver.start(node)
        await self._wait_until(f"{node.name} answers", lambda: self.engine.is_reachable(node.name))
        self.boots_s += self.clock.elapsed_s() - start_s
        await self._wait_until(f"{node.name} has joined", lambda: self._has_joined(node))

    async def _has_joined(self, node: Node) -> bool:
        return any(
            (member.name, member.version) == (node.name, self.image.version)
            for member in await self.engine.fetch_nodes()
        )

    async def _is_green(self) -> bool:
        health = await self.engine.fetch_health()
        return health.status is Health.GREEN and health.is_stable

    async def _wait_until(self, description: str, condition: Callable[[], Awaitable[bool]]) -> None:
        deadline_s = self.clock.elapsed_s() + _TIMEOUT_S
        while not await condition():
            if self.clock.elapsed_s() > deadline_s:
                raise EngineError(f"the plain script waited {_TIMEOUT_S:.0f} s in vain until {description}")
            await self.clock.sleep(self.poll_s)

    async def _record_recoveries(self) -> None:
        """Record the bytes of each shard recovery, because the engine stops reporting it once the shard moves again."""
        self.recovered |= {recovery.key: recovery.bytes for recovery in await self.engine.fetch_recoveries()}
