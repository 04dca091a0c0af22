"""When a task may start its next node: after a canary, while gates hold, in maintenance windows. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, tzinfo

from shardlift.model.values import Choice, WrongValueError
from shardlift.model.values.days import DAYS
from shardlift.model.values.times import DAY_MIN, Hours, hours
from shardlift.model.values.zones import zone


class OnBreach(Choice):
    """What a breached gate does: `wait` until it holds again (within a bound, then pause), `pause`, or `fail`."""

    WAIT = "wait"
    PAUSE = "pause"
    FAIL = "fail"


@dataclass(frozen=True, slots=True)
class Gates:
    """Limits that every node of the cluster must meet before Shardlift starts the next one. None is no limit.

    Latencies are means per query and per indexing operation of one shard, between two readings. `rejections` counts
    requests that a node's search and write queues refused between them. The percentages are of used heap and disk.
    """

    search_latency_ms: float | None = None
    write_latency_ms: float | None = None
    rejections: int | None = None
    heap_percent: float | None = None
    disk_percent: float | None = None
    on_breach: OnBreach = OnBreach.WAIT
    wait_timeout_s: float = 600

    @property
    def limits(self) -> dict[str, float]:
        """Return the limits that are set, by name."""
        names = ("search_latency_ms", "write_latency_ms", "rejections", "heap_percent", "disk_percent")
        return {name: limit for name in names if (limit := getattr(self, name)) is not None}


@dataclass(frozen=True, slots=True)
class Window:
    """A maintenance window: a node may start on `days` (0 is Monday) from `begin_min` to `end_min`.

    Minutes of the day, in `zone`: `UTC`, an offset such as `+02:00`, or an IANA name. A window whose end is not after
    its begin ends on the next day.
    """

    days: frozenset[int]
    begin_min: int
    end_min: int
    zone: str = "UTC"

    @classmethod
    def parse(cls, text: str) -> Window:
        """Read `mon-fri 01:00-05:00 Europe/Berlin`. Without a zone, it is in UTC. Raises WrongValueError."""
        first, *others = cls.all_of(text)
        if others:
            raise WrongValueError(f"{text!r} contains more than one window", "specify each window separately")
        return first

    @classmethod
    def all_of(cls, text: str) -> tuple[Window, ...]:
        """Read a text that may need several windows, such as `fri 22:00 - mon 06:00`. Raises WrongValueError."""
        return tuple(cls(one.days, one.begin_min, one.end_min, one.zone or "UTC") for one in hours(text))

    def __str__(self) -> str:
        return str(Hours(self.days, self.begin_min, self.end_min, self.zone))

    def spans(self, now: datetime) -> list[tuple[datetime, datetime]]:
        """Return begin and end, in UTC, of each opening from the day before `now` until two weeks after it.

        One week is not enough: daylight saving time can skip a window of one hour.
        """
        here = zone(self.zone)
        today = now.astimezone(here).date()
        found = []
        for ahead in range(-1, 2 * len(DAYS) + 1):
            day = today + timedelta(days=ahead)
            if day.weekday() in self.days:
                midnight = datetime.combine(day, time(), here)
                length_min = (self.end_min - self.begin_min) % DAY_MIN or DAY_MIN
                # Added to the wall clock's time, so that a window begins and ends by it also when it is put forward.
                begin = midnight + timedelta(minutes=self.begin_min)
                found.append((begin.astimezone(UTC), (begin + timedelta(minutes=length_min)).astimezone(UTC)))
        return found


@dataclass(frozen=True, slots=True)
class Policy:
    """How a task goes from one node to the next, and who works on the hosts.

    `canary`: the first node rejoins without shards and waits for approval. Without `windows`, a node may always begin.
    `by_hand`: a person works on the hosts, and Shardlift does the rest. `host_command`: this program does instead.
    While a node is away for its restart, its host runs `script` (a file of the server), and then reboots if `reboot`.
    `downtime`: all nodes stop together, and there is no canary.
    """

    canary: bool = False
    gates: Gates | None = None
    windows: tuple[Window, ...] = ()
    by_hand: bool = False
    host_command: tuple[str, ...] = ()
    script: str = ""
    reboot: bool = False
    downtime: bool = False

    @property
    def operated(self) -> bool:
        """Whether an operator or their program works on the hosts. Then nodes always keep their disks."""
        return self.by_hand or bool(self.host_command)


def open_at(windows: Iterable[Window], now: datetime) -> bool:
    """Return whether a node may start at that moment."""
    windows = tuple(windows)
    return not windows or any(begin <= now < end for window in windows for begin, end in window.spans(now))


def next_opening(windows: Iterable[Window], now: datetime) -> datetime:
    """Return the next time, in UTC, at which a window is open. That is `now` if one is open or if there are none."""
    windows = tuple(windows)
    if open_at(windows, now):
        return now
    return min(begin for window in windows for begin, end in window.spans(now) if now < begin < end)


def here_words(text: str, now: datetime, here: tzinfo | None = None) -> str | None:
    """Return when a window without a zone is open `here`, by default in the zone of this machine.

    None if it names a zone, or if the hours there are those of UTC.
    """
    window = Window.all_of(text)[0]
    if hours(text)[0].zone:
        return None
    begin, end = min(span for span in window.spans(now) if now < span[1])
    if not begin.astimezone(here).utcoffset() and not end.astimezone(here).utcoffset():
        return None
    return f"{window} is {begin.astimezone(here):%a %H:%M} to {end.astimezone(here):%a %H:%M} local time"
