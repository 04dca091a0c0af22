"""Tests that the host agent, the printed script and the example playbook install a package with the same result.

Each gets an identical host with a held package, a unit in /etc/systemd/system, edited JVM options, an added plugin,
a removed bundled plugin and a strict umask. Most hosts have no security settings. Only the engine is fake.
"""

import asyncio
import hashlib
import io
import tarfile
import zipfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from shardlift.hosts.agent.systemd import HostAgent, JobState
from shardlift.hosts.configuration.jvm_options import translate_jvm_options
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import EngineKind, ObservedPlugin, SshAccess, Version
from shardlift.planning.advice.manual_upgrade import build_upgrade_command
from shardlift.releases.engine_release import EngineRelease
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import make_image
from tests.support.playbook import build_playbook_command
from tests.support.real_hosts.awkward_hosts import SECURED_SETTINGS, SETTINGS, AwkwardHost, PackageFault
from tests.support.real_hosts.books import HOSTS, VERSION
from tests.support.real_hosts.fake_cluster import TARGET
from tests.support.real_hosts.fake_release import BUNDLED_PLUGIN, PLUGIN
from tests.support.real_hosts.packages import build_fake_releases
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import UPGRADE_TIMEOUT_S

HostState = dict[str, list[str]]

_EARLY = "2.11.1"  # its home directory belongs to the engine's user
_KEY, _UNIT, _PACKAGE, _OPTIONS = "task-1", "opensearch.service", "opensearch", "jvm.options"
_LONG = pytest.mark.long
_PACKAGE_QUERIES = {
    "deb": r"dpkg-query -Wf '${Status} ${Version}\n' opensearch; dpkg --audit",
    "rpm": r"rpm -q --qf '%{VERSION}\n' opensearch; cat /etc/dnf/plugins/versionlock.list",
}
_QUERIES = {
    "starts": "wc -l </srv/starts",
    "unit": "systemctl show -p ActiveState -p UnitFileState -p DropInPaths opensearch | sort",
    "settings": "cat /etc/opensearch/opensearch.yml",
    "options": "grep '^[^#]' /etc/opensearch/jvm.options | sort",
    "libraries": "ls lib",
    "plugins": "ls -A plugins",
    "plugin files": "find plugins -printf '%p %u %m\\n' | sort",
    "owners": "stat -c '%n %U:%G %a' . bin lib plugins /etc/opensearch/opensearch.yml /etc/opensearch/jvm.options",
    "leftovers": "find /var/cache /etc/opensearch -name '*.installing' -o -name 'kirk*'",
}


def upgrade_with_script(host: AwkwardHost) -> bool:
    plugins = tuple(ObservedPlugin(name, host.version) for name in (PLUGIN, "opensearch-security"))
    node = make_observed_node("data-1", installed_as=host.kind, plugins=plugins)
    node = replace(node, version=Version.parse(host.version))
    return host.paste(str(build_upgrade_command(node, make_image(TARGET))))


def upgrade_with_playbook(host: AwkwardHost) -> bool:
    return all(host.paste(build_playbook_command(action, TARGET)) for action in ("stop", "install", "start"))


def upgrade_with_agent(host: AwkwardHost) -> bool:
    async def connect_and_upgrade() -> bool:
        hosts = SshHosts(SshAccess(), config=str(host.rack.home / "ssh_config"))
        try:
            async with asyncio.timeout(UPGRADE_TIMEOUT_S):
                return await call_agent(HostAgent(hosts.get_host(host.name)), Version.parse(host.version))
        finally:
            await hosts.close()

    return asyncio.run(connect_and_upgrade())


async def call_agent(agent: HostAgent, old: Version) -> bool:
    """Make the calls of a task. As in a retry, a second attempt continues with the installation."""
    if PLUGIN not in await agent.list_staged_files(_PACKAGE, TARGET):
        await agent.stage_package(_PACKAGE, TARGET)
        await upload_plugin(agent)
        await agent.back_up_config(_KEY, _UNIT)
        await agent.stop(_UNIT)
        while (await agent.fetch_process(_UNIT)).pid:
            continue
    await agent.start_installation(_KEY, _UNIT, _PACKAGE, TARGET)
    while (job := await agent.poll_installation(_KEY)).state is JobState.RUNNING:
        continue
    print(job)
    if job.state is not JobState.DONE:
        return False
    own = await agent.read_backup_file(_KEY, _UNIT, _OPTIONS)
    new = await agent.read_default_config(_UNIT, _PACKAGE, TARGET, _OPTIONS)
    change = translate_jvm_options(own or b"", new or b"", 21, EngineRelease(EngineKind.OPENSEARCH, old))
    await agent.write_config_file(_KEY, _UNIT, _OPTIONS, change.content)
    await agent.finish_configuration(_KEY, _UNIT)
    await agent.start(_UNIT)
    return True


