"""Tests of the host agent on a real host: inspection, recovery from host failures, and error messages.

The installed engine is a fake (`fake_engine.py`). The packages that the agent installs and the engines that it
rehearses are real.
"""

import asyncio
import hashlib
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import UnitState
from shardlift.hosts.agent.systemd import AGENT, HostAgent, Installation, JobState, build_agent_script
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.images.extras import Extra, Extras
from shardlift.model import ObservedPlugin, Rehearsal, SshAccess
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN as PLUGIN
from tests.support.real_hosts.packages import build_fake_releases, build_opensearch_rpms
from tests.support.real_hosts.rack import Rack
from tests.support.remedies.remedy_parser import extract_shell_commands

SOURCE = "/etc/apt/sources.list.d/local.list"
UNIT, PACKAGE, OLD, NEW = "opensearch.service", "opensearch", "2.19.4", "3.4.0"
# The keys are nested, so old packages miss them when deciding whether to add their demo configuration.
CONFIGURATION = b"""\
# someone's comment
cluster.name: alone
discovery.type: single-node
path: {data: /var/lib/opensearch, logs: /var/log/opensearch}
plugins:
  security:
    disabled: true
    ssl.http.pemcert_filepath: certs/node.pem"""
INSTALL = f"""
set -e
sudo apt-get -qq update
sudo apt-get -qqy install opensearch={OLD} >/dev/null 2>&1
"""
INSTALL_RPM = f"""
set -e
sudo mkdir /etc/opensearch
echo 'plugins.security.disabled: true' | sudo tee /etc/opensearch/opensearch.yml
sudo dnf -qy install opensearch-{OLD}
sudo mkdir -p /etc/dnf/plugins
echo 'opensearch-0:{OLD}-1.*' | sudo tee /etc/dnf/plugins/versionlock.list
sudo python3 -m zipfile -e /srv/share/plugins/{PLUGIN}-{OLD}.0.zip /usr/share/opensearch/plugins/{PLUGIN}
"""
CONFIGURE = """
sudo -u opensearch tee /etc/opensearch/opensearch.yml >/dev/null
printf -- '-Xms512m\\n-Xmx512m\\n-XX:TieredStopAtLevel=1\\n' |
    sudo -u opensearch tee /etc/opensearch/jvm.options.d/heap.options >/dev/null
sudo -u opensearch mkdir /etc/opensearch/certs
cd /tmp
openssl req -x509 -newkey rsa:2048 -noenc -days 30 -subj /CN=h1 -keyout key.pem -out node.pem 2>/dev/null
sudo install -o opensearch key.pem node.pem /etc/opensearch/certs
sudo systemctl enable -q opensearch
"""
ARRANGE = """
set -e
sudo apt-mark hold opensearch
sudo mkdir -p /etc/systemd/system/opensearch.service.d /usr/share/opensearch/plugins/extra
printf '[Service]\\nTimeoutStartSec=90\\n' | sudo tee /etc/systemd/system/opensearch.service.d/slow.conf
echo version=2.19.4.7 | sudo tee /usr/share/opensearch/plugins/extra/plugin-descriptor.properties
echo '7 * * * * root puppet agent' | sudo tee /etc/cron.d/agent
sudo mkdir -p /var/cache/puppet/state
echo 'service[opensearch]' | sudo tee /var/cache/puppet/state/resources.txt
sudo systemctl daemon-reload
"""
CLEAR = """
sudo apt-mark unhold opensearch
sudo rm -r /usr/share/opensearch/plugins/extra /etc/cron.d/agent /var/cache/puppet
sudo rm -r /etc/systemd/system/opensearch.service.d
sudo systemctl daemon-reload
"""
RESTARTS = """
sudo mkdir -p /run/systemd/system/opensearch.service.d
printf '[Service]\\nRestart=always\\n' | sudo tee /run/systemd/system/opensearch.service.d/restart.conf
sudo systemctl daemon-reload
"""
LIST_AGENT_LEFTOVERS = """
while pgrep -f '/[a]gent-' >/dev/null; do sleep 0.1; done
sudo find /run/shardlift-host /var/lib/shardlift-host /run/systemd/system -path '*shardlift*' 2>/dev/null; true
"""
LOCK = """
cat >/tmp/lock.py
sudo sh -c 'nohup python3 /tmp/lock.py >/dev/null 2>&1 &'
until test -e /tmp/locked; do sleep 0.1; done
"""
LOCKS = b"""
import fcntl, pathlib, time
files = [open(f"/var/lib/{name}", "w") for name in ("dpkg/lock-frontend", "apt/lists/lock")]
for file in files:
    fcntl.lockf(file, fcntl.LOCK_EX)
pathlib.Path("/tmp/locked").touch()
time.sleep(600)
"""


