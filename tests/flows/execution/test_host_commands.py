"""Tests for the commands that an operator runs on a host. The engine stops only after all downloads succeed."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from shardlift.messages.quoting import command, to_printable
from shardlift.model import EngineKind, ObservedNode, ObservedPlugin
from shardlift.planning.advice.manual_upgrade import build_upgrade_command, describe_manual_upgrade
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import make_image
from tests.support.fake_hosts.fake_host import (
    GUARD,
    NEW_OPTIONS,
    NEW_PACKAGED_OPTIONS,
    OLD_OPTIONS,
    OLD_PACKAGED_OPTIONS,
    PLUGINS,
    FakePackageHost,
)
from tests.support.playbook import build_playbook_command

pytestmark = pytest.mark.slow

NEW = make_image("3.4.0")
ICU = "https://artifacts.opensearch.org/releases/plugins/analysis-icu/3.4.0/analysis-icu-3.4.0.zip"


def node(*plugins: str, installed_as: str = "deb") -> ObservedNode:
    return make_observed_node(
        "data-1", installed_as=installed_as, plugins=tuple(ObservedPlugin(name, "2.19.4") for name in plugins)
    )


def build_command_line(*plugins: str, installed_as: str = "deb") -> str:
    line = build_upgrade_command(node("opensearch-security", *plugins, installed_as=installed_as), NEW)
    assert line is not None
    return line


@pytest.fixture
def host(tmp_path: Path) -> FakePackageHost:
    host = FakePackageHost(tmp_path, "opensearch=3.4.0", "opensearch-3.4.0", ICU)
    (tmp_path / PLUGINS / "analysis-icu").mkdir()
    return host


@pytest.mark.parametrize(("installed_as", "package"), [("deb", "opensearch=3.4.0"), ("rpm", "opensearch-3.4.0")])
def test_engine_starts_once_with_new_plugins_and_jvm_options(
    host: FakePackageHost, installed_as: str, package: str
) -> None:
    (host.directory / "held").touch()
    line = build_command_line("analysis-icu", installed_as=installed_as)
    for _ in range(2):  # an operator may run the commands twice
        assert host.run(line) == 0, host.read("log")
        assert host.read("runs").split() == [package, "analysis-icu-3.4.0.zip"]
        assert not host.has_file("started-halfway")
        assert not host.has_file(GUARD)
        assert host.has_file("held") == (installed_as == "deb")
        assert host.read("etc/opensearch/jvm.options") == NEW_OPTIONS
        assert host.read("etc/opensearch/jvm.options.before-3.4.0") == OLD_OPTIONS


@pytest.mark.parametrize("method", ["deb", "rpm", "playbook"])
def test_jvm_options_left_by_earlier_upgrade_are_ignored(host: FakePackageHost, method: str) -> None:
    """After the previous upgrade, the operator copied the package's file over the edited one, and kept both."""
    for suffix in ("", ".dpkg-dist", ".rpmnew"):
        (host.directory / f"etc/opensearch/jvm.options{suffix}").write_text(OLD_PACKAGED_OPTIONS)
    line = build_playbook_command("install") if method == "playbook" else build_command_line(installed_as=method)
    assert host.run(line) == 0, host.read("log")
    assert host.read("etc/opensearch/jvm.options") == NEW_PACKAGED_OPTIONS


@pytest.mark.parametrize("missing", ["opensearch=3.4.0", ICU])
def test_engine_keeps_running_if_download_fails(host: FakePackageHost, missing: str) -> None:
    sources = host.directory / "sources"
    sources.write_text(sources.read_text().replace(f"{missing}\n", ""))
    assert host.run(build_command_line("analysis-icu")) != 0
    assert "systemctl" not in host.read("log")
    assert host.read("runs") == "old\n"


def test_old_version_can_start_after_failed_installation(host: FakePackageHost) -> None:
    (host.directory / "breaks").touch()
    assert host.run(build_command_line()) != 0
    assert not host.has_file(GUARD)
    assert host.read("etc/opensearch/jvm.options") == OLD_OPTIONS
    assert host.read("etc/opensearch/opensearch.yml") == "# old\n"


@pytest.mark.parametrize("settings", ["", "a: b", "---\na: b\n"], ids=["empty", "no-newline", "document-marker"])
def test_temporary_security_setting_keeps_yaml_valid(host: FakePackageHost, settings: str) -> None:
    (host.directory / "etc/opensearch/opensearch.yml").write_text(settings)
    assert host.run(build_command_line()) == 0
    assert YAML(typ="safe").load(host.read("settings-at-installation"))["plugins.security.shardlift"]
    assert host.read("etc/opensearch/opensearch.yml").rstrip() == settings.rstrip()


def test_engine_keeps_running_if_settings_cannot_be_edited(host: FakePackageHost) -> None:
    settings = host.directory / "etc/opensearch/opensearch.yml"
    settings.unlink()
    settings.symlink_to("unmounted/opensearch.yml")
    assert host.run(build_command_line()) != 0
    assert (host.read("runs"), host.has_file(GUARD)) == ("old\n", False)


