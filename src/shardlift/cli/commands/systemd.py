"""The `shardlift service` commands, which install Shardlift as a systemd service with a dedicated system user."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from importlib import resources
from pathlib import Path
from typing import Annotated

import typer

from shardlift.cli.connection.home_server import own_server
from shardlift.cli.connection.session import refuse_url
from shardlift.cli.display.output import AsJson, print_json, say
from shardlift.config.home import SYSTEM_HOME, SYSTEM_SETTINGS, write_file
from shardlift.errors import BusyError, ShardliftError, UsageError

app = typer.Typer(no_args_is_help=True)

_NAME = "shardlift"  # both the service name and the user name
_UNIT = Path("/etc/systemd/system/shardlift.service")
_SETTINGS = (
    "# Service settings, such as SHARDLIFT_PORT=8450. After a change, run: systemctl restart shardlift\n# The state "
    "directory is always /var/lib/shardlift. `shardlift docs settings` describes all other settings.\n"
)
_TIMEOUT_S = 300


@app.command()
def install(
    context: typer.Context,
    *,
    only_print: Annotated[bool, typer.Option("--print", help="Print the unit without installing it.")] = False,
    as_json: AsJson = False,
) -> None:
    """Install and start the service, or update it after updating Shardlift. Running tasks continue."""
    refuse_url(context)
    program = Path(sysconfig.get_path("scripts")) / "shardlift"
    template = resources.files("shardlift.cli").joinpath("templates", _UNIT.name).read_text("utf-8")
    unit = template.format(program=program, settings=SYSTEM_SETTINGS)
    if only_print:
        if as_json:
            print_json({"path": str(_UNIT), "unit": unit})
        else:
            sys.stdout.write(unit)
        return
    _require_systemd()
    _require_program(program)
    _require_home()
    _add_user()
    if not SYSTEM_SETTINGS.exists():
        write_file(SYSTEM_SETTINGS, _SETTINGS)
        shutil.chown(SYSTEM_SETTINGS, group=_NAME)
        SYSTEM_SETTINGS.chmod(0o640)  # may contain secrets
    write_file(_UNIT, unit)
    _UNIT.chmod(0o644)
    _run("systemctl", "daemon-reload")
    _run("systemctl", "enable", "--quiet", _NAME)
    _start()
    server = own_server(SYSTEM_HOME)
    url = server.name if server else None
    if as_json:
        print_json({"path": str(_UNIT), "program": str(program), "settings": str(SYSTEM_SETTINGS), "url": url})
    else:
        say(
            f"the service is running at {url}. `journalctl -u {_NAME}` shows its log, and its settings are in "
            f"{SYSTEM_SETTINGS}"
        )


@app.command()
def remove(context: typer.Context, as_json: AsJson = False) -> None:
    """Stop the service and remove its unit. Its data, settings and user are kept."""
    refuse_url(context)
    _require_systemd()
    if _UNIT.exists():
        _run("systemctl", "disable", "--quiet", "--now", _NAME)
        _UNIT.unlink()
        _run("systemctl", "daemon-reload")
    kept = {"home": str(SYSTEM_HOME), "settings": str(SYSTEM_SETTINGS), "user": _NAME}
    if as_json:
        print_json({"kept": kept})
    else:
        say(f"removed the service. To also delete its data:\nrm -r {SYSTEM_HOME} {SYSTEM_SETTINGS}; userdel {_NAME}")


def _require_systemd() -> None:
    if not Path("/run/systemd/system").is_dir():
        raise UsageError(
            "this machine does not run systemd",
            remedy="start `shardlift serve` with your service manager; `--print` shows the systemd unit as a model",
        )
    if os.geteuid() != 0:
        raise UsageError("only root can install or remove a service", remedy="repeat the command with sudo")


def _require_program(program: Path) -> None:
    """Raise UsageError unless every user can run this installation of Shardlift."""
    from shardlift.hosts.local.users import OTHERS  # noqa: PLC0415 - slow to import

    for path in (program, Path(sys.executable), Path(__file__)):
        blocked = OTHERS.blocked_at(path)
        if blocked is not None:
            raise UsageError(
                f"the service runs as the user {_NAME}, who cannot access {blocked}",
                field="program",
                value=str(path),
                remedy="install Shardlift where all users can run it; see `shardlift docs production`",
            )


def _require_home() -> None:
    """Raise an error unless the service can take over the state directory.

    systemd changes the directory's owner to the service user.
    """
    if (os.environ.get("SHARDLIFT_HOME") or str(SYSTEM_HOME)) != str(SYSTEM_HOME):
        raise UsageError(
            f"the service's state directory is always {SYSTEM_HOME}",
            field="SHARDLIFT_HOME",
            value=os.environ["SHARDLIFT_HOME"],
            remedy=f"unset SHARDLIFT_HOME; to use a different disk, mount it at {SYSTEM_HOME}",
        )
    if not SYSTEM_HOME.exists() or SYSTEM_HOME.stat().st_uid != 0:
        return
    if own_server(SYSTEM_HOME) is not None:
        raise BusyError(f"root is running `shardlift serve` on {SYSTEM_HOME}", remedy="stop it, then try again")
    if any(SYSTEM_HOME.glob("nodes/*/*")):
        raise UsageError(
            f"{SYSTEM_HOME} contains local clusters created by root, which the service cannot manage",
            field="SHARDLIFT_HOME",
            value=str(SYSTEM_HOME),
            remedy="delete them with `shardlift cluster delete`; or keep them in a different state directory: stop "
            f"their engines, then run `mv {SYSTEM_HOME} {SYSTEM_HOME}-root`",
        )


def _add_user() -> None:
    from shardlift.hosts.local.users import find_user  # noqa: PLC0415 - as above

    if find_user(_NAME) is None:
        place = ("--home-dir", str(SYSTEM_HOME), "--no-create-home", "--shell", "/usr/sbin/nologin")
        _run("useradd", "--system", "--user-group", *place, _NAME)


def _start() -> None:
    """Start or restart the service with the installed version. Raises ShardliftError with the log tail on failure."""
    try:
        _run("systemctl", "restart", _NAME)
    except ShardliftError:
        log = _run("journalctl", "--unit", _NAME, "--identifier", _NAME, "--lines", "3", "--output", "cat")
        raise ShardliftError(
            f"the service failed to start; its log ends with:\n{log}",
            remedy=f"fix the cause, which is often a setting in {SYSTEM_SETTINGS}, then repeat the command",
        ) from None


def _run(*command: str) -> str:
    """Run a system command and return its output. Raises ShardliftError if it fails."""
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"  # useradd is not on a typical PATH
    program = shutil.which(command[0], path=path)
    if program is None:
        raise ShardliftError(f"{command[0]} is not installed on this machine", remedy="install it, then try again")
    done = subprocess.run(  # noqa: S603  # fixed arguments
        [program, *command[1:]],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=_TIMEOUT_S,
    )
    if done.returncode != 0:
        raise ShardliftError(
            f"`{' '.join(command)}` failed: {done.stderr.strip() or f'exit code {done.returncode}'}",
            remedy="fix the cause, then repeat the command",
        )
    return done.stdout.strip()
