"""The three outcomes of a request that changes a cluster: done, refused and unknown.

A method that returns has made its change. ChangeRefusedError is the only proof that a change will not be applied. After
any other exception, including a cancellation, and after a crash, the change may still be on its way. A read that shows
the old state does not rule that out. See docs/dev/decisions/outcomes.md.
"""

import re
from http import HTTPStatus

from shardlift.errors import ConnectionProblem, EngineError

ENGINE_TIMEOUT_S = 60.0
"""The default of `SHARDLIFT_ENGINE_TIMEOUT_S`: the time for a read, and for a change's wait in the master's queue."""
PENDING_FACTOR = 1.5
"""How long a change can be pending, as a multiple of that timeout: the queue, and 30 s for its publication."""

# Server errors with which the engine rejects a change, or drops it from its queue. All others are inconclusive, such as
# a lost connection to the master. With `http.detailed_errors.enabled: false`, the type is a Java class name.
_CONCLUSIVE = re.compile(
    r"(cluster_?block|process_?cluster_?event_?timeout|concurrent_?snapshot|repository|snapshot|illegal_?state)"
    r"\w*exception|(OpenSearch|Open Distro) Security not initialized",
    re.IGNORECASE,
)
# Elasticsearch 9 also returns status 429 for a timeout, such as that of a voting exclusion which it has applied.
# That status is conclusive only for the errors above, for these, and if a proxy has sent it.
_OVERLOADED = re.compile(r"\w{0,40}(rejected_?execution|circuit_?breaking|throttling)_?exception", re.IGNORECASE)
_ENGINE_ERROR = re.compile(r"\w{1,100}exception", re.IGNORECASE)


class ChangeRefusedError(EngineError):
    """The change will not be applied: the request never reached a node, or the engine has rejected it.

    An earlier request, or the engine's own retry after a master failover, may have made the same change already.
    """


class UnknownOutcomeError(EngineError):
    """The request may have reached the cluster, and no response proves that it will not be applied.

    It has no `status`, so that a test for a particular refusal never matches it.
    """

    def __init__(self, message: str, *, problem: ConnectionProblem | None = ConnectionProblem.NO_RESPONSE) -> None:
        super().__init__(
            f"{message}, so the change may still be applied",
            remedy="try again when the cluster responds; if it is only slow, increase SHARDLIFT_ENGINE_TIMEOUT_S",
            problem=problem,
        )


def is_conclusive(status: int, reason: str) -> bool:
    """Return whether an error response proves that its request will not be applied. `reason` starts with its type."""
    if status == HTTPStatus.TOO_MANY_REQUESTS and _ENGINE_ERROR.match(reason):
        return bool(_CONCLUSIVE.match(reason) or _OVERLOADED.match(reason))
    if status < HTTPStatus.INTERNAL_SERVER_ERROR:
        return status != HTTPStatus.REQUEST_TIMEOUT
    is_from_engine = status in {HTTPStatus.INTERNAL_SERVER_ERROR, HTTPStatus.SERVICE_UNAVAILABLE}
    return is_from_engine and _CONCLUSIVE.match(reason) is not None
