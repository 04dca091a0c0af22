"""Tests that each cluster runs as its own system user when Shardlift runs as root."""

import asyncio
import os
import shutil
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from shardlift.errors import DriverError
from shardlift.hosts.local.driver import LocalDriver
from shardlift.hosts.local.layout import NodePaths
from shardlift.hosts.local.users import NodeUser, SystemUsers, find_user, make_account_name, resolve_node_user
from tests.support.fake_hosts.driver_fakes import FakeLocalHost, create_readable_state_dir

pytestmark = [pytest.mark.slow, pytest.mark.needs("root")]


@pytest.fixture
def accounts(tmp_path: Path) -> SystemUsers:
    return SystemUsers("", tmp_path / "users.lock")


@pytest.fixture
def cluster_id(accounts: SystemUsers) -> Iterator[str]:
    """Yield a unique cluster ID, and remove its system user after the test."""
    unique_id = str(uuid.uuid4())
    yield unique_id
    accounts.remove(unique_id)


def get_cluster_user(cluster_id: str) -> NodeUser:
    user = find_user(make_account_name(cluster_id))
    assert user is not None
    return user


@asynccontextmanager
async def open_cluster_host(cluster_id: str, *, node_user: str = "") -> AsyncIterator[FakeLocalHost]:
    with create_readable_state_dir() as home:
        host = FakeLocalHost(home, node_user=node_user)
        host.node = replace(host.node, cluster_id=cluster_id)
        host.root = home / "nodes" / cluster_id / "n1"
        await host.create_node()
        try:
            yield host
        finally:
            await host.driver.delete_node(host.node)


def can_read(user: NodeUser, path: Path) -> bool:
    """Return whether the user can read the file or list the directory."""
    args = ["ls" if path.is_dir() else "cat", str(path)]
    groups = {"user": user.uid, "group": user.gid, "extra_groups": []}
    return subprocess.run(args, capture_output=True, check=False, **groups).returncode == 0  # type: ignore[call-overload]


def test_concurrent_callers_create_only_one_user(cluster_id: str, tmp_path: Path) -> None:
    code = (
        "from pathlib import Path; from shardlift.hosts.local.users import SystemUsers;"
        f"print(SystemUsers('', Path({str(tmp_path / 'users.lock')!r})).ensure_cluster_user({cluster_id!r}).uid)"
    )
    callers = [subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) for _ in range(4)]
    outputs = {caller.communicate()[0] for caller in callers}
    assert outputs == {f"{get_cluster_user(cluster_id).uid}\n".encode()}
    assert get_cluster_user(cluster_id).uid != 0


def test_uid_taken_by_concurrent_useradd_is_replaced(accounts: SystemUsers, cluster_id: str, tmp_path: Path) -> None:
    """The lock does not cover other state directories or package installations."""
    other_id = str(uuid.uuid4())
    other_name = make_account_name(other_id)
    useradd = tmp_path / "useradd"
    useradd.write_text(
        f"""#!/bin/sh
uid=$(echo "$@" | sed 's/.*--uid \\([0-9]*\\).*/\\1/')
id {other_name} >/dev/null 2>&1 || /usr/sbin/useradd --system --uid "$uid" {other_name}
exec /usr/sbin/useradd "$@"
"""
    )
    useradd.chmod(0o755)
    try:
        user = SystemUsers("", tmp_path / "users.lock", programs=str(tmp_path)).ensure_cluster_user(cluster_id)
        assert user.uid != get_cluster_user(other_id).uid
    finally:
        accounts.remove(other_id)


def test_group_left_by_crash_is_reused(accounts: SystemUsers, cluster_id: str) -> None:
    subprocess.run(["groupadd", "--system", make_account_name(cluster_id)], check=True)
    assert accounts.ensure_cluster_user(cluster_id).name == make_account_name(cluster_id)


def test_missing_useradd_error_suggests_workaround(cluster_id: str, tmp_path: Path, wording) -> None:
    with pytest.raises(DriverError) as raised:
        SystemUsers("", tmp_path / "users.lock", programs=str(tmp_path)).ensure_cluster_user(cluster_id)
    assert raised.value.message.replace(make_account_name(cluster_id), "<user>") == wording
    assert "useradd" in raised.value.message
    assert "SHARDLIFT_NODE_USER" in str(raised.value.remedy)


async def test_missing_useradd_affects_only_new_nodes(tmp_path: Path, wording) -> None:
    with create_readable_state_dir() as home:
        host = FakeLocalHost(home, node_user="nobody")
        accounts = SystemUsers("", tmp_path / "users.lock", programs=str(tmp_path))
        with pytest.raises(DriverError) as raised:
            accounts.ensure_node_user(NodePaths(host.root))
        assert raised.value.message == wording
        await host.create_node()
        assert accounts.ensure_node_user(NodePaths(host.root)) == resolve_node_user("nobody")


def test_user_with_running_process_is_not_removed(accounts: SystemUsers, cluster_id: str, wording) -> None:
    user = accounts.ensure_cluster_user(cluster_id)
    with subprocess.Popen(["sleep", "300"], user=user.uid, group=user.gid, extra_groups=[]) as process:
        try:
            with pytest.raises(DriverError) as raised:
                accounts.remove(cluster_id)
            message = raised.value.message.replace(make_account_name(cluster_id), "<user>")
            assert message.replace(str(process.pid), "<pid>") == wording
        finally:
            process.kill()
    accounts.remove(cluster_id)
    assert find_user(make_account_name(cluster_id)) is None