def build_apt_source_command(directory: str) -> str:
    """Return a shell command that points apt at a different repository under /srv/share."""
    return f"sudo sed -i 's,share/[^ ]*,share/{directory}/,' {SOURCE} && sudo apt-get -qq update\n"


@pytest.fixture(scope="module")
def host(rack: Rack) -> Iterator[Rack]:
    """The test hosts, with a stopped and manually configured OpenSearch on h1."""
    rack.reset_disk("h1")
    rack.boot("h1")
    rack.run(
        "h1",
        build_apt_source_command(build_fake_releases().name) + INSTALL + build_apt_source_command("repo") + CONFIGURE,
        CONFIGURATION,
    )
    yield rack
    rack.reset_disk("h1")  # the last test revokes sudo permissions from `ops`
    rack.boot("h1")


@pytest.fixture
async def agent(host: Rack) -> AsyncIterator[HostAgent]:
    host.run("h1", "sudo rm -rf /var/lib/opensearch/nodes")  # a real engine cannot read the fake engine's metadata
    hosts = SshHosts(SshAccess(), config=str(host.home / "ssh_config"))
    yield HostAgent(hosts.get_host("h1"))
    await hosts.close()


async def wait_for_unit_state(agent: HostAgent, *states: UnitState) -> None:
    async with asyncio.timeout(300):
        while (await agent.fetch_process(UNIT)).state not in states:  # noqa: ASYNC110  # polls a remote host
            await asyncio.sleep(0.5)


async def wait_for_installation(agent: HostAgent, key: str) -> Installation:
    """Wait for the installation to finish and return its result, retrying while the host is unreachable."""
    async with asyncio.timeout(300):
        while True:
            try:
                seen = await agent.poll_installation(key)
            except HostUnreachableError:
                continue
            if seen.state is not JobState.RUNNING:
                return seen
            await asyncio.sleep(0.5)


async def start_installation(agent: HostAgent, task_id: str, version: str) -> None:
    await agent.stage_package(PACKAGE, version)
    await agent.back_up_config(task_id, UNIT)
    await agent.start_installation(task_id, UNIT, PACKAGE, version)


async def install_version(agent: HostAgent, key: str, version: str) -> None:
    await start_installation(agent, key, version)
    seen = await wait_for_installation(agent, key)
    assert (seen.state, seen.version) == (JobState.DONE, version), seen


def get_failure_cause(rehearsal: Rehearsal) -> str | None:
    """Return the cause of a failed rehearsal, or None if it succeeded."""
    return None if rehearsal.starts else rehearsal.cause


async def fetch_jvm_options(agent: HostAgent, version: str) -> dict[str, bytes]:
    """Return the jvm.options that Shardlift would write.

    The package's scripts edited the old file, so the package manager would not replace it.
    """
    packaged = await agent.read_default_config(UNIT, PACKAGE, version, "jvm.options")
    assert packaged is not None
    return {"jvm.options": packaged}


