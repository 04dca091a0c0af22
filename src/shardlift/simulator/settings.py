"""The parsed settings of a simulated cluster."""

from collections.abc import Mapping
from functools import cached_property

from shardlift.model import AWARENESS_ATTRIBUTES, BALANCE, get_forced_awareness_key
from shardlift.simulator.entities import MIB, SimIndex

_ALLOCATION = "cluster.routing.allocation."
_RECOVERIES = 2
_RATE = 40 * MIB
_LOW_PERCENT = 85.0
_HIGH_PERCENT = 90.0
DEFAULT_RATE = f"{_RATE // MIB}mb"
_UNITS = {"kb": 1024, "mb": MIB, "gb": 1024 * MIB}
_KINDS = ("require", "include", "exclude")

Filters = tuple[tuple[str, Mapping[str, str]], ...]
"""The active allocation filters, ordered by kind. Each maps `kind.attribute` to comma-separated values."""


class EffectiveSettings:
    """The effective cluster settings: transient overrides persistent, which overrides the configuration file.

    Parsed values are cached, because the deciders read them often.
    """

    def __init__(
        self, configured: Mapping[str, str], persistent: Mapping[str, str], transient: Mapping[str, str]
    ) -> None:
        self._layers = dict(configured), dict(persistent), dict(transient)
        self._values = {**configured, **persistent, **transient}

    def is_current(self, *layers: Mapping[str, str]) -> bool:
        """Return whether the given settings are the ones that this object was built from."""
        return self._layers == layers

    def get(self, key: str) -> str:
        """Return the value of a setting, or an empty string if it is not set."""
        return self._values.get(key, "")

    @cached_property
    def awareness(self) -> Mapping[str, tuple[str, ...]]:
        """The awareness attributes, each with its forced values."""
        return {
            name: split_list(self.get(get_forced_awareness_key(name)))
            for name in split_list(self.get(AWARENESS_ATTRIBUTES))
        }

    @cached_property
    def copy_count_multiple(self) -> int:
        """The required divisor of the number of copies per shard in a new index.

        This models OpenSearch's AwarenessReplicaBalance.
        """
        return max([1, *map(len, self.awareness.values())]) if self.get(BALANCE) == "true" else 1

    @cached_property
    def filters(self) -> Filters:
        return parse_allocation_filters({key: self._values[key] for key in sorted(self._values)}, _ALLOCATION)

    @cached_property
    def recovery_limits(self) -> tuple[int, int]:
        """The maximum numbers of concurrent incoming and outgoing recoveries per node."""
        both = self.get(f"{_ALLOCATION}node_concurrent_recoveries") or str(_RECOVERIES)
        return (
            int(self.get(f"{_ALLOCATION}node_concurrent_incoming_recoveries") or both),
            int(self.get(f"{_ALLOCATION}node_concurrent_outgoing_recoveries") or both),
        )

    @cached_property
    def recovery_rate(self) -> float:
        """The recovery bandwidth per node, in bytes per second."""
        text = self.get("indices.recovery.max_bytes_per_sec").lower()
        if text[-2:] in _UNITS:
            return float(text[:-2]) * _UNITS[text[-2:]]
        if text.endswith("b") and text[:-1].strip("0"):
            return float(text[:-1])
        return float(_RATE)

    @cached_property
    def low_percent(self) -> float:
        return self._parse_watermark("low", _LOW_PERCENT)

    @cached_property
    def high_percent(self) -> float:
        return self._parse_watermark("high", _HIGH_PERCENT)

    def _parse_watermark(self, level: str, default: float) -> float:
        text = self.get(f"{_ALLOCATION}disk.watermark.{level}")
        return float(text.rstrip("%")) if text.endswith("%") else default


def split_list(text: str) -> tuple[str, ...]:
    return tuple(item.strip() for item in text.split(",") if item.strip())


def get_index_filters(index: SimIndex) -> Filters:
    """Return the allocation filters of an index."""
    return parse_allocation_filters(index.settings, "index.routing.allocation.")


def parse_allocation_filters(settings: Mapping[str, str], prefix: str) -> Filters:
    """Return the non-empty allocation filters under a settings prefix, preserving their order."""
    keys = [key for key, value in settings.items() if value and key.startswith(prefix)]
    filters = []
    for kind in _KINDS if keys else ():
        wanted = {key[len(prefix) :]: settings[key] for key in keys if key.startswith(f"{prefix}{kind}.")}
        if wanted:
            filters.append((kind, wanted))
    return tuple(filters)
