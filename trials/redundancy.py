"""The invariant that Shardlift's moves do not take away the node on which a replica would have recovered."""

from collections.abc import Callable

from shardlift.model import CopyState
from shardlift.simulator.entities import SimShardRecovery
from shardlift.simulator.world import SimWorld

# The time between the last check and the request that starts a move.
_RACE_WINDOW_S = 1.0
# The time in which Shardlift notices that a node has left, and cancels the moves.
_CANCELLATION_S = 12.0


class MoveInvariant:
    """Checks the moves of primaries to newer nodes.

    `must_cancel`: nothing keeps Shardlift from acting, so moves that were already running count too.
    """

    def __init__(self, world: SimWorld, report: Callable[[str], None]) -> None:
        self._world = world
        self._report = report
        self._known: set[SimShardRecovery] = set()
        self._left_at_s = 0.0
        self.must_cancel = False

    def record_departure(self) -> None:
        self._left_at_s = self._world.now_s

    def remember_running_moves(self) -> None:
        """Call this before a side effect, to tell the moves that it starts from the others."""
        self._world.advance()
        self._known = set(self._world.moves)

    def check_started_moves(self) -> None:
        """Call this after a side effect that can start moves."""
        if self._world.now_s - self._left_at_s > _RACE_WINDOW_S:
            self._check([move for move in self._world.moves if move not in self._known], "starts to move")

    def check_running_moves(self) -> None:
        if self.must_cancel and self._world.now_s - self._left_at_s > _CANCELLATION_S:
            self._check(self._world.moves, "keeps moving")

    def _check(self, moves: list[SimShardRecovery], action: str) -> None:
        for move in moves:
            if holder := self._find_stranded_node(move):
                self._report(
                    f"{move.copy.label} {action} to the newer {move.target}, so its replica cannot return to {holder}"
                )

    def _find_stranded_node(self, move: SimShardRecovery) -> str | None:
        """Return an older node that has the data of a missing replica, if no newer node is left for that replica."""
        world = self._world
        if not move.copy.primary or move.copy.state is not CopyState.RELOCATING:
            return None
        release = world.nodes[move.target].release
        copies = world.get_shard_copies(move.copy.group)
        missing = [copy for copy in copies if not copy.is_active]
        taken = {move.target, *(copy.node for copy in copies if copy.is_active)}
        free = [node for node in world.nodes.values() if node.is_data_node and node.name not in taken]
        if world.nodes[move.source].release >= release or sum(node.release >= release for node in free) >= len(missing):
            return None
        recovering = {copy.node for copy in missing}
        holders = (node for node in free if node.name in recovering or (not node.up and move.copy.group in node.disk))
        return next((node.name for node in holders if node.release < release), None)
