"""Starting first the nodes that cannot find the others. `planning.start_order` explains why."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from shardlift.errors import DriverError
from shardlift.execution.context import StepContext, StepFailedError, StepResult
from shardlift.execution.downtime.state import FullRestartState
from shardlift.execution.nodes.versions import start_planned_version
from shardlift.execution.steps.node_start import start_node_engine
from shardlift.hosts.concurrency import map_concurrently
from shardlift.hosts.protocol import AgentMismatchError, HostUnreachableError
from shardlift.messages.formatting import format_names
from shardlift.messages.remedy import advise
from shardlift.model import Node
from shardlift.model.discovery import DiscoveryConfig
from shardlift.planning.discovery import format_address
from shardlift.planning.roles import is_master_eligible
from shardlift.planning.start_order import SeedGraph


class StartOrder:
    """Holds back the other nodes until the first nodes respond over HTTP.

    Every run observes the first nodes, because they may have stopped since the journal recorded their start. If one
    fails to start or never responds, the others start anyway, because they can serve clients without it.
    """

    def __init__(self, downtime: FullRestartState) -> None:
        self._downtime = downtime
        self._failed: set[str] = set()
        # The sub-steps of all nodes run in parallel, and share this work.
        self._starting: asyncio.Task[Sequence[Node]] | None = None
        self._waiting: asyncio.Task[None] | None = None

    async def run_start_step(self, ctx: StepContext) -> StepResult:
        """Run sub-step 10 when it is this node's turn. An operator follows the printed order instead."""
        if ctx.policy.by_hand and not ctx.policy.host_command:
            return await start_node_engine(ctx)
        self._starting = self._starting or asyncio.create_task(self._start_first_nodes(ctx))
        first = await self._starting
        if ctx.node in first:
            return await self._run_first_start_step(ctx)
        if first:
            reason = f"{format_names([node.name for node in first])} to start first and respond over HTTP"
            await ctx.report({"waiting_for": reason, **ctx.host_command_progress})
            self._waiting = self._waiting or asyncio.create_task(self._wait_until_listening(ctx, first))
            await self._waiting
        return await start_node_engine(ctx)

    async def start_nodes[T](
        self, ctx: StepContext, nodes: Collection[Node], start: Callable[[Node], Awaitable[T]]
    ) -> list[T]:
        """Call `start` for the first nodes among these, and then for the others. It must not wait for the node."""
        first = await self._list_first_nodes(ctx) if nodes else ()
        results = await map_concurrently([node for node in nodes if node in first], start)
        others = [node for node in nodes if node not in first]
        if first and others:
            await self._wait_until_listening(ctx, first)
        return results + await map_concurrently(others, start)

    async def _start_first_nodes(self, ctx: StepContext) -> Sequence[Node]:
        """Return the first nodes, and start them unless a host command does that in their own sub-steps."""

        async def start(node: Node) -> None:
            try:
                await start_planned_version(ctx, node)
            except HostUnreachableError:
                raise
            except DriverError:  # the node's own sub-step tries again, and reports the error
                self._failed.add(node.name)

        first = await self._list_first_nodes(ctx)
        if not ctx.policy.is_operator_managed:
            await map_concurrently(first, start)
        return first

    async def _run_first_start_step(self, ctx: StepContext) -> StepResult:
        # A secured node may not accept Shardlift's requests until the others have booted too, and elected a master.
        settings = ctx.settings.model_copy(update={"boot_timeout_s": 2 * ctx.settings.boot_timeout_s})
        try:
            return await start_node_engine(replace(ctx, settings=settings))
        except HostUnreachableError, AgentMismatchError:
            raise
        except (StepFailedError, DriverError) as error:
            self._failed.add(ctx.node.name)
            error.remedy = advise(
                "set the node's seed hosts to the master-eligible nodes, which are starting without it; {}",
                error.remedy or "then try again",
            )
            raise

    async def _wait_until_listening(self, ctx: StepContext, nodes: Sequence[Node]) -> None:
        script_s = ctx.settings.host_command_timeout_s if ctx.policy.host_command else 0
        async for _ in ctx.poll_until_timeout(script_s + ctx.settings.boot_timeout_s):
            nodes = [node for node in nodes if await self._is_booting(ctx, node)]
            if not nodes:
                return

    async def _is_booting(self, ctx: StepContext, node: Node) -> bool:
        if node.name in self._failed or await ctx.engine.is_listening(node.name):
            return False
        with suppress(DriverError):  # the node may boot although its host does not respond
            return ctx.policy.is_operator_managed or await ctx.hosts.find_process(node) is not None
        return True

    async def _list_first_nodes(self, ctx: StepContext) -> Sequence[Node]:
        names = self._downtime.task.plan.starts_first
        if names is None:
            names = () if ctx.policy.is_operator_managed else await self._predict_from_hosts(ctx)
        return [node for node in self._downtime.nodes if node.name in names]

    async def _predict_from_hosts(self, ctx: StepContext) -> tuple[str, ...]:
        """Return the first nodes for a plan of an earlier release. The cluster is down, so its voters are unknown."""

        async def read_config(node: Node) -> DiscoveryConfig | None:
            with suppress(DriverError):
                return await ctx.hosts.read_discovery_config(node)
            return None

        masters = [node for node in self._downtime.nodes if is_master_eligible(node, None)]
        addresses = {node.name: format_address(node.address, node.transport_port) for node in masters}
        configs = zip(addresses, await map_concurrently(masters, read_config), strict=True)
        known = {name: config for name, config in configs if config}
        return SeedGraph(addresses, masters=addresses, voters=addresses, configs=known).list_first_nodes()