async def test_agent_finds_running_engine_and_inspects_host(agent, host, wording):
    await agent.start(UNIT)
    await wait_for_unit_state(agent, UnitState.RUNNING)
    host.run("h1", ARRANGE)
    process = await agent.fetch_process(UNIT)
    assert abs(time.time() - (process.started_at_s or 0)) < 600

    installation = await agent.discover_engine(process.pid)
    assert (installation.kind, installation.package, installation.version, installation.unit) == (
        "deb",
        PACKAGE,
        OLD,
        UNIT,
    )
    assert (installation.home, installation.config, installation.user) == (
        "/usr/share/opensearch",
        "/etc/opensearch",
        "opensearch",
    )

    report = await agent.inspect_host(UNIT)
    assert (report.installed.version, report.installed.state, report.held, report.enabled) == (
        OLD,
        "installed",
        True,
        True,
    )
    assert (report.start_timeout_s, report.java_version.split(".")[0]) == (90, "21")
    assert report.drop_ins == ("/etc/systemd/system/opensearch.service.d/slow.conf",)
    assert report.edited == ("/etc/opensearch/jvm.options", "/etc/opensearch/opensearch.yml")
    assert report.interferes == ("/etc/cron.d/agent",)
    assert report.extra_plugins == (ObservedPlugin("extra", "2.19.4.7"),)
    assert ObservedPlugin("opensearch-security", "2.19.4.0") in report.plugins
    assert report.keystore == "plain"
    assert (report.source_problem, report.offered) == ("", (OLD, NEW))
    ((certificate, end_s),) = report.certificates
    assert certificate == "/etc/opensearch/certs/node.pem"
    assert 29 <= (datetime.fromtimestamp(end_s or 0, UTC) - datetime.now(UTC)).days <= 30
    assert dict(report.free)["/"] > 0

    assert any("started" in line for line in await agent.read_log_tail(UNIT, 30))
    with pytest.raises(DriverError) as error:
        await start_installation(agent, "task-0", NEW)
    assert error.value.message == wording
    await agent.clean_up("task-0")
    await agent.stop(UNIT)
    await wait_for_unit_state(agent, UnitState.STOPPED)
    host.run("h1", CLEAR)


async def test_killed_engine_is_not_restarted_by_systemd(agent, host):
    await agent.start(UNIT)
    host.run("h1", RESTARTS)
    await agent.kill(UNIT)
    await wait_for_unit_state(agent, UnitState.STOPPED, UnitState.FAILED)
    assert host.run("h1", "pgrep -c -u opensearch java || true").strip() == "0"
    host.run("h1", f"sudo systemctl reset-failed {UNIT}")  # the following tests expect a stopped unit


async def test_rehearsal_reports_whether_node_would_start(agent, host):
    await agent.stage_package(PACKAGE, NEW)
    new = await fetch_jvm_options(agent, NEW)
    host.run("h1", "sudo rm -f /etc/opensearch/opensearch.keystore")  # the fake engine wrote only a header
    assert get_failure_cause(await agent.rehearse_start(UNIT, PACKAGE, NEW, new)) is None
    invalid = {"opensearch.yml": CONFIGURATION + b"\npath.dta: /srv\n"}
    failed = await agent.rehearse_start(UNIT, PACKAGE, NEW, new | invalid)
    assert (failed.starts, "unknown setting [path.dta]" in failed.cause) == (False, True)
    assert get_failure_cause(await agent.rehearse_start(UNIT, PACKAGE, OLD, {})) is None, "the installed version"
    assert (await agent.fetch_process(UNIT)).state in {UnitState.STOPPED, UnitState.FAILED}
    await agent.clean_up("task-1")
    assert host.run("h1", "sudo ls -d /var/lib/shardlift-host /run/shardlift-host 2>/dev/null || true") == ""
    assert "rehearsal" not in host.run("h1", "sudo ls -R /etc/opensearch /var/lib/opensearch /run/systemd/system")


