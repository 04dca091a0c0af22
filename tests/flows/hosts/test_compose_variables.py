"""Tests that Compose receives the stored variables and none from the shell, using a stub `docker` script."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from shardlift.hosts.compose.invocation import Invocation, build_invocation, build_preview_invocation
from shardlift.hosts.compose.variables import list_missing_variables, list_references
from shardlift.model.access import ComposeProject


def run_with_fake_docker(invocation: Invocation, directory: Path, docker: str, shell: str = "sh") -> str:
    (directory / "docker").write_text(f"#!/bin/sh\n{docker}\n")
    (directory / "docker").chmod(0o755)
    environment = {"PATH": f"{directory}:{os.environ['PATH']}", "HOME": "/home/ops", "VERSION": "1", "DOCKER_TAG": "1"}
    result = subprocess.run(
        invocation.argv, executable=shutil.which(shell), input=invocation.stdin, env=environment, capture_output=True,
        check=False,
    )  # fmt: skip
    return result.stdout.decode()


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_variables_are_passed_unchanged_and_not_on_command_line(tmp_path: Path, shell: str) -> None:
    variables = {"PASSWORD": "hidden 'horse' $(id) \\\n", "UID": "4321", "name": "", "HOME": "/home/other"}
    invocation = build_invocation(ComposeProject(str(tmp_path), variables=variables), ["config"])

    received = dict(
        entry.split("=", 1)
        for entry in run_with_fake_docker(invocation, tmp_path, "env -0", shell).split("\0")
        if entry
    )

    assert received.items() >= (variables | {"DOCKER_CONFIG": "/home/ops/.docker"}).items()
    assert not received.keys() & {"VERSION", "DOCKER_TAG"}
    assert "horse" not in repr(invocation)


def test_preview_does_not_write_through_symlinks_and_cleans_up(tmp_path: Path) -> None:
    project, mirror = tmp_path / "shop", tmp_path / "mirror"
    project.mkdir()
    (tmp_path / "real.env").write_text("old ")
    (project / ".env").symlink_to("../real.env")
    invocation = build_preview_invocation(ComposeProject(str(project)), str(mirror), {f"{project}/.env": "new "}, [])

    assert (
        run_with_fake_docker(invocation, tmp_path, f"cat .env ../real.env; stat -c %a {mirror}; exit 1")
        == "new old 700\n"
    )

    assert ((project / ".env").read_text(), mirror.exists()) == ("old ", False)


def test_missing_variables_are_listed_without_password_fragments() -> None:
    used = list_references(["${BIND:-}:80", "$URL", "$STORED", "${HOME}", "pa$Sword", "PA$SWORD", "$${ESCAPED}"])
    project = ComposeProject("/srv/shop", variables={"STORED": ""})
    assert list_missing_variables(used, ["# BIND=\nexport URL = https://${HOST}\r\n"], project) == ["BIND", "HOST"]
