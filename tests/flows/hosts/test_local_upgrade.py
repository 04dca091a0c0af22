"""Tests for how a local node's files are backed up, translated and handed over during an upgrade.

Crashes at each point are covered in `long/trials`.
"""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.model import EngineKind
from tests.support.engine.plugin import install_minimal_plugin
from tests.support.fake_hosts.driver_fakes import FakeLocalHost, make_archive, make_image
from tests.support.fake_hosts.edited_node import KEY, customize_node, host

pytestmark = pytest.mark.slow

__all__ = ["host"]


async def test_create_generates_node_specific_configuration(host: FakeLocalHost) -> None:
    await host.create_node()
    await host.create_node()
    options = (host.root / "config" / "jvm.options").read_text().splitlines()
    assert f"-XX:ErrorFile={host.root}/logs/hs_err_pid%p.log" in options
    assert f"9-:-Xlog:gc*:file={host.root}/logs/gc.log:utctime" in options
    assert f"-XX:HeapDumpPath={host.root}/logs" in options
    assert "-Xmx256m" in options
    assert "-Xmx1g" not in options
    assert not any("incubator" in line for line in options)
    yml = (host.root / "config" / "opensearch.yml").read_text()
    assert 'network.host: "127.44.0.1"' in yml
    assert 'discovery.seed_hosts: ["127.44.0.1:9300"]' in yml
    assert "initial" not in yml


async def test_restore_merges_operator_changes_with_new_defaults(host: FakeLocalHost) -> None:
    await host.create_node()
    await customize_node(host)
    backup = await host.driver.back_up_config(host.node, task_id=KEY)
    assert "opensearch.keystore" in backup.files
    assert await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=False)
    restored = await host.driver.restore_config(host.node, host.target, task_id=KEY)
    config = host.root / "config"
    options = (config / "jvm.options").read_text().splitlines()
    assert "-Dmine=1" in options
    assert "-Dfor.version=3.4.0" in options
    assert "-Dfor.version=2.19.4" not in options
    assert not any(line.startswith("9-:") for line in options)
    assert (config / "log4j2.properties").read_text() == "status = error\nversion = 3.4.0\n"
    assert (config / "new.conf").exists()
    assert (config / "opensearch.keystore").read_text() == "secret"
    yml = (config / "opensearch.yml").read_text()
    assert "node.roles: [master]  # ours\n" in yml
    assert "gateway" not in yml
    assert "indices.recovery.max_bytes_per_sec: 1mb" in yml
    assert len(restored.translated) == 1
    assert "gateway.expected_nodes" in restored.translated[0]
    assert set(restored.preserved_files) == {"jvm.options", "jvm.options.d/own.options", "opensearch.keystore"}
    assert (host.root / "data" / "indices").read_text() == "rows"
    repeated = await host.driver.restore_config(host.node, host.target, task_id=KEY)
    assert (repeated.already_done, repeated.translated, repeated.preserved_files) == (
        True,
        restored.translated,
        restored.preserved_files,
    )


async def test_nodes_share_snapshot_directory(host: FakeLocalHost) -> None:
    """A node from an older release gets `path.repo` with its next configuration. An operator's value is kept."""
    await host.create_node()
    yml = host.root / "config" / "opensearch.yml"
    directory = await host.driver.ensure_snapshot_dir(host.node)
    assert directory == str(host.root.parent / "snapshots")
    line = f'path.repo: ["{directory}"]\n'
    text = yml.read_text()
    assert line in text
    for written, expected in (
        (text.replace(line, ""), line),
        (text.replace(directory, "/mine"), 'path.repo: ["/mine"]\n'),
    ):
        key = f"task-{len(written)}"
        yml.write_text(written)
        await host.driver.back_up_config(host.node, task_id=key)
        await host.driver.restore_config(host.node, host.target, task_id=key)
        assert [
            text_line for text_line in yml.read_text().splitlines(keepends=True) if text_line.startswith("path.repo")
        ] == [expected]
    await host.driver.delete_node(host.node)
    assert not host.root.parent.exists()