async def test_rehearsal_passes_when_cache_size_exceeds_system_disk(agent, host):
    settings = "/etc/opensearch/opensearch.yml"
    await agent.stage_package(PACKAGE, NEW)
    host.run("h1", "sudo rm -f /etc/opensearch/opensearch.keystore")
    warm = b"\nnode.roles: [cluster_manager, warm]\nnode.search.cache.size: 900tb\n"
    host.run("h1", f"sudo tee {settings}", CONFIGURATION + warm)
    rehearsal = await agent.rehearse_start(UNIT, PACKAGE, NEW, await fetch_jvm_options(agent, NEW))
    host.run("h1", f"sudo tee {settings}", CONFIGURATION)
    await agent.clean_up("task-1")
    assert get_failure_cause(rehearsal) is None


async def test_rehearsal_result_is_cached_until_file_changes(agent, host):
    async def is_result_cached() -> bool:
        """Run a rehearsal as a check would, and return whether an earlier result was reused."""
        await agent.stage_package(PACKAGE, NEW)
        rehearsal = await agent.rehearse_start(UNIT, PACKAGE, NEW, await fetch_jvm_options(agent, NEW))
        await agent.clean_up("no-task")
        assert get_failure_cause(rehearsal) is None
        return rehearsal.is_cached

    host.run("h1", "sudo rm -f /etc/opensearch/opensearch.keystore")
    assert not await is_result_cached()
    assert await is_result_cached()
    host.run("h1", f"sudo touch -d '25 hours ago' /run/shardlift-rehearsed-{UNIT}")
    assert not await is_result_cached()
    host.run("h1", "sudo touch /usr/share/opensearch/plugins")
    assert not await is_result_cached()
    invalid = "/etc/opensearch/jvm.options.d/wrong.options"
    host.run("h1", f"echo -XX:+UseConcMarkSweepGC | sudo -u opensearch tee {invalid}")
    await agent.stage_package(PACKAGE, NEW)
    assert (await agent.rehearse_start(UNIT, PACKAGE, NEW, await fetch_jvm_options(agent, NEW))).starts is False
    host.run("h1", f"sudo rm {invalid}")
    await agent.clean_up("task-1")


async def test_rehearsal_uses_systemd_sandbox_of_new_package(agent, host):
    """Since 3.0, the systemd unit restricts writes to a few directories. The old unit has no such restriction."""
    move = "sudo install -d -o opensearch {0} && sudo sed -i 's,data: [^,]*,data: {0},' /etc/opensearch/opensearch.yml"
    host.run("h1", move.format("/usr/local/data"))
    await agent.stage_package(PACKAGE, NEW)
    failed = await agent.rehearse_start(UNIT, PACKAGE, NEW, await fetch_jvm_options(agent, NEW))
    assert (failed.starts, "ReadWritePaths=/usr/local/data" in failed.cause) == (False, True), failed.cause
    assert get_failure_cause(await agent.rehearse_start(UNIT, PACKAGE, OLD, {})) is None
    edit, _, lines = failed.cause.partition("; run ")[2].partition(", and add ")
    host.run_with_editor("h1", f"sudo {edit}", *lines.split(maxsplit=1))
    assert (
        get_failure_cause(await agent.rehearse_start(UNIT, PACKAGE, NEW, await fetch_jvm_options(agent, NEW))) is None
    )
    host.run("h1", f"sudo systemctl revert -q {UNIT}; " + move.format("/var/lib/opensearch"))
    await agent.clean_up("task-1")


async def test_rehearsal_does_not_apply_engine_environment_to_root(agent, host):
    """The Elasticsearch user can write its unit's environment file, so root must not use that environment."""
    environment = "LD_DEBUG=statistics\\nLD_DEBUG_OUTPUT=/dev/shm/of\\n"
    host.run("h1", f"printf '{environment}' | sudo tee -a /etc/default/opensearch")
    assert get_failure_cause(await agent.rehearse_start(UNIT, PACKAGE, OLD, {})) is None
    assert host.run("h1", "find /dev/shm -name 'of.*'") == "", (
        "the sandbox has a private /dev/shm, and root does not use this environment"
    )
    host.run("h1", "echo PYTHONHOME=/none | sudo tee -a /etc/default/opensearch")
    assert not (await agent.rehearse_start(UNIT, PACKAGE, OLD, {})).starts, "the sandbox uses the unit's environment"
    host.run("h1", "sudo sed -i '/^LD_/d; /^PYTHON/d' /etc/default/opensearch")
    await agent.clean_up("task-1")


