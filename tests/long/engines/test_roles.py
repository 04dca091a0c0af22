"""The printed roles on secured clusters, against each call that Shardlift makes with them.

`unit/test_answers.py` makes sure that the scenes send each call of `engine/`, and with which login.
"""

from __future__ import annotations

import pytest

from tests.answers.nodes import SECURED, running
from tests.answers.roles import refusals
from tests.answers.scenes import play_all


@pytest.mark.parametrize("reference", SECURED)
async def test_the_printed_roles_allow_each_call_also_while_a_snapshot_runs(reference: str) -> None:
    async with running(reference) as cluster:
        scenes = await play_all(cluster)
    assert "running_snapshot" in scenes
    assert refusals(one for found in scenes.values() for one in found) == []
