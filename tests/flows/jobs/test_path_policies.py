"""A path that must rebuild old indices waits for ILM to finish its work on them."""

import pytest

from shardlift.model import EngineKind, Strategy, UpgradePathStatus, Version, Wait, WaitKind
from shardlift.model.requests import UpgradeRequest
from shardlift.simulator import lifecycle
from shardlift.simulator.builder import make_sim_image
from shardlift.simulator.entities import MIB, IndexSpec

VIRTUAL_TIME = True
IMAGES = tuple(make_sim_image(version, EngineKind.ELASTICSEARCH) for version in ("8.19.21", "9.5.3"))
pytestmark = [pytest.mark.slow, pytest.mark.lab(images=IMAGES, runs=IMAGES[0])]


@pytest.fixture
async def shrinking(lab):
    """A cluster in which ILM has pinned an old index, and a path that has tried to rebuild it."""
    lab.world.create_index(IndexSpec("logs", 2, 1, MIB))
    lab.world.indices["logs"].created_on = Version(7, 17, 28)
    await lab.clock.sleep(60)
    lifecycle.pin_for_shrink(lab.world, "logs", next(iter(lab.world.nodes)))
    await lab.service.upgrades.start(UpgradeRequest(lab.cluster.id, IMAGES[1].id, Strategy.IN_PLACE, reindex=True))
    await lab.advance_jobs()
    return lab


async def load_wait(lab) -> Wait:
    return (await lab.service.upgrade_paths.load_latest(lab.cluster)).waits


async def test_path_continues_after_the_shrink_without_an_operator(shrinking) -> None:
    lab = shrinking
    lifecycle.start_polling(lab.world, 10)
    while (path := await lab.service.upgrade_paths.load_latest(lab.cluster)).status is UpgradePathStatus.RUNNING:
        assert path.waits is None or path.waits.kind is WaitKind.OTHER
        await lab.clock.sleep(30)
        await lab.advance_jobs()
    assert "rebuilt-8-shrink-logs" in lab.world.indices


async def test_shrink_that_never_ends_asks_for_an_operator(shrinking) -> None:
    kinds = [(await load_wait(shrinking)).kind]
    for _ in range(2):
        await shrinking.clock.sleep(4 * 3600)
        await shrinking.advance_jobs()
        kinds.append((await load_wait(shrinking)).kind)
    assert kinds == [WaitKind.OTHER, WaitKind.HOP_BLOCKED, WaitKind.HOP_BLOCKED]


async def test_result_of_an_unfinished_shrink_is_not_rebuilt(shrinking) -> None:
    shrinking.world.create_index(IndexSpec("shrink-logs", 1, 1, MIB))
    shrinking.world.indices["shrink-logs"].created_on = Version(7, 17, 28)
    await shrinking.clock.sleep(60)
    assert (await shrinking.service.reindexing.plan(shrinking.cluster, IMAGES[1])).rebuilds == ()
