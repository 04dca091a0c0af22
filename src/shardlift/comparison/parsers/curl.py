"""A parser for curl command lines."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from urllib.parse import quote

from shardlift.comparison.parsers.entries import Skip, UnusedPart
from shardlift.comparison.parsers.shell import Word
from shardlift.comparison.parsers.unused_parts import classify_header, is_request_part_name, resembles_request_part

_SHORT_WITH_VALUE = re.compile(r"-[A-Za-z]{0,10}?([XdHuoEAbcemwxTFKD])([\s\S]*)")
_WINDOWS_VARIABLE = re.compile(r"%(?![0-9A-Fa-f]{2})([A-Za-z_]\w{1,80})%")
DATA_OPTIONS = frozenset({"-d", "--data", "--data-raw", "--data-binary", "--data-ascii", "--data-urlencode", "--json"})
_LONG_WITH_VALUE = DATA_OPTIONS | {
    "--request", "--url", "--header", "--user", "--output", "--cacert", "--capath", "--cert", "--key", "--pass",
    "--cert-type", "--max-time", "--connect-timeout", "--retry", "--proxy", "--noproxy", "--resolve", "--write-out",
    "--cookie", "--user-agent", "--referer", "--aws-sigv4", "--netrc-file", "--oauth2-bearer", "--upload-file",
    "--url-query",
}  # fmt: skip
# These flags affect only the connection, or what curl prints.
_FLAGS = re.compile(
    r"-[sSkfvigLNnq046#]{1,20}|--(?:silent|show-error|insecure|fail|fail-with-body|verbose|include|globoff|location"
    r"|compressed|netrc|basic|no-progress-meter|get)"
)
_OUTPUT_FORMATS = frozenset({"-w", "--write-out"})
# These options can supply a body, a URL or parameters.
_UNSUPPORTED = ("-K", "--config", "-F", "--form", "--request-target", "--expand-", "--next", "-:", "--data", "--body")
# Wikis and word processors substitute these for spaces, hyphens and quotes.
_TYPOGRAPHY = re.compile(r"[\u00a0\u2000-\u200b\u202f\u3000]|^-?[\u2010-\u201f\u2212]")

Options = Sequence[tuple[str, Word]]


@dataclass(frozen=True, slots=True)
class CurlRequest:
    """A request parsed from a curl command.

    `url` starts with a scheme or a shell variable. If the body could not be determined, `problem` holds the reason.
    """

    method: str
    url: str
    body: str = ""
    problem: Skip | None = None
    unused: frozenset[UnusedPart] = frozenset()


def parse_curl(words: Sequence[Word], standard_input: Word | None) -> list[CurlRequest]:
    """Parse a curl command line, including the program name, into one request per URL."""
    if words[0].text.endswith(".exe"):
        words = [*map(_mark_windows_variables, words)]
    options = [*_list_options(words[1:])]
    candidates = [word for name, word in options if name == "--url"]
    urls = (
        [word for word in candidates if "/_" in word.text]
        or [word for word in candidates if "/" in word.text or ":" in word.text][:1]
        or [word for word in candidates if word.expands][:1]
    )
    if urls[1:]:  # options after `--next` apply only to some of the URLs
        return [CurlRequest("GET", _add_scheme(url), problem=Skip.OTHER_COMMAND) for url in urls]
    if not urls:
        return []
    request = _build_request(_add_scheme(urls[0]), options, standard_input)
    if any(_TYPOGRAPHY.search(word.text) for name, word in options if name not in DATA_OPTIONS):
        return [replace(request, problem=Skip.TYPOGRAPHY)]
    if not request.body and candidates[-1].expands and candidates[-1] is not urls[0]:
        return [replace(request, problem=Skip.VARIABLE)]  # such as "$@", which may add the body
    unused = set(_classify_unused_arguments(options, urls[0]))
    if standard_input is not None and standard_input.text != request.body:
        unused.add(UnusedPart.ESSENTIAL)
    return [replace(request, unused=frozenset(unused))]


def _classify_unused_arguments(options: Options, url: Word) -> Iterator[UnusedPart]:
    """Classify the arguments that the request lacks, except those for the connection, credentials and output."""
    follows_unknown = False
    for name, word in options:
        is_unknown = name == word.text and not _FLAGS.fullmatch(name)
        if name in DATA_OPTIONS:
            if not (word.text or word.is_quoted):  # the body may be on the next line
                yield UnusedPart.ESSENTIAL
        elif name in {"-H", "--header"}:
            yield from classify_header(word.text)
        elif name.startswith(_UNSUPPORTED) or (word.text.lstrip("-d").startswith('{"') and name not in _OUTPUT_FORMATS):
            yield UnusedPart.ESSENTIAL
        elif name == "--url" and word is not url:
            yield _classify_positional_argument(word, is_option_value=follows_unknown)
        elif is_unknown:
            is_essential = "{" in name or is_request_part_name(name.partition("=")[0])
            yield UnusedPart.ESSENTIAL if is_essential else UnusedPart.ARGUMENT
        follows_unknown = is_unknown


def _classify_positional_argument(word: Word, *, is_option_value: bool) -> UnusedPart:
    """Classify a word other than the URL. A variable usually holds credentials or flags, unless its name says more."""
    if word.expands:
        is_essential = any(map(is_request_part_name, word.text.upper().replace("ARGS", "").split("_")))
    else:
        is_essential = not is_option_value
    return UnusedPart.ESSENTIAL if is_essential or resembles_request_part(word.text) else UnusedPart.ARGUMENT


def _mark_windows_variables(word: Word) -> Word:
    text, count = _WINDOWS_VARIABLE.subn(r"${\1}", word.text)
    return Word(text, word.expands or bool(count))


def _list_options(words: Sequence[Word]) -> Iterator[tuple[str, Word]]:
    """Yield an (option, value) pair for each curl argument, reporting positional ones as `--url`."""
    rest = iter(words)
    for word in rest:
        if word.text in _LONG_WITH_VALUE:
            yield word.text, next(rest, Word(""))
        elif (pair := word.text.partition("="))[0] in _LONG_WITH_VALUE:
            yield pair[0], Word(pair[2], word.expands)
        elif short := _SHORT_WITH_VALUE.fullmatch(word.text):
            if "G" in word.text[: short.start(1)]:
                yield "--get", word
            yield f"-{short[1]}", Word(short[2], word.expands) if short[2] else next(rest, Word(""))
        elif word.text.startswith("-"):
            yield "--get" if "G" in word.text and word.text[1:].isalpha() else word.text, word
        else:
            yield "--url", word


def _add_scheme(word: Word) -> str:
    url = _mark_windows_variables(word).text
    return url if url.startswith(("${", "{{", "/")) or "://" in url.partition("?")[0] else f"http://{url}"


def _build_request(url: str, options: Options, standard_input: Word | None) -> CurlRequest:
    method = next((word.text for name, word in options if name in {"-X", "--request"} and not word.expands), "GET")
    names = {name for name, _ in options}
    data = [(name, word) for name, word in options if name in DATA_OPTIONS]
    parameters = [(name, word) for name, word in options if name == "--url-query"]
    if "--get" in names:
        data, parameters = [], data + parameters
    if [word.text for _, word in data] == ["@-"] and standard_input is not None:
        data = [("--data", standard_input)]
    if any(word.expands for _, word in data + parameters):
        return CurlRequest(method, url, problem=Skip.VARIABLE)
    if names & {"-T", "--upload-file"} or any(
        "@" in _extract_file_reference_part(name, word) for name, word in data + parameters
    ):
        return CurlRequest(method, url, problem=Skip.EXTERNAL_BODY)
    if parameters:
        pairs = (quote(x.text, "=", errors="replace") if "url" in name else x.text for name, x in parameters)
        url += ("&" if "?" in url else "?") + "&".join(pairs)
    return CurlRequest(method, url, "".join(word.text for _, word in data))


def _extract_file_reference_part(name: str, word: Word) -> str:
    """Return the part of a data option's value to check for curl's `@FILE` syntax."""
    return word.text.partition("=")[0] if "url" in name else word.text[:1]
