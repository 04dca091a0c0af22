"""Tests for backing up a release that is still running after a different one has been installed."""

import hashlib
import tarfile

import pytest

from tests.support.fake_hosts.agent_shell import open_agent_shell

UNIT = """
product=opensearch home=$HOST/opt/search conf=$HOST/config task=$STATE/tasks/k1 unit=opensearch.service
running_version=2.19.4
mkdir -p $task/$unit
"""
ARCHIVE = f"{UNIT} format=archive; is_side_by_side() {{ test -L $home; }};"
DEB = f"{UNIT} format=deb kind='deb opensearch' seen=FragmentPath=$HOST/lib/opensearch.service;"


@pytest.fixture
def host():
    with open_agent_shell() as shell:
        shell.stub_program("sync", "true")
        yield shell


def test_backup_excludes_default_files_of_installed_package(host):
    for name in ("jvm.options", "log4j2.properties"):
        host.write(f"config/{name}", "edited" if name == "jvm.options" else "new default")
    digest = hashlib.md5(b"new default", usedforsecurity=False).hexdigest()
    conffiles = f"printf ' %s {digest}\\n' $HOST/config/jvm.options $HOST/config/log4j2.properties"
    host.stub_program("dpkg-query", f'case $1 in -W) {conffiles} ;; -S) echo "opensearch: $2" ;; esac')
    unit = host.write("usr/lib/opensearch.service", "new unit")
    (host.directory / "lib").symlink_to("usr/lib")
    saved_unit = host.write(f"state/tasks/k1/opensearch.service/files{unit}", "new unit")
    assert host.run(f"{DEB} saved=$task/$unit/config.tar; save_configuration; save_running_release") == ""
    backup = host.directory / "state/tasks/k1/opensearch.service"
    with tarfile.open(backup / "config.tar") as archive:
        assert archive.getnames() == [".", "./jvm.options"]
    assert ((backup / "version").read_text(), saved_unit.exists()) == ("2.19.4\n", False)


@pytest.mark.parametrize(("built_for", "restorable"), [("2.19.4", True), ("3.4.0", False)])
def test_extra_plugin_must_match_running_version(host, built_for, restorable):
    host.write("opt/search/plugins/extra/plugin-descriptor.properties", f"opensearch.version={built_for}\n")
    host.stub_program("dpkg-query", "false")
    assert (host.run(f"{DEB} require_running_release") == "") == restorable


@pytest.mark.parametrize(("directories", "restorable"), [((), False), (("old",), True), (("old", "copy"), False)])
def test_directory_of_running_release_must_be_unambiguous(host, directories, restorable):
    host.write("opt/new/lib/opensearch-3.4.0.jar", "")
    for name in directories:
        host.write(f"opt/{name}/lib/opensearch-2.19.4.jar", "")
    (host.directory / "opt/search").symlink_to("new")
    assert host.run(f"{ARCHIVE} engine_version") == "3.4.0\n"
    output = host.run(f"{ARCHIVE} require_running_release; find_running_directory")
    assert (output == f"{host.directory}/opt/old\n") == restorable
