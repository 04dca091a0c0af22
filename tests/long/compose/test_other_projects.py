"""Tests for Compose projects that share files, where the next `up -d` would upgrade the other project unchecked."""

import shutil

from tests.support.compose.examples import FAKE, FAKE_NEW, FAKE_OLD, start_fake_node
from tests.support.compose.images import HELPER
from tests.support.compose.projects import NAME, SampleProject
from tests.support.compose.refusals import (
    CHECK,
    UPGRADE,
    assert_command_refused,
    describe_blockers,
    fetch_adoption_error,
)


def test_upgrade_is_refused_while_another_project_shares_files(project: SampleProject, wording) -> None:
    start_fake_node(project)
    project.adopt()
    project.run_compose("-p", "staging", "up", "-d")
    is_listening = ("exec", "staging-search-1", "bash", "-c", ": </dev/tcp/127.0.0.1/9200")
    project.wait_for(lambda: not project.docker.run(*is_listening, check=False))
    project.docker.run("exec", "staging-search-1", "touch", "data/own")
    adopt = ("cluster", "adopt", NAME, "--compose", str(project.directory))

    assert_command_refused(project, "staging", *CHECK)
    assert describe_blockers(project) == wording
    assert_command_refused(project, "staging", *adopt, code=2)
    assert fetch_adoption_error(project) == wording
    project.run_compose("-p", "staging", "stop")
    assert_command_refused(project, "staging")

    copy = shutil.copytree(project.directory, project.directory.with_name("copy"))
    (copy / "compose.yaml").write_text(project.read().replace("./audit", f"{project.directory}/audit"))
    project.docker.run("compose", "-p", "staging", "up", "-d", "--force-recreate", cwd=copy)
    project.run(*UPGRADE)
    project.docker.run("compose", "-p", "staging", "up", "-d", cwd=copy)
    assert project.list_versions() == [FAKE_NEW]
    project.docker.run("exec", "staging-search-1", "ls", "data/own", f"lib/opensearch-{FAKE_OLD}.jar")


def test_shared_env_file_blocks_only_if_version_variable_is_shared(project: SampleProject, wording) -> None:
    start_fake_node(project)
    project.adopt()
    link = project.directory.with_name("link")
    link.symlink_to(project.directory)
    create = ("-p", "tools", "-f", str(link / "tools.yaml"), "up", "--no-start")

    project.write({"tools.yaml": f"services:\n  tool:\n    image: {HELPER}\n    command: sleep 1\n"})
    project.run_compose(*create)
    project.run(*CHECK)

    project.replace(HELPER, f"{FAKE}:${{VERSION}}", "tools.yaml")
    project.run_compose(*create)
    assert ".env" in assert_command_refused(project, "tools", *CHECK)
    assert describe_blockers(project) == wording
