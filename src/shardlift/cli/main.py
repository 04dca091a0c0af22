"""The root command, and the conversion of errors to messages and exit codes.

Exit codes: 0 success, 1 failed, 2 invalid usage, 3 refused, 4 not found, 5 busy, 6 timeout, 130 Ctrl-C, 143 SIGTERM.
"""

import gc
import os
import shlex
import sys
import tempfile
import traceback
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache, partial
from importlib import import_module
from itertools import takewhile
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup
from typer.main import get_command, get_group

from shardlift.cli.connection.deadline import TIMED_OUT
from shardlift.cli.connection.session import Session, make_preparation_timeout_error
from shardlift.cli.display.output import INTERRUPTED, print_error, print_notice, print_unexpected_error
from shardlift.cli.display.termination import InterruptedCommandError, exit_after_sigterm, install_sigterm_handler
from shardlift.cli.help.pages import print_help, print_root_help
from shardlift.cli.help.suggestions import suggest_command
from shardlift.errors import BusyError, ShardliftError, UsageError
from shardlift.messages.remedy import advise
lazy from shardlift import __version__
lazy from shardlift.cli.display.status import explain_busy_cluster
lazy from shardlift.config.state_dir import PRIVATE_FILE_MODE, impersonate_owner, translate_os_error
lazy from shardlift.model.values import match_keyword

_INITIAL_GC_THRESHOLD, _GC_THRESHOLD = 500_000, 50_000  # allocations between garbage collections

# Maps each command to its location in the commands package and its summary in `shardlift --help`.
COMMANDS = {
    "status": ("status.status", "Show cluster status."),
    "check": ("upgrades.check", "Check whether a cluster can be upgraded, and show the plan."),
    "compare": ("comparisons.compare", "Compare query results with a new version, on a copy of the data."),
    "upgrade": ("upgrades.upgrade", "Run all checks, then upgrade all nodes of a cluster."),
    "task": ("tasks.app", "Follow, approve, reject, pause, retry, abort or roll back a task."),
    "route": ("upgrade_paths.app", "Manage upgrade paths of several hops."),
    "diagnose": ("diagnosis.diagnose", "Find out why a node does not start, and how to recover it."),
    "reindex": ("reindexing.reindex", "Rebuild indices that a newer version cannot open."),
    "migrate": ("moves.migrate", "Move nodes to a different zone, or spread them across zones."),
    "replace": ("moves.replace", "Replace a node with a new one of the same name."),
    "restart": ("moves.restart", "Restart nodes one at a time."),
    "cluster": ("clusters.app", "Adopt, create, list and forget clusters."),
    "host": ("hosts.app", "Manage spare hosts and the host agent."),
    "snapshot": ("snapshots.app", "Create, restore and delete snapshots."),
    "image": ("images.app", "Manage engine images, the releases that nodes can run."),
    "serve": ("serve.serve", "Serve the API and the web UI, and run tasks."),
    "worker": ("serve.worker", "Run tasks alongside the servers that share a database."),
    "service": ("systemd.app", "Install or remove Shardlift's systemd service."),
    "backup": ("backups.backup", "Back up the state directory to one file."),
    "restore": ("backups.restore", "Restore a backup into an empty state directory."),
    "home": ("backups.home", "Move Shardlift's data between SQLite and PostgreSQL."),
    "open": ("web_ui.open_page", "Open the web UI in your browser."),
    "credentials": ("projects.credentials", "Show the server URL and the default keys."),
    "project": ("projects.app", "Manage projects, which separate clusters and keys."),
    "key": ("keys.app", "Manage access keys."),
    "masterkey": ("keys.master", "Manage the key that encrypts secrets in the database."),
    "agency": ("agencies.app", "Manage agencies, which restrict CSS requests."),
    "audit": ("audit.app", "List and verify the audit log."),
    "docs": ("docs.docs", "Show the manual."),
    "demo": ("demo.demo", "Upgrade real nodes under load, and verify that nothing is lost."),
    "emulate": ("emulate.emulate", "Serve the CSS API with a simulated cluster, to test automation."),
    "fault": ("faults.app", "Inject faults into simulated clusters."),
}
# Subcommands that users expect at the top level.
_GROUPS = dict.fromkeys(("rollback", "finalize", "approve", "reject", "abort", "retry", "pause", "resume"), "task")
_GROUPS["adopt"] = "cluster"


