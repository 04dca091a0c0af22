"""Per-host progress display on stderr for long-running requests."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import nullcontext, suppress

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import stderr
from shardlift.cli.display.screen import Screen, can_redraw, log, row, rows_of, spinner
from shardlift.errors import ShardliftError
from shardlift.text.readable import counted, duration

_LIVE_MAX = 10
_QUIET_S = 1.0  # fast requests need no spinner


def post_watched(client: Client, cluster: str, *path: str, body: Mapping[str, object], task: str = "") -> Document:
    """Post to a cluster or one of its tasks, showing host activity until the response arrives."""
    view = ActivityView(cluster, logs=not can_redraw())
    only_checks = path[-1] == "checks"
    if view.logs and not only_checks:
        log(f"checking {cluster} ...")

    def refresh() -> None:
        with suppress(ShardliftError):  # not supported by older servers
            view.show(client.get("clusters", cluster, "activities")["activities"])

    with nullcontext() if view.logs else Screen(view.draw):
        whose = ("tasks", task) if task else ("clusters", cluster)
        answer = client.post_slow(*whose, *path, body=body, meanwhile=refresh)
    view.end("checked" if only_checks else "prepared")
    return answer


class ActivityView:
    """A live view of host activity that leaves a one-line summary behind.

    With `logs`, it instead prints a line when each activity starts and ends.
    """

    def __init__(self, cluster: str, *, logs: bool) -> None:
        self.logs = logs
        self._cluster = cluster
        self._begun_s = time.monotonic()
        self._last: list[Document] = []
        self._said: set[tuple[int, bool]] = set()

    def show(self, activities: list[Document]) -> None:
        self._last = activities or self._last  # the list is empty just before the response arrives
        for number, one in enumerate(activities if self.logs else ()):
            if (number, one["ended"]) not in self._said:
                self._said.add((number, one["ended"]))
                took = f": {duration(one['took_s'])}" if one["ended"] else " ..."
                log(f"{one['node']}: {one['what']}{took}")

    def end(self, done: str) -> None:
        """Mark all activities as finished once the response has arrived, and print the summary line."""
        self.show([one | {"ended": True} for one in self._last])
        if self._last and not self.logs:
            sheet, hosts = Sheet(stderr()), counted(len({one["node"] for one in self._last}), "host")
            row(sheet, sheet.mark("ok"), "", f"{hosts} {done}", duration(time.monotonic() - self._begun_s), indent=0)
            sheet.print()

    def draw(self, sheet: Sheet) -> None:
        running, took_s = [one for one in self._last if not one["ended"]], time.monotonic() - self._begun_s
        if running or took_s >= _QUIET_S:
            row(sheet, spinner(sheet), "", f"Checking {self._cluster}", duration(took_s), indent=0)
        shown = running[: max(min(_LIVE_MAX, rows_of(sheet) - 2), 0)]
        for one in shown:
            row(sheet, sheet.mark("running"), one["node"], f"{one['what']}", duration(one["took_s"]))
        if more := len(running) - len(shown):
            row(sheet, sheet.mark("running"), "", f"{more} more in progress")
