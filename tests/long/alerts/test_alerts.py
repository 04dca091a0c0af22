"""Tests that each Prometheus alert fires in its own failure scenario, and that no other alert does.

Two servers that share a database are scraped in virtual time, and promtool evaluates the alerting rules on the samples.
test_metrics.py checks the rules against the exported metrics in every test run.
"""

from __future__ import annotations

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
from shardlift.execution.executor import Event
from shardlift.model import Policy, Strategy, SubStep, TaskStatus, Window
from shardlift.server.app import create_app
from tests.support.clusters.worlds import NEW, Lab, once
from trials.time import EPOCH

VIRTUAL_TIME = True
RULES = Path(__file__).parents[3] / "deploy/prometheus/alerts.yml"
EVERY_MIN = 4  # Prometheus treats a sample as stale after 5 minutes
HOUR_MIN = 60


class Prometheus:
    """A scraper that stores the servers' metrics, indexed by scrape number."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self._lab, self._folder = lab, folder
        self._servers = {name: create_app(lab.service, clock=lab.clock) for name in ("one", "two")}
        self._series: dict[str, dict[int, float]] = defaultdict(dict)
        self._scrapes = 0

    async def watch(self, minutes: int, *, down: str = "") -> None:
        """Scrape the servers for the given number of minutes. `down` names a server to report as down."""
        for _ in range(0, minutes, EVERY_MIN):
            for name in self._servers:
                self._keep("up", {"job": "shardlift", "instance": name}, float(name != down))
                if name != down:
                    await self._scrape(name)
            self._scrapes += 1
            await self._lab.clock.sleep(60 * EVERY_MIN)

    async def miss(self, minutes: int) -> None:
        """Advance the clock by the given number of minutes without scraping."""
        self._scrapes += minutes // EVERY_MIN
        await self._lab.clock.sleep(60 * minutes)

    async def _scrape(self, name: str) -> None:
        app = self._servers[name]
        token = {"Authorization": f"Bearer {app.state.owner_token}"}
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
            answer = await client.get("/metrics", headers=token)
        assert answer.status_code == 200, answer.text
        for family in text_string_to_metric_families(answer.text):
            for one in family.samples:
                # promtool's clock starts at the Unix epoch.
                value = one.value - EPOCH.timestamp() if one.name.endswith("_timestamp_seconds") else one.value
                self._keep(one.name, {**one.labels, "job": "shardlift", "instance": name}, value)

    def _keep(self, name: str, labels: dict[str, str], value: float) -> None:
        series = f"{name}{{{','.join(f'{label}={json.dumps(text)}' for label, text in sorted(labels.items()))}}}"
        assert self._scrapes not in self._series[series], f"{series} is there twice"
        self._series[series][self._scrapes] = value

    def assert_fires(self, *alerts: str) -> None:
        """Assert that exactly these alerts are firing, with one instance of each."""
        scrapes = range(self._scrapes)
        test = {
            "interval": f"{EVERY_MIN}m",
            "input_series": [
                {"series": name, "values": " ".join(str(values.get(at, "stale")) for at in scrapes)}
                for name, values in self._series.items()
            ],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": f"{scrapes[-1] * EVERY_MIN}m",
                    "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts],
                }
            ],
        }
        file = self._folder / "tests.json"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
        done = subprocess.run([promtool(), "test", "rules", file], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def promtool() -> str:
    """Return the path to promtool, downloading Debian's package if necessary.

    The package is only extracted, because installing it would start a Prometheus server.
    """
    folder = Path(__file__).parents[3] / ".cache" / "promtool"
    tool = folder / "usr/bin/promtool"
    if not tool.exists():
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder) as scratch:
            get = "apt-get -qq -o APT::Sandbox::User=root download prometheus"
            subprocess.run(["sh", "-c", f"{get} || {{ apt-get -qq update && {get}; }}"], cwd=scratch, check=True)
            (package,) = Path(scratch).glob("*.deb")
            subprocess.run(["dpkg", "-x", package, Path(scratch) / "new"], check=True)
            with suppress(OSError):  # a concurrent test already extracted it
                (Path(scratch) / "new" / "usr").rename(folder / "usr")
    return str(tool)


@pytest.fixture
def prometheus(lab: Lab, tmp_path: Path) -> Prometheus:
    return Prometheus(lab, tmp_path)


@asynccontextmanager
async def driven(lab: Lab, observer: Callable[[Event], None] = lambda _event: None) -> AsyncIterator[None]:
    """Run the task runner in the background for the duration of the block."""
    driving = asyncio.create_task(lab.drive(observer))
    try:
        yield
    finally:
        driving.cancel()
        with suppress(asyncio.CancelledError):
            await driving


def slow_down(lab: Lab, factor: float) -> None:
    for node in lab.world.nodes.values():
        node.slowness = factor
    lab.world.changed()


@pytest.mark.parametrize(("slowness", "alerts"), [(1e9, ["ShardliftTaskStalled"]), (20_000, [])])
async def test_a_stalled_evacuation_alerts_and_a_slow_one_does_not(
    lab: Lab, prometheus: Prometheus, slowness: float, alerts: list[str]
) -> None:
    task = await lab.submit()
    slow_down(lab, slowness)
    async with driven(lab):
        await prometheus.watch(HOUR_MIN)
        now = await lab.task(task)
    assert (now.status, now.steps[0].progress["shards_left"]) == (TaskStatus.RUNNING, 3), "no copy has left the node"
    prometheus.assert_fires(*alerts)


async def test_a_task_without_any_runner_alerts(lab: Lab, prometheus: Prometheus) -> None:
    await lab.submit()
    await prometheus.watch(HOUR_MIN)
    prometheus.assert_fires("ShardliftTaskStalled")


async def test_a_task_that_waits_for_approval_alerts(lab: Lab, prometheus: Prometheus) -> None:
    task = await lab.submit(policy=Policy(canary=True))
    async with driven(lab):
        await prometheus.watch(HOUR_MIN)
        assert "approval" in ((await lab.task(task)).blocked_by or "")
    prometheus.assert_fires("ShardliftWaitsForPerson")


async def test_a_failed_task_alerts(lab: Lab, prometheus: Prometheus) -> None:
    task = await lab.submit()
    lab.world.nodes[task.total[0]].starts = False
    assert (await lab.drive()).status is TaskStatus.FAILED
    await prometheus.watch(HOUR_MIN)
    prometheus.assert_fires("ShardliftTaskFailed")


async def test_an_upgrade_that_has_returned_alerts_for_a_day(lab: Lab, prometheus: Prometheus) -> None:
    for node in lab.world.nodes.values():
        node.fails_with = NEW.id
    await lab.submit(Strategy.IN_PLACE, policy=Policy(downtime=True))
    assert (await lab.drive()).plan.automatic
    await prometheus.watch(HOUR_MIN)
    prometheus.assert_fires("ShardliftUpgradeReturned")
    await prometheus.miss(23 * HOUR_MIN)
    await prometheus.watch(HOUR_MIN // 2)
    prometheus.assert_fires()


async def test_kept_files_alert_after_a_week(lab: Lab, prometheus: Prometheus) -> None:
    await lab.finish(await lab.submit(Strategy.IN_PLACE, policy=Policy(downtime=True)))
    await prometheus.miss(6 * 24 * HOUR_MIN)
    await prometheus.watch(2 * HOUR_MIN)
    prometheus.assert_fires()
    await prometheus.miss(24 * HOUR_MIN)
    await prometheus.watch(2 * HOUR_MIN)
    prometheus.assert_fires("ShardliftFilesKeptTooLong")


async def test_a_forgotten_setting_alerts(lab: Lab, prometheus: Prometheus) -> None:
    """The cluster rejects the requests that restore its settings after the last node is upgraded."""

    def refuse(_when: str, what: str, _where: str) -> None:
        if what == "put_setting":
            raise EngineError("no")

    def begin() -> None:
        lab.fault = refuse

    task = await lab.submit()
    ended = await lab.drive(once(Event("journaled", task.total[-1], SubStep.TASK_STATUS_UPDATE), begin))
    assert ended.status is TaskStatus.SUCCESS, ended.fail_message
    await prometheus.watch(HOUR_MIN)
    prometheus.assert_fires("ShardliftSettingLeftBehind")


async def test_two_versions_for_a_day_alert(lab: Lab, prometheus: Prometheus) -> None:
    task = await lab.submit()
    await lab.crash_at("begun", task.total[1], 0)
    await lab.service.pause(task.id)
    assert len((await lab.drive()).completed) == 2, "the node that has begun ends first"
    await prometheus.watch(25 * HOUR_MIN)
    prometheus.assert_fires("ShardliftMixedVersionsTooLong", "ShardliftWaitsForPerson")


@pytest.mark.lab(boot_timeout_s=6000, rejoin_timeout_s=6000)
async def test_a_window_that_is_too_short_alerts(lab: Lab, prometheus: Prometheus) -> None:
    await lab.submit(policy=Policy(windows=(Window.parse("02:00-03:00"),)))
    slow_down(lab, 200)
    async with driven(lab):
        await prometheus.watch(HOUR_MIN - 5)
    prometheus.assert_fires("ShardliftWindowEndsBeforeTask")


async def test_a_server_that_is_down_alerts(lab: Lab, prometheus: Prometheus) -> None:
    await prometheus.watch(10, down="two")
    prometheus.assert_fires("ShardliftDown")


async def test_a_healthy_upgrade_alerts_nobody(lab: Lab, prometheus: Prometheus) -> None:
    task = await lab.submit()
    async with driven(lab):
        await prometheus.watch(2 * HOUR_MIN)
    await lab.assert_upgraded(task.id)
    prometheus.assert_fires()
