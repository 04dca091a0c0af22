"""Tests for the host agent commands that empty a node's data path or move a node to another host."""

import os
import re
import shutil
import tarfile
import tomllib
from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

CACHE = "xpack.searchable.snapshot.shared_cache.size"
SETUP = """
describe() { home=$HOST/engine conf=$HOST/etc kind='deb opensearch' format=deb product=opensearch; }
describe_folders() { describe; }
need_stopped() { :; }
as_engine() { "$@"; }
key=k1 task=$HOST/task unit=opensearch.service
mkdir -p "$task/$unit" && tar -cf "$task/$unit/config.tar" -T /dev/null && echo "$HOST/data" >"$task/$unit/data-paths"
"""


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.write("etc/opensearch.yml", f"path.data: {shell.directory}/data\n")
        shell.write("data/nodes/0/a", "old")
        shell.stub_program("sync", 'printf "%s\\n" "$@" >>"$HOST/flushed"')
        yield shell


@pytest.mark.slow
def test_old_data_is_moved_aside_once_and_deleted_later(host: AgentShell) -> None:
    listing = 'cd "$HOST/data" && find . -type f | sort'
    assert host.run(f"{SETUP} empty && ({listing})") == "./.old-k1/nodes/0/a\n"
    repeat_command = f'mkdir "$HOST/data/nodes" && touch "$HOST/data/nodes/new" && empty && ({listing})'
    assert host.run(f"{SETUP} {repeat_command}") == "./.old-k1/nodes/0/a\n./nodes/new\n"
    assert host.run(f"{SETUP} discard && ({listing})") == "./nodes/new\n"


# The test's user owns these directories, and stands in for root.
SPARE_SETUP = f"""{SETUP} describe
root_only() {{ :; }}
here=$task/$unit parcel=$HOST/parcel package=opensearch version=2.19.4 user=$(id -un) group=$(id -gn)
arrived() {{ echo "$HOST/$1.tar"; }}
"""
INSTALL_CONFIG = """tar -C "$HOST/from" -cf "$HOST/config.tar" .
keep_own_certificates && : >"$here/settled" && settle_configuration
cd "$HOST/etc" && find . -type f | sort | while read -r one; do echo "$one $(stat -c %a "$one") $(cat "$one")"; done
"""


@pytest.mark.slow
def test_host_move_copies_config_and_file_modes_but_keeps_target_certificates(host: AgentShell) -> None:
    host.write("parcel", "own\tcerts/node.pk8\n")
    for name, mode in (
        ("opensearch.yml", 0o660),
        ("certs/node.pem", 0o640),
        ("certs/node.pk8", 0o600),
        ("ca.pem", 0o644),
    ):
        host.write(f"from/{name}", "the node's", mode)
    for name in ("certs/node.pem", "certs/node.pk8", "demo.pem"):
        host.write(f"etc/{name}", "this host's", 0o400)
    assert host.run(SPARE_SETUP + INSTALL_CONFIG).splitlines() == [
        "./ca.pem 644 the node's",
        "./certs/node.pem 640 this host's",
        "./certs/node.pk8 600 this host's",
        "./opensearch.yml 660 the node's",
    ]


@pytest.mark.slow
def test_certificate_added_after_failed_move_survives_retry(host: AgentShell) -> None:
    host.write("parcel", "")
    for name in ("ca.pem", "http.p12"):
        host.write(f"from/{name}", "the node's")
    host.run(SPARE_SETUP + INSTALL_CONFIG)
    host.write("etc/http.p12", "this host's")
    host.write("from/ca.pem", "renewed")
    assert host.run(SPARE_SETUP + INSTALL_CONFIG).splitlines() == ["./ca.pem 644 renewed", "./http.p12 644 this host's"]


def test_missing_directories_are_created_with_original_modes(host: AgentShell) -> None:
    dirs = (("700", "data"), ("751", "disk"), ("2750", "disk/search"))
    lines = "".join(f"put folder {mode} $user $group $HOST/{name}\n" for mode, name in dirs)
    listing = 'settle_folders && cd "$HOST" && stat -c "%a %n" data disk disk/search'
    assert host.run(f"{SPARE_SETUP} chmod 755 $HOST/data; {{\n{lines}}} >$parcel\n{listing}") == (
        "755 data\n751 disk\n2750 disk/search\n"
    )


