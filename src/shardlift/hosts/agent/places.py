"""The parser for the output of `shell/places.sh`."""

from dataclasses import dataclass
from pathlib import PurePosixPath

from shardlift.hosts.agent.node import AgentResponse
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.model.observation import Disk
from shardlift.model.repository_storage import Place, Volatility
from shardlift.releases.data_entries import DATA_ENTRIES

_IN_MEMORY = frozenset({"tmpfs", "ramfs"})
_PRIVATE_DIRECTORIES = ("/tmp", "/var/tmp")  # noqa: S108  (systemd replaces these with PrivateTmp=)
_SAVED_COPY = "/srv/snapshots"


@dataclass(frozen=True, slots=True)
class _Row:
    path: str
    device: str
    block_size: str
    blocks: str
    available: str
    file_system: str
    real_path: str

    @property
    def disk(self) -> Disk:
        return Disk(int(self.blocks) * int(self.block_size), int(self.available) * int(self.block_size))

    def is_within(self, directory: str) -> bool:
        return PurePosixPath(self.real_path).is_relative_to(directory)


def parse_places(response: AgentResponse, unit: str = "") -> dict[str, Place]:
    """Return the directories by their paths, without those whose file system reports no size."""
    data = _parse_rows(response, "data")
    has_private_tmp = response.get_value("private_tmp") not in {"", "no"}
    places = {}
    for row in _parse_rows(response, "directory"):
        volatility = None
        if has_private_tmp and any(map(row.is_within, _PRIVATE_DIRECTORIES)):
            volatility = Volatility.PROCESS
        elif row.file_system in _IN_MEMORY:
            volatility = Volatility.MEMORY
        elif any(row.is_within(f"{path.real_path}/{entry}") for path in data for entry in DATA_ENTRIES):
            volatility = Volatility.NODE_DATA
        remedy = _advise_move(row.path, unit if volatility is Volatility.PROCESS else "") if volatility else ""
        is_on_data_disk = any(path.device == row.device for path in data)
        places[row.path] = Place(row.path, row.disk, is_on_data_disk, volatility, remedy, row.real_path)
    return places


def _parse_rows(response: AgentResponse, kind: str) -> list[_Row]:
    rows = (_Row(*row) for row in response.get_rows(kind) if len(row) == len(_Row.__slots__))
    return [row for row in rows if row.disk.total_bytes]


def _advise_move(path: str, private_unit: str) -> str:
    """Advise a copy. The private /tmp of a unit is visible only through its running process."""
    root = command('"/proc/$(systemctl show --value -p MainPID {})/root"', private_unit) if private_unit else ""
    copy = command("sudo mkdir {} && sudo cp -a ", _SAVED_COPY) + root + command("{} {}", f"{path}/.", _SAVED_COPY)
    return advise(
        "on the host, while no snapshot is running, copy it with `{}`. Add {} to path.repo, unregister the repository, "
        "restart the node, and register the repository at that location",
        copy,
        _SAVED_COPY,
    )
