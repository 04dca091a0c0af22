"""The trade-off between waiting for retention leases to renew and letting the engine copy shard files again."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from shardlift.model import ClusterSettings, RetentionLease, ShardRecovery
from shardlift.planning.estimates.recovery_rate import RECOVERY_LIMIT, parse_recovery_limit

# The engines' value of index.soft_deletes.retention_lease.sync_interval.
LEASE_RENEWAL_INTERVAL_S = 30.0
# The engine's timer is a little late, and a renewal needs a moment to reach the replicas.
_RENEWAL_DELAY_S = 1.0
# Copy time counts double, because shards have one copy fewer and clients compete for disks and network.
_COPY_COST_FACTOR = 2
_DEFAULT_BYTES_PER_S = 40 << 20
# For a smaller copy, fixed overhead dominates the recovery time.
_MEASURED_FROM_BYTES = 8 << 20
# The engines update file sizes only every 10 s, and document counts only after a refresh.
_DOCUMENT_BYTES = 1024


def estimate_copy_rate(settings: ClusterSettings, recoveries: Iterable[ShardRecovery]) -> float:
    """Return the expected bytes per second: the lower of the recovery limit and the measured recovery rate."""
    limit = parse_recovery_limit(settings.get_effective_value(RECOVERY_LIMIT) or "") or _DEFAULT_BYTES_PER_S
    timed = [recovery for recovery in recoveries if recovery.bytes >= _MEASURED_FROM_BYTES and recovery.took_ms > 0]
    if not timed:
        return limit
    return min(limit, 1000 * sum(recovery.bytes for recovery in timed) / sum(recovery.took_ms for recovery in timed))


def estimate_copy_bytes(copies: Iterable[RetentionLease]) -> int:
    return sum(max(copy.bytes, (copy.docs or copy.retained_operations) * _DOCUMENT_BYTES) for copy in copies)


def estimate_copy_cost_s(copies: Iterable[RetentionLease], bytes_per_s: float) -> float:
    """Return the cost of copying these shards' files, in seconds, for comparison with a lease wait."""
    return _COPY_COST_FACTOR * estimate_copy_bytes(copies) / bytes_per_s


def estimate_next_renewal_s(copy: RetentionLease) -> float:
    """Return the seconds until the copy's retention lease is next renewed.

    Each index has its own timer, whose phase is derived from the last renewal.
    """
    if copy.age_s is None:
        return LEASE_RENEWAL_INTERVAL_S
    return LEASE_RENEWAL_INTERVAL_S - max(copy.age_s - _RENEWAL_DELAY_S, 0) % LEASE_RENEWAL_INTERVAL_S


def choose_lease_wait_s(copies: Iterable[RetentionLease], bytes_per_s: float) -> float | None:
    """Return the optimal number of seconds to wait for retention leases to renew.

    Return None if copying the shard files is cheaper than any wait.
    """
    saved_s = 0.0
    best_gain_s = 0.0
    best_s = None
    for copy in sorted(
        (candidate for candidate in copies if candidate.needs_file_recovery), key=estimate_next_renewal_s
    ):
        saved_s += estimate_copy_cost_s([copy], bytes_per_s)
        if (gain_s := saved_s - estimate_next_renewal_s(copy)) > best_gain_s:
            best_gain_s, best_s = gain_s, estimate_next_renewal_s(copy)
    return best_s


def needs_another_lease_wait(samples: Sequence[tuple[float, Iterable[RetentionLease]]], bytes_per_s: float) -> bool:
    """Return whether the next node will also have to wait for a retention lease renewal.

    This depends on how much clients write during one renewal interval (30 s). Each sample holds a timestamp in seconds,
    from any clock, and the shard copies observed at that time.
    """
    watched_s = samples[-1][0] - samples[0][0]
    grown: Counter[tuple[str, int]] = Counter()
    seen: dict[tuple[str, int], RetentionLease] = {}
    for _, copies in samples:
        for copy in copies:
            group = copy.index, copy.shard
            # A renewal resets `retained_operations`, so the writes just before it are unknown.
            grown[group] += max(copy.retained_operations - seen[group].retained_operations, 0) if group in seen else 0
            seen[group] = copy
    share = LEASE_RENEWAL_INTERVAL_S / watched_s if watched_s > 0 else 0.0
    later = (replace(copy, retained_operations=int(grown[group] * share), age_s=None) for group, copy in seen.items())
    return choose_lease_wait_s(later, bytes_per_s) is not None
