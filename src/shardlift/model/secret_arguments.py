"""The arguments of hooks and host commands, which can contain passwords and are shown only to the owner."""

import re
from collections.abc import Sequence

HIDDEN = "***"
_SEPARATORS = re.compile(r"""[\s=:,;&@"'{}\[\]]+""")
_PLACEHOLDER = re.compile(r"\{(?:node|address|port|action)\}")
_SECRET_CHARS_MIN = 4


def hide_arguments(argv: Sequence[str]) -> tuple[str, ...]:
    """Return the program, with one placeholder for all its arguments."""
    return (argv[0], HIDDEN) if argv[1:] else tuple(argv)


def mask_arguments(output: str, argv: Sequence[str]) -> str:
    """Mask a program's arguments in its output. It may also repeat a part, such as the password in `user:password`."""
    arguments = [part for argument in argv[1:] for part in _PLACEHOLDER.split(argument)]
    values = [value for argument in arguments for value in re.split("[=:]", argument, maxsplit=1)]
    words = [word for argument in arguments for word in _SEPARATORS.split(argument)]
    secrets = {text for text in (*arguments, *values, *words) if len(text) >= _SECRET_CHARS_MIN}
    for secret in sorted(secrets, key=len, reverse=True):
        output = output.replace(secret, HIDDEN)
    return output
