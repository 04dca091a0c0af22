"""Tests for the installation of a package after a power cut, or on a full disk."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

OLD, NEW = "2.19.4", "3.4.0"
SETTINGS = "cluster.name: books\n"
BACKUP = "state/tasks/t/os.service"
GUARD = "units/os.service.d/shardlift-installs.conf"
SETUP = """
unit=os.service key=t task=$STATE/tasks/t package=opensearch UNITS=$HOST/units MAP_COUNT=$HOST/map_count
DPKG_DATABASE=$HOST/dpkg
"""
# While the file `full` exists, every flush fails, as it can on a full disk. The log has each final name.
PROGRAMS = {
    "sync": 'test ! -e "$HOST/full" && printf "%s\\n" "$@" | sed "s/[.]new$//" >>"$HOST/flushed"',
    "df": 'test -e "$HOST/full" && free=0 || free=9000000; printf "header\\n/dev/loop0 9000000 0 $free 0%% /\\n"',
    "systemctl": r"""case $1 in
        show) printf '%s\n' LoadState=loaded User=root Group=root "ExecStart={ path=$HOST/engine/bin/opensearch ; }" \
            "Environment=OPENSEARCH_PATH_CONF=$HOST/config" ActiveState=inactive ;;
        -q) exit 3 ;;
    esac""",
    "systemd-run": "true",
    "dpkg-deb": "true",
    "dpkg-query": """case $* in
        -S*/plugins/*) exit 1 ;;
        -S*) echo "opensearch: $2" ;;
        *Conffiles*) test ! -e "$HOST/conffiles" || cat "$HOST/conffiles" ;;
        *Version*) cat "$HOST/version" ;;
        *Status-Status*) echo installed ;;
    esac""",
    "dpkg": """test "$1" != --verify || exit 0
        test ! -e "$HOST/fills" || { mv "$HOST/fills" "$HOST/full"; echo "No space left on device"; exit 1; }
        for file; do :; done
        file=${file##*-}
        echo "${file%.deb}" | tee "$HOST/version" >"$HOST/engine/lib/opensearch.jar"
    """,
}


@pytest.fixture
def host() -> Iterator[AgentShell]:
    """A stopped node with an added plugin, a backup, and the staged new release."""
    with open_agent_shell() as shell:
        for name, script in PROGRAMS.items():
            shell.stub_program(name, script)
        files = {
            "version": f"{OLD}\n",
            "map_count": "262144\n",
            "units/none": "",
            "engine/bin/opensearch": "",
            "engine/lib/opensearch.jar": f"{OLD}\n",
            "engine/plugins/icu/plugin-descriptor.properties": f"version={OLD}\n",
            "engine/data/segment": "books",
            "config/opensearch.yml": SETTINGS,
            "config/opensearch.keystore": "secrets",
            "new/plugins/icu/plugin-descriptor.properties": f"version={NEW}\n",
            "new/config/icu/rules.txt": "rules",
            f"state/packages/opensearch-{OLD}.deb": "package",
            f"state/packages/opensearch-{NEW}.deb": "package",
        }
        for name, text in files.items():
            shell.write(name, text)
        stage = f"tar -C $HOST/new -cf $PACKAGES/opensearch-{NEW}.icu plugins config"
        assert shell.run(f"{SETUP} {stage}; backup >/dev/null; stop") == ""
        yield shell


def install(host: AgentShell, version: str) -> str:
    """Run the installation and its job, and return the report."""
    return host.run(f"{SETUP} version={version}; (start_installation) >/dev/null && (run_installation); installing")


def read(host: AgentShell, name: str) -> str:
    return (host.directory / name).read_text()


def list_flushed(host: AgentShell) -> list[str]:
    return [line.removeprefix(f"{host.directory}/").rstrip("/") for line in read(host, "flushed").splitlines()]


def fill_disk_during_installation(host: AgentShell) -> str:
    host.write("fills", "")
    report = install(host, NEW)
    (host.directory / "full").unlink()
    return report


def test_backup_is_on_disk_before_the_stop(host: AgentShell) -> None:
    saved = {str(path.relative_to(host.directory)) for path in (host.directory / BACKUP).rglob("*")}
    assert saved - set(list_flushed(host)) == set()


def test_installed_files_are_on_disk_before_the_result(host: AgentShell) -> None:
    assert f"state\tdone\t{NEW}" in install(host, NEW)
    flushed = list_flushed(host)
    installed = {"engine/lib/opensearch.jar", "engine/plugins/icu/plugin-descriptor.properties", "config/icu/rules.txt"}
    assert installed | {"engine/plugins", "config"} <= set(flushed[: flushed.index("state/tasks/t/ended")])
    assert "engine/data/segment" not in flushed


def test_retry_repairs_files_that_a_power_cut_has_emptied(host: AgentShell) -> None:
    install(host, NEW)
    names = ("engine/lib/opensearch.jar", "config/icu/rules.txt", "config/opensearch.keystore")
    for name in (*names, "state/tasks/t/ended"):
        host.write(name, "")
    assert "state\tinterrupted" in host.run(f"{SETUP} installing")
    assert f"state\tdone\t{NEW}" in install(host, NEW)
    assert [read(host, name) for name in names] == [f"{NEW}\n", "rules", "secrets"]


def test_retry_refills_new_files_of_the_package_but_not_those_of_the_operator(host: AgentShell) -> None:
    names = ("config/new.security", "default/opensearch", "config/disabled.options")
    host.write(names[2], "")
    host.run(f"{SETUP} backup")
    install(host, NEW)
    for name in (*names, "state/tasks/t/ended"):
        host.write(name, "")
    for name in names:
        host.write(f"package{host.directory}/{name}", "packaged")
    host.write("conffiles", "".join(f" {host.directory}/{name} 0\n" for name in names))
    host.stub_program("dpkg-deb", 'test "$1" != --fsys-tarfile || tar -C "$HOST/package" -cf - .')
    assert f"state\tdone\t{NEW}" in install(host, NEW)
    assert [read(host, name) for name in names] == ["packaged", "packaged", ""]


def test_retry_repairs_a_guard_that_has_lost_its_last_line(host: AgentShell) -> None:
    install(host, NEW)
    host.write(GUARD, read(host, GUARD).removesuffix("# complete\n"))
    install(host, NEW)
    assert host.run(f"{SETUP} finish") == ""


def test_empty_saved_version_does_not_turn_a_restore_into_an_installation(host: AgentShell) -> None:
    install(host, NEW)
    host.write(f"{BACKUP}/version", "")
    assert "version is damaged" in install(host, OLD)
    assert read(host, "version") == f"{NEW}\n"


def test_interrupted_backup_is_not_used_but_repeated(host: AgentShell) -> None:
    host.stub_program("tar", 'case $* in *plugins/icu*) exit 2 ;; esac; exec /bin/tar "$@"')
    host.run(f"{SETUP} backup")
    (host.directory / "bin/tar").unlink()
    assert "the backup of os.service is incomplete" in install(host, NEW)
    host.run(f"{SETUP} backup")
    assert f"state\tdone\t{NEW}" in install(host, NEW)


def test_full_disk_is_reported_although_the_job_cannot_record_its_end(host: AgentShell) -> None:
    report = fill_disk_during_installation(host)
    assert "state\tfailed" in report
    assert "failure\tthe disk at / is full" in report


@pytest.mark.parametrize("version", [NEW, OLD], ids=["retry", "abort"])
def test_no_temporary_setting_remains_after_a_full_disk(host: AgentShell, version: str) -> None:
    assert f"unfinished\tos.service\t{OLD}" in fill_disk_during_installation(host)
    assert f"state\tdone\t{version}" in install(host, version)
    assert host.run(f"{SETUP} UPLOADED=$HOST/run REHEARSAL=$HOST/rehearsal; sandbox_end() {{ :; }}; tidy") == ""
    assert read(host, "config/opensearch.yml") == SETTINGS
    assert not (host.directory / GUARD).exists()


@pytest.mark.parametrize(("edit", "expected"), [("", SETTINGS), ("mine: 1\n", f"{SETTINGS}\nmine: 1\n")])
def test_temporary_setting_of_an_earlier_agent_is_removed(host: AgentShell, edit: str, expected: str) -> None:
    assert host.run(f"{SETUP} describe; guard_settings") == ""
    host.write("config/opensearch.yml", read(host, "config/opensearch.yml") + edit)
    assert host.run(f"{SETUP} remove_settings_guard") == ""
    assert read(host, "config/opensearch.yml") == expected


def test_new_version_does_not_start_until_its_configuration_is_complete(host: AgentShell) -> None:
    assert f"unfinished\tos.service\t{OLD}" in install(host, NEW)
    assert "has not been updated for its new version" in host.run(f"{SETUP} start")
    assert host.run(f"{SETUP} finish; start; stop; installing | grep unfinished") == ""


def test_cleanup_is_on_disk(host: AgentShell) -> None:
    host.write("flushed", "")
    assert host.run(f"{SETUP} UPLOADED=$HOST/run REHEARSAL=$HOST/rehearsal; sandbox_end() {{ :; }}; tidy") == ""
    assert list_flushed(host)[-2:] == ["state/tasks", ""]


def test_retry_of_a_failed_restore_keeps_the_operators_repair(host: AgentShell) -> None:
    install(host, NEW)
    host.stub_program("dpkg", 'test "$1" = --verify')
    assert "state\tfailed" in install(host, OLD)
    host.write("config/opensearch.yml", "cluster.name: repaired\n")
    host.stub_program("dpkg", PROGRAMS["dpkg"])
    assert f"state\tdone\t{OLD}" in install(host, OLD)
    assert read(host, "config/opensearch.yml") == "cluster.name: repaired\n"


def test_revert_reports_that_the_new_version_has_opened_the_data(host: AgentShell) -> None:
    host.write("engine/data/nodes/0/_state/node-1.st", "old")
    host.write(f"{BACKUP}/data-paths", f"{host.directory}/engine/data\n")
    install(host, NEW)
    assert host.run(f"{SETUP} revert") == ""
    host.write("engine/data/nodes/0/_state/node-2.st", "new")
    assert host.run(f"{SETUP} revert") == "opened\tyes\n"


def test_variables_have_defaults_only_during_the_installation(host: AgentShell) -> None:
    settings = "node.attr.shelf: ${SHELF}-${ROW:1}\n"
    host.write("config/elasticsearch.yml", settings)
    assert host.run(f"{SETUP} describe; product=elasticsearch; guard_settings") == ""
    assert read(host, "config/elasticsearch.yml") == "node.attr.shelf: ${SHELF:shardlift-unset}-${ROW:1}\n"
    assert host.run(f"{SETUP} describe; product=elasticsearch; restore_settings") == ""
    assert read(host, "config/elasticsearch.yml") == settings
