"""Tests for how the host agent finds, saves and restores the operator's files in the engine's home directory."""

import shutil
from collections.abc import Iterator

import pytest

from shardlift.hosts.agent.home_files import parse_home_changes
from shardlift.hosts.agent.node import AgentResponse
from shardlift.hosts.ssh.original_release import read_original_archive
from shardlift.model import ObservedPlugin
from shardlift.model.home_files import COPY_FILES_MAX, COPY_MIB_MAX, TRUST_STORE, HomeChanges, TrustStoreState
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

SETUP = """
kind='archive ' product=opensearch package=opensearch prefix=OPENSEARCH unit=os.service format=archive version=2.19.4
home=$HOST/engine conf=$home/settings key=task-1 task=$STATE/tasks/task-1 PACKAGES=$HOST/staged
mkdir -p $task/$unit; cd $home
as_engine() { "$@"; }
describe() { :; }
likely_data_paths() { echo "$home/disk [1]"; }
"""
# In these tests, a store is the output of `keytool -list -rfc`. tests/real/hosts uses the real program.
_KEYTOOL = "#!/bin/sh\ncat store\n"
_PACKAGED = ("plugins/own/plugin-descriptor.properties", "plugins/own/a.txt", "bin/own/tool", "modules/ml/lib/a.jar")


def format_entry(alias: str, encoded: str) -> str:
    header = f"Alias name: {alias}\nCreation date: Jun 24, 2025\nEntry type: trustedCertEntry\n\n"
    return f"{header}-----BEGIN CERTIFICATE-----\n{encoded}\r\nAA==\n-----END CERTIFICATE-----\n\n"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("sync", "true")
        for name in ("bin/env", "lib/opensearch-2.19.4.jar", "jdk/release", "config/a.yml", *_PACKAGED):
            shell.write(f"engine/{name}", "original\n")
        shell.write("engine/jdk/bin/keytool", _KEYTOOL, 0o755)
        shell.write(f"engine/{TRUST_STORE}", format_entry("vendor", "VVVV"))
        shutil.make_archive(str(shell.directory / "release"), "tar", shell.directory, "engine")
        original = read_original_archive(shell.directory / "release.tar")
        assert original
        shell.write("staged/opensearch-2.19.4.manifest", original.manifest.decode())
        shell.write("staged/opensearch-2.19.4.cacerts", original.trust_store.decode())
        yield shell


def find_changes(host: AgentShell, script: str = ":") -> HomeChanges:
    return parse_home_changes(
        AgentResponse(host.run(f"{SETUP} {script}; read_manifest | report_changed_files").encode())
    )


def test_files_of_running_node_and_programs_of_added_plugins_are_ignored(host: AgentShell) -> None:
    directories = ("data", "logs", "settings", "disk [1]", "plugins/extra", "bin/extra", "previous-version")
    for name in (
        "java_pid1.hprof",
        "securityadmin_demo.sh",
        "hs_err_pid1.log",
        "config/a.yml",
        *(f"{path}/a.jar" for path in directories),
    ):
        host.write(f"engine/{name}", "new")
    assert find_changes(host) == HomeChanges(trust_store=TrustStoreState.UNCHANGED, has_original=True)


def test_limits_prefer_changed_files_and_count_the_rest(host: AgentShell) -> None:
    assert host.run("echo $COPY_BYTES_MAX $COPY_FILES_MAX") == f"{COPY_MIB_MAX * 2**20} {COPY_FILES_MAX}\n"
    for name, size in (("bin/env", 90), ("a", 5), ("b", 6), ("c", 7)):
        host.write(f"engine/{name}", "x" * size)
    limits = "COPY_BYTES_MAX=100 COPY_FILES_MAX=3"
    changes = find_changes(host, limits)
    assert [(file.name, file.copied) for file in changes.files] == [("bin/env", True), ("a", True), ("b", False)]
    assert changes.omitted == 1
    copy = "save_home_files; set_aside_home_files; cd $REPLACED/$key$home; find . -type f | sort"
    assert host.run(f"{SETUP} {limits}; {copy}").split() == ["./a", "./bin/env"]


def test_unusual_files_are_restored_or_reported_without_copy(host: AgentShell) -> None:
    odd = "lib/own/-a  b\\n*$x"
    host.write(f"engine/{odd}", "mine", 0o750)
    host.write("engine/two\nlines", "mine")
    host.write("engine/unreadable", "mine", 0)
    copied = {file.name: file.copied for file in find_changes(host, "mkfifo pipe; ln -s nowhere bin/link").files}
    assert copied == {odd: True, "bin/link": True, "two?lines": False, "unreadable": False}
    assert (
        host.run(f"{SETUP} save_home_files; rm -r bin/link lib/own; restore_home_files; readlink bin/link")
        == "nowhere\n"
    )
    restored = host.directory / "engine" / odd
    assert (restored.read_text(), restored.stat().st_mode & 0o777) == ("mine", 0o750)


