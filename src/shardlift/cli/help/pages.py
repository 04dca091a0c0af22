"""Rendering of `--help` pages: a description, examples, and grouped commands or options."""

import inspect
import shutil
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from functools import cache
from pathlib import Path
from typing import Any

from rich.text import Text

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console

_FEW_OPTIONS = 7  # up to this many options are not grouped
_LABEL_MAX = 26  # columns; a longer label puts its description on the next line
_WIDTH_MAX = 100


@cache
def load_help_texts() -> dict[str, Any]:
    return tomllib.loads(Path(__file__).with_name("help_text.toml").read_text("utf-8"))


def list_command_examples(name: str) -> list[str]:
    """Return the full example command lines for a command such as `task show`."""
    return [f"shardlift {name} {rest}".rstrip() for rest in load_help_texts()["examples"].get(name, ())]


def print_root_help(root: Any, summaries: Mapping[str, str]) -> None:
    """Print the top-level help, with the first steps and all commands."""
    purpose, *paragraphs = _split_help_paragraphs(root)
    output = _make_help_buffer().text(purpose, style="bold").add_blank_line()
    output.add_table(
        ["", ""],
        [(example, Text(purpose_text, "dim")) for example, purpose_text in load_help_texts()["first_steps"]],
        indent=2,
    )
    width = max(map(len, summaries))
    for title, names in load_help_texts()["command_groups"].items():
        _add_section(output, title, [(name, summaries[name]) for name in names.split()], width)
    _add_section(
        output,
        "Options",
        [(_format_parameter_label("", param), _format_parameter_help("", param)) for param in root.params],
    )
    for paragraph in paragraphs:
        output.add_blank_line().text(paragraph)
    output.print()


def print_help(name: str, command: Any) -> None:
    """Print the help of a command such as `task show`, or of a group such as `task`."""
    output = _make_help_buffer()
    for at, paragraph in enumerate(_split_help_paragraphs(command)):
        output.text(paragraph, style="" if at else "bold").add_blank_line()
    output.text(format_usage(name, command), lead="Usage: ")
    if subcommands := getattr(command, "commands", None):
        _add_section(
            output,
            "Commands",
            [
                (subcommand_name, _split_help_paragraphs(subcommand)[0])
                for subcommand_name, subcommand in subcommands.items()
                if not subcommand.hidden
            ],
        )
        output.add_blank_line().text(f"Run `shardlift {name} COMMAND --help` for options and examples.").print()
        return
    output.add_blank_line().text("Examples", style="bold")
    for example in list_command_examples(name):
        output.command(example)
    groups = describe_parameters(name, command)
    width = max(len(label) for entries in groups.values() for label, _ in entries if len(label) <= _LABEL_MAX)
    for title, entries in groups.items():
        _add_section(output, title, entries, width)
    output.print()


def describe_parameters(name: str, command: Any) -> dict[str, list[tuple[str, str]]]:
    """Return the label and the help text of each visible argument and option, by group title."""
    return {
        title: [(_format_parameter_label(name, param), _format_parameter_help(name, param)) for param in params]
        for title, params in _group_parameters(command.params)
    }


def format_usage(name: str, command: Any) -> str:
    """Return a command's usage line, with its arguments and required options."""
    if hasattr(command, "commands"):
        return f"shardlift {name} COMMAND"
    needed = (param for param in command.params if _is_required(name, param) or not _is_option(param))
    labels = (
        _format_parameter_label(name, param)
        if _is_required(name, param)
        else f"[{_format_parameter_label(name, param)}]"
        for param in needed
    )
    return " ".join(("shardlift", name, *labels))


def _make_help_buffer() -> OutputBuffer:
    """Return an output buffer for help text.

    It wraps at the terminal width even if stdout is a pipe, because help is often piped to a pager.
    """
    output = OutputBuffer(make_stdout_console())
    output.width = min(output.width, shutil.get_terminal_size().columns, _WIDTH_MAX)
    return output


def _split_help_paragraphs(command: Any) -> list[str]:
    return [" ".join(paragraph.split()) for paragraph in inspect.cleandoc(command.help or "").split("\n\n")]


def _add_section(output: OutputBuffer, title: str, entries: Sequence[tuple[str, str]], width: int = 0) -> None:
    width = width or max(len(label) for label, _ in entries)
    output.add_blank_line().text(title, style="bold")
    for label, description in entries:
        if len(label) > width:
            output.text(label, indent=2, style="cyan").text(description, indent=width + 4)
        else:
            output.text(description, indent=2, lead=Text(f"{label:<{width}}  ", "cyan"))


def _group_parameters(parameters: Sequence[Any]) -> Iterator[tuple[str, list[Any]]]:
    options = [param for param in parameters if _is_option(param) and not param.hidden]
    named = load_help_texts()["option_groups"] if len(options) > _FEW_OPTIONS else {}
    title_of = {option: title for title, names in named.items() for option in names.split()}
    groups: dict[str, list[Any]] = {
        "Arguments": [param for param in parameters if not _is_option(param)],
        "Options": [],
    }
    groups |= {title: [] for title in named}
    for option in options:
        groups[title_of.get(option.opts[0], "Options")].append(option)
    return ((title, params) for title, params in groups.items() if params)


def _is_required(name: str, parameter: Any) -> bool:
    return bool(parameter.required) or parameter.opts[0] in load_help_texts()["required_options"].get(name, ())


def _is_option(parameter: Any) -> bool:
    return str(parameter.opts[0]).startswith("-")


def _format_parameter_label(name: str, parameter: Any) -> str:
    """Return a parameter's label, such as `CLUSTER`, `--watch`, `--canary, --no-canary` or `--to VERSION`."""
    first = str(parameter.opts[0])
    if not _is_option(parameter):
        return str(parameter.metavar or first.upper()).replace("[", "").replace("]", "")
    spellings = ", ".join((*parameter.opts, *parameter.secondary_opts))
    if parameter.is_flag:
        return spellings
    kind = parameter.bare_type()
    values = load_help_texts()["values"]
    by_kind = "FILE" if kind == "Path" or first.endswith("-file") else "N" if kind in {"int", "float"} else ""
    default_metavar = parameter.metavar or by_kind or first.lstrip("-").upper()
    value = values.get(f"{name} {first}", values.get(first, default_metavar))
    return f"{spellings} {value}"


def _list_choices(parameter: Any) -> list[str]:
    return [_format_value(choice) for choice in parameter.type_descriptor.choices or ()]


def _format_parameter_help(name: str, parameter: Any) -> str:
    """Return a parameter's help text, including its choices and default."""
    sentences = [parameter.help or ""]
    if _is_option(parameter) and _is_required(name, parameter):
        sentences.append("Required.")
    if choices := _list_choices(parameter):
        sentences.append(f"One of: {', '.join(choices)}.")
    default = parameter.default
    if parameter.show_default and isinstance(default, str | int | float) and not isinstance(default, bool):
        sentences.append(f"Default: {_format_value(default)}." if default != "" else "")
    return " ".join(filter(None, sentences))


def _format_value(value: object) -> str:
    return str(value.value) if isinstance(value, Enum) else f"{value:g}" if isinstance(value, float) else str(value)
