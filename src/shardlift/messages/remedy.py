"""Remedies that carry their commands and requests as data, so that views need not parse them out of the text."""

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Self


class Remedy(str):
    """A remedy text that also lists the commands it contains, in `commands`.

    `advise`, `join_remedies` and `+` preserve the list. An f-string produces a plain string without it.
    """

    __slots__ = ("commands",)
    commands: tuple[str, ...]

    def __new__(cls, text: str, commands: Iterable[str] = ()) -> Self:
        remedy = super().__new__(cls, text)
        remedy.commands = tuple(dict.fromkeys(commands))
        return remedy

    def __add__(self, other: str) -> Remedy:
        return join_remedies("", (self, other))

    def __radd__(self, other: str) -> Remedy:
        return join_remedies("", (other, self))


def get_commands(text: object) -> tuple[str, ...]:
    return text.commands if isinstance(text, Remedy) else ()


def join_remedies(separator: str, parts: Iterable[str]) -> Remedy:
    texts = list(parts)
    return Remedy(separator.join(texts), (command for text in texts for command in get_commands(text)))


def advise(template: str, *values: object) -> Remedy:
    """Build a remedy by replacing each `{}` in the template with a value.

    Template text in backticks is recorded as a command if it has more than two words or starts with `shardlift`.
    Shorter text, such as `task approve`, is treated as a name. Backticks in values have no special meaning. Values
    inside a `shardlift` command are shell-quoted.
    """
    remaining = iter(values)
    parts = []
    for position, span in enumerate(template.split("`")):
        first, *others = span.split("{}")
        fill = quote_shell_argument if position % 2 and span.startswith("shardlift ") else _to_text
        part = join_remedies("", (first, *(piece for rest in others for piece in (fill(next(remaining)), rest))))
        is_command = position % 2 and (part.count(" ") > 1 or part.startswith("shardlift "))
        parts.append(Remedy(part, [str(part)]) if is_command else part)
    return join_remedies("`", parts)


def _to_text(value: object) -> str:
    return value if isinstance(value, str) else str(value)


def read_remedy(record: Mapping[str, Any], key: str = "remedy") -> Remedy:
    """Read a remedy from a stored record.

    Records from earlier releases have no `commands` field, so their commands are taken from the text in backticks.
    """
    text = str(record.get(key, ""))
    return Remedy(text, record["commands"] if "commands" in record else text.split("`")[1::2])


def split_at_commands(text: str, commands: Sequence[str]) -> Iterator[tuple[str, bool]]:
    """Split the text at its commands, and yield a (part, is_command) pair for each part.

    Punctuation next to a command is dropped.
    """
    while text:
        present = [cmd for cmd in commands if cmd and cmd in text]
        first = min(present, key=lambda candidate: (text.index(candidate), -len(candidate)), default=None)
        before, command, text = text.partition(first) if first else (text, "", "")
        if prose := (before.removesuffix("`") if command else before).lstrip(",;:.) ").rstrip("( "):
            yield prose, False
        if command:
            yield command, True
            text = text.removeprefix("`")


def list_findings(document: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the findings in an error or hop document. An error lists the commands of all its findings together."""
    findings = document.get("findings") or ()
    if (commands := document.get("commands")) is None:
        return list(findings)
    return [{**finding, "commands": [line for line in commands if line in finding["remedy"]]} for finding in findings]


def quote_shell_argument(word: object) -> str:
    """Quote one argument for a shell, escaping unprintable characters."""
    text = str(word)
    if text.isprintable():
        return shlex.quote(text)
    return f"$'{''.join(map(_escape_char, text))}'"  # the shell expands these escapes to bytes


def _escape_char(char: str) -> str:
    if char.isprintable():
        return f"\\{char}" if char in "'\\" else char
    return "".join(f"\\{byte:03o}" for byte in char.encode("utf-8", "surrogatepass"))
