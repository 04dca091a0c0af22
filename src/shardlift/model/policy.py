"""Policies that control when a task may start its next node: canaries, gates and maintenance windows. No I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, fields
from datetime import UTC, datetime, time, timedelta, tzinfo
from typing import Annotated, Any, get_args

from shardlift.model.values import Choice, InvalidValueError
from shardlift.model.values.days import DAYS
from shardlift.model.values.times import DAY_MIN, WeeklyHours, parse_weekly_hours
from shardlift.model.values.zones import parse_time_zone


class BreachAction(Choice):
    """The action to take when a gate's limit is exceeded.

    With WAIT, the task waits until the limit is met again, and pauses if that wait times out.
    """

    WAIT = "wait"
    PAUSE = "pause"
    FAIL = "fail"


@dataclass(frozen=True, slots=True)
class Gates:
    """Limits that every node must meet before work on the next node starts. None means no limit.

    Latencies are averages per shard-level query or indexing operation between two samples. `rejections` counts the
    requests rejected by a node's search and write queues in that interval. Percentages refer to heap and disk usage.
    """

    search_latency_ms: float | None = None
    write_latency_ms: float | None = None
    rejections: int | None = None
    heap_percent: float | None = None
    disk_percent: float | None = None
    on_breach: BreachAction = BreachAction.WAIT
    wait_timeout_s: float = 600

    @property
    def limits(self) -> dict[str, float]:
        """The configured limits, by name."""
        names = ("search_latency_ms", "write_latency_ms", "rejections", "heap_percent", "disk_percent")
        return {name: limit for name in names if (limit := getattr(self, name)) is not None}

    def as_options(self) -> dict[str, object]:
        """Return the values that differ from the defaults, as `--gate` accepts them."""
        defaults = asdict(Gates())
        changed = {name: value for name, value in asdict(self).items() if value != defaults[name]}
        # Without the percent sign, 0.5 would be taken for a mistyped 50.
        return {name: f"{value:.10g}%" if name.endswith("_percent") else value for name, value in changed.items()}


@dataclass(frozen=True, slots=True)
class Window:
    """A weekly maintenance window during which work on a node may start.

    `days` contains weekday numbers, where 0 is Monday. `begin_min` and `end_min` are minutes since midnight. If the end
    is not after the start, the window ends on the next day. The time zone is `UTC`, an offset such as `+02:00`, or an
    IANA name.
    """

    days: frozenset[int]
    begin_min: int
    end_min: int
    zone: str = "UTC"

    @classmethod
    def parse(cls, text: str) -> Window:
        """Parse a window such as `mon-fri 01:00-05:00 Europe/Berlin`.

        The time zone defaults to UTC. Raises InvalidValueError.
        """
        first, *others = cls.parse_all(text)
        if others:
            raise InvalidValueError(f"{text!r} contains more than one window", "specify each window separately")
        return first

    @classmethod
    def parse_all(cls, text: str) -> tuple[Window, ...]:
        """Parse text that may span several windows, such as `fri 22:00 - mon 06:00`. Raises InvalidValueError."""
        return tuple(
            cls(hours.days, hours.begin_min, hours.end_min, hours.zone or "UTC") for hours in parse_weekly_hours(text)
        )

    def __str__(self) -> str:
        return str(WeeklyHours(self.days, self.begin_min, self.end_min, self.zone))

    def list_occurrences(self, now: datetime) -> list[tuple[datetime, datetime]]:
        """Return the UTC start and end times of the window's occurrences around `now`.

        The list covers the previous day and the next two weeks. A daylight saving time change can skip a one-hour
        window entirely, so a single week might contain no usable occurrence.
        """
        tz = parse_time_zone(self.zone)
        today = now.astimezone(tz).date()
        occurrences = []
        for offset in range(-1, 2 * len(DAYS) + 1):
            day = today + timedelta(days=offset)
            if day.weekday() in self.days:
                midnight = datetime.combine(day, time(), tz)
                length_min = (self.end_min - self.begin_min) % DAY_MIN or DAY_MIN
                # Use wall-clock arithmetic, so that the window follows local time across daylight saving changes.
                begin = midnight + timedelta(minutes=self.begin_min)
                occurrences.append((begin.astimezone(UTC), (begin + timedelta(minutes=length_min)).astimezone(UTC)))
        return occurrences


@dataclass(frozen=True, slots=True)
class PolicyOption:
    """How an operator sets a field of `Policy`, and how the views show it.

    `flag`: the command-line option. The API and the web UI's checkboxes use the field's name.
    `label`: the field's label in the views.
    `meaning`: what the views show instead of the value, if the field is set.
    `unset`: what a table shows if the field is not set. By default, it omits the field.
    `is_restart_only`: whether only a restart accepts the field. Its request has it beside `policy`, and not inside.
    """

    flag: str
    label: str
    meaning: str = ""
    unset: str = ""
    is_restart_only: bool = False


@dataclass(frozen=True, slots=True)
class Policy:
    """Options that control how a task proceeds between nodes, and who performs the host operations.

    `canary`: whether the first node rejoins without shards and waits for approval.
    `windows`: the maintenance windows. If empty, work on a node can start at any time.
    `by_hand`: whether an operator performs the host operations, while Shardlift performs all other steps.
    `host_command`: a command that performs the host operations in place of the operator.
    `host_command_id`: the ID of that command in `HostCommandStore`, if its arguments are hidden here.
    `script`: a file on the Shardlift server that each host runs while its node is down for a restart.
    `reboot`: whether each host reboots while its node is down, after running any script.
    `downtime`: whether all nodes stop together. Such a task has no canary.
    """

    canary: Annotated[bool, PolicyOption("--canary", "Canary")] = False
    gates: Annotated[Gates | None, PolicyOption("--gate", "Gates", unset="None")] = None
    windows: Annotated[tuple[Window, ...], PolicyOption("--window", "Maintenance window", unset="None (any time)")] = ()
    by_hand: Annotated[bool, PolicyOption("--by-hand", "Host operations", "An operator runs the commands")] = False
    host_command: Annotated[
        tuple[str, ...],  # the views must not show the arguments, which can be secret
        PolicyOption("--host-command", "Host operations", "Your host command manages the nodes"),
    ] = ()
    script: Annotated[str, PolicyOption("--run", "Script", is_restart_only=True)] = ""
    reboot: Annotated[bool, PolicyOption("--reboot", "Reboot", "Each host reboots", is_restart_only=True)] = False
    downtime: Annotated[bool, PolicyOption("--downtime", "Order", "All nodes stop together")] = False
    host_command_id: str = ""

    @property
    def is_operator_managed(self) -> bool:
        """Whether an operator or a host command, rather than Shardlift, performs the host operations.

        In that case, nodes always keep their disks.
        """
        return self.by_hand or bool(self.host_command)

    def as_options(self) -> dict[str, Any]:
        """Return the values that an operator can set, in the form of a request."""
        return {name: getattr(self, name) for name in POLICY_OPTIONS} | {
            "gates": self.gates and self.gates.as_options(),
            "windows": [str(window) for window in self.windows],
        }


POLICY_OPTIONS: dict[str, PolicyOption] = {
    field.name: option
    for field in fields(Policy)
    for option in get_args(field.type)
    if isinstance(option, PolicyOption)
}
"""The fields of `Policy` that an operator can set. The commands, the forms and the views are derived from it."""


def select_set_options(policy: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a policy in a request or response that are neither empty nor at their default."""
    defaults = Policy()
    return {
        name: policy[name] for name in POLICY_OPTIONS if policy.get(name) not in (None, [], getattr(defaults, name))
    }


