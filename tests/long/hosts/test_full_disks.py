"""Tests that fill a host's root disk before each change of the host agent, and during each installation."""

from pathlib import Path

from tests.support.real_hosts.disk_faults import FullDisk
from tests.support.real_hosts.disk_scenarios import (
    CANARY,
    UPGRADE,
    digest_files,
    list_expected_points,
    open_fake_sweep,
    upgrade_and_reject,
    upgrade_and_roll_back,
)
from tests.support.real_hosts.fake_cluster import TARGET
from tests.support.real_hosts.rack import Rack


def test_upgrade_and_rollback_survive_full_disks(rack: Rack, fast_home: Path) -> None:
    disk = FullDisk(rack, "h1")
    with open_fake_sweep(disk, "deb", 1, fast_home) as sweep:
        upgrade_and_roll_back(sweep)
    assert list_expected_points("deb", "rollback") - {*disk.injected} == set()
    assert disk.hidden_causes == {}


def test_upgrade_and_rejection_survive_full_disks(rack: Rack, fast_home: Path) -> None:
    disk = FullDisk(rack, CANARY)
    with open_fake_sweep(disk, "deb", 3, fast_home) as sweep:
        upgrade_and_reject(sweep)
    assert list_expected_points("deb", "reject") - {*disk.injected} == set()
    assert disk.hidden_causes == {}


def test_abort_after_full_disk_during_dpkg_leaves_node_that_starts(rack: Rack, fast_home: Path) -> None:
    disk = FullDisk(rack, CANARY, [f"upgrade install:{TARGET}/programs"])
    with open_fake_sweep(disk, "deb", 3, fast_home) as sweep:
        before = digest_files(sweep)
        disk.start_operation("upgrade")
        code, output = sweep.run_once(*UPGRADE, "--no-rehearse", "--no-snapshot", "--until", "approval")
        assert code == 1
        disk.repair(output)
        sweep.run_once("task", "abort", "books")
        sweep.wait_for_cleanup()
        rack.run(CANARY, "sudo systemctl start opensearch")
        sweep.wait_until_serving()
        assert digest_files(sweep) == before
    assert disk.hidden_causes == {}
