"""Tests for the size-limited LRU cache."""

from collections import OrderedDict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shardlift.cache import Cache

_KEYS = st.integers(0, 5)
_OPERATIONS = st.lists(st.one_of(st.tuples(_KEYS), st.tuples(_KEYS, st.integers(1, 12))), max_size=60)


@pytest.mark.slow
@given(_OPERATIONS)
def test_cache_evicts_least_recently_used_values(acts: list[tuple[int, ...]]) -> None:
    cache: Cache[int, int] = Cache(10)
    model: OrderedDict[int, tuple[int, int]] = OrderedDict()
    for number, (key, *weight) in enumerate(acts):
        if weight:
            cache.put(key, number, weight[0])
            model.pop(key, None)
            if weight[0] <= 10:
                model[key] = number, weight[0]
            while sum(entry_weight for _, entry_weight in model.values()) > 10:
                model.popitem(last=False)
        else:
            assert cache.get(key) == model.get(key, (None, 0))[0]
            if key in model:
                model.move_to_end(key)
    assert [cache.get(key) for key in range(6)] == [model.get(key, (None, 0))[0] for key in range(6)]


def test_oversized_value_is_not_cached() -> None:
    cache: Cache[str, str] = Cache(3)
    cache.put("a", "light", 1)
    cache.put("a", "heavy", 4)
    assert cache.get("a") is None
