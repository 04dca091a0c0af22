"""Translation of Joda date patterns to java.time.

Elasticsearch 7 and OpenSearch 1 read a pattern with Joda if version 6 created the index, and otherwise with java.time
(`Joda.isJodaPattern`). A translation is exact if it prints the same text, and reads that text as the same instant.
Joda also accepts sloppy text, such as `2020-1-5` for `yyyy-MM-dd`. java.time rejects that, but does not misread it.
"""

import re
from itertools import combinations, pairwise

_JAVA_TIME_PREFIX = "8"
_NAME_WORDS = frozenset(
    {"basic", "date", "day", "fraction", "hour", "millis", "minute", "month", "nanos", "no", "optional", "ordinal"}
    | {"second", "strict", "t", "time", "week", "weekyear", "year"}
)
_EPOCH_FORMATS = frozenset({"epoch_millis", "epoch_second"})
_TOKEN = re.compile(r"([A-Za-z])\1*|'[^']*'|.", re.DOTALL)
# Not `D`, `h` or `a`: with those, Elasticsearch 7.10 and OpenSearch 1 cannot round the bound of an `lte` query.
_EXACT_NUMBER = re.compile(r"[yY]|yyyy|YYYY|([MdHms])\1?|S{1,9}")
_ENGLISH_TEXT = frozenset({"MMM", "MMMM", "E", "EE", "EEE", "EEEE"})
# Joda reads `Z`, `+01`, `+0100` and `+01:00` alike, which takes several java.time patterns. The first one prints.
_OFFSETS = {"Z": ("Z", "XXX", "X"), "ZZ": ("xxx", "X")}
# The sorted letters of the fields that can be combined. After a gap, as in `yyyy-dd`, java.time silently drops the
# remaining fields.
_DAYS = frozenset({"Mdy", "EMdy", "Md"})
_TIMES = frozenset({"H", "Hm", "Hms", "HSms"})
_DATE_LETTERS = frozenset("yMdE")
_RESERVED = frozenset("[]{}#")  # literals in Joda
_JAVA_LETTERS = str.maketrans("yYx", "uuY")
_ZONE_ID = "ZZZ"


def find_format_name(text: str) -> str | None:
    """Return the current name of a built-in format, such as `dateOptionalTime`, or None for a custom pattern."""
    words = re.sub(r"[A-Z]", r"_\g<0>", text.removeprefix(_JAVA_TIME_PREFIX)).lower()
    return words if words in _EPOCH_FORMATS or _NAME_WORDS.issuperset(words.split("_")) else None


def has_exact_translation(formats: str, locale: str = "") -> bool:
    """Return whether `translate_joda_format` keeps the meaning of a field's `format`."""
    if formats.startswith(_JAVA_TIME_PREFIX):
        return True
    patterns = formats.split("||")
    is_english = re.split("[-_]", locale)[0].lower() in {"", "root", "en"}
    custom = [_split_tokens(pattern) for pattern in patterns if find_format_name(pattern) is None]
    has_rivals = any(_are_rivals(*pair) for pair in combinations(map(_split_tokens, patterns), 2))
    return all(_is_exact(tokens, is_english=is_english) for tokens in custom) and not has_rivals


def translate_joda_format(formats: str) -> str:
    """Return the closest java.time format. Built-in formats keep their names."""
    if formats.startswith(_JAVA_TIME_PREFIX):
        return formats
    return "||".join(dict.fromkeys(new for pattern in formats.split("||") for new in _translate_pattern(pattern)))


def _translate_pattern(pattern: str) -> list[str]:
    if find_format_name(pattern) is not None:
        return [pattern]
    tokens = _split_tokens(pattern)
    if "a" not in tokens:  # java.time would drop a 12-hour time. Joda reads it as a 24-hour time, except for 12
        tokens = [token.upper() if token in {"h", "hh"} else token for token in tokens]
    offsets = next((_OFFSETS[token] for token in tokens if token in _OFFSETS), ("",))
    return ["".join(offset if token in _OFFSETS else _translate_token(token) for token in tokens) for offset in offsets]


def _translate_token(token: str) -> str:
    if _is_field(token):
        return "VV" if token.startswith(_ZONE_ID) else token.translate(_JAVA_LETTERS)
    return f"'{token}'" if token in _RESERVED else token


def _split_tokens(pattern: str) -> list[str]:
    return [match[0] for match in _TOKEN.finditer(pattern)]


def _is_field(token: str) -> bool:
    return token.isascii() and token.isalpha()


def _is_number(token: str) -> bool:
    return _EXACT_NUMBER.fullmatch(token) is not None


def _is_exact(tokens: list[str], *, is_english: bool) -> bool:
    fields = [token for token in tokens if _is_field(token)]
    if not all(_is_number(field) or field in _OFFSETS or (is_english and field in _ENGLISH_TEXT) for field in fields):
        return False
    if any(token == "'" or any(map(str.isdigit, token)) for token in tokens):  # noqa: S105  (not a password)
        return False
    for pair in pairwise(tokens):
        if all(map(_is_number, pair)) and min(map(len, pair)) == 1:  # the libraries split the digits differently
            return False
        if _RESERVED.intersection(pair) and all(token in _RESERVED or token.startswith("'") for token in pair):
            return False  # adjacent quotes would mean an apostrophe
    return _is_complete(_list_letters(tokens))


def _is_complete(letters: list[str]) -> bool:
    """Return whether the fields determine an instant without a gap or a duplicate."""
    date = "".join(sorted(letter for letter in letters if letter in _DATE_LETTERS))
    time = "".join(sorted(letter for letter in letters if letter not in _DATE_LETTERS and letter != "Z"))
    if letters.count("Z") > 1:
        return False
    if time:
        return (not date or date in _DAYS) and time in _TIMES
    return date in _DAYS or (date in {"y", "My"} and "Z" not in letters)


def _are_rivals(earlier: list[str], later: list[str]) -> bool:
    """Return whether the later pattern could misread sloppy text that Joda reads with the earlier one.

    For `MM/dd/yyyy||d/M/yyyy`, the text `1/2/2020` is in January for Joda, but in February for java.time.
    """
    if "".join(later) in _EPOCH_FORMATS:
        return _describe_shape(earlier) == "0"
    is_lenient = any(_is_number(token) and len(token) == 1 for token in later)
    is_reordered = _list_letters(earlier) != _list_letters(later)
    return is_lenient and is_reordered and _describe_shape(earlier) == _describe_shape(later)


def _list_letters(tokens: list[str]) -> list[str]:
    return [token[0].replace("Y", "y") for token in tokens if _is_field(token)]


def _describe_shape(tokens: list[str]) -> str:
    """Return the pattern with a zero in place of each run of digits."""
    return re.sub("0+", "0", "".join("0" if _is_number(token) else token for token in tokens))
