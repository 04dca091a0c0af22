"""Tests for how the host agent finds, saves and restores a package's files outside the engine's home directory."""

import hashlib
from collections.abc import Iterator

import pytest

from shardlift.hosts.agent.home_files import parse_home_changes
from shardlift.hosts.agent.node import AgentResponse
from shardlift.model.home_files import HomeChanges
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

SETUP = """
kind='deb opensearch' product=opensearch package=opensearch prefix=OPENSEARCH unit=os.service format=deb version=2.19.4
home=$HOST/engine conf=$HOST/settings key=task-1 task=$STATE/tasks/task-1 UNITS=$HOST/etc
mkdir -p $task/$unit $PACKAGES; cd $HOST
as_engine() { "$@"; }
describe() { :; }
deb_state() { echo installed; }
deb_version() { echo 2.19.4; }
deb_find_cached() { false; }
deb_list_files() { cat $HOST/listing; }
deb_list_configuration() { echo $HOST/default/os 0; }
deb_read_file() { cat $HOST/package${2#$HOST}; }
"""
UNIT = "lib/systemd/system/os.service"
CONTENT = "[Service]\nUser=os\n"
PACKAGED = (UNIT, "lib/a.conf", "lib/b.conf", "lib/c.conf", "lib/diverted", "default/os", "settings/a", "engine/a")
CHANGE = (
    f"echo Nice=1 >>{UNIT}; echo mine >lib/a.conf; chmod 640 lib/a.conf; ln -sf /dev/null lib/b.conf; rm lib/c.conf"
)
INSTALL = "cp -a --remove-destination package/. ."
LIST = r"find lib -printf '%p %m %l\n' -type f -exec cat {} \; | sort"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        for name in PACKAGED:
            shell.write(name, CONTENT)
            shell.write(f"package/{name}", CONTENT)
        paths = [f"{shell.directory}/{name}" for name in PACKAGED]
        digest = hashlib.md5(CONTENT.encode(), usedforsecurity=False).hexdigest()
        shell.write("md5sums", "".join(f"{digest}  {path[1:]}\n" for path in paths))
        shell.write("listing", "\n".join(paths).replace("/diverted", "/diverted\nlocally diverted to: /other"))
        shell.stub_program("dpkg-query", "cat $HOST/md5sums")
        shell.stub_program("sync", "true")
        yield shell


def find_changes(host: AgentShell, script: str) -> HomeChanges:
    return parse_home_changes(AgentResponse(host.run(f"{SETUP} {script}; report_changed_files").encode()))


def test_changed_linked_and_deleted_files_are_named(host: AgentShell) -> None:
    files = find_changes(host, CHANGE).outside_files
    assert {file.name.removeprefix(f"{host.directory}/"): file.change for file in files} == {
        UNIT: "changed",
        "lib/a.conf": "changed",
        "lib/b.conf": "linked",
        "lib/c.conf": "deleted",
    }


def test_files_that_stay_or_that_other_checks_cover_are_ignored(host: AgentShell) -> None:
    assert not find_changes(host, "echo mine | tee lib/diverted default/os settings/a >engine/a").outside_files


def test_upgrade_keeps_copies(host: AgentShell) -> None:
    script = "save_home_files; set_aside_home_files; cd $REPLACED/$key$HOST; cat lib/a.conf lib/b.conf.link"
    assert host.run(f"{SETUP} {CHANGE}; {script} {UNIT}") == f"mine\n/dev/null\n{CONTENT}Nice=1\n"


def test_task_reports_where_the_copies_are(host: AgentShell) -> None:
    report = host.run(f"{SETUP} {CHANGE}; save_home_files; set_aside_home_files; report_carried_files")
    assert report == f"copies\t{host.directory}/replaced/task-1\n"


def test_restore_repeats_each_change(host: AgentShell) -> None:
    before = host.run(f"{SETUP} {CHANGE}; save_home_files; {LIST}")
    assert host.run(f"{SETUP} {INSTALL}; restore_home_files; {LIST}") == before


def test_edit_since_the_upgrade_gets_copy_before_restore(host: AgentShell) -> None:
    script = "echo later >lib/a.conf; outside_home set_aside_later_outside_files; cat $REPLACED/$key$HOST/lib/a.conf"
    assert host.run(f"{SETUP} {script}") == "later\n"


def test_original_unit_outlasts_staged_package(host: AgentShell) -> None:
    assert find_changes(host, CHANGE).edited_units[0].settings is None
    (unit,) = find_changes(host, "touch $(staged_file deb); stage_original_units; ! is_staged || exit").edited_units
    assert [setting.lines for setting in unit.settings or ()] == [["Nice=1"]]


def test_original_from_different_build_is_not_used(host: AgentShell) -> None:
    host.write(f"package/{UNIT}", "[Service]\n")
    (unit,) = find_changes(host, f"{CHANGE}; touch $(staged_file deb); stage_original_units").edited_units
    assert unit.settings is None


def test_unit_that_the_operator_has_overridden_gets_no_drop_in(host: AgentShell) -> None:
    host.write("etc/os.service", CONTENT)
    assert not find_changes(host, CHANGE).edited_units
