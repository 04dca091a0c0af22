"""A few seeds of the twin test. tests/long/engines/test_twins.py runs 200 for each engine and way to copy."""

import pytest

from tests.support.twins.twins import run_twins

SEEDS = range(1, 6)


@pytest.mark.long
async def test_rebuilt_twin_answers_like_the_original() -> None:
    async with run_twins("opensearch:2.19.4", has_module=True) as twins:
        assert {seed: twins.compare(seed).differences for seed in SEEDS} == {seed: [] for seed in SEEDS}
