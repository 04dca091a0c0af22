"""Generate the index of commands and options that Tab completion reads. `make docs` runs this."""

import inspect
import json
from collections.abc import Iterator
from typing import Any

import typer
from typer.main import get_command
from typer.utils import get_params_from_function

from shardlift.cli.completion.lookup import INDEX_FILE
from shardlift.cli.main import app


def format_index() -> str:
    """Return the index as JSON, with one line for each command."""
    entries = _describe_commands("shardlift", get_command(app), None)
    return "{\n" + ",\n".join(f"{json.dumps(path)}: {json.dumps(entry)}" for path, entry in entries) + "\n}\n"


def _describe_commands(name: str, command: Any, parent: typer.Context | None) -> Iterator[tuple[str, dict[str, Any]]]:
    context = typer.Context(command, parent, name, resilient_parsing=True, **command.context_settings)
    subcommands = {item.value: item.help for item in command.shell_complete(context, "")}
    options: dict[str, dict[str, Any]] = {}
    arguments = []
    for parameter in command.get_params(context):
        spellings = [*parameter.opts, *parameter.secondary_opts]
        entry: dict[str, Any] = {"repeats": True} if parameter.multiple or parameter.nargs == -1 else {}
        if not getattr(parameter, "is_flag", False):
            entry["values"] = _describe_values(context, parameter)
        if not spellings[0].startswith("-"):
            arguments.append(entry)
        elif not parameter.hidden:
            entry |= {"aliases": sorted(spellings)} if len(spellings) > 1 else {}
            options |= dict.fromkeys(sorted(spellings), entry | {"help": parameter.help or ""})
    yield context.command_path, {"commands": subcommands, "options": options, "arguments": arguments}
    for subcommand in subcommands:
        yield from _describe_commands(subcommand, command.resolve_command(context, [subcommand])[1], context)


def _describe_values(context: typer.Context, parameter: Any) -> list[str] | str:
    """Return a parameter's choices, or the kind of its values if they depend on the state directory."""
    assert context.command.callback is not None, "a command with parameters has a function"
    declaration = get_params_from_function(inspect.unwrap(context.command.callback))[parameter.name].default
    if callback := getattr(declaration, "autocompletion", None):
        return str(callback.__name__.removeprefix("complete_"))
    return [item.value for item in parameter.shell_complete(context, "") if item.value]


if __name__ == "__main__":
    INDEX_FILE.write_text(format_index(), "utf-8")
