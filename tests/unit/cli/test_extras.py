"""Tests for identifying and storing the packages and plugins that Shardlift uploads to hosts."""

import re
import tarfile
import zipfile
from pathlib import Path

import pytest

from shardlift.errors import DriverError, ShardliftError, UsageError
from shardlift.hosts.agent.systemd import build_agent_script
from shardlift.images.catalog import ImageCatalog
from shardlift.images.extras import Extra, Extras, identify_extra_file
from shardlift.model import InstalledPackage, ObservedPlugin
from shardlift.releases.built_in_plugins import is_built_in_plugin
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.fake_hosts.fake_agent import make_remote_hosts

EXECUTABLE_MODE = 0o100755 << 16
PACKAGES = {"deb": b"!<arch>\ndebian-binary   1700000000  0 ", "rpm": b"\xed\xab\xee\xdb\x03\x00\x00\x00"}


def make_plugin(path: Path, descriptor: str) -> Path:
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("plugin-descriptor.properties", descriptor)
        archive.writestr("repository-s3.jar", "jar")
        archive.writestr("config/s3.yml", "a: 1")
        program = zipfile.ZipInfo("bin/s3")
        program.external_attr = EXECUTABLE_MODE
        archive.writestr(program, "#!/bin/sh")
    return path


def test_plugin_is_stored_in_engine_directory_layout(tmp_path: Path) -> None:
    file = make_plugin(tmp_path / "s3.zip", "name=repository-s3\nversion=3.4.0\nopensearch.version=3.4.0\n")
    extra = identify_extra_file(file)
    assert extra == Extra("opensearch:3.4.0", "repository-s3")
    extras = Extras(tmp_path / "images")
    assert extras.find("opensearch:3.4.0", "repository-s3") is None
    for _ in range(2):  # the second call replaces the stored file
        extras.store_file(extra, file)
    stored = extras.find("opensearch:3.4.0", "repository-s3")
    assert stored is not None
    with tarfile.open(stored) as archive:
        files = {entry.name: entry.mode for entry in archive if entry.isfile()}
    assert files == {
        "plugins/repository-s3/plugin-descriptor.properties": 0o644,
        "plugins/repository-s3/repository-s3.jar": 0o644,
        "config/repository-s3/s3.yml": 0o644,
        "bin/repository-s3/s3": 0o755,
    }
    assert extras.list_files("opensearch") == (("3.4.0", "repository-s3"),)
    assert extras.list_files("elasticsearch") == ()


@pytest.mark.parametrize(
    ("name", "reference", "kind"),
    [
        ("opensearch-3.4.0-linux-x64.deb", "opensearch:3.4.0", "deb"),
        ("opensearch_3.4.0_amd64.deb", "opensearch:3.4.0", "deb"),
        ("elasticsearch-9.2.4-x86_64.rpm", "elasticsearch:9.2.4", "rpm"),
    ],
)
def test_release_is_parsed_from_package_file_name(tmp_path: Path, name: str, reference: str, kind: str) -> None:
    (tmp_path / name).write_bytes(PACKAGES[kind])
    assert identify_extra_file(tmp_path / name) == Extra(reference, kind)


@pytest.mark.parametrize("kind", PACKAGES)
def test_package_with_invalid_content_is_rejected(tmp_path: Path, kind: str, wording) -> None:
    file = tmp_path / f"opensearch-3.4.0-linux-x64.{kind}"
    for content in (b"", b"<html>403 Forbidden</html>", PACKAGES["rpm" if kind == "deb" else "deb"]):
        file.write_bytes(content)
        with pytest.raises(UsageError) as raised:
            identify_extra_file(file)
        assert (raised.value.value, raised.value.message) == (str(file), wording)


def test_engine_archive_is_ignored_and_invalid_names_are_rejected(tmp_path: Path, wording) -> None:
    with zipfile.ZipFile(tmp_path / "engine.zip", "w") as archive:
        archive.writestr("opensearch-3.4.0/modules/x/plugin-descriptor.properties", "name=x\nopensearch.version=3.4.0")
    assert identify_extra_file(tmp_path / "engine.zip") is None
    (tmp_path / "engine.deb").write_bytes(b"package")
    with pytest.raises(ShardliftError) as no_version:
        identify_extra_file(tmp_path / "engine.deb")
    assert no_version.value.message == wording
    outside = make_plugin(tmp_path / "bad.zip", "name=../../x\nopensearch.version=3.4.0\n")
    with pytest.raises(ShardliftError) as invalid_name:
        identify_extra_file(outside)
    assert invalid_name.value.message == wording


def test_plugin_can_be_added_for_release_not_in_catalog(tmp_path: Path, shardlift) -> None:
    for version in ("3.4.0", "3.99.0"):
        plugin = make_plugin(tmp_path / "s3.zip", f"name=repository-s3\nopensearch.version={version}\n")
        code, out, err = shardlift("image", "add", str(plugin))
        assert code == 0, err
        assert f"opensearch:{version}" in out
        assert "repository-s3" in out


async def test_added_packages_and_plugins_are_uploaded_to_hosts(tmp_path: Path) -> None:
    old = InstalledPackage("deb", "opensearch", "2.19.4", "installed")
    responses = {
        "fetch_installed_package": [old],
        "list_plugins": [(ObservedPlugin("repository-s3", "2.19.4"),)],
        "list_staged_files": [frozenset()],
    }
    agent, nodes = make_remote_hosts(tmp_path, **responses)
    await nodes.prepare_image(NEW)
    assert (agent.count_calls("stage_package"), agent.count_calls("upload_part")) == (len(CLUSTER.nodes), 0)
    directory = tmp_path / "extras" / NEW.reference.replace(":", "-")
    directory.mkdir(parents=True)
    (directory / "deb").write_bytes(b"package")
    (directory / "repository-s3").write_bytes(b"plugin")
    agent, nodes = make_remote_hosts(
        tmp_path, **responses, stage_package=[DriverError("no package source has it", remedy="add one")]
    )
    await nodes.prepare_image(NEW)
    assert agent.count_calls("finish_upload") == 2 * len(CLUSTER.nodes)
    agent, nodes = make_remote_hosts(
        tmp_path, **responses | {"list_staged_files": [frozenset({"deb", "repository-s3"})]}
    )
    await nodes.prepare_image(NEW)
    assert (agent.count_calls("stage_package"), agent.count_calls("upload_part")) == (0, 0)


def test_host_agent_has_same_built_in_plugin_list() -> None:
    """The host agent is a standalone shell script, so it has its own copy of the list."""
    listed = re.search(r"case \$1 in ([\w |-]+)\) : ;;", build_agent_script().decode())
    assert listed is not None
    names = set(listed[1].split(" | "))
    images = {image.reference: image for image in ImageCatalog(Path("/nowhere")).list_images()}
    assert names == {
        name for name in (*names, "analysis-icu") if is_built_in_plugin(name, images["elasticsearch:8.19.0"])
    }
    assert not any(is_built_in_plugin(name, images["elasticsearch:7.17.28"]) for name in names)