async def test_installation_survives_lost_connection_and_cleans_up(agent, host):
    before = host.run("h1", "sudo sha256sum /etc/opensearch/opensearch.yml; sudo apt-mark hold opensearch")
    await start_installation(agent, "task-1", NEW)
    host.cut("h1")
    with pytest.raises(HostUnreachableError):
        await agent.poll_installation("task-1")
    host.join("h1")
    assert (await wait_for_installation(agent, "task-1")).version == NEW
    assert (await agent.fetch_installed_package(UNIT)).version == NEW
    assert (await agent.fetch_process(UNIT)).state is UnitState.STOPPED, "the package must not start the engine"
    assert (await agent.read_config_file(UNIT, "opensearch.yml")) == CONFIGURATION

    await agent.write_config_file("task-1", UNIT, "opensearch.yml", b"new")
    assert await agent.read_config_file(UNIT, "opensearch.yml") == b"new"
    saved = await agent.read_backup_file("task-1", UNIT, "opensearch.yml")
    assert saved == CONFIGURATION
    await agent.write_config_file("task-1", UNIT, "opensearch.yml", saved)
    assert await agent.read_config_file(UNIT, "opensearch.yml.dpkg-dist")
    await agent.clean_up("task-1")
    leftover_paths = "/var/lib/shardlift-host /run/shardlift-host /etc/systemd/system/opensearch.service.d"
    assert host.run("h1", f"sudo ls -d {leftover_paths} 2>/dev/null || true") == ""
    assert await agent.read_config_file(UNIT, "opensearch.yml.dpkg-dist") is None
    assert host.run("h1", "sudo sha256sum /etc/opensearch/opensearch.yml; sudo apt-mark hold opensearch") == (
        before.replace("set on hold", "was already set on hold")
    )


async def test_engine_stays_stopped_after_power_loss_until_reinstalled(agent, host, wording):
    version = OLD if (await agent.fetch_installed_package(UNIT)).version == NEW else NEW
    await start_installation(agent, "task-2", version)
    host.run("h1", "until ls /usr/share/opensearch/lib/*.dpkg-new >/dev/null 2>&1; do sleep 0.02; done")
    host.kill("h1")
    host.boot("h1")
    host.run("h1", "until systemctl is-system-running | grep -q 'running\\|degraded'; do sleep 0.2; done")
    with suppress(HostUnreachableError):  # the connection predates the power loss
        await agent.fetch_process(UNIT)
    assert (await agent.fetch_process(UNIT)).state is UnitState.STOPPED, "it is enabled, but its files are incomplete"
    assert (await agent.poll_installation("task-2")).state is JobState.INTERRUPTED
    for refused in (agent.start(UNIT), agent.clean_up("task-2")):
        with pytest.raises(DriverError) as error:
            await refused
        assert error.value.message == wording
        assert "repeat it" in str(error.value.remedy)
    await install_version(agent, "task-2", version)
    assert (await agent.fetch_installed_package(UNIT)).state == "installed"
    await agent.clean_up("task-2")


