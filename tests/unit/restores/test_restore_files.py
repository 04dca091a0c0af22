"""Tests that a restore checks the files which the analyzers of its indices read."""

import pytest

from shardlift.errors import RefusedError
from shardlift.model.values.renaming import RenamePattern
from shardlift.simulator.driver import SimDriver
from tests.support.clusters.worlds import open_lab

VIRTUAL_TIME = True


class BareDriver(SimDriver):
    """Simulated hosts that have none of the files."""

    inspects = True

    async def find_missing_files(self, _node, paths):
        return tuple(paths)


async def test_index_is_not_restored_without_its_word_list(tmp_path, monkeypatch):
    async with open_lab(tmp_path) as lab:
        lab.world.put_index_setting("index-0", "index.analysis.filter.own.stopwords_path", "stop.txt")
        await lab.service.snapshots.create(lab.cluster, "saved")
        await lab.clock.sleep(600)
        for name in [*lab.world.indices]:
            lab.world.delete_index(name)
        monkeypatch.setattr(lab.service.backend, "get_cluster_driver", lambda _cluster: BareDriver(lab.world))
        with pytest.raises(RefusedError, match=r"stop\.txt is read by index-0"):
            await lab.service.restores.start_restore(lab.cluster, "saved", renaming=RenamePattern.from_template(""))
        assert not lab.world.indices
