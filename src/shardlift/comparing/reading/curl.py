"""Reads a curl command. `shlex` cannot tell where a command ends, or whether the shell would expand a variable."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from urllib.parse import quote

from shardlift.comparing.reading.entries import Skip

_PART = re.compile(
    r"(?P<space>[ \t]+|[\\^`][ \t]{0,20}\n)"
    r"|<<-? ?['\"]?(?P<heredoc>\w{1,40})['\"]?"
    r"|(?P<end>[\n|;>&])"
    r"|\$'(?P<escaped>(?:[^'\\]|\\[\s\S])*)'"
    r"|'(?P<single>[^']*)'"
    r'|"(?P<double>(?:[^"\\]|\\[\s\S])*)"'
    r"|(?P<unclosed>\$?'|\")"
    r"|\\(?P<literal>.)"
    r"|(?P<plain>[^\s'\"\\|;><&](?:[^\s'\"\\|;><&]|&(?=\w))*|[\s\S])"
)
_ESCAPE = re.compile(r"\\([\s\S])")
_EXPANSION = re.compile(r"(?<!\\)\$[\w{(]")
_SHORT_WITH_VALUE = re.compile(r"-[A-Za-z]{0,10}?([XdHuoEAbcemwxTFKD])([\s\S]*)")
_DATA = frozenset({"-d", "--data", "--data-raw", "--data-binary", "--data-ascii", "--data-urlencode", "--json"})
_LONG_WITH_VALUE = _DATA | {
    "--request", "--url", "--header", "--user", "--output", "--cacert", "--capath", "--cert", "--key", "--pass",
    "--cert-type", "--max-time", "--connect-timeout", "--retry", "--proxy", "--noproxy", "--resolve", "--write-out",
    "--cookie", "--user-agent", "--referer", "--aws-sigv4", "--netrc-file", "--oauth2-bearer", "--upload-file",
}  # fmt: skip
_IN_DOUBLE_QUOTES = {'"': '"', "\\": "\\", "$": "$", "`": "`", "\n": ""}
_IN_DOLLAR_QUOTES = {'"': '"', "\\": "\\", "'": "'", "n": "\n", "t": "\t", "r": "\r"}


@dataclass(frozen=True, slots=True)
class Command:
    """`length`: in characters of the text. `url`: empty if the command is invalid. `problem`: with the body."""

    length: int
    method: str = ""
    url: str = ""
    body: str = ""
    problem: Skip | None = None


@dataclass(slots=True)
class _Word:
    text: str
    expands: bool = False


def parse_curl(text: str) -> Command:
    """Parse the command at the start of the text. An unclosed quote takes the whole text."""
    parts: list[list[_Word]] = [[]]
    position, delimiter = 0, ""
    while (found := _PART.match(text, position)) and not found["end"]:
        if found["unclosed"]:
            return Command(len(text))
        if found[0].startswith("#") and not parts[-1]:
            break
        position, delimiter = found.end(), found["heredoc"] or delimiter
        if found["space"] or found["heredoc"]:
            parts.append([])
        else:
            parts[-1].append(_unquote(found))
    words = [_Word("".join(x.text for x in one), any(x.expands for x in one)) for one in parts if one]
    end, standard_input = f"{text}\n".index("\n", position), None
    if delimiter:
        standard_input = f"{text[end:]}\n".partition(f"\n{delimiter}\n")[0]
        end = min(len(text), end + len(standard_input) + 1 + len(delimiter))
    return _build_command(end, [*_options(words)], standard_input)


def _unquote(found: re.Match[str]) -> _Word:
    kind = str(found.lastgroup)
    escapes = {"double": _IN_DOUBLE_QUOTES, "escaped": _IN_DOLLAR_QUOTES}.get(kind, {})
    expands = kind in {"double", "plain"} and bool(_EXPANSION.search(found[kind]))
    return _Word(_ESCAPE.sub(lambda one: escapes.get(one[1], one[0]), found[kind]), expands)


def _options(words: Sequence[_Word]) -> Iterator[tuple[str, _Word]]:
    """Yield each option with its value. A positional argument is a `--url`."""
    rest = iter(words)
    for word in rest:
        if word.text in _LONG_WITH_VALUE:
            yield word.text, next(rest, _Word(""))
        elif short := _SHORT_WITH_VALUE.fullmatch(word.text):
            yield f"-{short[1]}", _Word(short[2], word.expands) if short[2] else next(rest, _Word(""))
        elif word.text.startswith("-"):
            yield "--get" if "G" in word.text else word.text, word
        elif any(character in word.text for character in "/:"):
            yield "--url", word


def _build_command(length: int, options: Sequence[tuple[str, _Word]], standard_input: str | None) -> Command:
    urls = [word.text for name, word in options if name == "--url"]
    if not urls:
        return Command(length)
    url = next((one for one in urls if "/_" in one), urls[0])
    url = f"/{url.split('://', 1)[-1].partition('/')[2]}"  # the host may be a variable, or have credentials
    method = next((word.text for name, word in options if name in {"-X", "--request"}), "GET")
    data = [(name, word) for name, word in options if name in _DATA]
    if any(word.expands for _, word in data):
        return Command(length, method, url, problem=Skip.VARIABLE)
    if any(name == "--get" for name, _ in options):
        pairs = (quote(x.text, "=", errors="replace") if name == "--data-urlencode" else x.text for name, x in data)
        return Command(length, method, f"{url}{'&' if '?' in url else '?'}{'&'.join(pairs)}")
    body = "".join(word.text for _, word in data)
    if body == "@-" and standard_input is not None:
        return Command(length, method, url, standard_input)
    external = body.startswith("@") or any(name in {"-T", "--upload-file"} for name, _ in options)
    return Command(length, method, url, body, Skip.EXTERNAL_BODY if external else None)
