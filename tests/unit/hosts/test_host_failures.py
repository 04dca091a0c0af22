"""Tests for how Shardlift reports a full disk or a damaged record, and cleans up after an unfinished installation."""

from pathlib import Path

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.systemd import HostAgent, Installation, JobState
from shardlift.hosts.protocol import CompletedCommand
from shardlift.model import InstalledPackage
from tests.support.fake_hosts.fake_agent import make_remote_hosts
from tests.support.fake_hosts.scripted_host import make_host_with_agent

UNIT = "opensearch.service"
NO_SPACE = "tar: plugins/icu/icu.jar: Cannot write: No space left on device"


@pytest.mark.parametrize("error", ["", "shardlift-host: cannot unpack the plugin\nremedy: check the disk there\n"])
async def test_full_disk_in_the_error_output_is_the_cause(error: str) -> None:
    agent = HostAgent(make_host_with_agent(backup=CompletedCommand(2, b"", f"{NO_SPACE}\n{error}")))
    with pytest.raises(DriverError, match="h1: a disk is full: ") as failure:
        await agent.back_up_config("task-1", UNIT)
    assert "free up space" in failure.value.remedy


async def test_cleanup_restores_the_backup_of_an_unfinished_node_first(tmp_path: Path) -> None:
    unfinished = Installation(JobState.FAILED, "", "", "", (), incomplete=True, unfinished=((UNIT, "2.19.4"),))
    agent, driver = make_remote_hosts(
        tmp_path,
        poll_installation=[unfinished, Installation(JobState.DONE, "2.19.4", "", "", ())],
        fetch_installed_package=[InstalledPackage("archive", "opensearch", "3.4.0", "half-installed")],
    )
    await driver.clean_up(task_id="task-1")
    restore = ("start_installation", "task-1", UNIT, "opensearch", "2.19.4")
    assert agent.calls.index(restore) < agent.calls.index(("clean_up", "task-1"))
