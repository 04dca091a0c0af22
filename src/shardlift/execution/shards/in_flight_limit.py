"""Limits on the number and total size of concurrent explicit relocations."""

from collections.abc import Collection, Mapping

from shardlift.execution.context import StepContext
from shardlift.model import Move, MoveVerdict

Group = tuple[str, int]


async def start_relocations(
    ctx: StepContext, planned: list[tuple[Move, int]], sizes_bytes: Mapping[Group, int], moving: Collection[Group]
) -> tuple[MoveVerdict, ...]:
    """Start as many planned relocations as the limits allow, and return the engine's decisions.

    The engine's own limits do not apply to explicit moves, so Shardlift enforces its `moves_max` and `moves_max_bytes`
    settings. The shards in `moving` count toward both limits. A copy larger than the size limit can still move, but no
    further move is started after it. Submitted moves are removed from `planned`, even if the engine refuses them.
    """
    room = ctx.settings.moves_max - len(moving)
    left_bytes = ctx.settings.moves_max_bytes - sum(sizes_bytes.get(group, 0) for group in moving)
    chosen: list[Move] = []
    while planned and len(chosen) < room and (left_bytes > 0 or not (moving or chosen)):
        move, size_bytes = planned.pop(0)
        left_bytes -= size_bytes
        chosen.append(move)
    if not chosen:
        return ()
    ctx.check_lease()
    return await ctx.engine.move_shards(tuple(chosen))