def test_uid_used_in_container_does_not_block_removal_and_is_not_reused(accounts: SystemUsers, cluster_id: str) -> None:
    """Container images also use system user IDs. `unshare` runs the process as a container would."""
    user = accounts.ensure_cluster_user(cluster_id)
    inside = ["unshare", "--pid", "--fork", "--kill-child", "setpriv", f"--reuid={user.uid}", "--clear-groups"]
    with subprocess.Popen([*inside, "sh", "-c", "echo; sleep 300"], stdout=subprocess.PIPE) as container:
        try:
            assert container.stdout is not None
            container.stdout.readline()
            accounts.remove(cluster_id)
            assert accounts.ensure_cluster_user(cluster_id).uid != user.uid
        finally:
            container.kill()


async def test_cluster_user_cannot_read_data_of_other_cluster(cluster_id: str) -> None:
    other_id = str(uuid.uuid4())
    async with open_cluster_host(cluster_id) as first, open_cluster_host(other_id) as other:
        (first.root / "data" / "shard").write_text("rows")
        (first.root / "data" / "shard").chmod(0o644)
        seen = await first.driver.start(first.node)
        assert (
            psutil.Process(seen.pid).uids().real == get_cluster_user(cluster_id).uid != get_cluster_user(other_id).uid
        )
        for name in ("data/shard", "config/opensearch.yml", "logs", "run/tmp", "."):
            assert can_read(get_cluster_user(cluster_id), first.root / name), name
            assert not can_read(get_cluster_user(other_id), first.root / name), name
        assert not can_read(get_cluster_user(cluster_id), first.root / "console.log")
        assert other.root.exists()
    assert find_user(make_account_name(cluster_id)) is None
    assert find_user(make_account_name(other_id)) is None


async def test_legacy_node_switches_to_cluster_user_on_restart(cluster_id: str) -> None:
    """Until the restart, the engine runs as `nobody`, and can still be found and stopped."""
    async with open_cluster_host(cluster_id, node_user="nobody") as host:
        data, before = host.root / "data", resolve_node_user("nobody")
        (data / "nodes" / "0").mkdir(parents=True)
        (data / "nodes" / "0" / "shard").write_text("rows")
        (data / "nodes" / "0" / "same").hardlink_to(data / "nodes" / "0" / "shard")
        for path in data.rglob("*"):
            os.chown(path, before.uid, before.gid)
        host.root.chmod(0o755)  # the mode that earlier versions used
        old = await host.driver.start(host.node)
        driver = LocalDriver(host.settings.model_copy(update={"node_user": ""}), host.store)
        assert await driver.find_process(host.node) == old
        await driver.back_up_config(host.node, task_id="t1")
        assert not (await driver.stop(host.node, timeout_s=10)).already_done
        new = await driver.start(host.node)
        user = get_cluster_user(cluster_id)
        assert psutil.Process(new.pid).uids().real == user.uid
        for path in (host.root / "config", data, *data.rglob("*")):
            assert (path.stat().st_uid, path.stat().st_gid) == (user.uid, user.gid), path
        assert (data / "nodes" / "0" / "same").samefile(data / "nodes" / "0" / "shard")
        assert not can_read(before, data / "nodes" / "0" / "shard")


async def test_old_data_owned_by_previous_os_user_can_be_deleted(cluster_id: str) -> None:
    async with open_cluster_host(cluster_id, node_user="nobody") as host:
        aside, before = host.root / "data.t1", resolve_node_user("nobody")
        for directory in (aside, aside / "nodes", aside / "backups"):
            directory.mkdir(mode=0o750)
            os.chown(directory, before.uid, before.gid)
        driver = LocalDriver(host.settings.model_copy(update={"node_user": ""}), host.store)
        await driver.start(host.node)
        await driver.discard_old_data(host.node, task_id="t1")
        assert not aside.exists()
        assert [path.name for path in (host.root / "data").iterdir()] == ["backups"]


async def test_repeated_create_does_not_change_owner_of_running_node(cluster_id: str) -> None:
    """An earlier version was killed while creating the cluster, and the current version resumes the work."""
    async with open_cluster_host(cluster_id, node_user="nobody") as host:
        old = await host.driver.start(host.node)
        driver = LocalDriver(host.settings.model_copy(update={"node_user": ""}), host.store)
        await driver.create_node(host.node, host.source, seeds=(host.node,), heap_mib=256)
        assert (host.root / "data").stat().st_uid == resolve_node_user("nobody").uid
        assert await driver.find_process(host.node) == old
        await driver.stop(host.node, timeout_s=10)


async def test_changing_user_does_not_chown_linked_files(cluster_id: str) -> None:
    """`nobody` could link other clusters' files into its data directory. Those files must keep their owners."""
    async with open_cluster_host(cluster_id, node_user="nobody") as host:
        data, before = host.root / "data", resolve_node_user("nobody")
        others, roots = host.home / "others", host.home / "roots"
        for path, name in ((others, "linked"), (roots, "stolen")):
            path.write_text("rows")
            path.chmod(0o600)
            (data / name).hardlink_to(path)
        os.chown(others, before.uid, before.gid)
        (data / "away").symlink_to(roots)
        driver = LocalDriver(host.settings.model_copy(update={"node_user": ""}), host.store)
        await driver.start(host.node)
        assert (others.stat().st_uid, others.stat().st_nlink) == (before.uid, 1)
        assert roots.stat().st_uid == 0
        assert (data / "linked").read_text() == "rows"
        assert can_read(get_cluster_user(cluster_id), data / "linked")
        assert not can_read(get_cluster_user(cluster_id), data / "stolen")
        await asyncio.to_thread(shutil.rmtree, data)  # the fake engine does not need it
