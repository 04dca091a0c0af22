"""Tests that installing a vendor package preserves the operator's files and settings. No node is started."""

import asyncio
import hashlib
import io
import shlex
import tarfile
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from shardlift.hosts.agent.systemd import HostAgent, JobState, build_agent_script
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import SshAccess
from tests.support.real_hosts.early_packages import SECURITY_FILES, build_early_packages
from tests.support.real_hosts.fake_release import BUNDLED_PLUGIN
from tests.support.real_hosts.packages import (
    ELASTICSEARCH_7,
    build_elasticsearch_7_debs,
    build_elasticsearch_debs,
    build_elasticsearch_rpms,
    build_fake_releases,
    format_archive_name,
)
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.upgrades import REPLACED, UPGRADE_TIMEOUT_S

_KEY = "task-1"
_HOME, _SECURITY = "/usr/share/opensearch", "/etc/opensearch/opensearch-security"
_KEYSTORE, _TOOL = "/etc/elasticsearch/elasticsearch.keystore", "/usr/share/elasticsearch/bin/elasticsearch-keystore"
# A systemctl that kills rpm once, when its %post script calls it.
_KILL_RPM = """#!/bin/sh
test "$*" = "restart systemd-sysctl" || exec /usr/bin/systemctl "$@"
rm $0
kill -KILL $(ps -o ppid= $PPID) $PPID
"""


@dataclass(frozen=True)
class PackageHost:
    rack: Rack
    agent: HostAgent

    def run(self, script: str) -> str:
        """Run a script as root."""
        return self.rack.run("h1", "cat >script && sudo env -C / sh -e $PWD/script", script.encode())

    def install_manually(self, kind: str, package: str, version: str, *repositories: str) -> None:
        if kind == "rpm":
            self.run(f"sed -i s,share/rpm,share/{repositories[0]}, /etc/yum.repos.d/local.repo")
            self.run(f"dnf -qy install {package}-{version}")
            return
        sources = "".join(f"deb [trusted=yes] file:/srv/share/{name} ./\n" for name in repositories)
        self.run(f"echo '{sources}' >/etc/apt/sources.list.d/local.list")
        self.run(f"apt-get -qq update && apt-get -qqy install {package}={version}")

    async def install(self, package: str, version: str) -> None:
        """Install a version as a task would. Installing the host's original version restores the backup."""
        unit = f"{package}.service"
        if "tar" not in await self.agent.list_staged_files(package, version):
            await self.agent.stage_package(package, version)
        await self.agent.back_up_config(_KEY, unit)
        await self.agent.start_installation(_KEY, unit, package, version)
        async with asyncio.timeout(UPGRADE_TIMEOUT_S):
            while (job := await self.agent.poll_installation(_KEY)).state is JobState.RUNNING:
                continue
        assert (job.state, job.version) == (JobState.DONE, version), job
        await self.agent.finish_configuration(_KEY, unit)

    async def stage_plugin(self, name: str, version: str) -> None:
        buffer, descriptor = io.BytesIO(), f"version={version}\n".encode()
        entry = tarfile.TarInfo(f"plugins/{name}/plugin-descriptor.properties")
        entry.size = len(descriptor)
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            archive.addfile(entry, io.BytesIO(descriptor))
        await self.upload(name, version, buffer.getvalue())

    async def upload(self, name: str, version: str, content: bytes) -> None:
        await self.agent.upload_part("opensearch", version, name, 0, content)
        await self.agent.finish_upload("opensearch", version, name, hashlib.sha256(content).hexdigest())


@pytest.fixture
async def host(rack: Rack) -> AsyncIterator[PackageHost]:
    rack.join("h1")
    rack.reset_disk("h1")
    rack.boot("h1")
    hosts = SshHosts(SshAccess(), config=str(rack.home / "ssh_config"))
    try:
        yield PackageHost(rack, HostAgent(hosts.get_host("h1")))
    finally:
        await hosts.close()


