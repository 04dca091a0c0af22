"""A parser that splits shell syntax into simple commands.

`shlex` is not enough, because it cannot tell where a command ends or what the shell expands.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import dropwhile

from shardlift.comparison.parsers.variables import VALUE_MAX

ASSIGNMENT = re.compile(r"([A-Za-z_]\w{0,80})(\+?)=")
DECLARATIONS = frozenset({"export", "local", "readonly", "declare"})
KEYWORDS = frozenset({"if", "then", "elif", "else", "while", "until", "do", "!", "{", "time", "sudo", "$", "%"})
"""Words and prompts that can precede a command."""

_DEPTH_MAX = 20
_EXPANSIONS = (
    r"(?P<substitution>\$\()"
    r"|\$(?P<name>[A-Za-z_]\w*|[\d@*#?!])"
    r"|\$\{(?P<braced>[^}\n]{0,200})\}"
    r"|`(?P<backticks>[^`]*)`"
)
_UNQUOTED = re.compile(
    r"(?P<space>[ \t]+)"
    r"|(?P<continuation>[\\^`][ \t]{0,20}(?:\n|\Z))"  # includes cmd.exe and PowerShell syntax
    r"|(?P<list>[<>]\(|(?<==)\()"
    r"|(?P<redirection>(?:(?<!\S)\d)?(?:<<[<-]?|[<>]&|>[>|]?|<)|&>>?)"
    r"|(?P<separator>&&|\|[|&]?|&(?!\w)|[;()\n])"
    r"|(?<![^\s;])(?P<comment>#[^\n]*)"
    r"|\$'(?P<escaped>(?:[^'\\]|\\[\s\S])*)'"
    r"|'(?P<single>[^']*)'"
    r"|(?P<unclosed>\$?')"
    r'|(?P<double>")'
    rf"|{_EXPANSIONS}"
    r"|\\(?P<literal>.)"
    r"|(?P<plain>[^\s'\"\\|;><&()$`^]+|[\s\S])"
)
_QUOTED = re.compile(rf'{_EXPANSIONS}|(?P<escape>\\[\s\S])|(?P<plain>[^"\\$`]+|[\s\S])')
_ESCAPE = re.compile(r"\\[\s\S]")
_IN_HERE_DOCUMENTS = {"\\\\": "\\", "\\$": "$", "\\`": "`", "\\\n": ""}
_IN_DOUBLE_QUOTES = {**_IN_HERE_DOCUMENTS, '\\"': '"'}
_IN_DOLLAR_QUOTES = {'\\"': '"', "\\\\": "\\", "\\'": "'", "\\n": "\n", "\\t": "\t", "\\r": "\r"}
_SETTERS = frozenset({"for", "select", "read", "getopts", "unset", "printf", "let"})


class UnclosedError(ValueError):
    """A quote is not closed, or substitutions are nested too deeply."""


@dataclass(frozen=True, slots=True)
class Word:
    """A shell word.

    `expands` is true if the word contains an unresolved expansion, which appears as `${NAME}` in `text`.
    """

    text: str
    expands: bool = False
    is_quoted: bool = False


@dataclass(slots=True)
class Command:
    """A simple shell command.

    `position` is the offset of its first word. `standard_input` is its here-document or here-string.
    """

    position: int = 0
    words: list[Word] = field(default_factory=list)
    standard_input: Word | None = None


@dataclass(slots=True)
class ShellParser:
    """A shell parser for `text[position:end]`.

    `variables` holds the current values, with None for an unknown one. Assignments update it in place.
    """

    text: str
    position: int
    end: int
    variables: dict[str, str | None]
    commands: list[Command] = field(default_factory=list)
    _depth: int = 0
    _here_documents: list[tuple[Command, Word, bool]] = field(default_factory=list)

    def parse_line(self) -> list[Command]:
        """Return the commands up to the end of the logical line, including nested ones. May raise UnclosedError."""
        previous = ""
        while True:
            command, separator = self._read_command()
            if command.words or separator != "\n":
                previous = separator
            if not separator or (separator == "\n" and previous not in {"&&", "||", "|"}):
                return sorted(self.commands, key=lambda entry: entry.position)

    def _read_command(self) -> tuple[Command, str]:
        """Return the next simple command and the separator after it, which is empty at the end of the text."""
        command = Command()
        redirection = ""
        separator = ""
        while not separator and (match := self._peek(_UNQUOTED)):
            if match.lastgroup in {"space", "continuation", "comment", "separator", "redirection"}:
                self.position, separator = match.end(), match["separator"] or ""
                redirection = match["redirection"] or redirection
                continue
            start = self.position
            word = self._read_word()
            if redirection == "<<<":
                command.standard_input = word
            elif redirection in {"<<", "<<-"}:
                self._here_documents.append((command, word, redirection == "<<-"))
            elif not redirection:
                command.position = command.position if command.words else start
                command.words.append(word)
            redirection = ""
        if separator == "\n":
            self._read_here_documents()
        if command.words:
            self.commands.append(command)
            self._record_assignments(command.words)
        return command, separator

    def _read_word(self) -> Word:
        parts = []
        while (match := self._peek(_UNQUOTED)) and match.lastgroup not in {"space", "separator", "redirection"}:
            self.position, kind = match.end(), str(match.lastgroup)
            if kind == "unclosed":
                raise UnclosedError
            if kind == "double":
                parts.append(self._read_quoted(_IN_DOUBLE_QUOTES, '"'))
            elif kind == "escaped":
                parts.append(Word(_ESCAPE.sub(lambda escape: _IN_DOLLAR_QUOTES.get(escape[0], escape[0]), match[kind])))
            elif kind in {"plain", "single", "literal"}:
                parts.append(Word(match[kind], is_quoted=kind != "plain"))
            elif kind != "continuation":
                parts.append(self._expand_expression(match, is_quoted=False))
        return _join_word_parts(parts)

    def _read_quoted(self, escapes: Mapping[str, str], closing: str = "") -> Word:
        parts = [Word("", is_quoted=True)]
        while match := self._peek(_QUOTED):
            self.position = match.end()
            if match[0] == closing:
                return _join_word_parts(parts)
            is_text = match.lastgroup in {"plain", "escape"}
            parts.append(
                Word(escapes.get(match[0], match[0])) if is_text else self._expand_expression(match, is_quoted=True)
            )
        if closing:
            raise UnclosedError
        return _join_word_parts(parts)

    def _expand_expression(self, match: re.Match[str], *, is_quoted: bool) -> Word:
        name = match["name"] or match["braced"] or ""
        value = self.variables.get(name)
        if value is not None and (is_quoted or len(value.split()) <= 1):  # the shell would split it into words
            return Word(value)
        if match.lastgroup in {"substitution", "list"}:
            self._read_substitution()
        elif match["backticks"] or "$(" in name:
            self.commands.append(Command(match.start(), [Word(match[0], expands=True)]))
        return Word(f"${{{name if name.isidentifier() else '_'}}}", expands=True)

    def _read_substitution(self) -> None:
        if self._depth == _DEPTH_MAX:
            raise UnclosedError
        self._depth += 1
        parentheses = 1
        while parentheses and (separator := self._read_command()[1]):
            parentheses += (separator == "(") - (separator == ")")
        self._depth -= 1

    def _read_here_documents(self) -> None:
        pending, self._here_documents = self._here_documents, []
        for command, delimiter, is_indented in pending:
            start = end = self.position
            while self.position < self.end:
                line = self._consume_line()
                if (line.strip() if is_indented else line.rstrip()) == delimiter.text:
                    break
                end = self.position
            if delimiter.is_quoted:
                command.standard_input = Word(self.text[start:end])
            else:
                after, (self.position, self.end) = (self.position, self.end), (start, end)
                command.standard_input = self._read_quoted(_IN_HERE_DOCUMENTS)
                self.position, self.end = after

    def _record_assignments(self, words: Sequence[Word]) -> None:
        """Record variable assignments.

        A variable that is assigned different values becomes unknown, because branches are not evaluated.
        """
        rest = [*dropwhile(lambda word: word.text in KEYWORDS, words)]
        program = next((word.text for word in rest if not ASSIGNMENT.match(word.text)), None)
        if program in _SETTERS:
            self.variables |= dict.fromkeys(word.text for word in rest)
        elif program is None or program in DECLARATIONS:
            for word in rest:
                if match := ASSIGNMENT.match(word.text):
                    value = word.text[match.end() :]
                    is_known = not (word.expands or match[2]) and len(value) <= VALUE_MAX
                    is_same = self.variables.get(match[1], value) == value
                    self.variables[match[1]] = value if is_known and is_same else None

    def _peek(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        return pattern.match(self.text, self.position, self.end)

    def _consume_line(self) -> str:
        start, self.position = self.position, self.text.find("\n", self.position, self.end) + 1 or self.end
        return self.text[start : self.position]


def _join_word_parts(parts: Sequence[Word]) -> Word:
    text = "".join(part.text for part in parts)
    return Word(text, any(part.expands for part in parts), any(part.is_quoted for part in parts))