class _LazyCommandGroup(TyperGroup):
    """A command group that imports each command's module on demand.

    This speeds up the CLI, because imports account for most of a command's run time.
    """

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if (group := _GROUPS.get(_normalize_token(args[0]))) and not ctx.resilient_parsing:
            line = shlex.join(["shardlift", group, *args])
            raise UsageError(f"`{args[0]}` is a subcommand of `{group}`", remedy=advise("run `{}`", line))
        name, _, rest = super().resolve_command(ctx, args)  # fails for an unknown name, except during completion
        return name, name and load_command(name), rest

    def format_help(self, ctx: Any, formatter: Any) -> None:
        del ctx, formatter
        print_root_help(self, {name: summary for name, (_, summary) in COMMANDS.items()})


@cache
def load_command(name: str) -> Any:
    """Import a command listed in `COMMANDS`, and return it with its options and subcommands."""
    location, summary = COMMANDS[name]
    module, attribute = location.split(".")
    target = getattr(import_module(f"shardlift.cli.commands.{module}"), attribute)
    parent = typer.Typer(pretty_exceptions_enable=False, add_completion=False)
    if isinstance(target, typer.Typer):
        parent.add_typer(target, name=name, help=summary)
    else:
        parent.command(name)(target)
    return _install_custom_help(name, get_group(parent).commands[name])


def _install_custom_help(name: str, command: Any) -> Any:
    """Replace Typer's help output, which shows Python types and has no examples or option groups."""
    command.format_help = lambda _context, _formatter: print_help(name, command)
    for param in command.params:
        if choices := param.type_descriptor.choices:
            param.process_value = partial(_process_choice, param.process_value, [str(choice) for choice in choices])
    for subcommand_name, subcommand in getattr(command, "commands", {}).items():
        _install_custom_help(f"{name} {subcommand_name}", subcommand)
    return command


def _process_choice(process: Callable[..., object], choices: Sequence[str], context: object, value: object) -> object:
    choice = match_keyword(value, choices) if isinstance(value, str) else None
    return process(context, choice if choice in choices else value)


def _normalize_token(word: str) -> str:
    """Normalize a token's case and underscores.

    Duplicates `model.values.normalize_keyword`, so that `--help` does not have to import that module.
    """
    return word.lower().replace("_", "-")


app = typer.Typer(
    name="shardlift", cls=_LazyCommandGroup, no_args_is_help=True, pretty_exceptions_enable=False,
    context_settings={"token_normalize_func": _normalize_token, "help_option_names": ["--help", "-h"]},
)  # fmt: skip
for _name, (_, _summary) in COMMANDS.items():
    app.command(_name, help=_summary)(lambda: None)  # enough for `shardlift --help`


def _print_version(requested: bool) -> None:
    if requested:
        typer.echo(f"shardlift {__version__}")
        raise typer.Exit


@app.callback()
def root(
    context: typer.Context,
    url: Annotated[
        str | None, typer.Option("--url", envvar="SHARDLIFT_URL", help="URL of a remote Shardlift server.")
    ] = None,
    _: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version.")
    ] = False,
) -> None:
    """Upgrade Elasticsearch and OpenSearch clusters node by node.

    Run `shardlift COMMAND --help` for options and examples, and `shardlift docs` for the manual. SHARDLIFT_HOME sets
    the state directory.

    Exit codes: 0 success, 1 failed, 2 invalid usage, 3 refused, 4 not found, 5 busy, 6 timeout.
    """
    context.obj.url = url or None


@cache
def _get_root_command() -> Any:
    return get_command(app)


def run(arguments: Sequence[str], session: Session | None = None) -> int:
    """Run one command and return its exit code. Never raises."""
    session = session or Session()
    try:
        code = _invoke_command(arguments, session)
        if code == INTERRUPTED and session.deadline.has_expired:  # before there was a task to follow
            print_error(make_preparation_timeout_error(session), as_json="--json" in arguments)
            return TIMED_OUT
        if code == INTERRUPTED and {"--watch", "--json"} <= {*arguments} and not session.has_reported_interruption:
            print_error(InterruptedCommandError("the command was interrupted"), as_json=True)
        return code
    finally:
        session.close()


