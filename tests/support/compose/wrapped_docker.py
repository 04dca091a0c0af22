"""Wrappers around `docker` and `sync` that log Shardlift's calls and inject failures or user actions."""

import os
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cli_process import ShardliftProcess
from tests.support.compose.docker_engine import find_programs
from tests.support.compose.projects import SampleProject
from tests.support.real_hosts.installed_agent import INJECTED

# A call is named after its verb: `stop`, `up:--no-start`, `helper:keep`, `write:file`. The injection point (`place`) of
# a modifying call includes the two preceding modifications. That of a read includes only the last stop or start. The
# relay and `info` are passed through unchanged.
_WRAPPER = r"""#!/bin/sh
name=$1 previous= changes=yes
case ${0##*/}:$1 in
sync:*.json.new) name=write:state ;;
sync:*/.shardlift.*) name=write:file ;;
sync:* | docker:exec | docker:logs | docker:info) exec REAL "$@" ;;
docker:ps) test "$3" != --latest || exec REAL "$@" ;;
esac
for word; do
    case $1:$previous:$word in
    run:shardlift-host:*) name=helper:$word ;;
    compose:*:config | compose:*:build | compose:*:--dry-run) name=$word && break ;;
    compose:up:*) name=up:$word ;;
    esac
    previous=$word
done
case $name in config | --dry-run | ps | inspect | image* | top | diff | cp | run | volume) changes= ;; esac
case $name in helper:store-image | load) sleep 0.3 ;; esac  # the end of a pipe comes second
(
    umask 0 && cd STATE && flock 9 || exit
    place="$(tail -n 2 changes 2>/dev/null | tr '\n' ' ')$name"
    test -n "$changes" || place="$(grep -sxe stop -e start changes | tail -n 1) $name"
    test -z "$changes" || echo "$name" >>changes
    test -e fault && read -r mode trigger <fault || exit 0
    case $mode in
    step) test -z "$changes" || echo "$name" >waiting; while test -e waiting; do sleep 0.02; done; exit 0 ;;
    pause) test "$name" != "$trigger" || { : >failed; while test -e fault; do sleep 0.05; done; }; exit 0 ;;
    once) test -n "$changes" && test ! -e failed || exit 0 ;;
    esac
    if test -e failed; then
        grep -qxe "$name" failed || exit 0
    else
        ! grep -qsxe "$mode $place" places skipped && echo "$mode $place" >>places || exit 0
    fi
    echo "$name" >>failed
    echo 'Error response from daemon: INJECTED' >&2
    exit 1
) 9<STATE && exec REAL "$@"
"""


@dataclass(frozen=True)
class WrappedDocker:
    """A fault injector for Docker calls, which failure sweeps use in place of `InstalledAgent`.

    There is only one host, so the methods ignore the host argument.
    """

    project: SampleProject

    @property
    def _state_dir(self) -> Path:
        return self.project.directory.with_name("wrapper")

    def install(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Add the wrappers to the PATH of all commands and servers that start later."""
        programs = self.project.directory.with_name("bin")
        programs.mkdir()
        self._state_dir.mkdir()
        self._state_dir.chmod(0o777)  # files are written as their owner
        for name, real in (("docker", find_programs() / "usr/bin/docker"), ("sync", shutil.which("sync"))):
            text = (
                _WRAPPER.replace("REAL", str(real)).replace("STATE", str(self._state_dir)).replace("INJECTED", INJECTED)
            )
            (programs / name).write_text(text)
            (programs / name).chmod(0o755)
        monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")

    def inject(self, _host: str, *, permanent: bool) -> None:
        """Make the first call at an untested injection point fail.

        If `permanent` is true, later calls with the same name also fail. Otherwise, read-only calls never fail.
        """
        self._set_fault("permanent" if permanent else "once")

    def pause_before_call(self, call: str) -> None:
        """Block the first call with the given name until `repair` is called."""
        self._set_fault(f"pause {call}")

    def step_through_calls(self, process: ShardliftProcess) -> Iterator[str]:
        """Yield the name of each modifying call while that call is paused. Call `enable_stepping` first."""
        waiting = self._state_dir / "waiting"
        while process.poll() is None:
            if waiting.exists() and (name := waiting.read_text().strip()):
                yield name
                waiting.unlink()
            time.sleep(0.02)

    def enable_stepping(self) -> None:
        self._set_fault("step")

    @property
    def has_triggered(self) -> bool:
        return (self._state_dir / "failed").exists()

    def repair(self, _host: str = "") -> int:
        (self._state_dir / "fault").unlink(missing_ok=True)
        return len((self._state_dir / "failed").read_text().split()) if self.has_triggered else 0

    def wait_for_cleanup(self, _host: str = "") -> None:
        """Wait until the cleanup that follows a successful task has run, or a call has failed."""
        self.project.wait_for(lambda: self.has_triggered or self.project.is_idle(), 120)

    def list_injection_points(self) -> list[str]:
        """Return the injection points at which a call has failed, each with its failure mode."""
        return (self._state_dir / "places").read_text().splitlines()

    def skip_transient_fault(self) -> None:
        """Skip the one-time failure at the injection point of the last permanent failure."""
        with (self._state_dir / "skipped").open("a") as file:
            file.write(self.list_injection_points()[-1].replace("permanent", "once") + "\n")

    def read_progress(self) -> dict[str, str]:
        """Return the records of the injection points that need no further test."""
        files = (self._state_dir / name for name in ("places", "skipped"))
        return {file.name: file.read_text() for file in files if file.exists()}

    def restore_progress(self, progress: dict[str, str]) -> None:
        for name, text in progress.items():
            (self._state_dir / name).write_text(text)
            (self._state_dir / name).chmod(0o666)

    def _set_fault(self, fault: str) -> None:
        for name in ("changes", "failed"):
            (self._state_dir / name).unlink(missing_ok=True)
        (self._state_dir / "fault").write_text(f"{fault}\n")
