"""A least-recently-used cache with a limit on the total weight of its values."""

from collections import OrderedDict


class Cache[K, V]:
    """An LRU cache in which each value has a weight, and the total is limited to `weight_max`.

    A value whose own weight exceeds the limit is not stored.
    """

    def __init__(self, weight_max: int) -> None:
        self._max = weight_max
        self._weight = 0
        self._entries: OrderedDict[K, tuple[V, int]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: K) -> V | None:
        entry = self._entries.get(key)
        if entry is None:
            return None
        self._entries.move_to_end(key)
        return entry[0]

    def put(self, key: K, value: V, weight: int = 1) -> None:
        _, before = self._entries.pop(key, (None, 0))
        self._weight -= before
        if weight > self._max:
            return
        self._entries[key] = value, weight
        self._weight += weight
        while self._weight > self._max:
            _, (_, dropped) = self._entries.popitem(last=False)
            self._weight -= dropped
