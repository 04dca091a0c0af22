"""The entry point of the demo."""

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from rich.console import Console
from rich.table import Table
from rich.text import Text

from shardlift.access.sessions import OWNER, Role, SessionUser
from shardlift.demo.css_client import CssClient
from shardlift.demo.environment import DemoEnvironment, DemoOptions, Echo, open_demo_environment, run_under_load
from shardlift.demo.report import DemoReport, describe_failed_steps
from shardlift.demo.server import read_log_tail, run_demo_server
from shardlift.model import Task
from shardlift.tls.contexts import create_client_tls_context

__all__ = ["DemoOptions", "cancel_on_sigterm", "run_demo", "upgrade_under_load"]


_UPGRADE_TIMEOUT_S = 3600.0
# These engines run for only a minute or two. JIT optimization and heap pre-touching would take much of that time.
QUICK_BOOT = "-XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch"
TERMINATED = 143


def run_demo(options: DemoOptions, remark: Callable[[str, str], None], *, as_json: bool) -> int:
    """Run the demo, print its report and return the exit code.

    The exit code is 0 if no document was lost and every node runs the target version, otherwise 1. The `remark`
    callback prints a message with a timestamp prefix.
    """
    start = time.monotonic()
    os.environ.setdefault("SHARDLIFT_JVM_OPTIONS", QUICK_BOOT)  # the demo's server inherits this too

    def echo(text: str) -> None:
        remark(text, f"[{time.monotonic() - start:6.1f} s] ")

    try:
        report = asyncio.run(cancel_on_sigterm(_set_up_and_upgrade(options, echo)))
    except asyncio.CancelledError:
        echo("stopped by a signal; the demo cluster was removed")
        return TERMINATED
    except KeyboardInterrupt:
        echo("interrupted; the demo cluster was removed")
        raise
    _print_report(report, echo, as_json=as_json)
    return 1 if report.problems else 0


async def _set_up_and_upgrade(options: DemoOptions, echo: Echo) -> DemoReport:
    async with open_demo_environment(options, echo) as environment:
        return await upgrade_under_load(environment, options, echo)


async def cancel_on_sigterm[T](work: Awaitable[T]) -> T:
    """Await `work`, and cancel it if the process receives SIGTERM.

    As with Ctrl-C, the cancellation lets the demo stop its engines before it exits.
    """
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    return await work


async def upgrade_under_load(environment: DemoEnvironment, options: DemoOptions, echo: Echo) -> DemoReport:
    """Upgrade the cluster through the CSS API, under load. After a failure, show the end of the server's log."""
    state_dir = environment.settings.home
    try:
        trusted = create_client_tls_context(environment.settings)
        async with (
            run_demo_server(state_dir) as url,
            CssClient(environment.credentials, url=url, verify=trusted) as css,
        ):
            viewer = SessionUser("demo", Role.VIEWER, None, account=OWNER)
            link = await environment.service.sessions.create_link(viewer, shared=True)
            echo(f"`shardlift serve` is listening on {url}; watch the upgrade in a browser: {url}/enter/{link}")

            async def run_upgrade() -> str:
                upgrade_type = await css.start_upgrade(environment.cluster.id, environment.target.id)
                # The strategy may differ from the options: with `auto`, the CSS API uses `drain`.
                strategy = (await _load_latest_task(environment)).strategy
                echo(f"CSS API: upgrade ({upgrade_type}) to {environment.target.reference}, strategy {strategy}")
                return await css.follow_upgrade(environment.cluster.id, echo, timeout_s=_UPGRADE_TIMEOUT_S)

            results = await run_under_load(environment, run_upgrade, echo)
    except Exception:
        echo(f"end of the server's log:\n{read_log_tail(state_dir)}")
        with suppress(IndexError):  # no task exists yet
            for line in describe_failed_steps(await _load_latest_task(environment)):
                echo(line)
        raise
    task = await _load_latest_task(environment)
    if results.result != "SUCCESS":
        echo(f"end of the server's log:\n{read_log_tail(state_dir)}")
    return DemoReport(
        source=options.source,
        target=environment.target,
        strategy=task.strategy,
        task=task,
        status=results.result,
        results=results,
    )


async def _load_latest_task(environment: DemoEnvironment) -> Task:
    return (await environment.service.list_tasks(environment.cluster.id)).items[0]


def _print_report(report: DemoReport, echo: Echo, *, as_json: bool) -> None:
    for line in describe_failed_steps(report.task):
        echo(line)
    for problem in report.problems:
        echo(f"problem: {problem}")
    figures = report.list_metrics()
    if as_json:
        document = {name: value for name, _, value in figures}
        document |= {"ok": not report.problems, "problems": list(report.problems), "versions": report.results.versions}
        sys.stdout.write(json.dumps(document, indent=2) + "\n")
        return
    table = Table()
    table.add_column("what")
    table.add_column("value", justify="right")
    for _, label, value in figures:
        table.add_row(label, f"{value:,}" if isinstance(value, int) else str(value))
    console = Console(highlight=False)
    console.print(table)
    console.print(Text(report.sentence, style="bold"), soft_wrap=not console.is_terminal)
