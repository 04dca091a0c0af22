"""Tests for saving and restoring rollback data, using an archive installation with two data directories."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

FIRST, SECOND = "1" * 64, "2" * 64  # rollback attempt IDs
SHARD = "nodes/0/indices/books/0"
ROLLBACK_DIR = "shardlift-kept-task"
VERIFIED = "version\t7.17.0\n"
DATA = {
    "nodes/0/_state/segments_1": "metadata",
    "nodes/0/node.lock": "",
    f"{SHARD}/index/_0.cfs": "documents",
    f"{SHARD}/index/write.lock": "",
    f"{SHARD}/translog/translog.ckp": "checkpoint",
}
OLD_FILES = {
    "engine/bin/elasticsearch": "7",
    "engine/lib/elasticsearch-7.17.0.jar": "",
    "engine/plugins/own/own.jar": "for 7",
    "engine/config/elasticsearch.keystore": "format of 7",
    "engine/config/jvm.options.d/heap.options": "-Xmx1g",
    "engine/config/certs/node.pem": "old",
    **{f"{disk}/{name}": text for disk in ("one", "disk") for name, text in DATA.items()},
}
SYSTEMCTL = """
test "$1" != start || touch $HOST/started
test "$1" = show || exit 0
echo "ActiveState=$(cat $HOST/active)"; echo User=root; echo Group=$(id -gn); echo LoadState=loaded
echo MainPID=$AGENT
echo "ExecStart={ path=$HOST/engine/bin/elasticsearch ; }"
"""
# A fake `mv` that kills the agent before its nth rename.
CRASH_AT_NTH_MOVE = """
left=$(cat "$HOST/moves"); test "$left" -gt 0 || { kill -9 $AGENT; exit 1; }
echo $((left - 1)) >"$HOST/moves"; exec /bin/mv "$@"
"""
# A fake `mv` that kills the agent the first time that it tries each rename.
CRASH_AT_EACH_MOVE = """
move=$(echo "$PWD $*" | sed 's/newer[.][A-Za-z0-9]*//')
grep -qsxF -- "$move" "$HOST/tried" || { echo "$move" >>"$HOST/tried"; kill -9 $AGENT; exit 1; }
exec /bin/mv "$@"
"""


def run_agent(host: AgentShell, verb: str, *words: str) -> str:
    names = {"keepable": "es.service", "start": "es.service", "tidy": "task"}.get(verb, "task es.service")
    setup = "KEPT=$HOST/kept UNITS=$HOST/units UPLOADED=$HOST/uploaded REHEARSAL=$HOST/rehearsal; export AGENT=$$"
    setup += '; root_only() { test "$1" = $HOST; }'
    if verb == "keepable" or words == ("release",):  # the engine is still running
        setup += "; exec 8<$HOST/one/nodes/0/node.lock 9<$HOST/two/nodes/0/node.lock"
    return host.run(f"{setup}; id() {{ echo 0; }}; main {verb} {names} {' '.join(words)}")


def read_node_files(host: AgentShell, *dirs: str) -> dict[str, str]:
    """Return the contents of the node's files. Rollback data is excluded unless directories are specified."""
    paths = [
        path for directory in dirs or ("engine", "one", "disk") for path in (host.directory / directory).rglob("*")
    ]
    contents = {str(path.relative_to(host.directory)): path.read_text() for path in paths if path.is_file()}
    return {name: text for name, text in contents.items() if dirs or ROLLBACK_DIR not in name}


def simulate_upgrade(host: AgentShell, *, written: bool = True) -> None:
    """Change the node's files as an upgrade to Elasticsearch 8 would."""
    host.run("set +f; cd $HOST; for d in one two; do mv $d/nodes/0/* $d; rm -r $d/nodes; echo 8 >$d/nodes; done")
    host.run("cd $HOST/engine; rm -r lib plugins/own config/certs")
    for name in ("bin/elasticsearch", "lib/elasticsearch-8.19.0.jar", "config/elasticsearch.keystore"):
        host.write(f"engine/{name}", "8")
    if written:
        host.write("one/indices/books/0/translog/translog.ckp", "rewritten in place")
        host.write("disk/indices/fresh/0/index/_0.cfs", "newer")
        (host.directory / "one/indices/books/0/index/_0.cfs").unlink()


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        for name, script in {"systemctl": SYSTEMCTL, "sync": "true", "dpkg-query": "false", "rpm": "false"}.items():
            shell.stub_program(name, script)
        for name, text in (OLD_FILES | {"active": "inactive", "units/.keep": ""}).items():
            shell.write(name, text)
        (shell.directory / "two").symlink_to("disk")
        shell.write("engine/config/elasticsearch.yml", f"path.data: [{shell.directory}/one, {shell.directory}/two]\n")
        yield shell


def save_rollback_data(host: AgentShell) -> dict[str, str]:
    assert run_agent(host, "keep", "release") == ""
    assert run_agent(host, "keep", "data") == f"bytes\t{2 * sum(map(len, DATA.values()))}\n"
    return read_node_files(host)


