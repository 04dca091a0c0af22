"""Tests that previews of planned edits match how Compose resolves the edited files. No container is needed."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from shardlift.config.settings import Settings
from shardlift.errors import DriverError
from shardlift.hosts.compose.connection import ComposeConnection
from shardlift.hosts.compose.definitions import get_environment, list_changed_services
from shardlift.hosts.compose.project import ProjectFiles
from shardlift.hosts.compose.settings_edits import remove_bootstrap_variables
from shardlift.model import EngineKind, SshAccess, Version
from shardlift.model.access import ComposeProject
from shardlift.releases.engine_release import EngineRelease

_MASTERS = "cluster.initial_master_nodes"
_REPLACEMENT = {"discovery.seed_providers": "settings"}  # the service has no other discovery setting
_SEVEN, _EIGHT = (EngineRelease(EngineKind.ELASTICSEARCH, Version.parse(version)) for version in ("7.17.29", "8.19.21"))
_SERVICES = f"""\
x-env: &env
  {_MASTERS}: one
services:
  other:
    image: x
    environment: *env
  search:
    image: x
    volumes: [./data:/data, '../up:/up', '${{PWD}}/own:/own']
"""
_STYLES = {
    "merged": "environment:\n      <<: *env",
    "alias": "environment: *env",
    "env_file": "env_file: search.env",
    "overridden env_file": f"env_file: search.env\n    environment:\n      - {_MASTERS}=two\n      - X=$$y",
    "extends": "extends: other",
    "encoded": "environment:\n      ES_SETTING_CLUSTER_INITIAL__MASTER__NODES: one",
    "empty": f"environment:\n      - {_MASTERS}=",
}


@pytest.fixture
async def files(project, tmp_path: Path) -> AsyncIterator[ProjectFiles]:
    definition = ComposeProject(str(project.directory), name="shop", files=(str(project.directory / "compose.yaml"),))
    connection = ComposeConnection(SshAccess(machine="this"), definition, Settings(home=tmp_path))
    yield connection.services.project
    await connection.close()


async def assert_masters_are_unset(project, files: ProjectFiles) -> None:
    sources, original = await files.load(), project.record_files()

    edits = (await remove_bootstrap_variables(files, sources, "search", _EIGHT)).edits
    preview = await files.preview(apply=edits)

    assert project.record_files() == original
    was_set = get_environment(sources.model, "search") != {_MASTERS: ""}
    settings = {name: value for name, value in get_environment(preview, "search").items() if name != "X"}
    assert settings == (_REPLACEMENT if was_set else {})
    assert list_changed_services(sources.model, preview) == {"search"}
    for _ in range(2):  # a sub-step can run twice
        await files.rewrite(apply=edits)
        assert await files.resolve() == preview
    for _ in range(2):
        await files.rewrite(undo=edits)
        assert project.record_files() == original


@pytest.mark.parametrize("lines", _STYLES.values(), ids=_STYLES.keys())
async def test_setting_is_unset_for_every_definition_style(project, files: ProjectFiles, lines: str) -> None:
    project.write({"compose.yaml": f"{_SERVICES}    {lines}\n", "search.env": f"{_MASTERS}=one\n"})
    await assert_masters_are_unset(project, files)


@pytest.mark.parametrize("absolute", [False, True], ids=["relative", "absolute"])
async def test_setting_is_unset_in_included_file(project, files: ProjectFiles, *, absolute: bool) -> None:
    project.write({
        "compose.yaml": f"include: [{project.directory if absolute else '.'}/it's here/search.yaml]\n",
        "it's here/search.yaml": f"{_SERVICES}    env_file: search.env\n",
        "it's here/search.env": f"{_MASTERS}=one\n",
    })  # fmt: skip
    await assert_masters_are_unset(project, files)


async def test_setting_in_project_env_file_is_blanked_only_before_version_8(project, files: ProjectFiles) -> None:
    project.write({"compose.yaml": f"{_SERVICES}    env_file: .env\n", ".env": f"{_MASTERS}=one\n"})
    sources = await files.load()

    with pytest.raises(DriverError, match=rf"{_MASTERS} in \S+/\.env cannot be unset"):
        await remove_bootstrap_variables(files, sources, "search", _EIGHT)
    edits = (await remove_bootstrap_variables(files, sources, "search", _SEVEN)).edits
    for _ in range(2):
        await files.rewrite(apply=edits)
        assert get_environment(await files.resolve(), "search") == {_MASTERS: "", **_REPLACEMENT}


async def test_error_identifies_env_file_overridden_by_service(project, files: ProjectFiles) -> None:
    lines = f"    env_file: .env\n    environment:\n      {_MASTERS}: two\n"
    project.write({"compose.yaml": _SERVICES + lines, ".env": f"{_MASTERS}=one\n"})

    with pytest.raises(DriverError, match=rf"{_MASTERS} in \S+/\.env cannot be unset"):
        await remove_bootstrap_variables(files, await files.load(), "search", _EIGHT)

    project.write({".env": ""})
    await assert_masters_are_unset(project, files)
