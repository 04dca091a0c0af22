"""Tests that asyncssh gets the same values from an SSH config file as OpenSSH does."""

import asyncio
from pathlib import Path

import asyncssh
import pytest

from shardlift.hosts.ssh.ssh_config import convert_for_asyncssh

PLAIN = "Host node-*\n  User ops\n  Port 2222\n  ServerAliveInterval 60\n  ConnectTimeout 90\n"


async def _read_options(file: Path, directory: Path) -> dict[str, object]:
    read = convert_for_asyncssh(str(file), directory)
    options = await asyncssh.SSHClientConnectionOptions.construct(
        host="node-1", config=[read], client_keys=None, known_hosts=None
    )
    return {name: options.config.get(name) for name in ("User", "Port", "ServerAliveInterval", "ConnectTimeout")}


@pytest.mark.parametrize(
    "saved",
    [
        PLAIN.encode(),
        PLAIN.replace("2222", "2222 # ours").encode(),
        PLAIN.replace(" 60", " 1m").replace(" 90", "=1m30s").encode(),
        f"# für Köln\n{PLAIN}".encode("latin-1"),
        PLAIN.replace("\n", "\r\n").encode("utf-8-sig"),
        PLAIN.replace("  ", "\t").replace("User ops", 'User "ops" # "us"').encode(),
        PLAIN.replace("2222", "2222 # für uns").encode("latin-1"),
    ],
)
async def test_config_parses_the_same_in_all_syntaxes_and_encodings(tmp_path: Path, saved: bytes) -> None:
    for directory in ("copies", "parts"):
        (tmp_path / directory).mkdir()
    file, part = tmp_path / "config", tmp_path / "parts" / "nodes.conf"
    expected = {"User": "ops", "Port": 2222, "ServerAliveInterval": 60, "ConnectTimeout": 90}
    file.write_bytes(saved)
    assert await _read_options(file, tmp_path / "copies") == expected
    part.write_bytes(saved)
    file.write_text(f"Include {tmp_path}/parts/*.conf # all nodes\n")
    assert await _read_options(file, tmp_path / "copies") == expected
    assert file.read_text().startswith("Include"), "the user's files are not modified"


@pytest.mark.parametrize(("encoding", "problem"), [("latin-1", "line 2 is not UTF-8"), ("utf-16-le", "UTF-16")])
def test_option_that_is_not_utf8_is_rejected(tmp_path: Path, encoding: str, problem: str) -> None:
    (file := tmp_path / "config").write_text("Port 22\nUser jürgen\n", encoding)
    with pytest.raises(ValueError, match=problem):
        convert_for_asyncssh(str(file), tmp_path / "copies")


async def test_compatible_config_file_is_not_copied(tmp_path: Path) -> None:
    file = tmp_path / "config"
    file.write_text(f"{PLAIN}  ProxyCommand nc -X 5 %h %p # not a comment\n")
    assert convert_for_asyncssh(str(file), tmp_path / "missing") == str(file)


@pytest.mark.slow
@pytest.mark.needs("ssh")
@pytest.mark.parametrize(
    "text",
    [
        PLAIN.replace("2222", "2222 # ours").replace(" 60", " 1m"),
        "ConnectTimeout none\nServerAliveInterval none\nPubkeyAuthentication unbound\nPort ssh",
        'PubkeyAuthentication=host-bound\nPort "http"',
        "Host node-1,node-2\nUser ops",
        "Host * !node-1,node-2\nUser ops",
        "User DOMAIN\\ops",
        "ProxyCommand = nc jump 22",
        "Include {directory}/*.conf",
    ],
)
async def test_parsed_config_matches_openssh(tmp_path: Path, text: str) -> None:
    for name in "mbzakc":
        (tmp_path / f"{name}.conf").write_text(f"User {name}\n")
    file = tmp_path / "config"
    file.write_text(text.format(directory=tmp_path) + "\n")
    ssh = await asyncio.create_subprocess_exec("ssh", "-G", "-F", file, "node-1", stdout=asyncio.subprocess.PIPE)
    expected = dict(line.partition(" ")[::2] for line in (await ssh.communicate())[0].decode().splitlines())
    actual = await asyncssh.SSHClientConnectionOptions.construct(
        host="node-1", config=[convert_for_asyncssh(str(file), tmp_path / "copies")], client_keys=None, known_hosts=None
    )
    assert (actual.username, str(actual.port)) == (expected["user"], expected["port"])
    assert (actual.proxy_command or []) == expected.get("proxycommand", "").split()
    assert actual.config.get("ServerAliveInterval", 0) == int(expected["serveraliveinterval"])