SIGNED = f"""
set -e
sudo cp {SOURCE} /root
mkdir -p /tmp/signed && cd /tmp/signed && cp /srv/share/repo/Packages .
set -- $(sha256sum Packages) $(stat -c %s Packages)
printf 'Date: %s\nSHA256:\n %s %s Packages\n' "$(date -u '+%a, %d %b %Y %T UTC')" $1 $3 >Release
gpg --batch --passphrase '' --quick-gen-key nobody ed25519 sign never
gpg --batch --yes --output InRelease --clearsign Release
echo 'deb file:/tmp/signed ./' | sudo tee {SOURCE}
"""
FAULTS = {
    "no such version": ("true", "true", f"does not provide opensearch 9.9.9; available versions: {OLD} {NEW}"),
    "no source": (
        f"sudo mv {SOURCE} /root",
        f"sudo mv /root/local.list {SOURCE}",
        "no package repository of this host provides",
    ),
    "unreachable": (
        f"sudo cp {SOURCE} /root; echo 'deb [trusted=yes] http://10.77.0.99/ ./' | sudo tee {SOURCE}",
        f"sudo mv /root/local.list {SOURCE}",
        "cannot reach its package repository: Failed to fetch http://10.77.0.99/",
    ),
    "unknown signing key": (
        SIGNED,
        f"sudo mv /root/local.list {SOURCE}",
        "does not trust the signature of its package repository: NO_PUBKEY [0-9A-F]+",
    ),
}


@pytest.mark.parametrize("fault", FAULTS)
async def test_staging_reports_package_repository_errors(agent, host, fault):
    break_it, repair, message = FAULTS[fault]
    host.run("h1", break_it)
    try:
        with pytest.raises(DriverError, match=message) as error:
            await agent.stage_package(PACKAGE, "9.9.9")
        assert error.value.remedy
    finally:
        host.run("h1", repair)


OTHER_PACKAGES = f"""
set -e
mkdir /tmp/other && cd /tmp/other
build() {{
    mkdir -p $1/DEBIAN
    printf 'Package: %s\\nVersion: 9.9.8\\nArchitecture: all\\nMaintainer: a\\nDescription: a\\n%b' $1 "$2" \\
        >$1/DEBIAN/control
    dpkg-deb --root-owner-group -b $1 $1.deb >/dev/null
    cat $1/DEBIAN/control
    printf 'Filename: ./%s\\nSize: %s\\nSHA256: %s\\n\\n' $1.deb $(stat -c %s $1.deb) $(sha256sum <$1.deb | cut -c-64)
}}
{{ build needed; build hindering; build opensearch 'Depends: needed\\nConflicts: hindering\\n'; }} >Packages
sudo dpkg -i hindering.deb
sudo cp {SOURCE} /root
echo 'deb [trusted=yes] file:/tmp/other ./' | sudo tee {SOURCE}
"""


async def test_staging_prints_command_to_resolve_package_dependencies(agent, host, wording):
    host.run("h1", OTHER_PACKAGES)
    try:
        with pytest.raises(DriverError) as error:
            await agent.stage_package(PACKAGE, "9.9.8")
        assert error.value.message == wording
        host.run("h1", f"sudo {error.value.remedy.removeprefix('run: ')}", b"y\n")
        await agent.stage_package(PACKAGE, "9.9.8")
    finally:
        host.run("h1", f"sudo mv /root/local.list {SOURCE} && sudo apt-get -qq update")
        await agent.clean_up("task-1")


async def test_staging_waits_for_another_package_manager(agent, host):
    host.run("h1", LOCK, LOCKS)
    staging = asyncio.create_task(agent.stage_package(PACKAGE, NEW))
    free = "until pgrep -x apt-get; do sleep 0.1; done; sleep 1; sudo pkill -f /tmp/[l]ock.py; sudo rm /tmp/locked"
    await asyncio.to_thread(host.run, "h1", free)
    await staging
    assert await agent.list_staged_files(PACKAGE, NEW) == {"deb"}


async def test_canceled_download_leaves_no_files(agent, host):
    await agent.clean_up("no-task")
    host.run("h1", LOCK, LOCKS)
    staging = asyncio.create_task(agent.stage_package(PACKAGE, NEW))
    await asyncio.to_thread(host.run, "h1", "until pgrep -f '[a]gent-.* stage'; do sleep 0.1; done")
    staging.cancel()
    await agent.clean_up("no-task")
    host.run("h1", "sudo pkill -f /tmp/[l]ock.py; sudo rm /tmp/locked")
    assert host.run("h1", LIST_AGENT_LEFTOVERS) == ""