async def test_backup_is_created_once_per_key_and_replaced_if_corrupt(host: FakeLocalHost) -> None:
    await host.create_node()
    first = await host.driver.back_up_config(host.node, task_id=KEY)
    assert await host.driver.back_up_config(host.node, task_id=KEY) == first
    assert (host.root / "host.log").read_text().count('"backup"') == 1
    (host.root / "config" / "later.txt").write_text("x")
    assert (await host.driver.back_up_config(host.node, task_id="task-2")).digest != first.digest
    archive = host.root / "backups" / KEY / "node" / "config.tar"
    archive.write_bytes(archive.read_bytes().replace(b"Dfor.version", b"Dxxx.version"))
    await host.driver.restore_config(host.node, host.target, task_id=KEY)
    assert b"Dxxx" not in archive.read_bytes() + (host.root / "config" / "jvm.options").read_bytes()
    assert (host.root / "config" / "later.txt").exists()


async def test_restore_keeps_operator_changes_made_after_backup(host: FakeLocalHost) -> None:
    """An operator may start a partially upgraded node, or edit its files to fix a failed upgrade."""
    await host.create_node()
    install_minimal_plugin(host.store.get_engine_path("img-a"), name="tiny", version="2.19.4")
    first = await host.driver.back_up_config(host.node, task_id=KEY)
    await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=False)
    await customize_node(host)
    second = await host.driver.back_up_config(host.node, task_id=KEY)
    assert (first.files[1:], second.files[1:]) == (  # skip Shardlift's marker file
        ("jvm.options", "log4j2.properties", "opensearch.yml"),
        ("jvm.options", "jvm.options.d/own.options", "log4j2.properties", "opensearch.keystore", "opensearch.yml"),
    )
    assert [plugin.name for plugin in second.plugins] == ["tiny"], "the backup lists the old engine's plugins"
    with (host.root / "config" / "opensearch.yml").open("a") as yml:
        yml.write("node.attr.rack: r7\n")
    await host.driver.restore_config(host.node, host.target, task_id=KEY)
    yml_now = (host.root / "config" / "opensearch.yml").read_text()
    assert "node.attr.rack: r7" in yml_now, "edits are preserved even if the node stayed down"
    third = await host.driver.back_up_config(host.node, task_id=KEY)
    (host.root / "config" / "opensearch.yml").write_text(yml_now + "node.attr.rank: 1\n")
    assert await host.driver.back_up_config(host.node, task_id=KEY) == third, (
        "edits to the rebuilt configuration do not change the backup"
    )
    assert (await host.driver.restore_config(host.node, host.target, task_id=KEY)).already_done
    assert "node.attr.rank: 1" in (host.root / "config" / "opensearch.yml").read_text()
    assert len(list((host.root / "backups" / KEY).rglob("*.tar"))) == 1


async def test_backup_is_not_replaced_if_settings_file_is_missing(host: FakeLocalHost) -> None:
    await host.create_node()
    first = await host.driver.back_up_config(host.node, task_id=KEY)
    (host.root / "config" / "opensearch.yml").unlink()
    assert await host.driver.back_up_config(host.node, task_id=KEY) == first
    await host.driver.restore_config(host.node, host.target, task_id=KEY)
    assert "node.name" in (host.root / "config" / "opensearch.yml").read_text()


async def test_non_utf8_settings_file_is_rejected_before_node_stops(host: FakeLocalHost, wording) -> None:
    await host.create_node()
    yml = host.root / "config" / "opensearch.yml"
    good = yml.read_bytes()
    yml.write_bytes(good + b"# von J\xf6rg\n")
    line = len(good.splitlines()) + 1
    with pytest.raises(DriverError) as raised:
        await host.driver.back_up_config(host.node, task_id=KEY)
    assert raised.value.message.replace(f" {line} ", " <line> ") == wording
    yml.write_bytes(good)
    await host.driver.back_up_config(host.node, task_id=KEY)
    yml.write_bytes(good + b"# von J\xf6rg\n")
    with pytest.raises(DriverError) as raised:
        await host.driver.restore_config(host.node, host.target, task_id=KEY)
    assert raised.value.message.replace(f" {line} ", " <line> ") == wording
    yml.write_bytes(good + b"# von J\xc3\xb6rg\n")
    await host.driver.restore_config(host.node, host.target, task_id=KEY)
    assert "Jörg" in yml.read_text("utf-8")


