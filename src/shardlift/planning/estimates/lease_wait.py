"""Whether to wait for the renewal of retention leases, or to let the engine copy the files again. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from shardlift.model import ClusterSettings, Recovery, RetainedCopy
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT, limit_bytes

# index.soft_deletes.retention_lease.sync_interval as the engines have it.
LEASES_RENEWED_S = 30.0
# The engine's timer is a little late, and a renewal needs a moment to reach the replicas.
_LATE_S = 1.0
# A second of copying counts twice: meanwhile shards have one copy less, and clients share disks and network.
_COPYING_COUNTS = 2
_USUAL_BYTES_PER_S = 40 << 20
# The time of a smaller copy is mostly that of its beginning and end.
_MEASURED_FROM_BYTES = 8 << 20
# The engines look at the size of files only every 10 s, and count documents only after a refresh.
_DOCUMENT_BYTES = 1024


def copy_rate(settings: ClusterSettings, recoveries: Iterable[Recovery]) -> float:
    """Return bytes per second: the recovery limit, or what the cluster has reached so far if that is less."""
    limit = limit_bytes(settings.effective(RECOVERY_LIMIT) or "") or _USUAL_BYTES_PER_S
    timed = [one for one in recoveries if one.bytes >= _MEASURED_FROM_BYTES and one.took_ms > 0]
    if not timed:
        return limit
    return min(limit, 1000 * sum(one.bytes for one in timed) / sum(one.took_ms for one in timed))


def size_bytes(copies: Iterable[RetainedCopy]) -> int:
    return sum(max(one.bytes, (one.docs or one.behind) * _DOCUMENT_BYTES) for one in copies)


def copying_s(copies: Iterable[RetainedCopy], bytes_per_s: float) -> float:
    """Return how many seconds of waiting are as bad as the copying of these files."""
    return _COPYING_COUNTS * size_bytes(copies) / bytes_per_s


def renewed_within_s(copy: RetainedCopy) -> float:
    """Return the seconds until the next renewal. Each index has its own timer, and the last renewal shows its beat."""
    if copy.age_s is None:
        return LEASES_RENEWED_S
    return LEASES_RENEWED_S - max(copy.age_s - _LATE_S, 0) % LEASES_RENEWED_S


def best_wait_s(copies: Iterable[RetainedCopy], bytes_per_s: float) -> float | None:
    """Return the wait that saves the most time, None if each wait costs more than the copying that it saves."""
    saved_s, best_gain_s, best_s = 0.0, 0.0, None
    for copy in sorted((one for one in copies if one.rebuilt), key=renewed_within_s):
        saved_s += copying_s([copy], bytes_per_s)
        if (gain_s := saved_s - renewed_within_s(copy)) > best_gain_s:
            best_gain_s, best_s = gain_s, renewed_within_s(copy)
    return best_s


def behind_again(looks: Sequence[tuple[float, Iterable[RetainedCopy]]], bytes_per_s: float) -> bool:
    """Whether clients write so much within 30 s that the next node has to wait, too.

    `looks` has the time of each look in seconds, on any clock, and the copies seen then.
    """
    watched_s = looks[-1][0] - looks[0][0]
    grown: Counter[tuple[str, int]] = Counter()
    seen: dict[tuple[str, int], RetainedCopy] = {}
    for _, copies in looks:
        for copy in copies:
            group = copy.index, copy.shard
            # A renewal resets `behind`, and nobody knows what clients wrote before it.
            grown[group] += max(copy.behind - seen[group].behind, 0) if group in seen else 0
            seen[group] = copy
    share = LEASES_RENEWED_S / watched_s if watched_s > 0 else 0.0
    later = (replace(copy, behind=int(grown[group] * share), age_s=None) for group, copy in seen.items())
    return best_wait_s(later, bytes_per_s) is not None