def test_temporary_files_neither_fail_backup_nor_return(host: AgentShell) -> None:
    host.write("engine/tmp/later", "")
    scan = "list_changes() { printf 'added restorable tmp/%s\\n' gone later; }"
    script = (
        "save_home_files; set_aside_home_files; rm tmp/later; restore_home_files; ls tmp; ls $REPLACED/$key$home/tmp"
    )
    assert host.run(f"{SETUP} {scan}; {script}") == "later\n"


def test_only_added_certificates_are_selected_and_only_with_matching_original(host: AgentShell) -> None:
    entries = {"renamed": "VVVV", "older [jdk]": "OOOO", "my ca": "MMMM", "twice": "MMMM"}
    host.write(f"engine/{TRUST_STORE}", "".join(format_entry(*entry) for entry in entries.items()))
    select = f"{SETUP} save_home_files; cat $task/$unit/home/certificates 2>/dev/null || echo unknown"
    assert host.run(select) == "MMMMAA== my ca\n"
    host.write("staged/opensearch-2.19.4.cacerts", format_entry("different build", "DDDD"))
    assert host.run(select) == "unknown\n"
    assert find_changes(host).has_original is False


@pytest.mark.parametrize(
    ("script", "state"),
    [
        ("echo 25 >jdk/release", TrustStoreState.OTHER_JDK),
        ("mv jdk/lib/security ..; ln -s $HOST/security jdk/lib", TrustStoreState.OTHER_JDK),
        (f"mv {TRUST_STORE} ..; ln -s $HOST/cacerts {TRUST_STORE}", TrustStoreState.LINKED),
        (f"mv {TRUST_STORE} lib; ln -s $home/lib/cacerts {TRUST_STORE}", TrustStoreState.INACCESSIBLE),
        (f"echo encrypted >{TRUST_STORE}", TrustStoreState.INACCESSIBLE),
    ],
)
def test_trust_store_is_classified(host: AgentShell, script: str, state: TrustStoreState) -> None:
    assert find_changes(host, script).trust_store is state


@pytest.mark.parametrize("linked", ["jdk", TRUST_STORE])
def test_certificates_are_not_imported_through_link_of_new_release(host: AgentShell, linked: str) -> None:
    host.write(f"engine/{TRUST_STORE}", format_entry("mine", "MMMM"))
    install = f"save_home_files; set_aside_home_files; mv {linked} ../target; ln -s $HOST/target {linked}"
    assert "uncarried" in host.run(f"{SETUP} {install}; carry_trust_store; report_carried_files")


def test_failure_of_keytool_fails_backup_unless_it_rejects_store(host: AgentShell) -> None:
    host.write(f"engine/{TRUST_STORE}", format_entry("mine", "MMMM"))
    fail_keytool = "use_keytool() {{ echo '{}'; false; }}".format
    crash = fail_keytool("Error occurred during initialization of VM")
    assert find_changes(host, crash).trust_store is TrustStoreState.UNKNOWN
    assert "cannot list the certificates" in host.run(f"{SETUP} {crash}; save_home_files")
    assert host.run(f"{SETUP} {crash}; set_aside_later_changes; ls $REPLACED/$key$home/jdk/lib/security") == "cacerts\n"
    rejection = fail_keytool("keytool error: java.io.IOException: Invalid keystore format")
    assert host.run(f"{SETUP} {rejection}; save_home_files; cat $task/$unit/home/trust-store") == "inaccessible\n"


def test_files_in_plugins_are_named_and_copied(host: AgentShell) -> None:
    for name in ("ik/config/brands.dic", "ik/ik.jar", "ik/plugin-descriptor.properties", "own/a.txt", "own/b.txt"):
        host.write(f"engine/plugins/{name}", "mine")
    changes = {file.name: file.change for file in find_changes(host).files}
    assert changes == {
        "plugins/ik/config/brands.dic": "plugin",
        "plugins/own/a.txt": "changed",
        "plugins/own/b.txt": "added",
    }
    copies = host.run(f"{SETUP} save_home_files; set_aside_home_files; cd $REPLACED/$key$home; find plugins -type f")
    assert set(copies.split()) == changes.keys()


