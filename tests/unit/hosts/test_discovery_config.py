"""Tests for reading the settings of a unit's next start. The unit properties have the format of systemd 252."""

from types import SimpleNamespace

import pytest

from shardlift.hosts.configuration.moved_settings import plan_bootstrap_removal
from shardlift.hosts.protocol import CompletedCommand
from shardlift.hosts.ssh.discovery_config import read_unit_discovery
from tests.support.fake_hosts.fake_agent import FakeAgent

FILE, SEEDS = "elasticsearch.yml", "discovery.seed_hosts"
START = "/usr/share/elasticsearch/bin/systemd-entrypoint -p ${PID_DIR}/elasticsearch.pid --quiet"


def format_property(name, command):
    return f"{name}={{ path={command.split()[0]} ; argv[]={command} ; ignore_errors=no ; pid=0 ; status=0/0 }}\n"


async def read(text, command=START, properties=""):
    files = {FILE: text.encode(), "unicast_hosts.txt": b"# masters\r\n10.0.0.2:9300\r\n\r\n"}
    agent = FakeAgent(
        run_as_user=[CompletedCommand(0, (format_property("ExecStart", command) + properties).encode(), "")],
        read_config_file=[lambda _, name: files[name]],
        read_variable=[lambda _, name: {"SEEDS": "a,b", "UNSET": ""}[name]],
    )
    agent.host = SimpleNamespace(name="h1")
    return await read_unit_discovery(agent, "elasticsearch.service", FILE)


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ('discovery.seed_hosts: ["a", "b"]\nbind_password: ${SECRET}', ""),
        ("\ufeffdiscovery:\r\n  seed_hosts:\r\n    - a  # first\r\n    - b\r\n", ""),
        ("discovery.seed_hosts.0: a\ndiscovery.seed_hosts.1: b", ""),
        ("discovery.seed_hosts: ${SEEDS:c}", ""),
        ("discovery.seed_hosts: c", " -Ediscovery.seed_hosts=a,b"),
        ("", " -E discovery.seed_hosts=${SEEDS}"),
    ],
)
async def test_file_options_and_variables_are_combined(text, options):
    config = await read(text, START + options)
    assert (config.settings, config.uncertainty, config.file_seeds) == ({SEEDS: "a,b"}, "", None)


async def test_unknown_variable_is_kept_and_hosts_file_is_read_for_its_provider():
    config = await read("discovery.seed_hosts: ${UNSET:c}\ndiscovery.seed_providers: file")
    assert (config.settings[SEEDS], config.file_seeds) == ("${UNSET:c}", ("10.0.0.2:9300",))


@pytest.mark.parametrize(
    ("command", "properties", "is_certain"),
    [
        ("/opt/engine/bin/elasticsearch -d -p /run/pid", "NeedDaemonReload=no", True),
        (START, format_property("ExecStartPre", "/bin/mkdir -p /dev/shm/performanceanalyzer"), True),
        (START, format_property("ExecStartPre", "/usr/local/bin/render-config"), False),
        (START, "NeedDaemonReload=yes", False),
        (f"{START} $OPTIONS", "", False),
        ("/opt/engine/bin/wrapper", "", False),
    ],
)
async def test_custom_commands_make_settings_uncertain(command, properties, is_certain):
    assert (not (await read("", command, properties)).uncertainty) is is_certain


def test_emptied_node_keeps_a_discovery_setting():
    content = b"cluster.initial_master_nodes: [a]\n"
    assert plan_bootstrap_removal(content, FILE).content == b"discovery.seed_providers: settings\n"
    assert plan_bootstrap_removal(content, FILE, [SEEDS]).content == b""
