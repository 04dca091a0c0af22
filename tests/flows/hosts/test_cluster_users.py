"""Tests that each cluster runs as its own system user when Shardlift runs as root."""

from __future__ import annotations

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
from shardlift.hosts.local.users import NodeUser, SystemUsers, account_name, find_user, node_user
from tests.support.fake_hosts.driver_fakes import FakeHost, open_home

pytestmark = pytest.mark.needs("root")


@pytest.fixture
def accounts(tmp_path: Path) -> SystemUsers:
    return SystemUsers("", tmp_path / "users.lock")


@pytest.fixture
def cluster_id(accounts: SystemUsers) -> Iterator[str]:
    """Yield a unique cluster ID, and remove its system user after the test."""
    made = str(uuid.uuid4())
    yield made
    accounts.remove(made)


def user_of(cluster_id: str) -> NodeUser:
    found = find_user(account_name(cluster_id))
    assert found is not None
    return found


@asynccontextmanager
async def host_of(cluster_id: str, *, node_user: str = "") -> AsyncIterator[FakeHost]:
    with open_home() as home:
        host = FakeHost(home, node_user=node_user)
        host.node = replace(host.node, cluster_id=cluster_id)
        host.root = home / "nodes" / cluster_id / "n1"
        await host.create()
        try:
            yield host
        finally:
            await host.driver.delete(host.node)


def reads(user: NodeUser, path: Path) -> bool:
    """Return whether the user can read the file or list the directory."""
    words = ["ls" if path.is_dir() else "cat", str(path)]
    groups = {"user": user.uid, "group": user.gid, "extra_groups": []}
    return subprocess.run(words, capture_output=True, check=False, **groups).returncode == 0  # type: ignore[call-overload]


def test_many_callers_at_once_make_one_user(cluster_id: str, tmp_path: Path) -> None:
    code = (
        "from pathlib import Path; from shardlift.hosts.local.users import SystemUsers;"
        f"print(SystemUsers('', Path({str(tmp_path / 'users.lock')!r})).of_cluster({cluster_id!r}).uid)"
    )
    callers = [subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) for _ in range(4)]
    answers = {caller.communicate()[0] for caller in callers}
    assert answers == {f"{user_of(cluster_id).uid}\n".encode()}
    assert user_of(cluster_id).uid != 0


def test_a_group_that_a_crash_left_is_used(accounts: SystemUsers, cluster_id: str) -> None:
    subprocess.run(["groupadd", "--system", account_name(cluster_id)], check=True)
    assert accounts.of_cluster(cluster_id).name == account_name(cluster_id)


def test_without_useradd_the_error_says_what_to_do(cluster_id: str, tmp_path: Path) -> None:
    with pytest.raises(DriverError, match="useradd is not installed on this machine") as raised:
        SystemUsers("", tmp_path / "users.lock", programs=str(tmp_path)).of_cluster(cluster_id)
    assert "SHARDLIFT_NODE_USER" in str(raised.value.remedy)


async def test_without_useradd_an_older_node_keeps_its_user_and_a_new_one_is_refused(tmp_path: Path) -> None:
    with open_home() as home:
        host = FakeHost(home, node_user="nobody")
        accounts = SystemUsers("", tmp_path / "users.lock", programs=str(tmp_path))
        with pytest.raises(DriverError, match="useradd is not installed"):
            accounts.of_node(NodePaths(host.root))
        await host.create()
        assert accounts.of_node(NodePaths(host.root)) == node_user("nobody")


def test_a_user_that_still_runs_something_is_kept(accounts: SystemUsers, cluster_id: str) -> None:
    user = accounts.of_cluster(cluster_id)
    with subprocess.Popen(["sleep", "300"], user=user.uid, group=user.gid, extra_groups=[]) as left:
        try:
            with pytest.raises(DriverError, match=f"still running process {left.pid}"):
                accounts.remove(cluster_id)
        finally:
            left.kill()
    accounts.remove(cluster_id)
    assert find_user(account_name(cluster_id)) is None


def test_a_container_with_the_same_user_id_neither_keeps_the_user_nor_gives_it_its_id(
    accounts: SystemUsers, cluster_id: str
) -> None:
    """Container images also use system user IDs. `unshare` runs the process as a container would."""
    user = accounts.of_cluster(cluster_id)
    inside = ["unshare", "--pid", "--fork", "--kill-child", "setpriv", f"--reuid={user.uid}", "--clear-groups"]
    with subprocess.Popen([*inside, "sh", "-c", "echo; sleep 300"], stdout=subprocess.PIPE) as container:
        try:
            assert container.stdout is not None
            container.stdout.readline()
            accounts.remove(cluster_id)
            assert accounts.of_cluster(cluster_id).uid != user.uid
        finally:
            container.kill()


