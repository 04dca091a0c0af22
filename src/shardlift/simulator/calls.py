"""The path of each request to a simulated cluster: interception, availability, delays and latency."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass

from shardlift.engine.logins import LoginThrottle
from shardlift.engine.outcomes import ChangeRefusedError, UnknownOutcomeError
from shardlift.errors import ConnectionProblem, EngineError
from shardlift.simulator.index_creation import make_refusal
from shardlift.simulator.interceptors import Interceptor
from shardlift.simulator.lifecycle import run_policies
from shardlift.simulator.world import SimWorld

_FORBIDDEN = 403
_NO_MASTER = 503
_CALL_LATENCY_S = 0.01
_BLOCKED_READS = frozenset({"repositories", "repository_definitions", "snapshots", "snapshot_runs", "recoveries"})
_LARGE_READS = frozenset({"observe", "shards", "recoveries", "mounts", "names", "objects", "restores", "read_mappings"})


@dataclass(frozen=True, slots=True)
class SimCalls:
    """The requests of one client. Each goes through `interceptor`, and takes a moment after doing its work."""

    world: SimWorld
    interceptor: Interceptor
    logins: LoginThrottle
    credentials: str | None

    @asynccontextmanager
    async def read(self, call: str, where: str = "", *, master: bool = True) -> AsyncIterator[SimWorld]:
        """Yield the cluster for a read. A slow response shows the state from when the master received the request."""
        await self.interceptor.before_call(call, where, effect=False)
        world = self.require_available_cluster(master=master)
        if call in _BLOCKED_READS:
            _require_recovered_state(world)
        yield world
        if call in _LARGE_READS and world.ailments.delays.read_s:
            await world.clock.sleep(world.ailments.delays.read_s)
        await self.finish(call, where, effect=False)

    async def change[T](self, call: str, where: str, apply: Callable[[SimWorld], T]) -> T:
        """Send a change, which the master may apply late. Raises ChangeRefusedError or UnknownOutcomeError."""

        def apply_on_master() -> T:
            with self.world.lock_for_update():
                self.world.advance()
                _require_master(self.world)
                if call in self.world.surroundings.forbidden:
                    raise make_refusal("security_exception", f"action [{call}] is unauthorized", _FORBIDDEN)
                result = apply(self.world)
                run_policies(self.world)
                return result

        with _convert_to_refusal():
            await self.interceptor.before_call(call, where, effect=True)
            _require_recovered_state(self.require_available_cluster())
            result = await self.world.ailments.delays.deliver(call, where, apply_on_master)
        try:
            await self.finish(call, where, effect=True)
        except UnknownOutcomeError:
            raise
        except EngineError as error:
            raise UnknownOutcomeError(error.message) from error
        return result

    async def finish(self, call: str, where: str, *, effect: bool) -> None:
        # Sleep only after the work, so that no time passes between the caller's lease check and the request.
        await self.interceptor.after_call(call, where, effect=effect)
        await self.world.clock.sleep(_CALL_LATENCY_S)

    def require_available_cluster(self, *, master: bool = True) -> SimWorld:
        world = self.world
        world.advance()
        world.ailments.log_in(world.nodes, self.logins, self.credentials)
        if not any(node.serving and node.is_active_member for node in world.nodes.values()):
            raise EngineError("no node answers", problem=ConnectionProblem.NO_RESPONSE)
        if master:
            _require_master(world)
        return world


def _require_master(world: SimWorld) -> None:
    if world.elected is None or not world.nodes[world.elected].is_active_member:
        raise EngineError("no elected master", status=_NO_MASTER, problem=ConnectionProblem.NO_MASTER)


def _require_recovered_state(world: SimWorld) -> None:
    if world.recovers_at_s is not None:
        raise EngineError("blocked by: [SERVICE_UNAVAILABLE/1/state not recovered / initialized]", status=_NO_MASTER)


@contextmanager
def _convert_to_refusal() -> Iterator[None]:
    try:
        yield
    except ChangeRefusedError, UnknownOutcomeError:
        raise
    except EngineError as error:
        raise ChangeRefusedError(
            error.message, status=error.status, remedy=error.remedy, problem=error.connection_problem, types=error.types
        ) from error