def test_rollback_can_be_repeated(host: AgentShell, wording) -> None:
    before = save_rollback_data(host)
    linked = {name for name in DATA if (host.directory / "one" / ROLLBACK_DIR / "tree" / name).stat().st_nlink > 1}
    assert linked == {f"{SHARD}/index/_0.cfs"}
    for attempt in (FIRST, SECOND):
        simulate_upgrade(host)
        assert run_agent(host, "keep", "data") == wording(name="engine changed")
        assert run_agent(host, "return", attempt) == "changed\tyes\n"
        assert read_node_files(host) == before
    host.write(f"one/{SHARD}/translog/translog.ckp", "the old version runs")
    assert (run_agent(host, "return", SECOND), run_agent(host, "verify")) == ("", VERIFIED)
    assert read_node_files(host)[f"one/{SHARD}/translog/translog.ckp"] == "the old version runs"
    assert [*read_node_files(host, f"disk/{ROLLBACK_DIR}").values()].count("newer") == 2
    assert run_agent(host, "free") == run_agent(host, "free") == ""
    assert not [*host.directory.rglob("*kept*")]


def test_rollback_preserves_files_that_engine_does_not_own(host: AgentShell) -> None:
    host.write("one/java_pid1.hprof", "large")
    modes = {path: path.stat().st_mode for path in (host.directory / "one").rglob("*")}
    before = save_rollback_data(host)
    simulate_upgrade(host)
    newer = {"one/backups/index-1": "snapshot", "engine/config/notes": "mine"}
    newer["engine/config/certs/node.pem"] = "renewed"
    for name, text in (newer | {"engine/config/jvm.options.d/new.options": "-XX:+New"}).items():
        host.write(name, text)
    assert run_agent(host, "return", FIRST) + run_agent(host, "free") == "changed\tyes\n"
    assert read_node_files(host) == before | newer
    assert {path: path.stat().st_mode for path in modes} == modes
    replaced = {Path(name).name: text for name, text in read_node_files(host, "replaced").items()}
    assert replaced == {"new.options": "-XX:+New", "elasticsearch.keystore": "8"}


def test_rollback_space_check_excludes_caches_and_counts_copied_files(host: AgentShell, wording) -> None:
    host.stub_program("df", "echo; echo disk 9 9 64 50% /")
    for name in ("nodes/0/cache/u/0/block", f"{SHARD}/snapshot_cache/u/part", "nodes/0/shared_snapshot_cache"):
        host.write(f"one/{name}", "x" * 100_000)
    save_rollback_data(host)
    assert run_agent(host, "untouched") == "untouched\tyes\n"
    host.write(f"one/{SHARD}/translog/translog-2.tlog", "x" * 100_000)
    assert run_agent(host, "keepable") == wording(name="full disk")


def test_rollback_restores_symlink_and_deleted_install_directory(host: AgentShell) -> None:
    host.stub_program("chown", "true")
    host.write("settings", f"Environment=ES_PATH_CONF={host.directory}/config\n")
    host.stub_program("systemctl", f"{SYSTEMCTL} cat $HOST/settings")
    host.run("cd $HOST; mv engine/config .; mv engine elasticsearch-7.17.0; ln -s elasticsearch-7.17.0 engine")
    before = save_rollback_data(host)
    host.write("elasticsearch-8.19.0/bin/elasticsearch", "8")
    host.run("cd $HOST; ln -sfn elasticsearch-8.19.0 engine; rm -r elasticsearch-7.17.0")
    assert run_agent(host, "return", FIRST) == "changed\tyes\n"
    assert (read_node_files(host), [path.name for path in host.directory.glob("elastic*")]) == (
        before,
        ["elasticsearch-7.17.0"],
    )


def test_rollback_resumes_after_host_crash_at_any_point(host: AgentShell, wording) -> None:
    before = save_rollback_data(host)
    simulate_upgrade(host)
    host.stub_program("mv", CRASH_AT_EACH_MOVE)
    upgraded, guard = read_node_files(host), host.directory / "units/es.service.d/shardlift-installs.conf"
    for moves in range(60):
        if "changed\tyes" in run_agent(host, "return", FIRST):
            break
        if read_node_files(host) != upgraded:
            assert guard.exists()
            verb = ("start", "free")[moves % 2]
            assert run_agent(host, verb) == wording(name=f"{verb} refused")
    assert (moves > 12, read_node_files(host)) == (True, before)
    assert "newer" in read_node_files(host, f"disk/{ROLLBACK_DIR}").values()
    assert (run_agent(host, "tidy"), run_agent(host, "verify")) == ("", VERIFIED)
    assert guard.exists(), "the other nodes may not have been rolled back yet"
    assert run_agent(host, "start") == ""
    assert (guard.exists(), (host.directory / "started").exists()) == (False, True)


def test_incomplete_rollback_data_fails_verification(host: AgentShell, wording) -> None:
    save_rollback_data(host)
    host.stub_program("mv", CRASH_AT_NTH_MOVE)
    for moves in range(4):
        host.write("moves", str(moves), 0o666)
        assert "bytes" not in run_agent(host, "keep", "data")
        assert run_agent(host, "verify") == wording(name="no data")
    assert run_agent(host, "free") == ""
    assert not [*host.directory.rglob("*kept*")]