@pytest.mark.parametrize("obstacle", ["COPY_BYTES_MAX=3", "rm $PACKAGES/opensearch-2.19.4.manifest"])
def test_files_in_plugins_are_archived_if_they_get_no_copy(host: AgentShell, obstacle: str) -> None:
    for name in ("ik.jar", "config/-my brands.dic"):
        host.write(f"engine/plugins/ik/{name}", "mine")
    script = "save_home_files; set_aside_home_files; tar -tf $REPLACED/$key$home/plugins.tar"
    archived = host.run(f"{SETUP} {obstacle}; {script}").splitlines()
    assert set(archived) == {"plugins/ik/config/-my brands.dic", "plugins/own/a.txt"}


def test_deleted_files_stay_deleted_after_restore(host: AgentShell) -> None:
    deleted = ["bin/env", "modules"]
    changes = find_changes(host, f"cp -a . ../package; rm -r {' '.join(deleted)} plugins/own bin/own")
    assert [(file.name, file.change) for file in changes.files] == [(name, "deleted") for name in deleted]
    damage = "printf 'missing   %s\\n' $home/modules/ml/lib/a.jar $home/bin/environment | without_saved_changes"
    assert host.run(f"{SETUP} save_home_files; {damage}").split() == [
        "missing",
        f"{host.directory}/engine/bin/environment",
    ]
    assert host.run(f"{SETUP} cp -a ../package/. .; restore_home_files; ls -d bin/env modules 2>/dev/null") == ""
    reinstall = "cp -a ../package/. .; echo mine >bin/env; echo mine >modules/ml/mine"
    assert host.run(f"{SETUP} {reinstall}; restore_home_files; find bin/env modules -type f").split() == [
        "bin/env",
        "modules/ml/mine",
    ]


@pytest.mark.parametrize("script", ["chmod 0 modules/ml", "rm -r modules/ml; ln -s ../bin modules/ml"])
def test_hidden_file_is_not_reported_as_deleted(host: AgentShell, script: str) -> None:
    assert "deleted" not in {file.change for file in find_changes(host, script).files}
    host.run(f"{SETUP} chmod 755 modules/ml")


@pytest.mark.parametrize(("options", "is_refused"), [("--groups --init-groups", False), ("--groups", True)])
def test_old_setpriv_is_refused_before_files_seem_absent(host: AgentShell, options: str, is_refused: bool) -> None:
    host.stub_program("setpriv", f"echo {options}")
    host.write("engine/bin/opensearch", "")
    host.stub_program("systemctl", 'echo User=nobody; echo "ExecStart={ path=$HOST/engine/bin/opensearch }"')
    assert ("--by-hand" in host.run("unit=os.service; describe_folders")) is is_refused


def test_programs_that_are_newer_than_their_plugin_are_copied(host: AgentShell) -> None:
    host.write("engine/plugins/jdbc/plugin-descriptor.properties", "version=1")
    later = ("plugins/jdbc/driver.jar", "plugins/jdbc/plugin-security.policy", "bin/jdbc/tool")
    for name in (*later, "plugins/jdbc/jdbc.jar"):
        host.write(f"engine/{name}", "mine")
    changes = find_changes(host, f"touch -d '1 hour' {' '.join(later)}")
    assert {(file.name, file.change) for file in changes.files} == {(name, "plugin") for name in later}
    script = "COPY_BYTES_MAX=1; save_home_files; set_aside_home_files; tar -tf $REPLACED/$key$home/plugins.tar"
    assert set(host.run(f"{SETUP} {script}").split()) == {*later, "plugins/own/a.txt"}


def test_plugin_is_identified_by_its_descriptor(host: AgentShell) -> None:
    host.write("engine/plugins/ik/plugin-descriptor.properties", "name=analysis-ik\r\nversion=7\r\n")
    assert AgentResponse(host.run(f"{SETUP} plugins").encode()).parse_plugins() == (ObservedPlugin("analysis-ik", "7"),)
    stubs = 'add_plugin() { echo "add $3"; }; remove_plugin() { echo "remove $2"; }; unpackaged() { echo "$@"; }'
    assert (
        host.run(f"{SETUP} {stubs}; plugins >$task/$unit/plugins; replace_plugins .") == "remove ik\nadd analysis-ik\n"
    )
    assert "add analysis-ik\n" in host.run(f"{SETUP} {stubs}; complete_release $HOST/new .")


def test_original_of_edited_configuration_file_is_staged(host: AgentShell) -> None:
    host.write("engine/settings/log4j2.properties", "mine\n")
    package = """name=log4j2.properties; describe_folders() { :; }; find_original_package() { echo package; }
    archive_list_configuration() { echo $conf/$name $(echo original | md5sum | cut -c 1-32); }
    archive_read_file() { echo original; }"""
    assert host.run(f"{SETUP} {package}; stage_default_file; packaged_file") == "original\n"
