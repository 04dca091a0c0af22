"""Tests for saving and restoring a local node's engine, configuration and data."""

import shutil
from dataclasses import replace

import pytest

from shardlift.errors import DriverError
from tests.support.fake_hosts.driver_fakes import FakeLocalHost, create_readable_state_dir

pytestmark = pytest.mark.slow

KEY = "upgrade-1"


async def test_local_node_is_restored_from_rollback_data(wording) -> None:
    with create_readable_state_dir() as home:
        host = FakeLocalHost(home)
        driver, node, data = host.driver, host.node, host.root / "data"
        await host.create_node()
        assert (await driver.check_rollback_support([node]))[node.name] == wording(name="no data")
        for name in ("_state/segments_1", "indices/a/0/index/_0.cfs", "indices/a/0/translog/translog.ckp"):
            (data / "nodes/0" / name).parent.mkdir(parents=True)
            (data / "nodes/0" / name).write_text("old")
        for path in data.rglob("*"):
            shutil.chown(path, data.stat().st_uid, data.stat().st_gid)
        assert await driver.check_rollback_support([node]) == {}
        before = host.read_file_tree()

        await driver.back_up_config(node, task_id=KEY)
        await driver.save_rollback_release(node, task_id=KEY)
        assert await driver.save_rollback_data(node, task_id=KEY) == 9
        await driver.switch_image(node, host.target, task_id=KEY, fresh_data=False)
        await driver.restore_config(node, host.target, task_id=KEY)
        await driver.discard_old_data(node, task_id=KEY)
        assert await driver.is_data_untouched(node, task_id=KEY)
        (data / "nodes/0/indices/a/0/translog/translog.ckp").write_text("new")
        assert not await driver.is_data_untouched(node, task_id=KEY)
        with pytest.raises(DriverError) as raised:
            await driver.verify_rollback_data(replace(node, id="another"), task_id=KEY)
        assert raised.value.message == wording(name="no saved release")

        await driver.restore_rollback_data(node, task_id=KEY, attempt="rollback-1")
        assert await driver.is_data_untouched(node, task_id=KEY)
        # An interrupted rollback remembers whether the data was unmodified before it started.
        marker = next(host.root.rglob("returned"))
        marker.with_name("returned.new").mkdir()
        with pytest.raises(DriverError, match=r"returned\.new"):
            await driver.restore_rollback_data(node, task_id=KEY, attempt="rollback-2")
        (data / "nodes/0/indices/a/0/translog/translog.ckp").unlink()
        assert await driver.is_data_untouched(node, task_id=KEY)
        marker.with_name("returned.new").rmdir()
        await driver.restore_rollback_data(node, task_id=KEY, attempt="rollback-2")
        await driver.delete_rollback_data(node, task_id=KEY)
        after = host.read_file_tree()
        assert {name: after.get(name) for name in before} == before
        assert not [name for name in after if "kept" in name]