@pytest.mark.parametrize("other", ["nodes/0/node.lock", "postgresql.conf"])
def test_performance_analyzer_flag_files_do_not_count_as_data(host: AgentShell, other: str, wording) -> None:
    for name in ("performance_analyzer_enabled.conf", "rca_enabled.conf.rpmsave", "batch_metrics_enabled.conf"):
        host.write(f"spare/{name}", "true")
    assert host.run(f"{SPARE_SETUP} require_empty $HOST/spare") == ""
    host.write(f"spare/{other}", "")
    assert host.run(f"{SPARE_SETUP} require_empty $HOST/spare") == wording(name="not empty")


@pytest.mark.slow
def test_aborted_move_does_not_delete_shard_data(host: AgentShell) -> None:
    """The node may have received the only copy of a new index before it failed."""
    for name in ("systemctl", "dpkg"):
        host.stub_program(name, "echo MainPID=0")
    script = f"""{SPARE_SETUP} echo "$HOST/data" >"$here/was-empty" && tar -cf "$here/before.tar" -T /dev/null
unsettle >/dev/null; rm -r "$task"; find "$HOST/data" -type f | wc -l"""
    copy = host.write("data/nodes/0/indices/uuid/0/index/segments_2", "")
    assert host.run(script) == "2\n"
    shutil.rmtree(copy.parents[2])
    assert host.run(script) == "0\n"
    host.write("data/backups/index-0", "a repository that was empty when the node arrived")
    assert host.run(script) == "1\n"


@pytest.fixture
def settled_host(host: AgentShell) -> AgentShell:
    """A spare host with its own key, where a move has installed the package and replaced the configuration."""
    host.stub_program("systemctl", 'echo MainPID=0; test ! -e "$HOST/purged" || echo LoadState=not-found')
    host.stub_program("dpkg", 'touch "$HOST/purged"')
    host.write("own/certs/node.key", "this host's")
    host.run(f'{SPARE_SETUP} touch "$here/installed" && tar -C "$HOST/own" -cf "$here/before.tar" .')
    return host


def read_configuration(host: AgentShell) -> dict[str, str]:
    return {file.name: file.read_text() for file in (host.directory / "etc").rglob("*") if file.is_file()}


@pytest.mark.slow
def test_interrupted_abort_restores_files_of_spare_host_after_package_is_gone(settled_host: AgentShell) -> None:
    host = settled_host
    host.stub_program("dpkg", 'test -e "$HOST/purged" || { touch "$HOST/purged" && kill -9 $PPID; }')
    host.run(f"{SPARE_SETUP} unsettle")
    assert read_configuration(host) == {}
    host.write("etc/notes", "written since")
    assert host.run(f"{SPARE_SETUP} unset conf home kind format user group; unsettle >/dev/null") == ""
    assert read_configuration(host) == {"node.key": "this host's", "notes": "written since"}


@pytest.mark.slow
def test_abort_fails_until_files_of_spare_host_are_restored(settled_host: AgentShell, wording) -> None:
    """The cleanup deletes the archive next, which holds the only copy of these files."""
    host, script = settled_host, f"{SPARE_SETUP} unsettle >/dev/null && echo restored"
    host.stub_program("tar", f'case $* in *"-pxf -") exit 2 ;; esac; exec {shutil.which("tar")} "$@"')
    assert host.run(script).replace(str(host.directory), "") == wording
    # tar also fails if it has restored every file, but may not set the mode of the directory.
    host.stub_program("tar", f'{shutil.which("tar")} "$@" || exit; case $* in *"-pxf -") exit 2 ;; esac')
    assert host.run(script) == "restored\n"
    assert read_configuration(host) == {"node.key": "this host's"}


CLEAN_UP = f"{SPARE_SETUP} unsettle >/dev/null && echo done"


def read_saved_key(host: AgentShell) -> bytes:
    """Return the key in the copy of the previous configuration that outlives the cleanup."""
    (copy,) = (host.directory / "replaced").rglob("*.tar")
    with tarfile.open(copy) as archive:
        return archive.extractfile("./certs/node.key").read()


