"""Per-host progress display on stderr for long-running requests."""

import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, cast

from shardlift.cli.connection.client import Document, NativeApiClient
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stderr_console
from shardlift.cli.display.screen import (
    LiveDisplay,
    add_status_row,
    can_redraw,
    get_max_view_height,
    get_spinner_frame,
    print_log_line,
)
from shardlift.errors import ShardliftError
from shardlift.messages.formatting import format_duration, pluralize

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

HEARTBEAT_S = 60.0  # the longest silence in a log before the first node
_MAX_LIVE_ROWS = 10
_SPINNER_DELAY_S = 1.0  # fast requests need no spinner


def make_progress_post(
    client: NativeApiClient,
    cluster: str,
    *,
    announce: Callable[[api.ActivityList], object] | None = None,
    summarize: bool = True,
) -> api.Post:
    """Return a variant of `client.post` that shows the cluster's host activity until the response arrives.

    `announce` receives the request's progress, to print its stages and warnings. `summarize` is whether a terminal
    gets a line with a tick when the hosts have finished.
    """

    def refresh(view: ActivityView) -> None:
        with suppress(ShardliftError):  # the request is still running, and its own response decides the result
            progress = client.get("clusters", cluster, "activities")
            if announce is not None:
                announce(progress)
            view.show(progress["activities"])

    def post(*path: str, body: Mapping[str, object] | None = None, **query: object) -> Document:
        view = ActivityView(cluster, logs=not can_redraw())
        only_checks = path[-1] == "checks"
        if view.logs and not only_checks:
            print_log_line(f"checking {cluster} ...")
        with nullcontext() if view.logs else LiveDisplay(view.draw):
            response = client.post_with_progress(*path, body=body, on_poll=lambda: refresh(view), **query)
        done = "checked" if only_checks else "" if announce else "prepared"
        view.finish(done if summarize else "")
        return response

    return cast("api.Post", post)


class ActivityView:
    """A live view of host activity, which is replaced by a one-line summary when it finishes.

    If `logs` is true, there is no live view. A log line is printed when each activity starts and ends.
    """

    def __init__(self, cluster: str, *, logs: bool) -> None:
        self.logs = logs
        self._cluster = cluster
        self._started_s = self._logged_s = time.monotonic()
        self._last: list[api.ActivityDocument] = []
        self._logged: set[tuple[int, bool]] = set()

    def show(self, activities: list[api.ActivityDocument]) -> None:
        self._last = activities or self._last  # the list is empty just before the response arrives
        for number, activity in enumerate(activities if self.logs else ()):
            if (number, activity["ended"]) not in self._logged:
                self._logged.add((number, activity["ended"]))
                took = f": {format_duration(activity['took_s'])}" if activity["ended"] else " ..."
                self._log(f"{activity['node']}: {activity['what']}{took}")
        running = [activity for activity in activities if self.logs and not activity["ended"]]
        if running and time.monotonic() > self._logged_s + HEARTBEAT_S:
            first = running[0]
            others = f" (and {pluralize(len(running) - 1, 'more host')})" if running[1:] else ""
            self._log(f"{first['node']}{others}: still {first['what']}, for {format_duration(first['took_s'])}")

    def _log(self, line: str) -> None:
        self._logged_s = time.monotonic()
        print_log_line(line)

    def finish(self, done: str) -> None:
        """Mark all activities as finished once the response has arrived, and print a summary line if `done` is set."""
        self.show([activity | {"ended": True} for activity in self._last])
        if done and self._last and not self.logs:
            output = OutputBuffer(make_stderr_console())
            hosts = pluralize(len({activity["node"] for activity in self._last}), "host")
            add_status_row(
                output,
                output.get_status_symbol("ok"),
                "",
                f"{hosts} {done}",
                format_duration(time.monotonic() - self._started_s),
                indent=0,
            )
            output.print()

    def draw(self, output: OutputBuffer) -> None:
        running = [entry for entry in self._last if not entry["ended"]]
        took_s = time.monotonic() - self._started_s
        if running or took_s >= _SPINNER_DELAY_S:
            add_status_row(
                output, get_spinner_frame(output), "", f"Checking {self._cluster}", format_duration(took_s), indent=0
            )
        shown = running[: max(min(_MAX_LIVE_ROWS, get_max_view_height(output) - 2), 0)]
        for activity in shown:
            add_status_row(
                output,
                output.get_status_symbol("running"),
                activity["node"],
                f"{activity['what']}",
                format_duration(activity["took_s"]),
            )
        if hidden_count := len(running) - len(shown):
            add_status_row(output, output.get_status_symbol("running"), "", f"{hidden_count} more in progress")
