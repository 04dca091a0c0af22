"""Tests that a rehearsal copies a node's metadata completely or not at all, and starts only in its sandbox."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

SETUP = """
REHEARSAL=$HOST/rehearsal folders="$HOST/a
$HOST/b" binds= product=elasticsearch conf=$HOST/config
"""
FILL = f"{SETUP} make_data_copies; fill_data_copies"
STATE = "a/nodes/0/_state"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        for name in ("chown", "sleep"):
            shell.stub_program(name, "true")
        shell.write("b/lost+found/x", "")
        shell.write("rehearsal/out", "")
        yield shell


def read_copied_files(host: AgentShell, number: int = 1) -> dict[str, str | None]:
    """Return the file contents of a rehearsal data directory, by path. Empty directories map to None."""
    root = host.directory / f"rehearsal/data{number}"
    return {
        str(path.relative_to(root)): path.read_text() if path.is_file() else None
        for path in root.rglob("*")
        if path.name not in {"logs", ".shardlift-rehearsal"} and (path.is_file() or not any(path.iterdir()))
    }


def create_files(host: AgentShell, *names: str) -> None:
    for name in names:
        host.write(name, "real")


@pytest.mark.slow
def test_rehearsal_copies_metadata_and_layout_but_no_shards(host: AgentShell) -> None:
    create_files(
        host, f"{STATE}/segments_2", "a/nodes/0/indices/u/0/index/_0.cfs", "a/nodes/0/indices/u/_state/state-1.st"
    )
    create_files(host, "a/nodes/0/.notes", "a/nodes/1/node.lock", "a/.old-task/x")
    create_files(host, "b/_state/segments_3", "b/nodes", "b/indices/u/0/index/_0.cfs")
    assert host.run(FILL) == "metadata\tcopied\n"
    assert read_copied_files(host) == {
        "nodes/0/_state/segments_2": "real",
        "nodes/0/indices": None,
        "nodes/0/.notes": "",
        "nodes/1": None,
    }
    assert read_copied_files(host, 2) == {"_state/segments_3": "real", "nodes": "", "indices": None}


@pytest.mark.slow
def test_per_index_metadata_of_old_engines_is_copied(host: AgentShell) -> None:
    index = "a/nodes/0/indices/u"
    create_files(host, f"{STATE}/global-1.st", f"{index}/_state/state-4.st", f"{index}/0/_state/state-0.st")
    host.run(FILL)
    assert read_copied_files(host) == {
        "nodes/0/_state/global-1.st": "real",
        "nodes/0/indices/u/_state/state-4.st": "real",
    }


@pytest.mark.slow
def test_metadata_copy_contains_no_symlinks(host: AgentShell) -> None:
    create_files(host, "elsewhere/segments_2", "a/node.lock")
    (host.directory / "a/_state").symlink_to(host.directory / "elsewhere")
    host.run(FILL)
    assert read_copied_files(host) == {"_state/segments_2": "real"}
    assert not any(path.is_symlink() for path in (host.directory / "rehearsal").rglob("*"))


@pytest.mark.slow
@pytest.mark.parametrize(("commits", "expected"), [(2, {"nodes/0/_state/segments_2": "real"}), (99, {})])
def test_metadata_copy_is_retried_after_concurrent_write(
    host: AgentShell, commits: int, expected: dict[str, str], wording
) -> None:
    create_files(host, f"{STATE}/segments_0")
    commit = f"cd $HOST/{STATE}; n=$(ls | cut -d _ -f 2); test $n = {commits} || mv segments_$n segments_$((n + 1))"
    host.stub_program("tar", f'/bin/tar "$@" || exit; test "$1" = -xf || exit 0; {commit}')
    output = host.run(f"COPY_TRIES=4; {FILL}")
    assert read_copied_files(host) == expected
    assert output.startswith("metadata\tcopied" if expected else "unchecked\t")
    assert output.splitlines()[0] == wording


@pytest.mark.slow
def test_failed_metadata_copy_is_discarded_and_reported(host: AgentShell, wording) -> None:
    assert host.run(FILL).splitlines()[0].split("\t") == ["unchecked", wording(name="no metadata")]
    create_files(host, f"{STATE}/segments_2")
    host.write("b/_state/segments_2", "real")
    host.stub_program("tar", '/bin/tar "$@" && echo more >>"$HOST/b/_state/segments_2"')
    assert host.run(f"COPY_TRIES=1; {FILL}").splitlines()[0].split("\t") == ["unchecked", wording(name="changing")]
    assert (read_copied_files(host), read_copied_files(host, 2)) == ({}, {})
    host.stub_program("df", "echo; echo disk 9 9 0 100% /")
    assert host.run(FILL).splitlines()[0].split("\t") == ["unchecked", wording(name="full disk")]


@pytest.mark.slow
def test_rehearsal_digest_changes_with_metadata(host: AgentShell) -> None:
    def compute_digest(text: str) -> str:
        host.write(f"{STATE}/segments_2", text)
        return host.run(f"{FILL}; in_data_copies data_copy_content")

    assert compute_digest("one") == compute_digest("one") != compute_digest("two")


@pytest.mark.parametrize(("size_mib", "free_mib", "heap_mib"), [(0, 9000, 512), (50, 9000, 2112), (50, 3000, 1000)])
def test_rehearsal_heap_scales_with_metadata_up_to_available_memory(
    host: AgentShell, size_mib: int, free_mib: int, heap_mib: int
) -> None:
    setup = f"metadata_bytes={size_mib * 2**20}; available_kib() {{ echo {free_mib * 1024}; }}"
    assert host.run(f"{setup}; copied_heap_mib") == f"{heap_mib}\n"


@pytest.mark.parametrize(
    ("lack", "starts"),
    [
        pytest.param("readlink /proc/self/ns/net >$REHEARSAL/outside", False, id="shared-network"),
        pytest.param("rm $HOST/b/$COPY_MARK", False, id="real-data"),
        pytest.param("echo 'path.repo: [/dev/null]' >>$conf/elasticsearch.yml", False, id="writable-repository"),
        pytest.param("echo 'path.repo: ['$HOST/a']' >>$conf/elasticsearch.yml", True, id="repository-in-copy"),
    ],
)
def test_rehearsal_does_not_start_in_incomplete_sandbox(host: AgentShell, lack: str, starts: bool, wording) -> None:
    create_files(host, "a/.shardlift-rehearsal", "b/.shardlift-rehearsal", "rehearsal/outside")
    host.write("config/elasticsearch.yml", "")
    start = "{ check_sandbox; echo 'echo engine starts'; } | sh >$REHEARSAL/out"
    output = host.run(f"{SETUP} {lack}; {start}; grep engine $REHEARSAL/out || {{ seconds=1; explain_rehearsal; }}")
    if starts:
        assert output == "engine starts\n"
    else:
        assert output.splitlines() == ["starts\tunknown", wording]


def test_rehearsal_is_inconclusive_when_out_of_memory(host: AgentShell, wording) -> None:
    for name in ("out", "errors"):
        host.write(f"rehearsal/{name}", "Terminating due to java.lang.OutOfMemoryError: Java heap space\n")
    output = host.run(f"{SETUP} seconds=9 heap_mib=640; explain_rehearsal")
    assert output.splitlines()[:2] == ["starts\tunknown", wording]
    assert "640 MiB" in output


_NEW_RELEASE = "home=$HOST/home format={}; mkdir -p $REHEARSAL/new$home/lib; is_side_by_side() {{ :; }};"
_NEW_RELEASE += " deb_list_files() {{ echo $home/jdk/old.jar; }};"


@pytest.mark.parametrize(
    ("kind", "error", "starts"),
    [
        ("deb", "NoSuchFileException: {}/home/ssl/node.pem", "unknown"),
        ("archive", "NoSuchFileException: {}/home/ssl/node.pem", "no"),  # the next version has its own directory
        ("deb", "NoSuchFileException: {}/home/ssl/absent.pem", "no"),
        ("deb", "NoSuchFileException: {}/home/jdk/old.jar", "no"),
        ("deb", "FileSystemException: /srv/audit: Read-only file system", "unknown"),
    ],
)
def test_error_caused_by_sandbox_makes_rehearsal_inconclusive(
    host: AgentShell, kind: str, error: str, starts: str
) -> None:
    create_files(host, "home/ssl/node.pem", "home/jdk/old.jar")
    host.write("rehearsal/errors", error.format(host.directory) + "\n")
    assert host.run(f"{SETUP} {_NEW_RELEASE.format(kind)} seconds=9; explain_rehearsal").startswith(
        f"starts\t{starts}\n"
    )


@pytest.mark.slow
def test_rehearsal_uses_separate_temporary_directories(host: AgentShell) -> None:
    create_files(host, "home/tmp/x", "jna/x")
    options = (
        f"9-:-Djna.tmpdir={host.directory}/jna/\n"
        f"#-Djava.io.tmpdir={host.directory}/b\n"
        f"-Djava.io.tmpdir={host.directory}\n"
    )
    host.write("config/jvm.options", options)
    script = "setting() { test $1 != ES_TMPDIR || echo $home/tmp; }; prefix=ES; bind_temporary_directories; echo $binds"
    for kind, expected in (("deb", ["home/tmp", "jna"]), ("archive", ["jna"])):
        binds = host.run(f"{SETUP} {_NEW_RELEASE.format(kind)} {script}").split()
        assert [bind.partition(":")[2] for bind in binds] == [f'"{host.directory}/{name}"' for name in expected]
