"""The options of a simulated cluster, and the faults that a test can inject into it."""

from dataclasses import dataclass
from datetime import datetime

from shardlift.model.values import Choice

SPEED = 60.0
SPEED_MAX = 10_000.0


@dataclass(frozen=True, slots=True)
class Simulation:
    """The data size and speed of a simulated cluster.

    `data_bytes`: the total size of all primaries, spread evenly over `indices`.
    `replicas`: None means one replica if there is a second node.
    `speed`: simulated seconds per real second. It must be positive and at most `SPEED_MAX`.
    """

    data_bytes: int = 2**30
    indices: int = 5
    replicas: int | None = None
    speed: float = SPEED


class FaultKind(Choice):
    """The kinds of faults that a test can inject. See docs/css.md for their descriptions."""

    STEP = "step"
    CALL = "call"
    SLOW = "slow"
    NO_START = "no-start"
    DIES = "dies"
    HANGS = "hangs"
    DISK_FULL = "disk-full"


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault injected into a simulated cluster. Fields that do not apply to its `kind` are None.

    `node`: a node name.
    `order`: a sub-step number.
    `call`: a CSS API operation.
    `status`, `code`, `body`: the response to return instead.
    `factor`: the slowdown factor.
    `times`: the remaining number of occurrences, or None to repeat until cleared.
    `lost`: the request is executed, and only its response is lost.
    `delay_s`: the delay before the response, in real seconds.
    `cut`: close the connection instead of responding. Without `status` or `cut`, the request is only delayed.
    """

    id: str
    kind: FaultKind
    added_at: datetime
    node: str | None = None
    order: int | None = None
    call: str | None = None
    status: int | None = None
    factor: float | None = None
    times: int | None = None
    message: str | None = None
    lost: bool = False
    code: str | None = None
    body: object = None
    delay_s: float | None = None
    cut: bool = False