def install_program(host: AgentShell) -> None:
    """Create the engine's program again, as each installation of its package does."""
    (host.directory / "engine/bin/opensearch").unlink(missing_ok=True)
    (host.directory / "purged").unlink(missing_ok=True)
    host.write("engine/bin/opensearch", "")


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [0, 700, 1024], ids=["empty", "cut in an entry", "cut between entries"])
def test_abort_deletes_no_key_if_the_archive_is_damaged(settled_host: AgentShell, size_bytes: int) -> None:
    host = settled_host
    host.write("etc/certs/node.key", "this host's")
    os.truncate(host.directory / "task/opensearch.service/before.tar", size_bytes)
    error = host.run(CLEAN_UP)
    assert "before.tar of this host's previous configuration is missing or damaged" in error
    assert read_configuration(host)["node.key"] == "this host's"
    assert host.run(error.partition("run: ")[2] + CLEAN_UP) == "done\n"


@pytest.mark.slow
def test_resumed_abort_keeps_package_and_key_installed_since(settled_host: AgentShell) -> None:
    host = settled_host
    assert host.run(CLEAN_UP) == "done\n"
    install_program(host)
    (host.directory / "task/opensearch.service/package").unlink()  # earlier agents did not record it
    host.write("etc/certs/node.key", "a new one")
    assert host.run(CLEAN_UP) == "done\n"
    assert not (host.directory / "purged").exists()
    assert read_configuration(host) == {"node.key": "a new one"}
    assert read_saved_key(host) == b"this host's"


@pytest.mark.slow
def test_resumed_abort_keeps_package_that_uses_a_different_directory(settled_host: AgentShell) -> None:
    host = settled_host
    host.stub_program("dpkg", 'touch "$HOST/purged" && kill -9 $PPID')
    host.run(CLEAN_UP)
    install_program(host)
    assert host.run(CLEAN_UP) == "done\n"
    assert not (host.directory / "purged").exists()
    assert read_saved_key(host) == b"this host's"


@pytest.mark.slow
@pytest.mark.parametrize("is_reinstalled", [False, True])
def test_abort_purges_only_the_installation_of_the_move(settled_host: AgentShell, *, is_reinstalled: bool) -> None:
    host = settled_host
    install_program(host)
    host.run(f"{SPARE_SETUP} record_package")
    if is_reinstalled:
        install_program(host)
    assert host.run(CLEAN_UP) == "done\n"
    assert (host.directory / "purged").exists() is not is_reinstalled
    assert ("opensearch.yml" in read_configuration(host)) is is_reinstalled


@pytest.mark.slow
def test_resumed_abort_completes_a_truncated_key(settled_host: AgentShell) -> None:
    host = settled_host
    host.run(CLEAN_UP)
    host.write("etc/certs/node.key", "this h")
    assert host.run(CLEAN_UP) == "done\n"
    assert read_configuration(host) == {"node.key": "this host's"}
    assert not (host.directory / "replaced").exists()


@pytest.mark.slow
def test_abort_keeps_a_copy_of_the_key_if_the_package_was_purged_manually(settled_host: AgentShell) -> None:
    host = settled_host
    host.write("purged", "")
    assert host.run(CLEAN_UP) == "done\n"
    assert read_saved_key(host) == b"this host's"


@pytest.mark.slow
def test_abort_keeps_a_copy_of_a_certificate_added_after_the_move(settled_host: AgentShell) -> None:
    host = settled_host
    host.write("parcel", "")
    for name in ("ca.pem", "http.p12", "certs/node.key"):
        host.write(f"from/{name}", "the node's")
    host.write("etc/certs/node.key", "this host's")
    host.run(SPARE_SETUP + INSTALL_CONFIG)
    host.write("etc/http.p12", "added later")
    assert host.run(CLEAN_UP) == "done\n"
    copies = (file for file in (host.directory / "replaced").rglob("*") if file.is_file())
    assert {file.name: file.read_text() for file in copies} == {"http.p12": "added later"}


@pytest.mark.slow
def test_abort_fails_while_the_package_cannot_be_removed(settled_host: AgentShell) -> None:
    host = settled_host
    host.stub_program("dpkg-query", 'case $* in *Status*) test -e "$HOST/purged" || echo installed ;; *) false ;; esac')
    host.stub_program("dpkg", "echo 'dpkg: error: dpkg frontend lock was locked by another process' >&2; exit 2")
    assert "cannot remove the package opensearch: dpkg: error" in host.run(CLEAN_UP)
    host.stub_program("dpkg", 'touch "$HOST/purged"')
    assert host.run(CLEAN_UP) == "done\n"
    assert read_configuration(host) == {"node.key": "this host's"}


