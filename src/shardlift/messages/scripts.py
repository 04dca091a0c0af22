"""Shell scripts for an operator to paste.

A script is stored and sent as one line, `bash -ec '...'`, and displayed with one command on each line. In both forms,
the operator's shell sees a single command. An error therefore ends only the script, and prompts can read the terminal.
"""

import re
import shlex
import textwrap
from collections.abc import Iterable, Iterator, Sequence

from shardlift.messages.quoting import command

_FAIL = 'fail() { echo "$1" >&2; exit 1; }'
_SHELLS = (["bash", "-ec"], ["sudo", "bash", "-ec"])
_BLOCK_OPENERS = ("then", "do")
_BLOCK_CLOSERS = ("fi", "done")
_WORD = re.compile(r"""(?:\$'(?:[^'\\]|\\.)*+'?|'[^']*+'?|"(?:[^"\\]|\\.)*+"?|\\.|[^ ])++""")
_COMMENT = re.compile(r': "([\w ,./-]+)"')
_INDENT = "  "
_WIDTH_MIN = 40


def comment(text: str) -> str:
    """Return a command that does nothing, and that is displayed as a comment. `text` must be a constant."""
    return f': "{text}"'


def build_script(commands: Iterable[str], *, sudo: bool = False) -> str:
    """Join the commands into one line that stops at the first error. They can call `fail MESSAGE`.

    For `format_script` to read them, they must not use `case`, or nest quotes inside double quotes.
    """
    body = " ".join(line if line.endswith(("; then", "; do")) else f"{line};" for line in commands).removesuffix(";")
    if ' fail "' in body:
        body = f"{_FAIL}; {body}"
    return "sudo " * sudo + command("bash -ec {}", body)


def is_script(line: str) -> bool:
    return line.startswith(("bash -ec '", "sudo bash -ec '"))


def format_script(line: str, width: int) -> list[str]:
    """Return the lines that display a script. Any other command is returned unchanged.

    Long commands continue after a backslash. A line exceeds `width` only if a single argument does.
    """
    try:
        *shell, body = shlex.split(line) if is_script(line) else [line]
    except ValueError:
        return [line]
    if shell not in _SHELLS or shlex.join((*shell, body)) != line:
        return [line]
    lines: list[str] = []
    depth = 1
    for words in _split_commands(body):
        if words[0] == ":" and lines:
            lines.append("")
        depth -= words[0] in _BLOCK_CLOSERS
        lines += _wrap_command(words, _INDENT * depth, max(width, _WIDTH_MIN))
        depth += words[-1] in _BLOCK_OPENERS
    return shlex.join((*shell, "\n".join(("", *lines, "")))).split("\n")


def _split_commands(body: str) -> Iterator[list[str]]:
    """Yield the words of each line. A group in braces stays on one line."""
    words = _WORD.findall(body)
    line: list[str] = []
    braces = 0
    for word, following in zip(words, [*words[1:], ""], strict=False):
        braces += (word == "{") - (word in {"}", "};"})
        opens_block = word in _BLOCK_OPENERS and bool(line) and line[-1].endswith(";")
        ends_command = word.endswith(";") and not word.endswith("\\;") and following not in _BLOCK_OPENERS
        if not braces and (opens_block or ends_command):
            yield [*line, word.removesuffix(";")]
            line = []
        else:
            line.append(word)
    if line:
        yield line


def _wrap_command(words: Sequence[str], indent: str, width: int) -> list[str]:
    """Wrap a command that is too long, preferably after its `||`."""
    if match := _COMMENT.fullmatch(" ".join(words)):
        return textwrap.wrap(match[1], width, initial_indent=f"{indent}# ", subsequent_indent=f"{indent}# ")
    words = _attach_option_values(words)
    lines = [indent + words[0]]
    for position, word in enumerate(words[1:], 1):
        does_rest_fit = len(" ".join((lines[-1], *words[position:]))) <= width
        is_alternative = words[position - 1] == "||"
        if does_rest_fit or (not is_alternative and len(f"{lines[-1]} {word} \\") <= width):
            lines[-1] += f" {word}"
        else:
            lines[-1] += "" if is_alternative else " \\"
            lines.append(indent + _INDENT + word)
    return lines


def _attach_option_values(words: Sequence[str]) -> list[str]:
    joined: list[str] = []
    for word in words:
        is_value = joined and joined[-1] in {"-e", "-o", "-C", "-f"}
        joined.append(f"{joined.pop()} {word}" if is_value else word)
    return joined
