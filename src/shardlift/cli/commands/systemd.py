"""The `shardlift service` commands, which install Shardlift as a systemd service with a dedicated system user."""

import os
import shutil
import subprocess
import sys
import sysconfig
from importlib import resources
from pathlib import Path
from typing import Annotated

import typer

from shardlift.cli.connection.local_server import find_local_server
from shardlift.cli.connection.session import reject_url_option
from shardlift.cli.display.output import AsJson, print_json, print_notice
from shardlift.config.state_dir import SYSTEM_SETTINGS, SYSTEM_STATE_DIR, write_private_file
from shardlift.errors import BusyError, ShardliftError, UsageError
from shardlift.messages.remedy import advise
lazy from shardlift.hosts.local.users import UNPRIVILEGED_USER, find_user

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
    reject_url_option(context)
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
    _require_accessible_program(program)
    _require_usable_state_dir()
    _create_service_user()
    if not SYSTEM_SETTINGS.exists():
        write_private_file(SYSTEM_SETTINGS, _SETTINGS)
        shutil.chown(SYSTEM_SETTINGS, group=_NAME)
        SYSTEM_SETTINGS.chmod(0o640)  # may contain secrets
    write_private_file(_UNIT, unit)
    _UNIT.chmod(0o644)
    _run_system_command("systemctl", "daemon-reload")
    _run_system_command("systemctl", "enable", "--quiet", _NAME)
    _restart_service()
    server = find_local_server(SYSTEM_STATE_DIR)
    url = server.name if server else None
    if as_json:
        print_json({"path": str(_UNIT), "program": str(program), "settings": str(SYSTEM_SETTINGS), "url": url})
    else:
        print_notice(
            f"the service is running at {url}. `journalctl -u {_NAME}` shows its log, and its settings are in "
            f"{SYSTEM_SETTINGS}"
        )


@app.command()
def remove(context: typer.Context, as_json: AsJson = False) -> None:
    """Stop the service and remove its unit. Its data, settings and user are kept."""
    reject_url_option(context)
    _require_systemd()
    if _UNIT.exists():
        _run_system_command("systemctl", "disable", "--quiet", "--now", _NAME)
        _UNIT.unlink()
        _run_system_command("systemctl", "daemon-reload")
    kept = {"home": str(SYSTEM_STATE_DIR), "settings": str(SYSTEM_SETTINGS), "user": _NAME}
    if as_json:
        print_json({"kept": kept})
    else:
        print_notice(
            f"removed the service. To also delete its data:\nrm -r {SYSTEM_STATE_DIR} {SYSTEM_SETTINGS}; "
            f"userdel {_NAME}"
        )


def _require_systemd() -> None:
    if not Path("/run/systemd/system").is_dir():
        raise UsageError(
            "this machine does not run systemd",
            remedy=advise(
                "start `shardlift serve` with your service manager; `--print` shows the systemd unit as a model"
            ),
        )
    if os.geteuid() != 0:
        raise UsageError("only root can install or remove a service", remedy="repeat the command with sudo")


def _require_accessible_program(program: Path) -> None:
    """Raise UsageError unless every user can run this installation of Shardlift."""
    for path in (program, Path(sys.executable), Path(__file__)):
        blocked = UNPRIVILEGED_USER.find_inaccessible_path(path)
        if blocked is not None:
            raise UsageError(
                f"the service runs as the user {_NAME}, who cannot access {blocked}",
                field="program",
                value=str(path),
                remedy="install Shardlift where all users can run it; see `shardlift docs production`",
            )


def _require_usable_state_dir() -> None:
    """Raise an error unless the service can take over the state directory.

    systemd changes the directory's owner to the service user.
    """
    if (os.environ.get("SHARDLIFT_HOME") or str(SYSTEM_STATE_DIR)) != str(SYSTEM_STATE_DIR):
        raise UsageError(
            f"the service's state directory is always {SYSTEM_STATE_DIR}",
            field="SHARDLIFT_HOME",
            value=os.environ["SHARDLIFT_HOME"],
            remedy=f"unset SHARDLIFT_HOME; to use a different disk, mount it at {SYSTEM_STATE_DIR}",
        )
    if not SYSTEM_STATE_DIR.exists() or SYSTEM_STATE_DIR.stat().st_uid != 0:
        return
    if find_local_server(SYSTEM_STATE_DIR) is not None:
        raise BusyError(f"root is running `shardlift serve` on {SYSTEM_STATE_DIR}", remedy="stop it, then try again")
    if any(SYSTEM_STATE_DIR.glob("nodes/*/*")):
        raise UsageError(
            f"{SYSTEM_STATE_DIR} contains local clusters created by root, which the service cannot manage",
            field="SHARDLIFT_HOME",
            value=str(SYSTEM_STATE_DIR),
            remedy=advise(
                "delete them with `shardlift cluster delete`; or keep them in a different state directory: stop "
                "their engines, then run `mv {} {}-root`",
                SYSTEM_STATE_DIR,
                SYSTEM_STATE_DIR,
            ),
        )


def _create_service_user() -> None:
    if find_user(_NAME) is None:
        account_options = ("--home-dir", str(SYSTEM_STATE_DIR), "--no-create-home", "--shell", "/usr/sbin/nologin")
        _run_system_command("useradd", "--system", "--user-group", *account_options, _NAME)


def _restart_service() -> None:
    """Start or restart the service with the installed version. Raises ShardliftError with the log tail on failure."""
    try:
        _run_system_command("systemctl", "restart", _NAME)
    except ShardliftError:
        log = _run_system_command(
            "journalctl", "--unit", _NAME, "--identifier", _NAME, "--lines", "3", "--output", "cat"
        )
        raise ShardliftError(
            f"the service failed to start; its log ends with:\n{log}",
            remedy=f"fix the cause, which is often a setting in {SYSTEM_SETTINGS}, then repeat the command",
        ) from None


def _run_system_command(*command: str) -> str:
    """Run a system command and return its output. Raises ShardliftError if it fails."""
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"  # useradd is not on a typical PATH
    program = shutil.which(command[0], path=path)
    if program is None:
        raise ShardliftError(f"{command[0]} is not installed on this machine", remedy="install it, then try again")
    result = subprocess.run(  # noqa: S603  # fixed arguments
        [program, *command[1:]],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=_TIMEOUT_S,
    )
    if result.returncode != 0:
        raise ShardliftError(
            f"`{' '.join(command)}` failed: {result.stderr.strip() or f'exit code {result.returncode}'}",
            remedy="fix the cause, then repeat the command",
        )
    return result.stdout.strip()
