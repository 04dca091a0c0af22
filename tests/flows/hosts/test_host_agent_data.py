"""Tests that the host agent empties only verified data paths, and removes only the engine's entries from them."""

import pytest

from tests.support.fake_hosts.agent_shell import open_agent_shell

pytestmark = pytest.mark.slow

NODE_ID = "-hT3x9QeRkaZ0b_7LmPq1w"
STATE = "nodes/0/_state/node-0.st"
FOREIGN = {"data/backups/nfs/index-0", "data/.hidden", "data/java_pid1.hprof", "data/nodes _state"}
UNIT = """
describe_folders() { home=$HOST/engine conf=$HOST/etc product=opensearch seen="MainPID=$$
Environment=A=1 \\"DATA_DIR=$HOST/data\\""; }
describe() { describe_folders; kind='deb opensearch' format=deb; }
need_stopped() { :; }
key=k1 task=$STATE/tasks/k1 unit=opensearch.service MOUNT_TABLE=$HOST/mounts
mkdir -p "$task/$unit" && tar -cf "$task/$unit/config.tar" -T /dev/null
"""


@pytest.fixture
def host():
    with open_agent_shell() as shell:
        shell.stub_program("sync", "true")
        shell.write("etc/opensearch.yml", f"path.data: {shell.directory}/data\n")
        shell.write("mounts", "")
        add_node(shell, "data")
        shell.run("mkdir $HOST/engine; ln -s ../data $HOST/engine/data")  # as OpenSearch's packages do
        yield shell


def add_node(host, directory, node_id=NODE_ID):
    host.write(f"{directory}/{STATE}", f"node_idU{node_id}")
    host.write(f"{directory}/nodes/0/node.lock", "")
    return {f"{directory}/{STATE}", f"{directory}/nodes/0/node.lock"}


def list_data_files(host):
    return {str(path.relative_to(host.directory)) for path in host.directory.glob("data*/**/*") if path.is_file()}


def add_mount_entry(host, path):
    escaped = str(host.directory / path).replace(" ", r"\040")
    host.write("mounts", f"812 29 254:0 /srv/backups {escaped} rw,relatime - ext4 /dev/vda rw\n")


def empty_stopped_node(host, node_id=NODE_ID):
    """Empty the data paths of a node that was already down when the task started."""
    return host.run(f"{UNIT} printf %s '{node_id}' | confirm_data_paths && empty && discard")


def test_unrelated_files_in_data_path_are_preserved(host):
    for name in FOREIGN:
        host.write(name, "foreign")
    add_mount_entry(host, "data/backups/nfs")
    assert empty_stopped_node(host) == ""
    assert list_data_files(host) == FOREIGN
    assert not (host.directory / "data/.old-k1").exists()


def test_mount_point_inside_engine_data_is_rejected(host, wording):
    before = list_data_files(host)
    add_mount_entry(host, "data/nodes/0/second disk")
    output = empty_stopped_node(host)
    assert output == wording
    assert f"{host.directory}/data/nodes/0/second disk" in output
    assert list_data_files(host) == before


def test_files_moved_aside_by_earlier_release_are_restored(host):
    host.run(f"{UNIT} cd $HOST/data; mkdir -p .old-k1 backups/nfs; mv nodes .old-k1; : >$task/$unit/emptied")
    for name in FOREIGN:
        host.write(name.replace("data/", "data/.old-k1/"), "foreign")
    host.write("data/java_pid1.hprof", "newer")
    assert empty_stopped_node(host) == ""
    assert list_data_files(host) == FOREIGN | {"data/java_pid1.hprof.recovered"}


SETTINGS = {
    "path.data:\n  - @/data/es1 # the SSD at @/data\n": ["data/es1"],
    'path.data: "@/data disk/es"\n': ["data disk/es"],
    "path.data: ${DATA_DIR}/es 1\n": ["data/es 1"],
    "path.data: ${UNSET:@/data1}\n": ["data1"],
    "  'path.data' : @/data1\r\n  other:\r\n    data: @/data\r\n": ["data1"],
    "path.data: [\n  @/data1,\n  @/data2\n]\n": ["data1", "data2"],
    "path:\n  data:\n  - @/data1\n\n  - @/data2\n  logs: @/data\n": ["data1", "data2"],
    "path: {data: [@/data1, @/data2], repo: [/a, @/data]}\n": ["data1", "data2"],
    "\ufeffpath: {logs: @/data, data: @/data1}": ["data1"],
}


@pytest.mark.parametrize("settings", SETTINGS)
def test_data_paths_of_stopped_node_are_verified_by_node_id(host, settings):
    neighbors = add_node(host, "data", "n" * 22) | add_node(host, "data/es2", "m" * 22)
    host.write("etc/opensearch.yml", settings.replace("@", str(host.directory)))
    for directory in SETTINGS[settings]:
        add_node(host, directory)
    listed = host.run(f"{UNIT} describe; paths data").splitlines()
    assert listed == [f"{host.directory}/{directory}" for directory in SETTINGS[settings]]
    assert empty_stopped_node(host) == ""
    assert list_data_files(host) == neighbors


def test_data_paths_of_running_engine_override_settings(host):
    listed = list_data_files(host)
    add_node(host, "data disk/es")
    assert host.run(f'{UNIT} exec 8<"$HOST/data disk/es/nodes/0/node.lock"; confirm_data_paths </dev/null') == ""
    assert host.run(f"{UNIT} empty") == ""
    rejoined = add_node(host, "data disk/es", "n" * 22)
    assert host.run(f"{UNIT} empty; discard") == "", "a second call preserves the new data"
    assert list_data_files(host) == listed | rejoined


@pytest.mark.parametrize("node_id", ["", "n" * 22])
def test_unverified_data_path_must_be_emptied_manually(host, node_id, wording):
    before = list_data_files(host)
    assert empty_stopped_node(host, node_id) == wording(name="unverified")
    assert host.run(f"{UNIT} empty") == wording(name="unknown paths")
    assert list_data_files(host) == before
    host.run("mv $HOST/data/nodes $HOST/elsewhere")
    assert empty_stopped_node(host, node_id) == ""


def test_data_of_other_node_is_restored_if_earlier_release_moved_it(host):
    neighbor = add_node(host, "data", "n" * 22)
    host.run(f"{UNIT} cd $HOST/data; mkdir .old-k1; mv nodes .old-k1; : >$task/$unit/emptied")
    host.write("etc/opensearch.yml", f"path.data: {host.directory}/data disk/es\n")
    add_node(host, "data disk/es")
    assert empty_stopped_node(host) == ""
    assert list_data_files(host) == neighbor


def test_data_path_is_emptied_again_after_node_restart(host):
    for _ in range(3):
        add_node(host, "data")
        assert host.run(f"{UNIT} exec 8<$HOST/data/nodes/0/node.lock; confirm_data_paths </dev/null") == ""
        assert host.run(f"{UNIT} empty") == ""
        assert not (host.directory / "data/nodes").exists()
    assert host.run(f"{UNIT} discard; ls -A $HOST/data") == ""
