"""Classification of shell commands as curl requests, possible searches, or unrelated commands."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import dropwhile

from shardlift.comparison.parsers.curl import DATA_OPTIONS, CurlRequest, parse_curl
from shardlift.comparison.parsers.entries import Skip
from shardlift.comparison.parsers.shell import ASSIGNMENT, DECLARATIONS, KEYWORDS, Command, ShellParser, UnclosedError
from shardlift.comparison.parsers.targets import has_search_api_name
from shardlift.comparison.parsers.unused_parts import mentions_search

_SYNTAX = "if then elif else fi for while until do done case esac function return exit break continue ) ;; ! ( time"
_BUILTINS = "set export local readonly declare unset source . cd pushd popd read shift trap wait test true false :"
_UTILITIES = "echo printf sleep cat jq grep sed awk tail tee date ls rm mkdir cp mv chmod command which clear"
_COMMON_COMMANDS = frozenset(f"{_SYNTAX} {_BUILTINS} {_UTILITIES}".split())
_OTHER_CLIENTS = frozenset({"wget", "http", "https", "xh", "awscurl"})
_PRINTERS = frozenset({"echo", "printf"})
_FIRST_WORD = re.compile(r"(?:[$%] )?([\w:.-]{1,80}(?![^\s;&|<>])|[()!]|;;)")
_TEST_OR_ASSIGNMENT = re.compile(rf'(?:[$%] )?(?:\[\[? {{1,9}}(?:-[a-z]|[!$]|"\$)|{ASSIGNMENT.pattern})')
_FUNCTION = re.compile(r"function [\w:.-]{1,80}|[\w:.-]{1,80} ?\(\)\s{0,80}\{")
_GROUP = re.compile(r"\{\s{1,200}[a-z]")
_CURL = re.compile(r"(?<![\w.-])curl(?:\.exe)?(?![\w.-])")

ShellEntry = tuple[int, CurlRequest | Skip]
"""An entry with its position in the text."""


@dataclass(slots=True)
class ShellScript:
    """A reader for the shell commands in a query file.

    A shebang or a function definition identifies the file as a script, and any later line can then be a command. Until
    then, a line counts as a command only if it starts with a well-known command or calls curl. This keeps unrecognized
    text from being skipped as if it were an unrelated shell command.
    """

    text: str
    _has_started: bool = False
    _variables: dict[str, str | None] = field(default_factory=dict)
    _unclosed_until: int = 0

    def has_command_at(self, position: int) -> bool:
        self._has_started |= self.text.startswith("#!") or bool(_FUNCTION.match(self.text, position))
        if self._is_common_command(position):
            return True
        if self.text.startswith(("{", "["), position):
            return self._has_started and bool(_GROUP.match(self.text, position))
        return self._has_started or bool(_CURL.search(self.text, position, self._find_line_end(position)))

    def read_line(self, position: int, end: int) -> tuple[list[ShellEntry], int]:
        """Parse one logical line, stopping at `end` at the latest. Return its entries and its end position."""
        parser = ShellParser(self.text, position, end, self._variables)
        try:
            commands = parser.parse_line()
        except UnclosedError:
            # The following lines are read again, but only once, which keeps the cost linear.
            resume = end if position < self._unclosed_until else self._find_line_end(position)
            self._unclosed_until = end
            return [(position, Skip.INVALID_COMMAND)], resume
        entries = [(command.position, entry) for command in commands for entry in _classify_command(command)]
        is_command = self._has_started or self._is_common_command(position)
        return entries or [(position, Skip.SHELL if is_command else Skip.UNRECOGNIZED)], parser.position

    def _find_line_end(self, position: int) -> int:
        return end if (end := self.text.find("\n", position)) >= 0 else len(self.text)

    def _is_common_command(self, position: int) -> bool:
        first = _FIRST_WORD.match(self.text, position)
        return bool((first and first[1] in _COMMON_COMMANDS) or _TEST_OR_ASSIGNMENT.match(self.text, position))


def _classify_command(command: Command) -> Iterator[CurlRequest | Skip]:
    """Yield the curl requests in a shell command, or the reason for skipping it.

    Commands that are unrelated to searches yield nothing. curl is also recognized after a wrapper such as `docker
    exec`.
    """
    words = [*dropwhile(lambda word: word.text in KEYWORDS or ASSIGNMENT.match(word.text), command.words)]
    texts = [word.text for word in words]
    if not texts or texts[0] in _PRINTERS or texts[0] in DECLARATIONS:
        return
    start = next((at for at, text in enumerate(texts) if _CURL.fullmatch(text.rpartition("/")[2])), None)
    if start is not None and not _has_batch_wrapper(texts[:start]):
        requests = parse_curl(words[start:], command.standard_input)
        yield from requests
        if requests:
            return
    if start == 0 or _is_detached_body(texts):
        yield Skip.INVALID_COMMAND
    elif texts[0] in _OTHER_CLIENTS or any(map(has_search_api_name, texts)):
        yield Skip.OTHER_COMMAND
    elif texts[0] not in _COMMON_COMMANDS and any(map(mentions_search, texts)):
        yield Skip.OTHER_COMMAND  # such as a wrapper script that receives the body


def _is_detached_body(texts: Sequence[str]) -> bool:
    """Return whether the words are curl options with a body, after a line that lacks its backslash."""
    has_body = not DATA_OPTIONS.isdisjoint(texts[:-1]) or any(text.startswith(("-d{", "-d@", "-d\n")) for text in texts)
    return has_body and texts[0].startswith("-")


def _has_batch_wrapper(wrappers: Sequence[str]) -> bool:
    """Return whether the command runs under a wrapper that substitutes arguments, such as `xargs`."""
    return "xargs" in wrappers or "parallel" in wrappers