async def upload_plugin(agent: HostAgent) -> None:
    buffer = io.BytesIO()
    with (
        zipfile.ZipFile(build_fake_releases() / f"{PLUGIN}-{TARGET}.zip") as source,
        tarfile.open(fileobj=buffer, mode="w") as target,
    ):
        for file in source.infolist():
            entry = tarfile.TarInfo(f"plugins/{PLUGIN}/{file.filename}")
            entry.size = file.file_size
            target.addfile(entry, io.BytesIO(source.read(file)))
    await agent.upload_part(_PACKAGE, TARGET, PLUGIN, 0, buffer.getvalue())
    await agent.finish_upload(_PACKAGE, TARGET, PLUGIN, hashlib.sha256(buffer.getvalue()).hexdigest())


def fetch_state(host: AwkwardHost) -> HostState:
    queries = {"package": _PACKAGE_QUERIES[host.kind], **_QUERIES}
    wait = "while systemctl list-jobs | grep -q opensearch; do sleep 0.1; done"
    output = host.run(f"{wait}; cd /usr/share/opensearch; " + r"; printf '\0'; ".join(queries.values()))
    return dict(zip(queries, map(str.splitlines, output.split("\0")), strict=True))


@pytest.mark.parametrize(
    ("kind", "version", "settings", "faults"),
    [
        pytest.param("deb", _EARLY, SETTINGS, list(PackageFault), id="deb-early-interrupted"),
        pytest.param("rpm", VERSION, SETTINGS, [PackageFault.KILLED_AFTER_UNPACKING], id="rpm-interrupted"),
        pytest.param("deb", VERSION, SETTINGS, [], id="deb", marks=_LONG),
        pytest.param("deb", VERSION, SECURED_SETTINGS, [PackageFault.FAILED_SCRIPT], id="deb-secured", marks=_LONG),
        pytest.param("rpm", _EARLY, SETTINGS, [PackageFault.KILLED_BEFORE_UNPACKING], id="rpm-early", marks=_LONG),
    ],
)
def test_all_methods_install_with_same_result(
    rack: Rack, kind: str, version: str, settings: str, faults: list[PackageFault]
) -> None:
    def run_method(name: str, upgrade: Callable[[AwkwardHost], bool]) -> HostState:
        host = AwkwardHost(rack, name, kind, version, settings)
        host.create(adds_plugin=upgrade is not upgrade_with_playbook)
        for fault in faults:
            host.inject(fault)
            assert not upgrade(host), (upgrade, fault)
            assert not host.run("find /usr/bin -name '*.real'"), f"{upgrade} failed before {fault}"
            host.run("rm -rf /run/opensearch")  # as systemd does after an attempt to start the node
        assert upgrade(host), upgrade
        return fetch_state(host)

    methods = [upgrade_with_agent, upgrade_with_script, *[upgrade_with_playbook] * (kind == "deb")]
    with ThreadPoolExecutor() as threads:
        agent, script, *playbook = threads.map(run_method, HOSTS, methods)

    locked = [TARGET, f"opensearch-0:{TARGET}-1.*", f"opensearch-dashboards-0:{version}-1.*"]
    assert agent["package"] == ([f"hold ok installed {TARGET}"] if kind == "deb" else locked)
    assert agent["starts"] == ["1"]
    assert agent["unit"] == ["ActiveState=active", "DropInPaths=", "UnitFileState=enabled"]
    assert agent["settings"] == settings.splitlines()
    assert {"-Xmx300m", "-Dbooks.mark=own", "21-:-javaagent:agent/opensearch-agent.jar"} <= {*agent["options"]}
    assert "18-:-Djava.security.manager=allow" not in agent["options"]
    assert agent["plugins"] == [PLUGIN, "opensearch-security"]
    assert script == agent
    for state in playbook:  # its header says that it does not manage plugins
        bundled = {"plugins": [BUNDLED_PLUGIN, "opensearch-security"], "plugin files": state["plugin files"]}
        assert state == agent | bundled
