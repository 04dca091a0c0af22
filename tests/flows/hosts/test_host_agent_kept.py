"""Tests for saving and restoring rollback data, using an archive installation with two data directories."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.fake_hosts.agent_shell import AgentShell, agent_shell

FIRST, SECOND = "1" * 64, "2" * 64  # rollback attempt IDs
SHARD = "nodes/0/indices/books/0"
KEPT = "shardlift-kept-task"
VERIFIED = "version\t7.17.0\n"
DATA = {
    "nodes/0/_state/segments_1": "metadata",
    "nodes/0/node.lock": "",
    f"{SHARD}/index/_0.cfs": "documents",
    f"{SHARD}/index/write.lock": "",
    f"{SHARD}/translog/translog.ckp": "checkpoint",
}
OLD = {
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
MOVES = """
left=$(cat "$HOST/moves"); test "$left" -gt 0 || { kill -9 $AGENT; exit 1; }
echo $((left - 1)) >"$HOST/moves"; exec /bin/mv "$@"
"""
# A fake `mv` that kills the agent the first time that it tries each rename.
EACH_MOVE = """
move=$(echo "$PWD $*" | sed 's/newer[.][A-Za-z0-9]*//')
grep -qsxF -- "$move" "$HOST/tried" || { echo "$move" >>"$HOST/tried"; kill -9 $AGENT; exit 1; }
exec /bin/mv "$@"
"""


def ask(host: AgentShell, verb: str, *words: str) -> str:
    names = {"keepable": "es.service", "start": "es.service", "tidy": "task"}.get(verb, "task es.service")
    here = "KEPT=$HOST/kept UNITS=$HOST/units UPLOADED=$HOST/uploaded REHEARSAL=$HOST/rehearsal; export AGENT=$$"
    here += '; root_only() { test "$1" = $HOST; }'
    if verb == "keepable" or words == ("release",):  # the engine is still running
        here += "; exec 8<$HOST/one/nodes/0/node.lock 9<$HOST/two/nodes/0/node.lock"
    return host.run(f"{here}; id() {{ echo 0; }}; main {verb} {names} {' '.join(words)}")


def files(host: AgentShell, *folders: str) -> dict[str, str]:
    """Return the contents of the node's files. Rollback data is excluded unless directories are specified."""
    paths = [path for folder in folders or ("engine", "one", "disk") for path in (host.folder / folder).rglob("*")]
    found = {str(path.relative_to(host.folder)): path.read_text() for path in paths if path.is_file()}
    return {name: text for name, text in found.items() if folders or KEPT not in name}


def upgrade(host: AgentShell, *, written: bool = True) -> None:
    """Change the node's files as an upgrade to Elasticsearch 8 would."""
    host.run("set +f; cd $HOST; for d in one two; do mv $d/nodes/0/* $d; rm -r $d/nodes; echo 8 >$d/nodes; done")
    host.run("cd $HOST/engine; rm -r lib plugins/own config/certs")
    for name in ("bin/elasticsearch", "lib/elasticsearch-8.19.0.jar", "config/elasticsearch.keystore"):
        host.write(f"engine/{name}", "8")
    if written:
        host.write("one/indices/books/0/translog/translog.ckp", "rewritten in place")
        host.write("disk/indices/fresh/0/index/_0.cfs", "newer")
        (host.folder / "one/indices/books/0/index/_0.cfs").unlink()


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with agent_shell() as made:
        for name, script in {"systemctl": SYSTEMCTL, "sync": "true", "dpkg-query": "false", "rpm": "false"}.items():
            made.program(name, script)
        for name, text in (OLD | {"active": "inactive", "units/.keep": ""}).items():
            made.write(name, text)
        (made.folder / "two").symlink_to("disk")
        made.write("engine/config/elasticsearch.yml", f"path.data: [{made.folder}/one, {made.folder}/two]\n")
        yield made


def keep(host: AgentShell) -> dict[str, str]:
    assert ask(host, "keep", "release") == ""
    assert ask(host, "keep", "data") == f"bytes\t{2 * sum(map(len, DATA.values()))}\n"
    return files(host)


