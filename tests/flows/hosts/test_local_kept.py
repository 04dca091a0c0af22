"""Tests for saving and restoring a local node's engine, configuration and data."""

from __future__ import annotations

import shutil
from dataclasses import replace

import pytest

from shardlift.errors import DriverError
from tests.support.fake_hosts.driver_fakes import FakeHost, open_home

KEY = "upgrade-1"


async def test_a_local_node_returns_to_what_it_has_kept() -> None:
    with open_home() as home:
        host = FakeHost(home)
        driver, node, data = host.driver, host.node, host.root / "data"
        await host.create()
        assert "contains no node data" in (await driver.keep_problems([node]))[node.name]
        for name in ("_state/segments_1", "indices/a/0/index/_0.cfs", "indices/a/0/translog/translog.ckp"):
            (data / "nodes/0" / name).parent.mkdir(parents=True)
            (data / "nodes/0" / name).write_text("old")
        for path in data.rglob("*"):
            shutil.chown(path, data.stat().st_uid, data.stat().st_gid)
        assert await driver.keep_problems([node]) == {}
        before = host.tree()

        await driver.backup(node, key=KEY)
        await driver.keep_release(node, key=KEY)
        assert await driver.keep_data(node, key=KEY) == 9
        await driver.switch(node, host.target, key=KEY, fresh_data=False)
        await driver.restore(node, host.target, key=KEY)
        await driver.discard(node, key=KEY)
        assert await driver.data_untouched(node, key=KEY)
        (data / "nodes/0/indices/a/0/translog/translog.ckp").write_text("new")
        assert not await driver.data_untouched(node, key=KEY)
        with pytest.raises(DriverError, match="has no saved release for this node"):
            await driver.verify_kept(replace(node, id="another"), key=KEY)

        await driver.return_to_kept(node, key=KEY, attempt="rollback-1")
        assert await driver.data_untouched(node, key=KEY)
        # An interrupted rollback remembers whether the data was unmodified before it started.
        ended = next(host.root.rglob("returned"))
        ended.with_name("returned.new").mkdir()
        with pytest.raises(DriverError, match="cannot finish the rollback"):
            await driver.return_to_kept(node, key=KEY, attempt="rollback-2")
        (data / "nodes/0/indices/a/0/translog/translog.ckp").unlink()
        assert await driver.data_untouched(node, key=KEY)
        ended.with_name("returned.new").rmdir()
        await driver.return_to_kept(node, key=KEY, attempt="rollback-2")
        await driver.free_kept(node, key=KEY)
        after = host.tree()
        assert {name: after.get(name) for name in before} == before
        assert not [name for name in after if "kept" in name]
