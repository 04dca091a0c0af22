"""Tests for identifying and storing the packages and plugins that Shardlift uploads to hosts."""

from __future__ import annotations

import re
import tarfile
import zipfile
from pathlib import Path

import pytest

from shardlift.errors import DriverError, ShardliftError, UsageError
from shardlift.hosts.agent.systemd import program
from shardlift.images.catalogue import Catalogue
from shardlift.images.extras import Extra, Extras, read_extra
from shardlift.model import Installed, PluginSeen
from shardlift.releases.built_in import is_built_in
from tests.support.clusters.observations import CLUSTER, NEW
from tests.support.fake_hosts.fake_agent import remote

PROGRAM = 0o100755 << 16
PACKAGES = {"deb": b"!<arch>\ndebian-binary   1700000000  0 ", "rpm": b"\xed\xab\xee\xdb\x03\x00\x00\x00"}


def make_plugin(path: Path, descriptor: str) -> Path:
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("plugin-descriptor.properties", descriptor)
        archive.writestr("repository-s3.jar", "jar")
        archive.writestr("config/s3.yml", "a: 1")
        program = zipfile.ZipInfo("bin/s3")
        program.external_attr = PROGRAM
        archive.writestr(program, "#!/bin/sh")
    return path


def test_a_plugin_is_kept_as_its_engine_lays_it_out(tmp_path: Path) -> None:
    file = make_plugin(tmp_path / "s3.zip", "name=repository-s3\nversion=3.4.0\nopensearch.version=3.4.0\n")
    extra = read_extra(file)
    assert extra == Extra("opensearch:3.4.0", "repository-s3")
    extras = Extras(tmp_path / "images")
    assert extras.find("opensearch:3.4.0", "repository-s3") is None
    for _ in range(2):  # the second call replaces the stored file
        extras.keep(extra, file)
    kept = extras.find("opensearch:3.4.0", "repository-s3")
    assert kept is not None
    with tarfile.open(kept) as archive:
        files = {entry.name: entry.mode for entry in archive if entry.isfile()}
    assert files == {
        "plugins/repository-s3/plugin-descriptor.properties": 0o644,
        "plugins/repository-s3/repository-s3.jar": 0o644,
        "config/repository-s3/s3.yml": 0o644,
        "bin/repository-s3/s3": 0o755,
    }
    assert extras.all("opensearch") == (("3.4.0", "repository-s3"),)
    assert extras.all("elasticsearch") == ()


@pytest.mark.parametrize(
    ("name", "reference", "kind"),
    [
        ("opensearch-3.4.0-linux-x64.deb", "opensearch:3.4.0", "deb"),
        ("opensearch_3.4.0_amd64.deb", "opensearch:3.4.0", "deb"),
        ("elasticsearch-9.2.4-x86_64.rpm", "elasticsearch:9.2.4", "rpm"),
    ],
)
def test_the_name_of_a_package_says_its_release(tmp_path: Path, name: str, reference: str, kind: str) -> None:
    (tmp_path / name).write_bytes(PACKAGES[kind])
    assert read_extra(tmp_path / name) == Extra(reference, kind)


@pytest.mark.parametrize("kind", PACKAGES)
def test_a_failed_download_is_no_package(tmp_path: Path, kind: str) -> None:
    file = tmp_path / f"opensearch-3.4.0-linux-x64.{kind}"
    for content in (b"", b"<html>403 Forbidden</html>", PACKAGES["rpm" if kind == "deb" else "deb"]):
        file.write_bytes(content)
        with pytest.raises(UsageError, match=f"is not a {kind} package"):
            read_extra(file)


def test_other_files_are_no_extras_and_strange_ones_are_refused(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "engine.zip", "w") as archive:
        archive.writestr("opensearch-3.4.0/modules/x/plugin-descriptor.properties", "name=x\nopensearch.version=3.4.0")
    assert read_extra(tmp_path / "engine.zip") is None
    (tmp_path / "engine.deb").write_bytes(b"package")
    with pytest.raises(ShardliftError, match="does not contain a version"):
        read_extra(tmp_path / "engine.deb")
    outside = make_plugin(tmp_path / "bad.zip", "name=../../x\nopensearch.version=3.4.0\n")
    with pytest.raises(ShardliftError, match="invalid name"):
        read_extra(outside)


def test_a_plugin_may_belong_to_a_release_that_only_hosts_have(tmp_path: Path, shardlift) -> None:
    for version in ("3.4.0", "3.99.0"):
        plugin = make_plugin(tmp_path / "s3.zip", f"name=repository-s3\nopensearch.version={version}\n")
        code, out, err = shardlift("image", "add", str(plugin))
        assert code == 0, err
        assert f"opensearch:{version}" in out
        assert "repository-s3" in out


async def test_packages_and_plugins_come_from_here_if_people_have_added_them(tmp_path: Path) -> None:
    old = Installed("deb", "opensearch", "2.19.4", "installed")
    answers = {"installed": [old], "plugins": [(PluginSeen("repository-s3", "2.19.4"),)], "staged": [frozenset()]}
    agent, nodes = remote(tmp_path, **answers)
    await nodes.prepare(NEW)
    assert (agent.count("stage"), agent.count("receive")) == (len(CLUSTER.nodes), 0)
    folder = tmp_path / "extras" / NEW.reference.replace(":", "-")
    folder.mkdir(parents=True)
    (folder / "deb").write_bytes(b"package")
    (folder / "repository-s3").write_bytes(b"plugin")
    agent, nodes = remote(tmp_path, **answers, stage=[DriverError("no package source has it", remedy="add one")])
    await nodes.prepare(NEW)
    assert agent.count("received") == 2 * len(CLUSTER.nodes)
    agent, nodes = remote(tmp_path, **answers | {"staged": [frozenset({"deb", "repository-s3"})]})
    await nodes.prepare(NEW)
    assert (agent.count("stage"), agent.count("receive")) == (0, 0)


def test_the_host_agent_knows_the_same_built_in_plugins() -> None:
    """The host agent is a standalone shell script, so it has its own copy of the list."""
    listed = re.search(r"case \$1 in ([\w |-]+)\) : ;;", program().decode())
    assert listed is not None
    names = set(listed[1].split(" | "))
    images = {image.reference: image for image in Catalogue(Path("/nowhere")).all()}
    assert names == {name for name in (*names, "analysis-icu") if is_built_in(name, images["elasticsearch:8.19.0"])}
    assert not any(is_built_in(name, images["elasticsearch:7.17.28"]) for name in names)