def test_a_node_returns_to_its_old_files_as_often_as_needed(host: AgentShell) -> None:
    before = keep(host)
    linked = {name for name in DATA if (host.folder / "one" / KEPT / "tree" / name).stat().st_nlink > 1}
    assert linked == {f"{SHARD}/index/_0.cfs"}
    for attempt in (FIRST, SECOND):
        upgrade(host)
        assert "the engine has changed" in ask(host, "keep", "data")
        assert ask(host, "return", attempt) == "changed\tyes\n"
        assert files(host) == before
    host.write(f"one/{SHARD}/translog/translog.ckp", "the old version runs")
    assert (ask(host, "return", SECOND), ask(host, "verify")) == ("", VERIFIED)
    assert files(host)[f"one/{SHARD}/translog/translog.ckp"] == "the old version runs"
    assert [*files(host, f"disk/{KEPT}").values()].count("newer") == 2
    assert ask(host, "free") == ask(host, "free") == ""
    assert not [*host.folder.rglob("*kept*")]


def test_a_return_destroys_nothing_that_is_not_the_engines(host: AgentShell) -> None:
    host.write("one/java_pid1.hprof", "large")
    modes = {path: path.stat().st_mode for path in (host.folder / "one").rglob("*")}
    before = keep(host)
    upgrade(host)
    newer = {"one/backups/index-1": "snapshot", "engine/config/notes": "mine"}
    newer["engine/config/certs/node.pem"] = "renewed"
    for name, text in (newer | {"engine/config/jvm.options.d/new.options": "-XX:+New"}).items():
        host.write(name, text)
    assert ask(host, "return", FIRST) + ask(host, "free") == "changed\tyes\n"
    assert files(host) == before | newer
    assert {path: path.stat().st_mode for path in modes} == modes
    replaced = {Path(name).name: text for name, text in files(host, "replaced").items()}
    assert replaced == {"new.options": "-XX:+New", "elasticsearch.keystore": "8"}


def test_caches_are_left_out_and_the_copies_are_counted_before_the_stop(host: AgentShell) -> None:
    host.program("df", "echo; echo disk 9 9 64 50% /")
    for name in ("nodes/0/cache/u/0/block", f"{SHARD}/snapshot_cache/u/part", "nodes/0/shared_snapshot_cache"):
        host.write(f"one/{name}", "x" * 100_000)
    keep(host)
    assert ask(host, "untouched") == "untouched\tyes\n"
    host.write(f"one/{SHARD}/translog/translog-2.tlog", "x" * 100_000)
    assert "too full: the rollback data needs" in ask(host, "keepable")


def test_an_archive_gets_its_link_back_even_if_someone_has_deleted_its_folder(host: AgentShell) -> None:
    host.program("chown", "true")
    host.write("settings", f"Environment=ES_PATH_CONF={host.folder}/config\n")
    host.program("systemctl", f"{SYSTEMCTL} cat $HOST/settings")
    host.run("cd $HOST; mv engine/config .; mv engine elasticsearch-7.17.0; ln -s elasticsearch-7.17.0 engine")
    before = keep(host)
    host.write("elasticsearch-8.19.0/bin/elasticsearch", "8")
    host.run("cd $HOST; ln -sfn elasticsearch-8.19.0 engine; rm -r elasticsearch-7.17.0")
    assert ask(host, "return", FIRST) == "changed\tyes\n"
    assert (files(host), [path.name for path in host.folder.glob("elastic*")]) == (before, ["elasticsearch-7.17.0"])


def test_a_host_may_die_at_any_point_of_the_return(host: AgentShell) -> None:
    before = keep(host)
    upgrade(host)
    host.program("mv", EACH_MOVE)
    upgraded, guard = files(host), host.folder / "units/es.service.d/shardlift-installs.conf"
    for moves in range(40):
        if "changed" in ask(host, "return", FIRST):
            break
        if files(host) != upgraded:
            assert guard.exists()
            assert "is not complete" in ask(host, ("start", "free")[moves % 2])
    assert (moves > 12, files(host)) == (True, before)
    assert "newer" in files(host, f"disk/{KEPT}").values()
    assert (ask(host, "tidy"), ask(host, "verify")) == ("", VERIFIED)
    assert guard.exists(), "the other nodes may not have returned yet"
    assert ask(host, "start") == ""
    assert (guard.exists(), (host.folder / "started").exists()) == (False, True)


def test_a_tree_that_was_cut_short_does_not_count(host: AgentShell) -> None:
    keep(host)
    host.program("mv", MOVES)
    for moves in range(4):
        host.write("moves", str(moves), 0o666)
        assert "bytes" not in ask(host, "keep", "data")
        assert "has no rollback data" in ask(host, "verify")
    assert ask(host, "free") == ""
    assert not [*host.folder.rglob("*kept*")]


