"""Tests for Compose projects that share files, where the next `up -d` would upgrade the other project unchecked."""

from __future__ import annotations

import shutil

from tests.support.compose.examples import FAKE, FAKE_NEW, FAKE_OLD, start_fake_node
from tests.support.compose.images import HELPER
from tests.support.compose.projects import NAME, Project
from tests.support.compose.refusals import CHECK, UPGRADE, refuse


def test_a_second_project_in_the_directory_is_refused_until_it_has_its_own_files(project: Project) -> None:
    start_fake_node(project)
    project.adopt()
    project.compose("-p", "staging", "up", "-d")
    is_listening = ("exec", "staging-search-1", "bash", "-c", ": </dev/tcp/127.0.0.1/9200")
    project.wait_for(lambda: not project.docker.run(*is_listening, check=False))
    project.docker.run("exec", "staging-search-1", "touch", "data/own")
    adopt = ("cluster", "adopt", NAME, "--compose", str(project.directory))

    refuse(project, "the project staging uses", *CHECK, code=3)
    refuse(project, "share the files that Shardlift edits", *adopt, code=2)
    project.compose("-p", "staging", "stop")
    refuse(project, "the project staging uses")

    copy = shutil.copytree(project.directory, project.directory.with_name("copy"))
    (copy / "compose.yaml").write_text(project.read().replace("./audit", f"{project.directory}/audit"))
    project.docker.run("compose", "-p", "staging", "up", "-d", "--force-recreate", cwd=copy)
    project.run(*UPGRADE)
    project.docker.run("compose", "-p", "staging", "up", "-d", cwd=copy)
    assert project.list_versions() == [FAKE_NEW]
    project.docker.run("exec", "staging-search-1", "ls", "data/own", f"lib/opensearch-{FAKE_OLD}.jar")


def test_a_shared_environment_file_counts_only_for_a_project_with_the_same_version(project: Project) -> None:
    start_fake_node(project)
    project.adopt()
    link = project.directory.with_name("link")
    link.symlink_to(project.directory)
    create = ("-p", "tools", "-f", str(link / "tools.yaml"), "up", "--no-start")

    project.write({"tools.yaml": f"services:\n  tool:\n    image: {HELPER}\n    command: sleep 1\n"})
    project.compose(*create)
    project.run(*CHECK)

    project.replace(HELPER, f"{FAKE}:${{VERSION}}", "tools.yaml")
    project.compose(*create)
    assert ".env" in refuse(project, "the project tools uses", *CHECK)
