"""Tests that each Prometheus alert fires in its own failure scenario, and that no other alert does.

Two servers that share a database are scraped in virtual time, and promtool evaluates the alerting rules on the samples.
test_metrics.py checks the rules against the exported metrics in every test run.
"""

import asyncio
import json
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from shardlift.errors import EngineError
from shardlift.execution.executor import StepEvent
from shardlift.model import Policy, Strategy, SubStep, TaskStatus, Window
from shardlift.server.app import create_app
from tests.support.clusters.worlds import NEW, SimulationLab, trigger_once
from trials.virtual_time import EPOCH

VIRTUAL_TIME = True
RULES = Path(__file__).parents[2] / "deploy/prometheus/alerts.yml"
SCRAPE_INTERVAL_MIN = 4  # Prometheus treats a sample as stale after 5 minutes
HOUR_MIN = 60


class FakePrometheus:
    """A scraper that stores the servers' metrics, indexed by scrape number."""

    def __init__(self, lab: SimulationLab, directory: Path) -> None:
        self._lab, self._directory = lab, directory
        self._servers = {name: create_app(lab.service, clock=lab.clock) for name in ("one", "two")}
        self._series: dict[str, dict[int, float]] = defaultdict(dict)
        self._scrapes = 0

    async def scrape_servers(self, minutes: int, *, down: str = "") -> None:
        """Scrape the servers for the given number of minutes. `down` names a server to report as down."""
        for _ in range(0, minutes, SCRAPE_INTERVAL_MIN):
            for name in self._servers:
                self._record_sample("up", {"job": "shardlift", "instance": name}, float(name != down))
                if name != down:
                    await self._scrape(name)
            self._scrapes += 1
            await self._lab.clock.sleep(60 * SCRAPE_INTERVAL_MIN)

    async def skip_scrapes(self, minutes: int) -> None:
        """Advance the clock by the given number of minutes without scraping."""
        self._scrapes += minutes // SCRAPE_INTERVAL_MIN
        await self._lab.clock.sleep(60 * minutes)

    async def _scrape(self, name: str) -> None:
        app = self._servers[name]
        token = {"Authorization": f"Bearer {app.state.owner_token}"}
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
            response = await client.get("/metrics", headers=token)
        assert response.status_code == 200, response.text
        for family in text_string_to_metric_families(response.text):
            for sample in family.samples:
                # promtool's clock starts at the Unix epoch.
                value = sample.value - EPOCH.timestamp() if sample.name.endswith("_timestamp_seconds") else sample.value
                self._record_sample(sample.name, {**sample.labels, "job": "shardlift", "instance": name}, value)

    def _record_sample(self, name: str, labels: dict[str, str], value: float) -> None:
        series = f"{name}{{{','.join(f'{label}={json.dumps(text)}' for label, text in sorted(labels.items()))}}}"
        assert self._scrapes not in self._series[series], f"{series} is duplicated"
        self._series[series][self._scrapes] = value

    def assert_fires(self, *alerts: str) -> None:
        """Assert that exactly these alerts are firing, with one instance of each."""
        scrapes = range(self._scrapes)
        test = {
            "interval": f"{SCRAPE_INTERVAL_MIN}m",
            "input_series": [
                {"series": name, "values": " ".join(str(values.get(at, "stale")) for at in scrapes)}
                for name, values in self._series.items()
            ],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": f"{scrapes[-1] * SCRAPE_INTERVAL_MIN}m",
                    "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts],
                }
            ],
        }
        file = self._directory / "tests.json"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
        result = subprocess.run([ensure_promtool(), "test", "rules", file], capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr


def ensure_promtool() -> str:
    """Return the path to promtool, downloading Debian's package if necessary.

    The package is only extracted, because installing it would start a Prometheus server.
    """
    directory = Path(__file__).parents[2] / ".cache" / "promtool"
    tool = directory / "usr/bin/promtool"
    if not tool.exists():
        directory.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory) as scratch:
            get = "apt-get -qq -o APT::Sandbox::User=root download prometheus"
            subprocess.run(["sh", "-c", f"{get} || {{ apt-get -qq update && {get}; }}"], cwd=scratch, check=True)
            (package,) = Path(scratch).glob("*.deb")
            subprocess.run(["dpkg", "-x", package, Path(scratch) / "new"], check=True)
            with suppress(OSError):  # a concurrent test already extracted it
                (Path(scratch) / "new" / "usr").rename(directory / "usr")
    return str(tool)


@pytest.fixture
def prometheus(lab: SimulationLab, tmp_path: Path) -> FakePrometheus:
    return FakePrometheus(lab, tmp_path)


@asynccontextmanager
async def run_in_background(
    lab: SimulationLab, observer: Callable[[StepEvent], None] = lambda _event: None
) -> AsyncIterator[None]:
    """Run the task runner in the background for the duration of the block."""
    driving = asyncio.create_task(lab.run_tasks(observer))
    try:
        yield
    finally:
        driving.cancel()
        with suppress(asyncio.CancelledError):
            await driving