async def test_symlinks_in_configuration_are_restored_as_symlinks(host: FakeLocalHost) -> None:
    """An operator's certificates may be stored elsewhere, where Shardlift cannot even read them."""
    await host.create_node()
    config = host.root / "config"
    (config / "certs").symlink_to("/etc/ssl/search")
    (config / "node.pem").symlink_to("../../nowhere.pem")
    (config / "log4j2.properties").unlink()
    (config / "log4j2.properties").symlink_to("/etc/search/log4j2.properties")
    backup = await host.driver.back_up_config(host.node, task_id=KEY)
    assert await host.driver.back_up_config(host.node, task_id=KEY) == backup
    assert {"certs", "node.pem", "log4j2.properties"} <= {*backup.files}
    await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=False)
    restored = await host.driver.restore_config(host.node, host.target, task_id=KEY)
    assert {"certs", "node.pem", "log4j2.properties"} <= {*restored.preserved_files}
    assert (config / "certs").readlink() == Path("/etc/ssl/search")
    assert (config / "node.pem").readlink() == Path("../../nowhere.pem")
    assert (config / "log4j2.properties").readlink() == Path("/etc/search/log4j2.properties")
    assert "for.version=3.4.0" in (config / "jvm.options").read_text()


async def test_symlinked_settings_file_is_rejected_before_node_stops(host: FakeLocalHost, wording) -> None:
    await host.create_node()
    yml = host.root / "config" / "opensearch.yml"
    yml.rename(host.home / "elsewhere.yml")
    yml.symlink_to(host.home / "elsewhere.yml")
    with pytest.raises(DriverError) as raised:
        await host.driver.back_up_config(host.node, task_id=KEY)
    assert raised.value.explanation == wording
    assert "opensearch.yml" in raised.value.message


async def test_restore_without_backup_raises_error(host: FakeLocalHost, wording) -> None:
    await host.create_node()
    with pytest.raises(DriverError) as raised:
        await host.driver.restore_config(host.node, host.target, task_id="other")
    assert raised.value.message == wording


async def test_old_data_is_moved_aside_once_and_discarded_on_demand(host: FakeLocalHost) -> None:
    await host.create_node()
    (host.root / "data" / "indices").write_text("rows")
    assert await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    assert list((host.root / "data").iterdir()) == []
    assert (host.root / f"data.{KEY}" / "indices").read_text() == "rows"
    (host.root / "data" / "new").write_text("moved in")
    assert not await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    await host.driver.discard_old_data(host.node, task_id=KEY)
    assert not (host.root / f"data.{KEY}").exists()
    assert not await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    assert (host.root / "data" / "new").read_text() == "moved in"
    await host.driver.discard_old_data(host.node, task_id=KEY)
    lines = (host.root / "host.log").read_text()
    assert (lines.count('"switch"'), lines.count('"discard"')) == (1, 1)


async def test_missing_data_directory_is_recreated(host: FakeLocalHost) -> None:
    await host.create_node()
    shutil.rmtree(host.root / "data")
    assert await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    assert list((host.root / "data").iterdir()) == []
    assert not await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    await host.driver.discard_old_data(host.node, task_id=KEY)
    assert not list(host.root.glob("data.*"))


async def test_spare_node_gets_attributes_but_keeps_its_own_zone(host: FakeLocalHost) -> None:
    spare = replace(host.node, name="spare", zone="zone-b")
    attributes = {"box_type": "warm", "zone": "zone-a"}
    await host.driver.create_node(spare, host.target, seeds=(host.node,), heap_mib=256, attributes=attributes)
    lines = (host.root.parent / "spare" / "config" / "opensearch.yml").read_text().splitlines()
    assert [line for line in lines if "node.attr" in line] == ['node.attr.box_type: "warm"', 'node.attr.zone: "zone-b"']


