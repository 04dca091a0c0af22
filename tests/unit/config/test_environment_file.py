"""Tests that commands run as root parse the service's environment file the same way as systemd."""

import pytest

from shardlift.config.environment_file import parse_environment_file


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("A=8451", "8451"),
        (" A = 8451 \t", "8451"),
        ("A=", ""),
        ("A='p ${x} \\w'", "p ${x} \\w"),
        ('A="a \\"b\\" \\$c \\d"', 'a "b" $c \\d'),
        ("A=p${x}#1", "p${x}#1"),
        ("A=it's", "it's"),
        ("""A="a" 'b'c""", "abc"),
        ("A=a\\\nb", "ab"),
        ("A=a\\ b", "a b"),
        ("A=1\nA=2", "2"),
        ("export A=1", None),
        ("# A=1", None),
        ("; A=1", None),
        ("A", None),
        ("1A=1", None),
    ],
)
def test_environment_file_parsing_matches_systemd(line: str, value: str | None) -> None:
    for text in (line, f"# für Köln\n\n{line}\nB=2\n"):
        for encoding in ("utf-8", "utf-8-sig", "latin-1"):
            assert parse_environment_file(text.encode(encoding)).get("A") == value
    windows = f"X=1\n{line}\nB=2\n".replace("\n", "\r\n").encode()
    if "\\\n" not in line:  # systemd treats this as a line continuation
        assert parse_environment_file(windows).get("A") == value
        assert parse_environment_file(windows)["B"] == "2"


@pytest.mark.parametrize(
    ("encoding", "problem"), [("latin-1", "line 2 is not UTF-8"), ("utf-16", "UTF-16"), ("utf-16-le", "UTF-16")]
)
def test_value_that_is_not_utf8_is_rejected(encoding: str, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        parse_environment_file("# für Köln\nA=p#ü\n".encode(encoding))