async def test_engines_of_one_cluster_cannot_read_another_clusters_data(cluster_id: str) -> None:
    other_id = str(uuid.uuid4())
    async with host_of(cluster_id) as one, host_of(other_id) as other:
        (one.root / "data" / "shard").write_text("rows")
        (one.root / "data" / "shard").chmod(0o644)
        seen = await one.driver.start(one.node)
        assert psutil.Process(seen.pid).uids().real == user_of(cluster_id).uid != user_of(other_id).uid
        for name in ("data/shard", "config/opensearch.yml", "logs", "run/tmp", "."):
            assert reads(user_of(cluster_id), one.root / name), name
            assert not reads(user_of(other_id), one.root / name), name
        assert not reads(user_of(cluster_id), one.root / "console.log")
        assert other.root.exists()
    assert find_user(account_name(cluster_id)) is None
    assert find_user(account_name(other_id)) is None


async def test_a_node_of_an_earlier_version_changes_its_user_when_it_is_started_again(cluster_id: str) -> None:
    """Until the restart, the engine runs as `nobody`, and can still be found and stopped."""
    async with host_of(cluster_id, node_user="nobody") as host:
        data, before = host.root / "data", node_user("nobody")
        (data / "nodes" / "0").mkdir(parents=True)
        (data / "nodes" / "0" / "shard").write_text("rows")
        (data / "nodes" / "0" / "same").hardlink_to(data / "nodes" / "0" / "shard")
        for path in data.rglob("*"):
            os.chown(path, before.uid, before.gid)
        host.root.chmod(0o755)  # the mode that earlier versions used
        old = await host.driver.start(host.node)
        driver = LocalDriver(host.settings.model_copy(update={"node_user": ""}), host.store)
        assert await driver.process(host.node) == old
        await driver.backup(host.node, key="t1")
        assert not (await driver.stop(host.node, timeout_s=10)).already
        new = await driver.start(host.node)
        user = user_of(cluster_id)
        assert psutil.Process(new.pid).uids().real == user.uid
        for path in (host.root / "config", data, *data.rglob("*")):
            assert (path.stat().st_uid, path.stat().st_gid) == (user.uid, user.gid), path
        assert (data / "nodes" / "0" / "same").samefile(data / "nodes" / "0" / "shard")
        assert not reads(before, data / "nodes" / "0" / "shard")


async def test_data_that_was_set_aside_under_the_former_user_is_discarded(cluster_id: str) -> None:
    async with host_of(cluster_id, node_user="nobody") as host:
        aside, before = host.root / "data.t1", node_user("nobody")
        for directory in (aside, aside / "nodes", aside / "backups"):
            directory.mkdir(mode=0o750)
            os.chown(directory, before.uid, before.gid)
        driver = LocalDriver(host.settings.model_copy(update={"node_user": ""}), host.store)
        await driver.start(host.node)
        await driver.discard(host.node, key="t1")
        assert not aside.exists()
        assert [path.name for path in (host.root / "data").iterdir()] == ["backups"]


async def test_a_repeated_create_takes_nothing_from_a_node_that_runs(cluster_id: str) -> None:
    """An earlier version was killed while creating the cluster, and the current version resumes the work."""
    async with host_of(cluster_id, node_user="nobody") as host:
        old = await host.driver.start(host.node)
        driver = LocalDriver(host.settings.model_copy(update={"node_user": ""}), host.store)
        await driver.create(host.node, host.source, seeds=(host.node,), heap_mib=256)
        assert (host.root / "data").stat().st_uid == node_user("nobody").uid
        assert await driver.process(host.node) == old
        await driver.stop(host.node, timeout_s=10)


async def test_a_change_of_user_takes_nothing_from_others(cluster_id: str) -> None:
    """`nobody` could link other clusters' files into its data directory. Those files must keep their owners."""
    async with host_of(cluster_id, node_user="nobody") as host:
        data, before = host.root / "data", node_user("nobody")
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
        assert reads(user_of(cluster_id), data / "linked")
        assert not reads(user_of(cluster_id), data / "stolen")
        await asyncio.to_thread(shutil.rmtree, data)  # the fake engine does not need it