async def test_data_transfer_from_spare_node_is_idempotent(host: FakeLocalHost, wording) -> None:
    spare = replace(host.node, name="spare")
    await host.create_node()
    await host.driver.create_node(spare, host.target, seeds=(host.node,), heap_mib=256)
    directory = host.root.parent / "spare"
    (directory / "data" / "indices").write_text("rows")
    (host.root / "data" / "nodes").write_text("older rows")
    with pytest.raises(DriverError) as raised:
        await host.driver.transfer_data(spare, host.node, task_id=KEY)
    assert raised.value.message == wording
    assert await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    assert await host.driver.transfer_data(spare, host.node, task_id=KEY)
    assert (host.root / "data" / "indices").read_text() == "rows"
    assert list((directory / "data").iterdir()) == []
    (directory / "data" / "other").write_text("of a later life")
    assert not await host.driver.transfer_data(spare, host.node, task_id=KEY)
    assert sorted(path.name for path in (host.root / "data").iterdir()) == ["indices"]
    assert (host.root / "host.log").read_text().count('"hand over"') == 1


async def test_data_written_before_transfer_is_kept_until_old_data_is_discarded(host: FakeLocalHost) -> None:
    """The node starts between `switch_image` and `transfer_data`. Only `discard_old_data` may delete its data."""
    spare = replace(host.node, name="spare")
    await host.create_node()
    await host.driver.create_node(spare, host.target, seeds=(host.node,), heap_mib=256)
    (host.root.parent / "spare" / "data" / "indices").write_text("rows")
    (host.root / "data" / "nodes").write_text("older rows")
    await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    lock, user = host.root / "data" / "node.lock", (host.root / "data").stat()
    lock.touch()
    os.chown(lock, user.st_uid, user.st_gid)
    assert await host.driver.transfer_data(spare, host.node, task_id=KEY)
    assert [path.name for path in (host.root / "data").iterdir()] == ["indices"]
    assert sorted(path.name for directory in host.root.glob("data.*") for path in directory.iterdir()) == [
        "node.lock",
        "nodes",
    ]
    await host.driver.discard_old_data(host.node, task_id=KEY)
    assert not list(host.root.glob("data.*"))


@pytest.mark.parametrize("done", ["emptied", "renamed"])
async def test_data_transfer_from_spare_node_resumes_after_crash(host: FakeLocalHost, done: str) -> None:
    """Simulate a crash after each rename. The existing directories show which work remains."""
    spare = replace(host.node, name="spare")
    await host.create_node()
    await host.driver.create_node(spare, host.target, seeds=(host.node,), heap_mib=256)
    directory = host.root.parent / "spare"
    (directory / "data" / "indices").write_text("rows")
    await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    (host.root / "data").rmdir()
    if done == "renamed":
        (directory / "data").rename(host.root / "data")
    assert await host.driver.transfer_data(spare, host.node, task_id=KEY)
    assert (host.root / "data" / "indices").read_text() == "rows"
    assert list((directory / "data").iterdir()) == []


@pytest.mark.parametrize("point", ["backed up", "between the renames", "restored"])
async def test_upgrade_started_by_earlier_release_can_be_resumed(host: FakeLocalHost, point: str) -> None:
    """The earlier release used a different backup format, and swapped the config directory with two renames."""
    await host.create_node()
    await customize_node(host)
    config, backup = host.root / "config", host.root / "backups" / KEY
    await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=False)
    backup.mkdir(parents=True)
    (backup / "backup.json").write_text('{"image": "img-a"}')
    if point != "backed up":
        shutil.copytree(config, host.root / f"config.{KEY}.old")
        (config / "jvm.options").write_text("-Dfor.version=3.4.0\n-Dmine=1\n")
        (config / ".shardlift.json").write_text(f'{{"image": "img-b", "key": "{KEY}", "translated": [], "kept": []}}')
    if point == "between the renames":
        config.rename(host.root / f"config.{KEY}.new")
    assert (await host.driver.restore_config(host.node, host.target, task_id=KEY)).already_done == (
        point != "backed up"
    )
    assert {"-Dfor.version=3.4.0", "-Dmine=1"} <= {*(config / "jvm.options").read_text().splitlines()}
    assert not list(host.root.glob("config.*"))