def test_nothing_returns_if_a_kept_file_has_changed(host: AgentShell) -> None:
    keep(host)
    upgrade(host)
    upgraded, tree = files(host), f"disk/{KEPT}/tree/{SHARD}"
    for file, harm in (
        (f"{tree}/index/_0.cfs", "echo >>$file"),
        (f"{tree}/index/_0.cfs", "rm $file"),
        (f"{tree}/translog/translog.ckp", "printf CHECKPOINT >$file; touch -r $HOST/saved $file"),
        ("kept/task/release/programs.tar", "echo >>$file"),
    ):
        host.run(f"file=$HOST/{file}; cp -p $file $HOST/saved; {harm}")
        assert f"{Path(file).name} was changed" in ask(host, "return", FIRST)
        host.run(f"cp -p $HOST/saved $HOST/{file}")
    assert files(host) == upgraded
    assert ask(host, "verify") == VERIFIED
    shutil.rmtree(host.folder / "disk" / KEPT)
    assert "is missing, or its disk is not mounted" in ask(host, "verify")


def test_only_an_opened_shard_counts_as_touched(host: AgentShell) -> None:
    assert ask(host, "untouched") == "untouched\tno\n", "nobody knows"
    keep(host)
    upgrade(host, written=False)
    host.write("one/_state/segments_2", "newer metadata")
    assert ask(host, "untouched") == "untouched\tyes\n"
    host.write("disk/indices/books/0/translog/translog.ckp", "CHECKPOINT")
    assert ask(host, "untouched") == "untouched\tno\n"


def test_a_running_node_is_neither_kept_nor_returned(host: AgentShell) -> None:
    keep(host)
    host.write("active", "active")
    assert "is still running" in ask(host, "keep", "data")
    assert "is still running" in ask(host, "return", FIRST)
    assert ask(host, "verify") == VERIFIED


def test_what_tidies_leaves_the_kept_files(host: AgentShell) -> None:
    keep(host)
    here = "key=other task=$STATE/tasks/other unit=es.service; mkdir -p $task/$unit; : >$task/$unit/config.tar"
    here += "; echo $HOST/one >$task/$unit/data-paths"
    assert host.run(f"{here}; empty; discard; has_shards $HOST/one && rm -r $task && echo stays") == "stays\n"
    assert not files(host).keys() & {f"one/{name}" for name in DATA}
    assert (ask(host, "tidy"), ask(host, "verify")) == ("", VERIFIED)


@pytest.mark.parametrize(
    ("harm", "says"),
    [
        ("printf '#!/bin/sh\\nexit 1' >bin/ln; chmod +x bin/ln", "does not support hard links"),
        (
            "mv one/nodes/0/indices elsewhere; ln -s $HOST/elsewhere one/nodes/0/indices",
            "nodes/0/indices is a symbolic link",
        ),
        ("mkdir disk/nodes/1", "contains the data of several nodes"),
        ("mv disk/nodes/0/_state elsewhere", "contains no node data"),
        ("echo 'path.shared_data: /more' >>engine/config/elasticsearch.yml", "outside its data directories"),
    ],
)
def test_the_check_finds_data_that_no_tree_would_have(host: AgentShell, harm: str, says: str) -> None:
    assert ask(host, "keepable") == ""
    host.run(f"cd $HOST; {harm}")
    before = files(host)
    assert says in ask(host, "keepable")
    assert says in ask(host, "keep", "release")
    assert (files(host), [*host.folder.rglob("*kept*")]) == (before, [])


def test_a_full_disk_leaves_no_tree_and_no_half_return(host: AgentShell) -> None:
    needs.root()
    disk, owner = host.folder / "disk", host.folder.stat()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size=64k,uid={owner.st_uid}", "small", disk], check=True)
    try:
        for name, text in DATA.items():
            host.write(f"disk/{name}", text)
        fill = "cat /dev/zero >$HOST/disk/ballast"
        assert ask(host, "keep", "release") == ""
        host.run(fill)
        assert "is too full to save the data" in ask(host, "keep", "data")
        assert not [*host.folder.rglob(KEPT)], "also on the other disk"
        os.truncate(disk / "ballast", 0)
        before = keep(host)
        upgrade(host)
        host.run(fill)
        upgraded = files(host)
        assert "is too full: the rollback needs" in ask(host, "return", FIRST)
        assert files(host) == upgraded
        os.truncate(disk / "ballast", 0)
        assert ask(host, "return", FIRST) == "changed\tyes\n"
        assert files(host) == before
    finally:
        subprocess.run(["umount", disk], check=True)
