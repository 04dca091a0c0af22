"""Rendering of `--help` pages: a description, examples, and grouped commands or options."""

from __future__ import annotations

import inspect
import shutil
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum
from functools import cache
from pathlib import Path
from typing import Any

from rich.text import Text

from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import stdout

_FEW_OPTIONS = 7  # up to this many options are not grouped
_LABEL_MAX = 26  # columns; a longer label puts its description on the next line
_WIDTH_MAX = 100


@cache
def words() -> dict[str, Any]:
    return tomllib.loads(Path(__file__).with_name("words.toml").read_text("utf-8"))


def examples(name: str) -> list[str]:
    """Return the full example command lines for a command such as `task show`."""
    return [f"shardlift {name} {rest}".rstrip() for rest in words()["examples"].get(name, ())]


def print_root_help(root: Any, summaries: Mapping[str, str]) -> None:
    """Print the top-level help, with the first steps and all commands."""
    purpose, *more = _paragraphs(root)
    sheet = _sheet().text(purpose, style="bold").blank()
    sheet.table(["", ""], [(one, Text(why, "dim")) for one, why in words()["first_steps"]], indent=2)
    width = max(map(len, summaries))
    for title, names in words()["command_groups"].items():
        _entries(sheet, title, [(name, summaries[name]) for name in names.split()], width)
    _entries(sheet, "Options", [(_label("", one), _explained(one)) for one in root.params])
    for paragraph in more:
        sheet.blank().text(paragraph)
    sheet.print()


def print_help(name: str, command: Any) -> None:
    """Print the help of a command such as `task show`, or of a group such as `task`."""
    sheet = _sheet()
    for at, paragraph in enumerate(_paragraphs(command)):
        sheet.text(paragraph, style="" if at else "bold").blank()
    sheet.text(usage(name, command), lead="Usage: ")
    if below := getattr(command, "commands", None):
        _entries(sheet, "Commands", [(word, _paragraphs(one)[0]) for word, one in below.items() if not one.hidden])
        sheet.blank().text(f"Run `shardlift {name} COMMAND --help` for options and examples.").print()
        return
    sheet.blank().text("Examples", style="bold")
    for example in examples(name):
        sheet.command(example)
    groups = {title: [(_label(name, one), _explained(one)) for one in its] for title, its in _grouped(command.params)}
    width = max(len(label) for entries in groups.values() for label, _ in entries if len(label) <= _LABEL_MAX)
    for title, entries in groups.items():
        _entries(sheet, title, entries, width)
    sheet.print()


def usage(name: str, command: Any) -> str:
    """Return a command's usage line, with its arguments and required options."""
    if hasattr(command, "commands"):
        return f"shardlift {name} COMMAND"
    needed = (one for one in command.params if one.required or not _is_option(one))
    labels = (_label(name, one) if one.required else f"[{_label(name, one)}]" for one in needed)
    return " ".join(("shardlift", name, *labels))


def _sheet() -> Sheet:
    """Return an output buffer that wraps at the terminal width even in a pipe, which may lead to a pager."""
    sheet = Sheet(stdout())
    sheet.width = min(sheet.width, shutil.get_terminal_size().columns, _WIDTH_MAX)
    return sheet


def _paragraphs(command: Any) -> list[str]:
    return [" ".join(one.split()) for one in inspect.cleandoc(command.help or "").split("\n\n")]


def _entries(sheet: Sheet, title: str, entries: Sequence[tuple[str, str]], width: int = 0) -> None:
    width = width or max(len(label) for label, _ in entries)
    sheet.blank().text(title, style="bold")
    for label, explained in entries:
        if len(label) > width:
            sheet.text(label, indent=2, style="cyan").text(explained, indent=width + 4)
        else:
            sheet.text(explained, indent=2, lead=Text(f"{label:<{width}}  ", "cyan"))


def _grouped(parameters: Sequence[Any]) -> Iterator[tuple[str, list[Any]]]:
    options = [one for one in parameters if _is_option(one) and not one.hidden]
    named = words()["option_groups"] if len(options) > _FEW_OPTIONS else {}
    title_of = {option: title for title, names in named.items() for option in names.split()}
    groups: dict[str, list[Any]] = {"Arguments": [one for one in parameters if not _is_option(one)], "Options": []}
    groups |= {title: [] for title in named}
    for one in options:
        groups[title_of.get(one.opts[0], "Options")].append(one)
    return ((title, its) for title, its in groups.items() if its)


def _is_option(parameter: Any) -> bool:
    return str(parameter.opts[0]).startswith("-")


def _label(name: str, parameter: Any) -> str:
    """Return a parameter's label, such as `CLUSTER`, `--watch`, `--canary, --no-canary` or `--to VERSION`."""
    first = str(parameter.opts[0])
    if not _is_option(parameter):
        return str(parameter.metavar or first.upper()).replace("[", "").replace("]", "")
    spellings = ", ".join((*parameter.opts, *parameter.secondary_opts))
    if parameter.is_flag:
        return spellings
    kind, values = parameter.bare_type(), words()["values"]
    by_kind = "FILE" if kind == "Path" or first.endswith("-file") else "N" if kind in {"int", "float"} else ""
    own = parameter.metavar or by_kind or first.lstrip("-").upper()
    value = "KIND" if first in values and _choices(parameter) else values.get(f"{name} {first}", values.get(first, own))
    return f"{spellings} {value}"


def _choices(parameter: Any) -> list[str]:
    return [_plain(one) for one in parameter.type_descriptor.choices or ()]


def _explained(parameter: Any) -> str:
    """Return a parameter's help text, including its choices and default."""
    sentences = [parameter.help or ""]
    if choices := _choices(parameter):
        sentences.append(f"One of: {', '.join(choices)}.")
    default = parameter.default
    if parameter.show_default and isinstance(default, str | int | float) and not isinstance(default, bool):
        sentences.append(f"Default: {_plain(default)}." if default != "" else "")
    return " ".join(filter(None, sentences))


def _plain(value: object) -> str:
    return str(value.value) if isinstance(value, Enum) else f"{value:g}" if isinstance(value, float) else str(value)
