"""Tests for the commands that an operator runs on a host. The engine stops only after all downloads succeed."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest
from jinja2 import Template
from ruamel.yaml import YAML

from shardlift.model import EngineKind, NodeSeen, PluginSeen
from shardlift.planning.advice.by_hand import instruction, upgrade_commands
from shardlift.text.printed import command, printable
from tests.support.clusters.observations import member
from tests.support.clusters.samples import make_image
from tests.support.fake_hosts.fake_host import NEW_OPTIONS, OLD_OPTIONS, FakeHost

PLAYBOOK = Path(__file__).parents[3] / "docs" / "examples" / "upgrade.yml"
NEW = make_image("3.4.0")
ICU = "https://artifacts.opensearch.org/releases/plugins/analysis-icu/3.4.0/analysis-icu-3.4.0.zip"


def node(*plugins: str, installed_as: str = "deb") -> NodeSeen:
    return member("data-1", installed_as=installed_as, plugins=tuple(PluginSeen(one, "2.19.4") for one in plugins))


def commands(*plugins: str, installed_as: str = "deb") -> str:
    found = upgrade_commands(node("opensearch-security", *plugins, installed_as=installed_as), NEW)
    assert found is not None
    return found


@pytest.fixture
def host(tmp_path: Path) -> FakeHost:
    host = FakeHost(tmp_path, "opensearch=3.4.0", "opensearch-3.4.0", ICU)
    (tmp_path / "plugins" / "analysis-icu").touch()
    return host


@pytest.mark.parametrize(("installed_as", "package"), [("deb", "opensearch=3.4.0"), ("rpm", "opensearch-3.4.0")])
def test_the_engine_starts_once_with_its_new_plugins_and_options(
    host: FakeHost, installed_as: str, package: str
) -> None:
    (host.folder / "held").touch()
    line = commands("analysis-icu", installed_as=installed_as)
    for _ in range(2):  # an operator may run the commands twice
        assert host.run(line) == 0, host.read("log")
        assert host.read("runs").split() == [package, "analysis-icu-3.4.0.zip"]
        assert not host.has("started-halfway")
        assert not host.has("masked")
        assert host.has("held") == (installed_as == "deb")
        assert host.read("etc/opensearch/jvm.options") == NEW_OPTIONS
        assert host.read("etc/opensearch/jvm.options.before-3.4.0") == OLD_OPTIONS


@pytest.mark.parametrize("missing", ["opensearch=3.4.0", ICU])
def test_the_engine_goes_on_if_something_cannot_be_downloaded(host: FakeHost, missing: str) -> None:
    sources = host.folder / "sources"
    sources.write_text(sources.read_text().replace(f"{missing}\n", ""))
    assert host.run(commands("analysis-icu")) != 0
    assert "systemctl" not in host.read("log")
    assert host.read("runs") == "old\n"


def test_after_a_failed_installation_the_old_version_can_start(host: FakeHost) -> None:
    (host.folder / "breaks").touch()
    assert host.run(commands()) != 0
    assert not host.has("masked")
    assert host.read("etc/opensearch/jvm.options") == OLD_OPTIONS


def test_the_playbook_does_the_same(host: FakeHost) -> None:
    """Shardlift may run each action twice. `old` is the version that is installed when the action starts."""
    usual = YAML(typ="safe").load(PLAYBOOK.read_text())[0]["vars"]
    values = {"engine": "opensearch", "version": "3.4.0", "get": usual["get"]}

    def act(name: str) -> int:
        return host.run(command("bash -ec {}", Template(usual["usual"][name]).render(values)))

    sources = host.read("sources")
    (host.folder / "sources").write_text("")
    assert act("stop") != 0
    assert host.read("runs") == "old\n"
    (host.folder / "sources").write_text(sources)
    (host.folder / "held").touch()
    assert [act(name) for name in ("stop", "stop", "install", "install", "start")] == [0] * 5, host.read("log")
    assert host.read("runs").startswith("opensearch=3.4.0")
    assert (host.has("held"), host.has("masked"), host.has("started-halfway")) == (True, False, False)
    assert host.read("etc/opensearch/jvm.options") == NEW_OPTIONS
    assert host.read("etc/opensearch/jvm.options.before-3.4.0") == OLD_OPTIONS


def test_a_source_that_is_disabled_as_in_the_manual_counts() -> None:
    elastic = replace(make_image("9.2.4"), engine=EngineKind.ELASTICSEARCH)
    line = upgrade_commands(replace(node(installed_as="rpm"), engine=EngineKind.ELASTICSEARCH), elastic)
    assert line is not None
    assert line.count('--setopt="*elastic*.enabled=1"') == 2


def test_parts_of_elasticsearch_are_no_plugins_any_more() -> None:
    elastic = replace(make_image("8.19.0"), engine=EngineKind.ELASTICSEARCH)
    line = upgrade_commands(replace(node("repository-s3"), engine=EngineKind.ELASTICSEARCH), elastic)
    assert line is not None
    assert "remove repository-s3" in line
    assert "curl" not in line


@pytest.mark.parametrize("name", ["my-plugin", "analysis-icu;touch seen;#", "analysis-$(touch seen)"])
def test_unusual_plugins_are_a_task_for_a_person(name: str) -> None:
    assert upgrade_commands(node(name), NEW) is None
    said = instruction(node(name), NEW)
    assert "its matching plugins" in said
    assert "touch" not in said


def test_another_engine_has_other_units_and_folders() -> None:
    old = replace(node(), engine=EngineKind.ELASTICSEARCH)
    assert upgrade_commands(old, NEW) is None
    assert "stop and disable elasticsearch, assign its data directory to opensearch" in instruction(old, NEW)


NAMES = ("it's", "-rf", "a;touch seen;#", "$(touch seen)", "`touch seen`", "two\nlines", "\u202e", "a\\b\n")


def test_a_shell_reads_a_name_as_one_word(tmp_path: Path) -> None:
    line = command("printf %s, {} {} {} {} {} {} {} {}", *NAMES)
    assert printable(line) == line
    ran = subprocess.run(["bash", "-c", line], cwd=tmp_path, capture_output=True, check=True)
    assert ran.stdout.decode() == "".join(f"{name}," for name in NAMES)
    assert not list(tmp_path.iterdir())


def test_a_new_major_version_needs_another_source() -> None:
    assert "first add the vendor's package repository for opensearch 3.x" in instruction(node(), NEW)
    assert "source" not in instruction(node(), make_image("2.19.6"))