def slow_down_nodes(lab: SimulationLab, factor: float) -> None:
    for node in lab.world.nodes.values():
        node.slowness = factor
    lab.world.reroute()


@pytest.mark.parametrize(("slowness", "alerts"), [(1e9, ["ShardliftTaskStalled"]), (20_000, [])])
async def test_stall_alert_fires_for_stalled_but_not_slow_evacuation(
    lab: SimulationLab, prometheus: FakePrometheus, slowness: float, alerts: list[str]
) -> None:
    task = await lab.submit_upgrade()
    slow_down_nodes(lab, slowness)
    async with run_in_background(lab):
        await prometheus.scrape_servers(HOUR_MIN)
        now = await lab.reload_task(task)
    assert (now.status, now.steps[0].progress["shards_left"]) == (TaskStatus.RUNNING, 3), "no copy has left the node"
    prometheus.assert_fires(*alerts)


async def test_stall_alert_fires_for_task_without_runner(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    await lab.submit_upgrade()
    await prometheus.scrape_servers(HOUR_MIN)
    prometheus.assert_fires("ShardliftTaskStalled")


async def test_alert_fires_when_task_waits_for_approval(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    task = await lab.submit_upgrade(policy=Policy(canary=True))
    async with run_in_background(lab):
        await prometheus.scrape_servers(HOUR_MIN)
        assert "approval" in ((await lab.reload_task(task)).blocked_by or "")
    prometheus.assert_fires("ShardliftWaitsForPerson")


async def test_alert_fires_for_failed_task(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    task = await lab.submit_upgrade()
    lab.world.nodes[task.total[0]].starts = False
    assert (await lab.run_tasks()).status is TaskStatus.FAILED
    await prometheus.scrape_servers(HOUR_MIN)
    prometheus.assert_fires("ShardliftTaskFailed")


async def test_automatic_rollback_alert_clears_after_one_day(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    for node in lab.world.nodes.values():
        node.fails_with = NEW.id
    await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(downtime=True))
    assert (await lab.run_tasks()).plan.automatic
    await prometheus.scrape_servers(HOUR_MIN)
    prometheus.assert_fires("ShardliftUpgradeReturned")
    await prometheus.skip_scrapes(23 * HOUR_MIN)
    await prometheus.scrape_servers(HOUR_MIN // 2)
    prometheus.assert_fires()


@pytest.mark.long
async def test_alert_fires_when_rollback_data_is_one_week_old(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    await lab.finish_upgrade(await lab.submit_upgrade(Strategy.IN_PLACE, policy=Policy(downtime=True)))
    await prometheus.skip_scrapes(6 * 24 * HOUR_MIN)
    await prometheus.scrape_servers(2 * HOUR_MIN)
    prometheus.assert_fires()
    await prometheus.skip_scrapes(24 * HOUR_MIN)
    await prometheus.scrape_servers(2 * HOUR_MIN)
    prometheus.assert_fires("ShardliftFilesKeptTooLong")


async def test_alert_fires_when_setting_is_not_restored(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    """The cluster rejects the requests that restore its settings after the last node is upgraded."""

    def reject_setting_update(_when: str, what: str, _where: str) -> None:
        if what == "put_setting":
            raise EngineError("no")

    def inject_fault() -> None:
        lab.fault = reject_setting_update

    task = await lab.submit_upgrade()
    ended = await lab.run_tasks(
        trigger_once(StepEvent("journaled", task.total[-1], SubStep.TASK_STATUS_UPDATE), inject_fault)
    )
    assert ended.status is TaskStatus.SUCCESS, ended.fail_message
    await prometheus.scrape_servers(HOUR_MIN)
    prometheus.assert_fires("ShardliftSettingLeftBehind")


@pytest.mark.long
async def test_alert_fires_after_one_day_of_mixed_versions(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    task = await lab.submit_upgrade()
    await lab.crash_at_event("begun", task.total[1], 0)
    await lab.service.pause(task.id)
    assert len((await lab.run_tasks()).completed) == 2, "the current node is completed first"
    await prometheus.scrape_servers(25 * HOUR_MIN)
    prometheus.assert_fires("ShardliftMixedVersionsTooLong", "ShardliftWaitsForPerson")


@pytest.mark.lab(boot_timeout_s=6000, rejoin_timeout_s=6000)
async def test_alert_fires_when_maintenance_window_is_too_short(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    await lab.submit_upgrade(policy=Policy(windows=(Window.parse("02:00-03:00"),)))
    slow_down_nodes(lab, 200)
    async with run_in_background(lab):
        await prometheus.scrape_servers(HOUR_MIN - 5)
    prometheus.assert_fires("ShardliftWindowEndsBeforeTask")


async def test_alert_fires_when_server_is_down(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    await prometheus.scrape_servers(10, down="two")
    prometheus.assert_fires("ShardliftDown")


async def test_healthy_upgrade_fires_no_alerts(lab: SimulationLab, prometheus: FakePrometheus) -> None:
    task = await lab.submit_upgrade()
    async with run_in_background(lab):
        await prometheus.scrape_servers(2 * HOUR_MIN)
    await lab.assert_upgraded(task.id)
    prometheus.assert_fires()
