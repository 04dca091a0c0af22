"""Generation of shell commands that apply a planned file edit.

The commands do not include the rest of the file, which may contain secrets.
"""

import hashlib
import re
from collections.abc import Iterator
from difflib import SequenceMatcher

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import encode_config, redact_config
from shardlift.messages.quoting import command

_DIGEST_LENGTH = 12
_TOKEN = re.compile(r"[\w.]+|.", re.DOTALL)


def build_edit_commands(path: str, before: str, after: str, prefix: str = "") -> tuple[str, ...]:
    """Return the commands of a script that atomically changes a file from `before` to `after`.

    Edits refer to line numbers, so the script fails if the file has changed since it was read. `prefix` precedes each
    command that opens the file. Raises DriverError if the edit cannot be expressed safely.
    """
    digest = hashlib.sha256(encode_config(before)).hexdigest()[:_DIGEST_LENGTH]
    return (
        command("file={}", path),
        f'{prefix}sha256sum "$file" | grep -q {digest} || fail "the file has changed: run shardlift diagnose again"',
        f'{prefix}{_build_sed_command(path, before, after)} -i --follow-symlinks "$file"',
    )


def _build_sed_command(path: str, before: str, after: str) -> str:
    """Build the sed command that changes `before` to `after`, without the file argument.

    Raises DriverError if the command would reveal a password, or if sed would misinterpret an expression.
    """
    return " -e ".join(("sed", *map(_quote_expression, _iter_expressions(path, before, after))))


def _quote_expression(expression: str) -> str:
    """Quote a sed expression for the shell.

    Double quotes are used where possible, because they need no escaping when the caller quotes the whole command.
    """
    return f'"{expression}"' if re.fullmatch(r"[\w\[\]./,]+", expression, re.ASCII) else command("{}", expression)


def _iter_expressions(path: str, before: str, after: str) -> Iterator[str]:
    old = before.removesuffix("\n").split("\n")
    new = after.removesuffix("\n").split("\n") if after else []
    for kind, start, end, new_start, new_end in SequenceMatcher(None, old, new, autojunk=False).get_opcodes():
        added = new[new_start:new_end]
        if kind == "equal":
            continue
        if len(added) == end - start == 1 and (substitution := _build_substitution(old[start], added[0])):
            yield f"{end}{substitution}"
            continue
        for line in added:
            if redact_config(line) != line or line.startswith("\\"):
                raise DriverError(f"a new line of {path} cannot be printed safely", remedy="edit the file yourself")
            position = f"{start}a" if start else "1i"
            yield f"{position}\\" + (line.replace("\\", "\\\\") or "\n")
        if end > start:
            yield f"{start + 1},{end}d"


def _build_substitution(old: str, new: str) -> str:
    """Return a sed expression that changes the old line to the new one by replacing a single word.

    Return an empty string if the lines differ in any other way.
    """
    old_tokens = _TOKEN.findall(old)
    new_tokens = _TOKEN.findall(new)
    changes = [pair for pair in zip(old_tokens, new_tokens, strict=False) if pair[0] != pair[1]]
    if len(changes) != 1:
        return ""
    word, replacement = changes[0]
    if not re.fullmatch(r"[\w.]+", word + replacement, re.ASCII) or old.replace(word, replacement, 1) != new:
        return ""
    return f"s/{word.replace('.', '[.]')}/{replacement}/"
