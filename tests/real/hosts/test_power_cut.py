"""One real power cut during an upgrade. `long/hosts/test_power_cuts.py` cuts the power after every change."""

from pathlib import Path

from tests.support.real_hosts.disk_faults import PowerCuts
from tests.support.real_hosts.disk_scenarios import open_fake_sweep, run_with_power_cuts, upgrade_with_downtime
from tests.support.real_hosts.fake_cluster import TARGET
from tests.support.real_hosts.rack import Rack


def test_power_cut_after_installation_needs_no_retry(rack: Rack, fast_home: Path) -> None:
    def upgrade(cuts: PowerCuts) -> None:
        with open_fake_sweep(cuts, "deb", 1, fast_home) as sweep:
            upgrade_with_downtime(sweep, "--no-rehearse")
        assert sweep.failures == []

    points = [f"upgrade install:{TARGET}"]
    assert run_with_power_cuts(upgrade, rack, "h1", points, commit_journal=True) == points
