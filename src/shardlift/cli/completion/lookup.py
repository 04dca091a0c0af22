"""Responds to Typer's completion scripts for bash, zsh and fish from `index.json`, which `make docs` generates.

A line that needs the real parser, such as one with quotes or --url, is left to Typer.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

lazy from shardlift.cli.completion.values import complete_value

INDEX_FILE = Path(__file__).with_name("index.json")
_NEEDS_PARSER = re.compile(r"""["'\\=]""")
_ZSH_ESCAPES = str.maketrans({'"': '""', "'": "''", "$": r"\$", "`": r"\`", ":": r"\\:"})


def print_completions() -> int | None:
    """Print the completions that the shell has requested, and return the exit code. None if Typer must do it."""
    shell = os.environ["_SHARDLIFT_COMPLETE"].removeprefix("complete_")
    line = os.environ.get("COMP_WORDS" if shell == "bash" else "_TYPER_COMPLETE_ARGS", "")
    if shell not in {"bash", "zsh", "fish"} or _NEEDS_PARSER.search(line):
        return None
    words = line.split()[1:]
    if shell == "bash":
        words = [*words, ""][: int(os.environ.get("COMP_CWORD", "1"))]
    elif line.endswith(" "):
        words.append("")
    matches = _find_completions(words[:-1], words[-1]) if words else None
    if matches is None:
        return None
    if shell == "fish" and os.environ.get("_TYPER_COMPLETE_FISH_ACTION") == "is-args":
        return 0 if matches else 1
    sys.stdout.write(f"{_format_completions(shell, matches)}\n")
    return 0


def _find_completions(words: list[str], prefix: str) -> dict[str, str] | None:
    """Return the words that can follow `words` and start with `prefix`, with their descriptions."""
    index = json.loads(INDEX_FILE.read_text("utf-8"))
    command = "shardlift"
    arguments: list[str] = []
    pending_option = None  # the option whose value comes next
    used_options = set()
    for word in words[1:] if words[:1] == ["help"] else words:
        entry = index[command]
        if pending_option is not None:
            pending_option = None
        elif word in entry["commands"]:
            command = f"{command} {word}"
        elif entry["commands"] or (word.startswith("-") and word not in entry["options"]):
            return None
        elif option := entry["options"].get(word):
            pending_option = option if "values" in option else None
            used_options |= set() if option.get("repeats") else {word, *option.get("aliases", ())}
        else:
            arguments.append(word)

    entry = index[command]
    if prefix.startswith("-"):
        candidates = {name: option["help"] for name, option in entry["options"].items() if name not in used_options}
    elif parameter := pending_option or _find_argument(entry["arguments"], len(arguments)):
        candidates = dict.fromkeys(_list_values(parameter["values"], arguments, prefix), "")
    else:
        candidates = entry["commands"]
    return {word: description for word, description in candidates.items() if word.startswith(prefix)}


def _find_argument(arguments: list[dict[str, Any]], position: int) -> dict[str, Any] | None:
    return next((argument for at, argument in enumerate(arguments) if at == position or argument.get("repeats")), None)


def _list_values(values: list[str] | str, arguments: list[str], prefix: str) -> list[str]:
    """Return a parameter's values. The index has either the values themselves, or their kind."""
    if isinstance(values, list):
        return values
    return complete_value(values, arguments[0] if arguments else "", prefix)


def _format_completions(shell: str, matches: dict[str, str]) -> str:
    if shell == "bash":
        return "\n".join(matches)
    rows = [(word, description) if description else (word,) for word, description in matches.items()]
    if shell == "fish":
        return "\n".join("\t".join(row) for row in rows)
    items = "\n".join(":".join(f'"{cell.translate(_ZSH_ESCAPES)}"' for cell in row) for row in rows)
    return f"_arguments '*: :(({items}))'" if items else "_files"