def test_modified_rollback_data_is_not_restored(host: AgentShell, wording) -> None:
    save_rollback_data(host)
    simulate_upgrade(host)
    upgraded, tree = read_node_files(host), f"disk/{ROLLBACK_DIR}/tree/{SHARD}"
    for file, damage in (
        (f"{tree}/index/_0.cfs", "echo >>$file"),
        (f"{tree}/index/_0.cfs", "rm $file"),
        (f"{tree}/translog/translog.ckp", "printf CHECKPOINT >$file; touch -r $HOST/saved $file"),
        ("kept/task/release/programs.tar", "echo >>$file"),
    ):
        host.run(f"file=$HOST/{file}; cp -p $file $HOST/saved; {damage}")
        output = run_agent(host, "return", FIRST)
        assert output == wording
        assert Path(file).name in output
        host.run(f"cp -p $HOST/saved $HOST/{file}")
    assert read_node_files(host) == upgraded
    assert run_agent(host, "verify") == VERIFIED
    shutil.rmtree(host.directory / "disk" / ROLLBACK_DIR)
    assert run_agent(host, "verify") == wording(name="missing")


def test_data_counts_as_modified_only_after_shard_is_opened(host: AgentShell) -> None:
    assert run_agent(host, "untouched") == "untouched\tno\n", "an unknown state counts as modified"
    save_rollback_data(host)
    simulate_upgrade(host, written=False)
    host.write("one/_state/segments_2", "newer metadata")
    assert run_agent(host, "untouched") == "untouched\tyes\n"
    host.write("disk/indices/books/0/translog/translog.ckp", "CHECKPOINT")
    assert run_agent(host, "untouched") == "untouched\tno\n"


def test_saving_and_restoring_rollback_data_require_stopped_node(host: AgentShell, wording) -> None:
    save_rollback_data(host)
    host.write("active", "active")
    assert run_agent(host, "keep", "data") == wording(name="save refused")
    assert run_agent(host, "return", FIRST) == wording(name="rollback refused")
    assert run_agent(host, "verify") == VERIFIED


def test_cleanup_preserves_rollback_data(host: AgentShell) -> None:
    save_rollback_data(host)
    setup = "key=other task=$STATE/tasks/other unit=es.service; mkdir -p $task/$unit"
    setup += "; tar -cf $task/$unit/config.tar -T /dev/null; echo $HOST/one >$task/$unit/data-paths"
    assert host.run(f"{setup}; empty; discard; has_shards $HOST/one && rm -r $task && echo stays") == "stays\n"
    assert not read_node_files(host).keys() & {f"one/{name}" for name in DATA}
    assert (run_agent(host, "tidy"), run_agent(host, "verify")) == ("", VERIFIED)


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param("printf '#!/bin/sh\\nexit 1' >bin/ln; chmod +x bin/ln", id="no-hard-links"),
        pytest.param("mv one/nodes/0/indices elsewhere; ln -s $HOST/elsewhere one/nodes/0/indices", id="symlink"),
        pytest.param("mkdir disk/nodes/1", id="several-nodes"),
        pytest.param("mv disk/nodes/0/_state elsewhere", id="no-data"),
    ],
)
def test_check_detects_data_that_cannot_be_saved_for_rollback(host: AgentShell, damage: str, wording) -> None:
    assert run_agent(host, "keepable") == ""
    host.run(f"cd $HOST; {damage}")
    before = read_node_files(host)
    refusal = run_agent(host, "keepable")
    assert refusal == wording
    assert run_agent(host, "keep", "release") == refusal
    assert (read_node_files(host), [*host.directory.rglob("*kept*")]) == (before, [])


def test_full_disk_leaves_no_partial_rollback_data_or_partially_restored_node(host: AgentShell, wording) -> None:
    needs.require_root()
    disk, owner = host.directory / "disk", host.directory.stat()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size=64k,uid={owner.st_uid}", "small", disk], check=True)
    try:
        for name, text in DATA.items():
            host.write(f"disk/{name}", text)
        fill = "cat /dev/zero >$HOST/disk/ballast"
        assert run_agent(host, "keep", "release") == ""
        host.run(fill)
        assert run_agent(host, "keep", "data") == wording(name="save refused")
        assert not [*host.directory.rglob(ROLLBACK_DIR)], "the other disk is cleaned up too"
        os.truncate(disk / "ballast", 0)
        before = save_rollback_data(host)
        simulate_upgrade(host)
        host.run(fill)
        upgraded = read_node_files(host)
        assert run_agent(host, "return", FIRST) == wording(name="rollback refused")
        assert read_node_files(host) == upgraded
        os.truncate(disk / "ballast", 0)
        assert run_agent(host, "return", FIRST) == "changed\tyes\n"
        assert read_node_files(host) == before
    finally:
        subprocess.run(["umount", disk], check=True)
