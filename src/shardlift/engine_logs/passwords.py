"""Password masking for log lines. Engines log their JVM arguments, and quote lines that they cannot parse."""

import re

_NAME = r"(?:password|passphrase|secret|token|(?:access|api|encryption)_?key)(?:[_.-][\w.-]{0,64})?"
_PATTERNS = (
    re.compile(
        rf"(?i)({_NAME}\\?[\"']?: {{1,8}})[^\s/](?:(?!\\n).)*"
    ),  # YAML: to the end of the line, also within JSON
    re.compile(rf"(?i)({_NAME}=)[^\s/]\S*"),
    re.compile(r"(://[^\s/:@]{1,128}:)[^\s/@]{1,256}(?=@)"),
)


def mask_passwords(line: str) -> str:
    """Replace passwords in settings, options and URLs with `***`. File paths are not masked."""
    for pattern in _PATTERNS:
        line = pattern.sub(r"\1***", line)
    return line
