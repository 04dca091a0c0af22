"""The entry point of the demo."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from rich.console import Console
from rich.table import Table
from rich.text import Text

from shardlift.access.sessions import Person, Role
from shardlift.demo.css_client import CssClient
from shardlift.demo.report import Report, failing_step
from shardlift.demo.server import log_tail, serving
from shardlift.demo.stage import DemoOptions, Say, Stage, staged, under_load
from shardlift.model import Task
from shardlift.system.tls import client_context

__all__ = ["DemoOptions", "ended_in_order", "run_demo", "upgraded"]

T = TypeVar("T")

_UPGRADE_TIMEOUT_S = 3600.0
# These engines run for only a minute or two. JIT optimization and heap pre-touching would take much of that time.
QUICK_BOOT = "-XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch"
TERMINATED = 143


def run_demo(options: DemoOptions, remark: Callable[[str, str], None], *, as_json: bool) -> int:
    """Run the demo and show its result. Returns 0 if no document was lost and every node runs the target, else 1.

    `remark`: prints a message with a timestamp prefix.
    """
    begin = time.monotonic()
    os.environ.setdefault("SHARDLIFT_JVM_OPTIONS", QUICK_BOOT)  # the demo's server inherits this too

    def say(text: str) -> None:
        remark(text, f"[{time.monotonic() - begin:6.1f} s] ")

    try:
        report = asyncio.run(ended_in_order(_demo(options, say)))
    except asyncio.CancelledError:
        say("stopped by a signal; the demo cluster was removed")
        return TERMINATED
    except KeyboardInterrupt:
        say("interrupted; the demo cluster was removed")
        raise
    _show(report, say, as_json=as_json)
    return 1 if report.problems else 0


async def _demo(options: DemoOptions, say: Say) -> Report:
    async with staged(options, say) as stage:
        return await upgraded(stage, options, say)


async def ended_in_order(work: Awaitable[T]) -> T:
    """Let SIGTERM cancel the work, as Ctrl-C does, so that the demo can still stop its engines."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await work


async def upgraded(stage: Stage, options: DemoOptions, say: Say) -> Report:
    """Upgrade the cluster through the CSS API, under load. After a failure, show the end of the server's log."""
    home = stage.settings.home
    try:
        trusted = client_context(stage.settings)
        async with serving(home) as url, CssClient(stage.credentials, url=url, verify=trusted) as css:
            link = await stage.service.sessions.link(Person("demo", Role.VIEWER, None), shared=True)
            say(f"`shardlift serve` is listening on {url}; watch the upgrade in a browser: {url}/enter/{link}")

            async def act() -> str:
                upgrade_type = await css.upgrade(stage.cluster.id, stage.target.id)
                # The strategy may differ from the options: with `auto`, the CSS API uses `drain`.
                strategy = (await _task(stage)).strategy
                say(f"CSS API: upgrade ({upgrade_type}) to {stage.target.reference}, strategy {strategy}")
                return await css.follow(stage.cluster.id, say, timeout_s=_UPGRADE_TIMEOUT_S)

            results = await under_load(stage, act, say)
    except Exception:
        say(f"end of the server's log:\n{log_tail(home)}")
        with suppress(IndexError):  # no task exists yet
            for line in failing_step(await _task(stage)):
                say(line)
        raise
    task = await _task(stage)
    if results.result != "SUCCESS":
        say(f"end of the server's log:\n{log_tail(home)}")
    return Report(
        source=options.source,
        target=stage.target,
        strategy=task.strategy,
        task=task,
        status=results.result,
        results=results,
    )


async def _task(stage: Stage) -> Task:
    return (await stage.service.tasks(stage.cluster.id)).items[0]


def _show(report: Report, say: Say, *, as_json: bool) -> None:
    for line in failing_step(report.task):
        say(line)
    for problem in report.problems:
        say(f"problem: {problem}")
    figures = report.figures()
    if as_json:
        document = {name: value for name, _, value in figures}
        document |= {"ok": not report.problems, "problems": list(report.problems), "versions": report.results.versions}
        sys.stdout.write(json.dumps(document, indent=2) + "\n")
        return
    table = Table()
    table.add_column("what")
    table.add_column("value", justify="right")
    for _, words, value in figures:
        table.add_row(words, f"{value:,}" if isinstance(value, int) else str(value))
    console = Console(highlight=False)
    console.print(table)
    console.print(Text(report.sentence, style="bold"), soft_wrap=not console.is_terminal)
