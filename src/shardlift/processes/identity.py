"""Identifies a process by its start time, because the kernel reuses pids."""

import subprocess
import sys
from pathlib import Path

_STAT_STATE = 0  # field index in /proc/PID/stat, counted after the command's closing parenthesis
_STAT_START_TICKS = 19


def read_process_start_token(pid: int) -> str | None:
    """Return a token that distinguishes a process from later ones with its PID, or None if it is dead or a zombie.

    On Linux, it consists of the boot ID and the start time in clock ticks. Setting the system clock changes neither.
    """
    if sys.platform != "linux":
        columns = subprocess.run(  # noqa: S603  # fixed arguments and a number
            ["/bin/ps", "-o", "stat=,lstart=", "-p", str(pid)], capture_output=True, text=True, check=False, timeout=10
        ).stdout.split()
        return None if not columns or columns[0].startswith("Z") else " ".join(columns[1:])
    try:
        stat = Path(f"/proc/{pid}/stat").read_text("utf-8", "replace")
    except FileNotFoundError, ProcessLookupError:
        return None
    fields = stat[stat.rindex(")") + 1 :].split()
    if fields[_STAT_STATE] in "ZX":
        return None
    boot = Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
    return f"{boot}:{fields[_STAT_START_TICKS]}"