@pytest.fixture
def system_files(host: AgentShell) -> str:
    """A script that installs the node's `limits.conf` and `ca.pem` on a host that has its own `limits.conf`."""
    host.stub_program("systemctl", "")
    for name in ("limits.conf", "ca.pem"):
        host.write(f"system/{name}", "the node's")
    host.run(
        'tar -C / -cf "$HOST/system.tar" "${HOST#/}/system/limits.conf"\n'
        'tar -C / -cf "$HOST/linked.tar" "${HOST#/}/system/ca.pem" && rm "$HOST/system/ca.pem"'
    )
    host.write("system/limits.conf", "this host's")
    return f"{SPARE_SETUP} settle_files"


def fill_disk_during(host: AgentShell, program: str, arguments: str, file: str) -> None:
    """Make the program fail if its arguments match a pattern, and leave the file empty."""
    real = shutil.which(program)
    host.stub_program("df", "echo; echo /dev/loop0 90000 90000 0 100% /var")
    host.stub_program(
        program, f'{real} "$@" || exit; for last; do :; done; case $* in {arguments}) : >"{file}"; exit 1 ;; esac'
    )


def free_disk(host: AgentShell, program: str) -> None:
    for name in ("df", program):
        (host.directory / "bin" / name).unlink()


@pytest.mark.slow
def test_partial_copy_of_a_system_file_is_never_restored(host: AgentShell, system_files: str) -> None:
    fill_disk_during(host, "cp", "*", "$last")
    assert "the disk at /var is full" in host.run(system_files)
    free_disk(host, "cp")
    host.run(f"{SPARE_SETUP} restore_files")
    assert (host.directory / "system/limits.conf").read_text() == "this host's"


@pytest.mark.slow
def test_copy_of_a_system_file_outlives_a_failed_restore(host: AgentShell, system_files: str) -> None:
    assert host.run(system_files) == ""
    fill_disk_during(host, "cp", "*", "$last")
    assert "the disk at /var is full" in host.run(f"{SPARE_SETUP} restore_files")
    free_disk(host, "cp")
    assert host.run(f"{SPARE_SETUP} restore_files") == ""
    assert (host.directory / "system/limits.conf").read_text() == "this host's"


@pytest.mark.slow
def test_retry_completes_a_linked_file(host: AgentShell, system_files: str) -> None:
    fill_disk_during(host, "tar", "*-pxf*ca.pem", "$2/$last")
    assert "the disk at /var is full" in host.run(system_files)
    free_disk(host, "tar")
    assert host.run(system_files) == ""
    assert {file.name: file.read_text() for file in (host.directory / "system").iterdir()} == {
        "ca.pem": "the node's",
        "limits.conf": "the node's",
    }


@pytest.mark.slow
def test_retry_reinstalls_a_package_that_was_not_flushed(host: AgentShell) -> None:
    host.write("state/packages/opensearch-2.19.4.deb", "")
    host.write("task/opensearch.service/installed", "")
    script = f"""{SPARE_SETUP} is_installed() {{ :; }}; run_installer() {{ echo installing >&2; }}; settle_package"""
    assert host.run(script) == "installing\n"
    assert host.run(script) == ""


@pytest.mark.slow
def test_own_key_and_new_configuration_are_on_disk_before_the_old_one_is_deleted(host: AgentShell) -> None:
    host.write("parcel", "")
    host.write("from/node.key", "the node's")
    host.write("from/opensearch.yml", "the node's")
    host.write("etc/node.key", "this host's")
    host.stub_program("mv", f'echo "$2 $3" >>"$HOST/flushed"; exec {shutil.which("mv")} "$@"')
    host.run(SPARE_SETUP + INSTALL_CONFIG)
    before_exchange = (host.directory / "flushed").read_text().partition(f"-- {host.directory}/etc\n")[0]
    assert re.search(r"(?m)^\S+/own-\w+\.new$", before_exchange)
    assert "/new/opensearch.yml\n" in before_exchange