@pytest.mark.parametrize("name", ["etc/opensearch/jvm.options", f"{PLUGINS}/analysis-icu"])
def test_link_is_replaced_without_changing_its_target(host: FakePackageHost, name: str) -> None:
    link = host.directory / name
    target = link.rename(host.directory / "managed")
    link.symlink_to(target)
    file = target / "file" if target.is_dir() else target
    file.write_text(OLD_OPTIONS)
    assert host.run(build_command_line("analysis-icu")) == 0
    assert (link.is_symlink(), file.read_text()) == (False, OLD_OPTIONS)


def test_dnf5_version_lock_moves_only_for_engine(host: FakePackageHost) -> None:
    lock = '[[packages]]\nname = "{}"\n[[packages.conditions]]\nkey = "evr"\ncomparator = "="\nvalue = "{}-1"\n'
    file, other = host.directory / "etc/dnf/versionlock.toml", lock.format("opensearch-dashboards", "2.19.4")
    file.parent.mkdir()
    file.write_text(other + lock.format("opensearch", "2.19.4") + other)
    assert host.run(build_command_line(installed_as="rpm")) == 0
    assert file.read_text() == other + lock.format("opensearch", "3.4.0") + other


def test_example_playbook_upgrades_host_idempotently(host: FakePackageHost) -> None:
    """Shardlift may run each action twice."""

    def run_action(name: str) -> int:
        return host.run(build_playbook_command(name))

    sources = host.read("sources")
    (host.directory / "sources").write_text("")
    assert run_action("stop") != 0
    assert host.read("runs") == "old\n"
    (host.directory / "sources").write_text(sources)
    (host.directory / "held").touch()
    assert [run_action(name) for name in ("stop", "stop", "install", "install", "start")] == [0] * 5, host.read("log")
    assert host.read("runs").startswith("opensearch=3.4.0")
    assert (host.has_file("held"), host.has_file(GUARD), host.has_file("started-halfway")) == (True, False, False)
    assert host.read("etc/opensearch/jvm.options") == NEW_OPTIONS
    assert host.read("etc/opensearch/jvm.options.before-3.4.0") == OLD_OPTIONS


def test_rpm_commands_enable_disabled_vendor_repository() -> None:
    elastic = replace(make_image("9.2.4"), engine=EngineKind.ELASTICSEARCH)
    line = build_upgrade_command(replace(node(installed_as="rpm"), engine=EngineKind.ELASTICSEARCH), elastic)
    assert line is not None
    assert line.count('--setopt="*elastic*.enabled=1"') == 2


def test_plugin_now_bundled_with_elasticsearch_is_not_reinstalled() -> None:
    elastic = replace(make_image("8.19.0"), engine=EngineKind.ELASTICSEARCH)
    line = build_upgrade_command(replace(node("repository-s3"), engine=EngineKind.ELASTICSEARCH), elastic)
    assert line is not None
    assert "for name in repository-s3; do" in line
    assert "curl" not in line


@pytest.mark.parametrize(
    "name",
    ["my-plugin", "analysis-icu;touch seen;#", "analysis-$(touch seen)"],
    ids=["custom", "semicolon", "subshell"],
)
def test_unknown_plugins_require_manual_installation(name: str, wording) -> None:
    assert build_upgrade_command(node(name), NEW) is None
    message = describe_manual_upgrade(node(name), NEW)
    assert message == wording
    assert "touch" not in message


def test_engine_change_requires_manual_steps(wording) -> None:
    old = replace(node(), engine=EngineKind.ELASTICSEARCH)
    assert build_upgrade_command(old, NEW) is None
    assert describe_manual_upgrade(old, NEW) == wording


UNSAFE_NAMES = ("it's", "-rf", "a;touch seen;#", "$(touch seen)", "`touch seen`", "two\nlines", "\u202e", "a\\b\n")


def test_name_is_quoted_as_single_shell_argument(tmp_path: Path) -> None:
    line = command("printf %s, {} {} {} {} {} {} {} {}", *UNSAFE_NAMES)
    assert to_printable(line) == line
    result = subprocess.run(["bash", "-c", line], cwd=tmp_path, capture_output=True, check=True)
    assert result.stdout.decode() == "".join(f"{name}," for name in UNSAFE_NAMES)
    assert not list(tmp_path.iterdir())


def test_major_upgrade_requires_new_package_repository(wording) -> None:
    major, minor = (describe_manual_upgrade(node(), image) for image in (NEW, make_image("2.19.6")))
    assert "opensearch 3.x" in major
    assert "opensearch 2.x" not in minor
    assert [message.partition("`")[0] for message in (major, minor)] == wording


@pytest.mark.parametrize("method", ["canary", "playbook"])
def test_linked_jdk_is_refused_before_node_stops(host: FakePackageHost, method: str) -> None:
    """The canary's script uses pipefail, and the list of files is longer than a pipe's buffer."""
    jdk = host.directory / "usr/share/opensearch/jdk"
    jdk.symlink_to("lib")
    (host.directory / "bin/dpkg-query").write_text(f"#!/bin/bash\nprintf '{jdk}/%s\\n' {{1..20000}}\n")
    canary = build_upgrade_command(node(), make_image("3.4.0"), canary=True)
    assert host.run(str(canary) if method == "canary" else build_playbook_command("stop")) == 1
    assert host.read("runs") == "old\n"
