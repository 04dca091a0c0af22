"""Tests that run the printed edits of configuration files."""

import random
import subprocess

import pytest

from shardlift.diagnosis.edit_commands import build_edit_commands
from shardlift.errors import DriverError
from shardlift.messages.scripts import build_script

LINES = (
    "",
    "a: 3.4.0",
    "a: 2.19.4",
    "3x4x0 3.4.0",
    "3x4x0 2.19.4",
    "  - $(b) 'c' & /d/ \\n",
    "\tü: {}",
    "a: 1\r",
    "a: \\",
)


def run_edit(path, before, after):
    script = build_script(build_edit_commands(str(path), before, after))
    return subprocess.run(["bash", "-ec", script], check=False).returncode


@pytest.mark.slow
def test_random_edits_produce_planned_text(tmp_path):
    generator = random.Random(1)
    path = tmp_path / "it's $a file"
    for _ in range(100):
        before, after = (
            "".join(f"{line}\n" for line in generator.choices(LINES, k=generator.randint(1, 4))) for _ in "ab"
        )
        path.write_bytes(before.encode())
        if before != after:
            assert (run_edit(path, before, after), path.read_bytes().decode()) == (0, after), before


def test_edit_command_refuses_file_modified_after_diagnosis(tmp_path):
    path = tmp_path / "opensearch.yml"
    path.write_text("path.data: /srv\nold: 1\n")
    assert (run_edit(path, "old: 1\n", ""), path.read_text()) == (1, "path.data: /srv\nold: 1\n")


def test_passwords_are_never_printed():
    for after in ("", "new.password: horse\n"):
        assert "horse" not in str(build_edit_commands("file", "old.password: horse\n", after))
    with pytest.raises(DriverError):
        build_edit_commands("file", "a: 1\n", "a: 1\npassword: horse\n")


def test_edit_replaces_target_of_link_atomically(tmp_path):
    target, link = tmp_path / "compose.yaml", tmp_path / "link"
    target.write_text("a: 1\n")
    target.chmod(0o640)
    link.symlink_to(target)
    with target.open() as original:
        assert run_edit(link, "a: 1\n", "a: 2\n") == 0
        assert (original.read(), target.read_text(), target.stat().st_mode & 0o777) == ("a: 1\n", "a: 2\n", 0o640)
