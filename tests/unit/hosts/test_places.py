"""The host agent describes the file systems of directories, and which of them do not outlive a node."""

import shutil
import subprocess
from pathlib import Path

import pytest

from shardlift.hosts.agent.node import AgentResponse, assemble_script
from shardlift.hosts.agent.places import parse_places
from shardlift.hosts.compose.repositories import find_repository_directories
from shardlift.model.repository_storage import RepositoryRoots, Volatility


def make_response(path: str, *, file_system: str = "ext2/ext3", private_tmp: str = "no") -> AgentResponse:
    rows = (
        f"directory\t{path}\t7\t4096\t100\t40\t{file_system}\t{path}",
        "data\t/var/lib/opensearch\t7\t4096\t100\t40\text2/ext3\t/var/lib/opensearch",
        f"private_tmp\t{private_tmp}",
    )
    return AgentResponse("\n".join(rows).encode())


def test_missing_directory_behind_a_link_is_described_by_its_nearest_parent(tmp_path: Path) -> None:
    (tmp_path / "my data").mkdir()
    (tmp_path / "link").symlink_to("my data")
    script = assemble_script("places").decode() + '\nas_engine() { "$@"; }\n'
    script += 'describe_places directory "$1" && describe_places data "$2"'
    path = str(tmp_path / "link" / "new" / "repository")
    output = subprocess.check_output(["sh", "-c", script, "sh", path, tmp_path / "my data"])
    place = parse_places(AgentResponse(output))[path]
    assert (place.is_on_data_disk, place.disk.total_bytes) == (True, shutil.disk_usage(tmp_path).total)
    assert place.real_path == str(tmp_path / "my data" / "new" / "repository")


@pytest.mark.parametrize(
    ("path", "facts", "volatility"),
    [
        ("/var/lib/opensearch/backups", {}, None),
        ("/var/lib/opensearch/nodes/backups", {}, Volatility.NODE_DATA),
        ("/tmp/backups", {}, None),
        ("/tmp/backups", {"private_tmp": "yes"}, Volatility.PROCESS),
        ("/tmpfiles", {"private_tmp": "yes"}, None),
        ("/dev/shm/backups", {"file_system": "tmpfs"}, Volatility.MEMORY),
    ],
)
def test_volatile_directories_are_recognized(path: str, facts: dict, volatility: Volatility | None) -> None:
    assert parse_places(make_response(path, **facts))[path].volatility is volatility


@pytest.mark.parametrize(
    ("roots", "location", "expected"),
    [
        (("/srv/a", "/srv/b"), "daily", "/srv/a/daily"),
        (("/srv/a",), "/srv/a/daily/", "/srv/a/daily"),
        (("backups",), "daily", "/usr/share/opensearch/backups/daily"),
        ((), "daily", None),
    ],
)
def test_location_is_resolved_as_in_the_engine(roots: tuple, location: str, expected: str | None) -> None:
    assert RepositoryRoots("/usr/share/opensearch", roots).resolve(location) == expected


def test_repositories_are_found_among_the_changed_files_of_a_container() -> None:
    files = ("/a/index.latest", "/b/snap-x.dat", "/b/indices/1/0/snap-x.dat", "/b-2/snap-y.dat", "/logs/gc.log")
    assert find_repository_directories(files) == ["/b", "/b-2"]