def test_damaged_piece_is_removed_so_that_a_retry_sends_it_again(host: AgentShell) -> None:
    host.write("parcel", "piece\tconfig\t-\tpiece-1\n")
    piece = host.write("state/packages/opensearch-2.19.4.piece-1", "")
    assert "missing or damaged" in host.run(f"{SPARE_SETUP} require_whole_pieces")
    assert not piece.exists()


def test_disabled_unit_stays_disabled_after_a_power_cut(host: AgentShell) -> None:
    host.stub_program("systemctl", "")
    link = host.write("units/multi-user.target.wants/opensearch.service", "")
    assert host.run(f"{SPARE_SETUP} UNITS=$HOST/units; enabled no") == ""
    assert str(link.parent) in (host.directory / "flushed").read_text().splitlines()


@pytest.mark.parametrize("dnf", ["dnf-3", "dnf5"])
def test_dnf_version_lock_is_added_on_move_and_removed_on_abort(host: AgentShell, dnf: str) -> None:
    host.stub_program("rpm", "printf 2.19.4-1")
    host.stub_program(dnf, "")
    (host.directory / "bin/dnf").symlink_to(dnf)
    start = f"{SPARE_SETUP} format=rpm kind='rpm opensearch' VERSION_LOCKS=\"$HOST/locks/dnf-3 $HOST/locks/dnf5\"\n"
    locks = host.run(f"{start} hold_package && rpm_is_held && cat $HOST/locks/{dnf}")
    if dnf == "dnf5":
        condition = {"key": "evr", "comparator": "=", "value": "2.19.4-1"}
        assert tomllib.loads(locks) == {
            "version": "1.0",
            "packages": [{"name": "opensearch", "conditions": [condition]}],
        }
    else:
        assert locks == "opensearch-0:2.19.4-1.*\n"
    assert host.run(f"{start} rpm_unhold; ls $HOST/locks") == ""


def test_path_through_non_root_symlink_is_not_trusted(host: AgentShell) -> None:
    (host.directory / "data/link").symlink_to("/usr")
    script = 'for one in /usr/bin /bin "$HOST/data/link/bin"; do is_roots "$one" && echo yes || echo no; done'
    assert host.run(script).split() == ["yes", "yes", "no"]


def test_only_engine_specific_system_files_move_with_node(host: AgentShell) -> None:
    for name, text in {
        "search.conf": "# ours\nsearch - nofile 65535\n",
        "maps.conf": "vm.max_map_count=1000000\nvm.swappiness=1\n",
        "opensearch": "/var/log/opensearch/*.log {}\n",
        "all.conf": "search - nofile 65535\npostgres - nofile 1024\n",
        "network.conf": "vm.max_map_count=1000000\nnet.ipv4.ip_forward=1\n",
        "memory.conf": "vm.swappiness=1\n",
    }.items():
        host.write(f"limits.d/{name}", text)
    script = f"{SETUP} describe; user=search DEDICATED=$HOST/limits.d; dedicated_files | sed 's,.*/,,' | sort"
    assert host.run(script).split() == ["maps.conf", "opensearch", "search.conf"]


@pytest.mark.parametrize(
    ("product", "settings", "options"),
    [
        ("elasticsearch", "node.roles: [data_frozen]", f"-E{CACHE}=0"),
        ("elasticsearch", f"{CACHE}: 80%\n{CACHE}.max_headroom: 1gb", f"-E{CACHE}.max_headroom=-1 -E{CACHE}=0"),
        ("elasticsearch", "node.roles: [data_hot] # not data_frozen", ""),
        ("opensearch", "node:\n  search:\n    cache:\n      size: 2tb", "-Enode.search.cache.size=1gb"),
        ("opensearch", "node.roles: [search]", ""),
    ],
)
def test_rehearsal_overrides_snapshot_cache_size(host: AgentShell, product: str, settings: str, options: str) -> None:
    host.write(f"etc/{product}.yml", settings)
    host.write("engine/modules/searchable-snapshots/plugin-descriptor.properties", "")
    script = host.run(
        f"{SETUP} describe; product={product} prefix=ES data=/data folders=/data heap_mib=512; copied_node"
    )
    assert f'set -- "$@" {options}\n' in script
