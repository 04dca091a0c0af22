"""Tests for the parser of `-E` options."""

import pytest

from shardlift.hosts.configuration.engine_options import split_engine_options


@pytest.mark.parametrize("separator", [" ", "\0"], ids=["space", "nul"])
@pytest.mark.parametrize("flag", ["-E", "-E ", "-E=", "--E ", "-qE "])
def test_every_spelling_is_parsed(flag: str, separator: str) -> None:
    command = f"engine {flag}a.b=c=d {flag}empty= -Dx=y".replace(" ", separator)
    assert split_engine_options(command, separator) == ({"a.b": "c=d", "empty": ""}, f"engine{separator}-Dx=y")


def test_process_argument_can_contain_spaces() -> None:
    assert split_engine_options("java\0-Ea=b, c -Ed=e", "\0")[0] == {"a": "b, c -Ed=e"}
