"""Text with terminal control sequences, and a check that output has none."""

ATTACK = "a\x1b[2J\x1b]0;owned\x07\x9b31m\r\nerror: forged\u202egnp\u2066 \u2028 [red]b[/] [/] \x7f\udc80"


def is_terminal_safe(text: str) -> bool:
    """Return whether the text contains only printable characters and newlines."""
    return all(character.isprintable() or character == "\n" for character in text)
