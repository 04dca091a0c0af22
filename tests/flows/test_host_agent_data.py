"""The agent empties only proven data paths, and only the engine's own entries in them."""

import pytest

from tests.support.hosts.agent_shell import agent_shell

NODE_ID = "-hT3x9QeRkaZ0b_7LmPq1w"
STATE = "nodes/0/_state/node-0.st"
FOREIGN = {"data/backups/nfs/index-0", "data/.hidden", "data/java_pid1.hprof", "data/nodes _state"}
UNIT = """
describe_folders() { home=$HOST/engine conf=$HOST/etc product=opensearch seen="MainPID=$$
Environment=A=1 \\"DATA_DIR=$HOST/data\\""; }
describe() { describe_folders; kind='deb opensearch' format=deb; }
need_stopped() { :; }
key=k1 task=$STATE/tasks/k1 unit=opensearch.service MOUNT_TABLE=$HOST/mounts
mkdir -p "$task/$unit" && touch "$task/$unit/config.tar"
"""


@pytest.fixture
def host():
    with agent_shell() as made:
        made.program("sync", "true")
        made.write("etc/opensearch.yml", f"path.data: {made.folder}/data\n")
        made.write("mounts", "")
        add_node(made, "data")
        yield made


def add_node(host, directory, node_id=NODE_ID):
    host.write(f"{directory}/{STATE}", f"node_idU{node_id}")
    host.write(f"{directory}/nodes/0/node.lock", "")
    return {f"{directory}/{STATE}", f"{directory}/nodes/0/node.lock"}


def files(host):
    return {str(path.relative_to(host.folder)) for path in host.folder.glob("data*/**/*") if path.is_file()}


def mount(host, path):
    escaped = str(host.folder / path).replace(" ", r"\040")
    host.write("mounts", f"812 29 254:0 /srv/backups {escaped} rw,relatime - ext4 /dev/vda rw\n")


def empty(host):
    return host.run(f"{UNIT} empty; discard")


def test_other_files_in_the_data_path_stay(host):
    for name in FOREIGN:
        host.write(name, "foreign")
    mount(host, "data/backups/nfs")
    assert empty(host) == ""
    assert files(host) == FOREIGN
    assert not (host.folder / "data/.old-k1").exists()


def test_a_mount_inside_the_engines_entries_is_refused(host):
    before = files(host)
    mount(host, "data/nodes/0/second disk")
    assert f"a file system is mounted at {host.folder}/data/nodes/0/second disk" in empty(host)
    assert files(host) == before


def test_files_that_an_earlier_release_moved_aside_are_moved_back(host):
    host.run(f"{UNIT} cd $HOST/data; mkdir -p .old-k1 backups/nfs; mv nodes .old-k1; : >$task/$unit/emptied")
    for name in FOREIGN:
        host.write(name.replace("data/", "data/.old-k1/"), "foreign")
    host.write("data/java_pid1.hprof", "newer")
    assert empty(host) == ""
    assert files(host) == FOREIGN | {"data/java_pid1.hprof.recovered"}