async def test_engine_change_migrates_settings_and_drops_obsolete_files(host: FakeLocalHost) -> None:
    elastic, extra = EngineKind.ELASTICSEARCH, {"config/roles/only.yml": "of Elasticsearch"}
    archive = make_archive(host.home / "e.zip", "7.10.2", engine=elastic, extra=extra)
    host.source = make_image(archive, "img-e", "7.10.2", elastic)
    await host.driver.prepare_image(host.source)
    await host.create_node()
    config = host.root / "config"
    (config / "elasticsearch.keystore").write_text("secret")
    (config / "elasticsearch.keystore").chmod(0o644)
    before = {name: text for name, text in host.read_file_tree().items() if name.startswith("config/")}
    await host.driver.back_up_config(host.node, task_id=KEY)
    restored = await host.driver.restore_config(host.node, host.target, task_id=KEY)
    remaining = {path.name for path in config.rglob("[a-z]*") if path.is_file()}
    assert remaining == {"jvm.options", "log4j2.properties", "new.conf", "opensearch.yml"}
    assert 'node.name: "n1"' in (config / "opensearch.yml").read_text()
    assert ["keystore" in note for note in restored.translated] == [True, False]
    await host.driver.back_up_config(host.node, task_id="rejection")
    await host.driver.revert_canary(host.node, host.source, task_id="rejection", upgrade_id=KEY)
    assert {name: text for name, text in host.read_file_tree().items() if name.startswith("config/")} == before


async def test_rejected_canary_gets_old_config_and_empty_data_directory(host: FakeLocalHost, wording) -> None:
    """Files that the upgrade did not change, such as a renewed certificate, keep the operator's edits."""
    await host.create_node()
    await customize_node(host)
    config, driver = host.root / "config", host.driver
    with pytest.raises(DriverError) as raised:
        await driver.prepare_rejection(host.node, host.source, upgrade_id=KEY)
    assert raised.value.message == wording
    before = {name: text for name, text in host.read_file_tree().items() if name.startswith(("config/", "engine"))}
    with (config / "opensearch.yml").open("a") as yml:
        yml.write("cluster.initial_master_nodes: [n1]\n")
    await driver.back_up_config(host.node, task_id=KEY)
    await driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=False)
    await driver.restore_config(host.node, host.target, task_id=KEY)
    (config / "opensearch.keystore").write_text("in a newer format")
    (config / "node.pem").write_text("renewed")
    await driver.prepare_rejection(host.node, host.source, upgrade_id=KEY)
    await driver.back_up_config(host.node, task_id="rejection")
    for _ in range(2):
        await driver.revert_canary(host.node, host.source, task_id="rejection", upgrade_id=KEY)
    after = {name: text for name, text in host.read_file_tree().items() if name.startswith(("config/", "engine"))}
    assert after == before | {"config/node.pem": "renewed"}
    assert [path.parent.name for path in host.root.glob("data*/*")] == ["data.rejection"]


async def test_emptying_node_preserves_unrelated_files_in_data_directory(host: FakeLocalHost) -> None:
    await host.create_node()
    for name in ("indices", "java_pid1.hprof"):
        (host.root / "data" / name).write_text("rows")
    await host.driver.switch_image(host.node, host.target, task_id=KEY, fresh_data=True)
    await host.driver.discard_old_data(host.node, task_id=KEY)
    assert [*host.root.glob("data*/*")] == [host.root / "data/java_pid1.hprof"]