@pytest.mark.parametrize("after_s", [0.02, 0.05, 0.1, 0.3, 1, 4])
async def test_canceled_rehearsal_leaves_no_files(agent, host, after_s):
    await agent.stage_package(PACKAGE, NEW)
    rehearsal = asyncio.create_task(agent.rehearse_start(UNIT, PACKAGE, NEW, {}))
    await asyncio.sleep(after_s)
    rehearsal.cancel()
    await agent.clean_up("no-task")
    assert host.run("h1", LIST_AGENT_LEFTOVERS) == ""


async def test_full_disk_is_reported_before_installation(agent, host):
    directory = "/var/lib/shardlift-host"
    host.run(
        "h1", f"sudo rm -rf {directory}; sudo mkdir {directory}; sudo mount -t tmpfs -o size=50M tmpfs {directory}"
    )
    try:
        with pytest.raises(
            DriverError, match=f"disk at {directory} is too full: the package needs .* and 50 MiB are free"
        ):
            await agent.stage_package(PACKAGE, NEW)
    finally:
        host.run("h1", f"sudo umount {directory}")


async def test_masked_and_missing_units_are_reported(agent, host, wording):
    host.run("h1", "sudo systemctl mask -q --runtime opensearch")
    with pytest.raises(DriverError) as caught:
        await agent.start(UNIT)
    assert caught.value.message == wording
    host.run("h1", "sudo sh -e", caught.value.remedy.removeprefix("run: ").encode())
    assert host.run("h1", "systemctl show -p LoadState opensearch").strip() == "LoadState=loaded"
    with pytest.raises(DriverError) as error:
        await agent.fetch_process("elasticsearch.service")
    assert error.value.message == wording


async def test_agent_does_not_follow_symlinks_of_engine_user(agent, host):
    link = "sudo -u opensearch ln -sfn {} /etc/opensearch/{}"
    host.run("h1", f"{link.format('/etc/shadow', 'a.yml')}; {link.format('/etc', 'folder')}")
    await agent.back_up_config("task-3", UNIT)
    for name in ("a.yml", "folder/shadow"):
        with pytest.raises(DriverError, match="cannot read"):
            await agent.read_config_file(UNIT, name)
        with pytest.raises(DriverError, match=r"cannot replace|is not a directory"):
            await agent.write_config_file("task-3", UNIT, name, b"x")
    assert "root" in host.run("h1", "sudo cat /etc/shadow")
    host.run("h1", "sudo rm /etc/opensearch/a.yml /etc/opensearch/folder")
    await agent.clean_up("task-3")


async def test_remedy_disables_sudo_requiretty(agent, host, wording):
    host.run("h1", "sudo sed -i '1i Defaults requiretty' /etc/sudoers")
    with pytest.raises(DriverError) as error:
        await agent.host.run_as_root(["id"], timeout_s=30)
    assert error.value.message == wording
    command, line = extract_shell_commands(error.value.remedy)
    editor = f"#!/bin/sh\nfor file; do :; done\necho '{line}' >$file\n"
    host.run("h1", "install -m 755 /dev/stdin /tmp/editor", editor.encode())
    assert host.run_ssh("h1", "-tt", f"sudo EDITOR=/tmp/editor {command}", stdin=subprocess.DEVNULL).returncode == 0
    assert (await agent.host.run_as_root(["id"], timeout_s=30)).code == 0