async def test_old_rpm_upgrade_preserves_edited_plugin_configuration(host: PackageHost) -> None:
    host.install_manually("rpm", "opensearch", "2.11.1", build_early_packages().name)
    edited, linked, untouched = (f"{_SECURITY}/{name}" for name in SECURITY_FILES)
    host.run(f"echo own >{edited}; chmod 600 {edited}; echo managed >/srv/roles.yml; ln -sf /srv/roles.yml {linked}")
    show = f"stat -c '%U %a' {edited}; stat -c %N {linked}; cat {edited} {linked}"
    before = host.run(show)
    for version in ("2.13.0", "2.11.1", "2.13.0"):
        await host.install("opensearch", version)
        assert host.run(show) == before
        assert host.run(f"cat {untouched}") == f"# default of {version}\n"


async def test_opensearch_1_security_configuration_is_archived(host: PackageHost) -> None:
    host.install_manually("deb", "opensearch", "1.3.20", build_early_packages().name)
    directory = f"{_HOME}/plugins/opensearch-security/securityconfig"
    host.run(f"echo own >{directory}/roles.yml")
    await host.install("opensearch", "2.13.0")
    await host.agent.clean_up(_KEY)
    assert host.run(f"tar -xOf {REPLACED}/{_KEY}{directory}.tar ./roles.yml") == "own\n"


async def test_removed_plugin_stays_removed_in_engine_owned_installation(host: PackageHost) -> None:
    """dpkg keeps the owner of existing directories, but creates the plugin's directory as root."""
    host.install_manually("deb", "opensearch", "2.11.1", build_early_packages().name)
    host.run(f"rm -r {_HOME}/plugins/opensearch-security")
    await host.install("opensearch", "2.13.0")
    assert [plugin.name for plugin in await host.agent.list_plugins("opensearch.service")] == [BUNDLED_PLUGIN]


async def test_root_owned_plugin_is_upgraded_in_engine_owned_installation(host: PackageHost) -> None:
    host.install_manually("deb", "opensearch", "2.11.1", build_early_packages().name)
    plugin = f"{_HOME}/plugins/extra"
    host.run(f"mkdir {plugin} {_HOME}/bin/extra; touch {plugin}/old.jar {_HOME}/bin/extra/tool")
    host.run(f"echo version=2.11.1 >{plugin}/plugin-descriptor.properties")
    show_owners = f"stat -c '%U %a' {_HOME} {_HOME}/plugins {_HOME}/bin"
    owners = host.run(show_owners)
    await host.stage_plugin("extra", "2.13.0")
    await host.install("opensearch", "2.13.0")
    assert host.run(f"ls {plugin}; cat {plugin}/*") == "plugin-descriptor.properties\nversion=2.13.0\n"
    assert "extra" not in host.run(f"ls {_HOME}/bin")
    assert host.run(show_owners) == owners


@pytest.mark.parametrize(
    "change",
    ["true", "chmod g-s /etc/elasticsearch", "chown -R elasticsearch /etc/elasticsearch"],
    ids=["as-packaged", "no-setgid", "owned-by-engine"],
)
async def test_keystore_is_usable_after_upgrade(host: PackageHost, change: str) -> None:
    """The package script converts the keystore as root, using the real elasticsearch-keystore tool."""
    host.install_manually(
        "deb", "elasticsearch", ELASTICSEARCH_7, build_elasticsearch_7_debs().name, build_elasticsearch_debs().name
    )
    host.run(f"echo secret | {_TOOL} add -x bootstrap.password; {change}")
    show_owner = f"stat -c '%n %U:%G %a' {_KEYSTORE}*"
    before = host.run(show_owner)
    await host.install("elasticsearch", "8.19.0")
    assert host.run(show_owner) == before
    # A node converts an old format at startup, and fails if it cannot write to the directory.
    as_engine = f"runuser -u elasticsearch -- {_TOOL}"
    assert host.run(f"{as_engine} upgrade; {as_engine} show bootstrap.password").strip() == "secret"