def is_window_open(windows: Iterable[Window], now: datetime) -> bool:
    """Return whether a maintenance window is open at the given time, or none is configured."""
    windows = tuple(windows)
    return not windows or any(begin <= now < end for window in windows for begin, end in window.list_occurrences(now))


def get_next_window_start(windows: Iterable[Window], now: datetime) -> datetime:
    """Return the UTC start time of the next maintenance window.

    Returns `now` if a window is already open or no windows are configured.
    """
    windows = tuple(windows)
    if is_window_open(windows, now):
        return now
    return min(begin for window in windows for begin, end in window.list_occurrences(now) if now < begin < end)


def describe_window_in_local_time(text: str, now: datetime, here: tzinfo | None = None) -> str | None:
    """Describe a maintenance window in local time, if its time zone defaulted to UTC.

    `here` is the local time zone, and defaults to that of this machine. Returns None if the window specifies a time
    zone, or if local time equals UTC.
    """
    window = Window.parse_all(text)[0]
    if parse_weekly_hours(text)[0].zone:
        return None
    begin, end = min(span for span in window.list_occurrences(now) if now < span[1])
    if not begin.astimezone(here).utcoffset() and not end.astimezone(here).utcoffset():
        return None
    return f"{window} is {begin.astimezone(here):%a %H:%M} to {end.astimezone(here):%a %H:%M} local time"