async def test_agent_works_with_single_sudoers_rule(agent, host, wording):
    """Must be the last test on h1, because it revokes unrestricted sudo access from `ops`."""
    host.run("h1", f"sudo sh -c 'cat >{AGENT} && chmod 755 {AGENT}'", build_agent_script())
    host.run("h1", f"echo 'ops ALL=(root) NOPASSWD: {AGENT}' | sudo tee /etc/sudoers.d/ops")
    assert (await agent.fetch_installed_package(UNIT)).package == PACKAGE
    with pytest.raises(DriverError) as error:
        await agent.host.run_as_root(["id"], timeout_s=30)
    assert error.value.message == wording


async def test_rpm_package_and_plugin_are_upgraded_and_reverted(rack, wording):
    build_opensearch_rpms()
    rack.reset_disk("h2")
    rack.boot("h2")
    rack.run("h2", INSTALL_RPM + CONFIGURE, CONFIGURATION)
    hosts = SshHosts(SshAccess(), config=str(rack.home / "ssh_config"))
    agent = HostAgent(hosts.get_host("h2"))
    try:
        report = await agent.inspect_host(UNIT)
        assert (report.installed.kind, report.installed.version, report.held) == ("rpm", OLD, True)
        assert report.offered == (OLD, NEW)
        assert report.edited == ("/etc/opensearch/jvm.options", "/etc/opensearch/opensearch.yml")
        assert report.extra_plugins == (ObservedPlugin(PLUGIN, f"{OLD}.0"),)
        with pytest.raises(DriverError) as error:
            await start_installation(agent, "task-4", NEW)
        assert error.value.message == wording

        extras = Extras(rack.home / "images")
        extras.store_file(Extra(f"opensearch:{NEW}", PLUGIN), rack.home / "share" / "plugins" / f"{PLUGIN}-{NEW}.0.zip")
        plugin = extras.find(f"opensearch:{NEW}", PLUGIN).read_bytes()
        await agent.upload_part(PACKAGE, NEW, PLUGIN, 0, plugin)
        await agent.finish_upload(PACKAGE, NEW, PLUGIN, hashlib.sha256(plugin).hexdigest())
        assert await agent.list_staged_files(PACKAGE, NEW) == {"rpm", PLUGIN}
        assert (
            get_failure_cause(await agent.rehearse_start(UNIT, PACKAGE, NEW, await fetch_jvm_options(agent, NEW)))
            is None
        )
        failed = await agent.rehearse_start(UNIT, PACKAGE, OLD, {"jvm.options": b"-XX:+UseConcMarkSweepGC\n"})
        assert (failed.starts, "Unrecognized VM option 'UseConcMarkSweepGC'" in failed.cause) == (False, True)

        for version in (NEW, OLD, NEW):
            await install_version(agent, "task-4", version)
            proposed = (
                "opensearch.yml.rpmnew" in (await agent.finish_configuration("task-4", UNIT)).packaged_config_files
            )
            saved = await agent.read_backup_file("task-4", UNIT, "opensearch.yml.rpmnew")  # from the first installation
            restored = await agent.read_config_file(UNIT, "opensearch.yml.rpmnew") == saved
            assert (proposed, restored) == (version == NEW, version == OLD)
            assert {plugin.name: plugin.version for plugin in await agent.list_plugins(UNIT)}[PLUGIN] == f"{version}.0"
            assert (await agent.read_config_file(UNIT, "opensearch.yml")) == CONFIGURATION
            assert f"opensearch-0:{version}-1.*" in rack.run("h2", "cat /etc/dnf/plugins/versionlock.list")
        await agent.write_config_file(
            "task-4", UNIT, "jvm.options", (await fetch_jvm_options(agent, NEW))["jvm.options"]
        )
        await agent.start(UNIT)
        await wait_for_unit_state(agent, UnitState.RUNNING, UnitState.FAILED)
        assert (await agent.fetch_process(UNIT)).state is UnitState.RUNNING
        await agent.clean_up("task-4")
        assert (
            rack.run("h2", "sudo find /etc/opensearch -name '*.rpmnew'; sudo ls /var/lib | grep shardlift || true")
            == "shardlift-replaced\n"
        )
    finally:
        await hosts.close()