@pytest.mark.parametrize("kind", ["deb", "rpm"])
async def test_package_removal_preserves_account_and_logs(host: PackageHost, kind: str) -> None:
    host.run("useradd --system -U elasticsearch; mkdir /var/log/elasticsearch; echo old >/var/log/elasticsearch/a.log")
    show = "id elasticsearch; cat /var/log/elasticsearch/a.log"
    before = host.run(show)
    host.install_manually(
        kind,
        "elasticsearch",
        "8.19.0",
        (build_elasticsearch_debs() if kind == "deb" else build_elasticsearch_rpms()).name,
    )
    assert host.run("ls /etc/elasticsearch/certs").split() == ["http.p12", "http_ca.crt", "transport.p12"]
    functions = build_agent_script().decode().removesuffix('main "$@"\n')
    host.run(f"set +e\n{functions}\nkind='{kind} elasticsearch' format={kind}\ninstallation remove && ! has_package")
    assert host.run(show) == before


@pytest.mark.parametrize("placement", ["ln -s", "mv"], ids=["side-by-side", "in-place"])
async def test_new_archive_inherits_selinux_labels(host: PackageHost, placement: str) -> None:
    """The SELinux labels are real extended attributes, but the test hosts enforce no policy."""
    host.run(f"""
        useradd --system --user-group opensearch
        cd /srv &&
        tar --no-same-owner -xf share/{build_fake_releases().name}/{format_archive_name("opensearch", "2.19.4")}
        {placement} opensearch-2.19.4 search
        cp -r search/config /etc/opensearch && echo 'path.data: /data' >/etc/opensearch/opensearch.yml
        printf '%s\\n' [Service] User=opensearch ExecStart=/srv/search/bin/opensearch \\
            Environment=OPENSEARCH_PATH_CONF=/etc/opensearch >/etc/systemd/system/opensearch.service
        chcon -hR system_u:object_r:usr_t:s0 search/
        chcon -R system_u:object_r:lib_t:s0 search/lib
        chcon system_u:object_r:bin_t:s0 search/bin/opensearch""")
    await host.upload("tar", "3.4.0", (build_fake_releases() / format_archive_name("opensearch", "3.4.0")).read_bytes())
    await host.install("opensearch", "3.4.0")
    paths = ". agent bin/opensearch-env bin/opensearch lib/opensearch-3.4.0.jar"
    types = host.run(f"cd /srv/search && stat -c %C {paths} | cut -d : -f 3").split()
    assert types == ["usr_t", "usr_t", "usr_t", "bin_t", "lib_t"]


@pytest.mark.parametrize("version", ["8.19.0", "9.2.4"], ids=["revert", "repair"])
async def test_interrupted_elasticsearch_rpm_is_installed_again(host: PackageHost, version: str) -> None:
    """The database then has both versions, so the scripts would get the argument 3."""
    host.install_manually("rpm", "elasticsearch", "8.19.0", build_elasticsearch_rpms().name)
    await host.agent.stage_package("elasticsearch", "8.19.0")
    host.run(f"printf %s {shlex.quote(_KILL_RPM)} >/usr/sbin/systemctl; chmod 755 /usr/sbin/systemctl")
    with pytest.raises(AssertionError, match="FAILED"):
        await host.install("elasticsearch", "9.2.4")
    assert host.run("rpm -q --qf '%{VERSION} ' elasticsearch").split() == ["8.19.0", "9.2.4"]
    await host.install("elasticsearch", version)
    assert host.run("rpm -q --qf '%{VERSION}' elasticsearch") == version
    assert host.run("cd /usr/share/elasticsearch/lib && ls elasticsearch-[0-9]*") == f"elasticsearch-{version}.jar\n"
