"""Power cuts and full disks at each change that the host agent makes. The host needs `Rack.move_to_ext4`."""

import re
import time
from abc import ABC, abstractmethod
from collections.abc import Collection

from tests.support.real_hosts.agent_hooks import AgentCall
from tests.support.real_hosts.rack import Rack

_NAMES_FULL_DISK = re.compile(r"disk .*\bfull|No space left on device")


class DiskFault(ABC):
    """An `AgentListener` that injects a fault once at each point. A point is a call or a stage of an installation.

    `only`: the points to use, if not all. Each starts with the name of the operation: `reject install:2.19.4/plugin`.
    """

    def __init__(self, rack: Rack, host: str, only: Collection[str] = ()) -> None:
        self.rack, self.host = rack, host
        self.injected: list[str] = []
        self._only = only
        self._operation = self._first_point = ""

    def start_operation(self, name: str, first_point: str = "") -> None:
        """Start to inject faults into an operation. With `first_point`, skip the points before that one."""
        self._operation, self._first_point = name, first_point

    @abstractmethod
    def before_call(self, call: AgentCall) -> None: ...

    @abstractmethod
    def after_call(self, call: AgentCall, *, failed: bool) -> None: ...

    @abstractmethod
    def during_installation(self, point: str) -> None: ...

    @abstractmethod
    def repair(self, output: str) -> None:
        """Do what an operator does after a command has failed with this output."""

    @abstractmethod
    def end_operation(self) -> None:
        """Handle the end of the operation, after which the agent gets no further call."""

    def _claim_point(self, point: str) -> bool:
        """Return whether the fault is due at this point. If so, record it as injected."""
        name = f"{self._operation} {point}"
        if point == self._first_point:
            self._first_point = ""
        if self._first_point or name in self.injected or (self._only and name not in self._only):
            return False
        print(f"==== {time.strftime('%X')} {type(self).__name__} at {name}")
        self.injected.append(name)
        return True


class PowerCuts(DiskFault):
    """A power cut after each change, and at each stage of an installation. The host boots again immediately.

    A cut waits for the next call. By then, Shardlift has received the response, and does not repeat the change.

    `hidden`: the cuts that have lost nothing, because another program has flushed the disk just before them.
    """

    def __init__(self, rack: Rack, host: str, only: Collection[str] = (), *, commit_journal: bool = True) -> None:
        super().__init__(rack, host, only)
        self.hidden: list[str] = []
        self._commit_journal = commit_journal
        self._last_change = ""

    def before_call(self, call: AgentCall) -> None:
        if call.verb == "installing":  # `install` has only started the work
            return
        if self._last_change == "finish" and not call.is_change:  # a boot starts the engine, so `start` would not occur
            return
        self._cut_after_last_change()

    def after_call(self, call: AgentCall, *, failed: bool) -> None:
        if call.is_change and not failed:
            self._last_change = call.name
        if call.is_change or call.verb == "installing":
            self.rack.get_image(self.host).write_witness()

    def during_installation(self, point: str) -> None:
        if self._claim_point(point):
            self._last_change = ""
            self.rack.get_image(self.host).write_witness()
            self._cut()

    def repair(self, output: str) -> None:
        self.rack.wait_for_ssh(self.host)

    def end_operation(self) -> None:
        self._cut_after_last_change()

    def _cut_after_last_change(self) -> None:
        change, self._last_change = self._last_change, ""
        if change and self._claim_point(change):
            self._cut()

    def _cut(self) -> None:
        self.rack.cut_power(self.host, commit_journal=self._commit_journal)
        self.rack.boot(self.host)
        if self.rack.get_image(self.host).has_witness():
            self.hidden.append(self.injected[-1])


class FullDisk(DiskFault):
    """A root disk that fills up before each change, and at each stage of an installation.

    If the change succeeds anyway, the space returns. Otherwise, the disk stays full until the command has failed.

    `hidden_causes`: the points at which a command has failed without naming the full disk, with its output.
    """

    def __init__(self, rack: Rack, host: str, only: Collection[str] = ()) -> None:
        super().__init__(rack, host, only)
        self.hidden_causes: dict[str, str] = {}
        self._is_full = False
        self._has_failed = False

    def before_call(self, call: AgentCall) -> None:
        if not call.is_change:
            return
        if self._is_full and not self._has_failed:
            self._free()
        self._fill_at(call.name)

    def after_call(self, call: AgentCall, *, failed: bool) -> None:
        if self._is_full and failed and (call.is_change or call.verb == "installing"):
            self._has_failed = True

    def during_installation(self, point: str) -> None:
        self._fill_at(point)

    def repair(self, output: str) -> None:
        if not _NAMES_FULL_DISK.search(output):
            self.hidden_causes[self.injected[-1]] = output
        self._free()

    def end_operation(self) -> None:
        self._free()

    def _fill_at(self, point: str) -> None:
        if not self._is_full and self._claim_point(point):
            self.rack.get_image(self.host).fill()
            self._is_full = True

    def _free(self) -> None:
        self.rack.get_image(self.host).free()
        self._is_full = self._has_failed = False