def _expand_aliases(arguments: Sequence[str]) -> list[str]:
    """Translate `help [COMMAND]` to `[COMMAND] --help`, and `version` to `--version`."""
    words = [_normalize_token(argument) for argument in arguments]
    if words and words[0].partition("=")[0] == "--url":
        words = words[1:] if "=" in words[0] else words[2:]
    match words:
        case ["help", *rest]:
            # Drop all options. One that lacks its value would consume --help, and the command would run.
            topic = list(takewhile(lambda word: not word.startswith("-") and word not in {"help", "version"}, rest))
            group = [_GROUPS[topic[0]]] if topic and topic[0] in _GROUPS else []
            return [*group, *topic, "--help"]
        case ["version", *rest]:
            return ["--version", *rest]
    return list(arguments)


def _invoke_command(arguments: Sequence[str], session: Session) -> int:
    as_json = "--json" in arguments
    try:
        code = _get_root_command()(
            args=_expand_aliases(arguments), prog_name="shardlift", standalone_mode=False, obj=session
        )
    except ShardliftError as error:
        if isinstance(error, BusyError) and error.field == "cluster" and session.is_in_process:
            explain_busy_cluster(session, error)
        print_error(error, as_json=as_json)
        return error.exit_code
    except typer.TyperException as error:
        if text := error.format_message().replace("\n\t", " "):  # empty if Typer has shown the help
            print_error(UsageError(text, remedy=suggest_command(arguments)), as_json=as_json)
        return error.exit_code
    except KeyboardInterrupt, typer.Abort:
        print_notice("interrupted")
        return INTERRUPTED
    except BrokenPipeError:
        sys.stdout = None  # the reader has closed the pipe
        return 0
    except Exception as error:  # noqa: BLE001 - users must never see a traceback
        refused = translate_os_error(error)
        if refused is None:
            print_unexpected_error(error, _save_traceback(error, session), as_json=as_json)
        else:
            print_error(refused, as_json=as_json)
        return 1
    return code if isinstance(code, int) else 0


def main() -> None:
    """Run the command in `sys.argv`, and exit."""
    os.umask(0o077)  # files that others may read get their mode explicitly
    if not sys.warnoptions:
        warnings.simplefilter("ignore")  # library warnings are for developers; `python -W default` shows them
    # Imports allocate many objects but no garbage. Delay the first collection, so that short commands need none.
    gc.set_threshold(_INITIAL_GC_THRESHOLD)
    gc.callbacks.append(lambda _phase, _info: gc.set_threshold(_GC_THRESHOLD))
    session = Session()
    install_sigterm_handler(session)
    code = run(sys.argv[1:], session)
    gc.freeze()  # avoids several full collections during interpreter shutdown
    if session.is_terminated:
        exit_after_sigterm(session)
    sys.exit(code)


def _save_traceback(error: BaseException, session: Session) -> Path:
    """Save the traceback to a file, and return the file's path.

    The traceback is appended to shardlift.log in the state directory, with a temporary file as the fallback. To prevent
    symlink attacks, the log is opened with O_NOFOLLOW and the temporary file has an unpredictable name.
    """
    text = f"{datetime.now(UTC).isoformat(timespec='seconds')}\n{''.join(traceback.format_exception(error))}\n"
    try:
        log = session.state_dir / "shardlift.log"
        with impersonate_owner(log.parent):
            sink = os.open(
                log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK, PRIVATE_FILE_MODE
            )
    except OSError, ShardliftError:
        try:
            sink, name = tempfile.mkstemp(prefix="shardlift-", suffix=".log")
        except OSError:
            return Path("no file: neither SHARDLIFT_HOME nor the temporary directory is writable")
        log = Path(name)
    with suppress(OSError), os.fdopen(sink, "w", encoding="utf-8") as file:
        file.write(text)
    return log
