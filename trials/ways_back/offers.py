"""Restores the ways back in a summary, and compares the result with their text and with the snapshots that exist."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from shardlift.model import Image
from shardlift.simulator.world import SimWorld
from shardlift.summary.data import Summary, WayBack
from trials.snapshot_ledger import Release, SnapshotLedger

_GAP = re.compile(r"(\d[\d,]{0,8}) ind(?:ex is|ices are) in no snapshot: (\S+?)[,.]")
_USABLE = "usable snapshot, "
_BEFORE_REBUILD = "before their rebuild"


@dataclass(frozen=True, slots=True)
class _Departure:
    """The moment from which a newer release could hold shards, and the indices of that time."""

    at_s: float
    indices: frozenset[str]


@dataclass(slots=True)
class OfferChecker:
    """Knows the history of the cluster's indices.

    `releases`: the release of each image, oldest first.
    `deleted`: the indices that clients have deleted, also by their names before a rebuild.
    """

    ledger: SnapshotLedger
    releases: dict[Image, Release]
    deleted: set[str] = field(default_factory=set)
    _departures: dict[Release, _Departure] = field(default_factory=dict)

    @property
    def _world(self) -> SimWorld:
        return self.ledger.world

    def observe(self, *, is_canary_isolated: bool) -> None:
        """Record the departure from each release that is older than a running node, except an isolated canary."""
        running = sorted({node.release for node in self._world.nodes.values() if node.up})
        for release in self.releases.values():
            if any(release < newer for newer in (running[:1] if is_canary_isolated else running)):
                self._departures.setdefault(release, _Departure(self._world.now_s, frozenset(self._world.indices)))

    def iter_violations(self, summary: Summary, sources: Sequence[Image], renamed: Sequence[str]) -> Iterator[str]:
        """Check a summary. Its upgrade has left the `sources`, or is about to, and has rebuilt `renamed`."""
        by_reference = {image.reference: release for image, release in self.releases.items()}
        for way_back in summary.ways_back:
            yield from self._check_way_back(way_back, by_reference[way_back.version], renamed)
        offered = {name for way_back in summary.ways_back for name in way_back.snapshots}
        for image in sources:
            yield from self._check_nothing_is_left_out(offered, image)
        if sources:
            yield from self._check_detail(summary.detail, sources[-1])
        changes = " ".join(line for changes in summary.changes for line in changes.lines)
        yield from (f"no view says that {name} was renamed" for name in renamed if f"{name} is now " not in changes)

    def _list_needed_indices(self, release: Release) -> set[str]:
        departure = self._departures.get(release)
        return {*(departure.indices if departure else self._world.indices)} - self.deleted

    def _check_way_back(self, way_back: WayBack, release: Release, renamed: Sequence[str]) -> Iterator[str]:
        restored: set[str] = set()
        for name in way_back.snapshots:
            if (indices := self.ledger.restore(name, release)) is None:
                yield f"{name} is offered, but {way_back.version} cannot restore it"
                return
            restored |= indices
        if not way_back.snapshots:
            return
        newest = way_back.snapshots[0]
        if too_old := self.ledger.list_too_old(newest, release):
            yield f"{newest} is offered, but {way_back.version} cannot open {too_old[0]}"
        older = self.ledger.list_complete()[newest].existing  # any other index is a later write
        claimed = int(gap[1].replace(",", "")) if (gap := _GAP.search(way_back.text)) else 0
        if _BEFORE_REBUILD in way_back.text:  # it may also cover the rebuilds of an earlier attempt
            is_true = len(({*renamed} & older) - self.deleted - restored) <= claimed
        else:
            is_true = len((self._list_needed_indices(release) & older) - restored) == claimed
        if not is_true or (gap and gap[2] in restored):
            yield f"the restore does not have the indices that the text claims: {way_back.text}"

    def _check_nothing_is_left_out(self, offered: set[str], image: Image) -> Iterator[str]:
        """Check that no index is in a snapshot that is newer than its offered ones, and certainly usable."""
        release, complete = self.releases[image], self.ledger.list_complete()
        departure = self._departures.get(release)
        contents = {name: self.ledger.restore(name, release) or set() for name in complete}
        for index in sorted(self._list_needed_indices(release)):
            holding = {name: entry for name, entry in complete.items() if index in contents[name]}
            offered_s = max((entry.started_s for name, entry in holding.items() if name in offered), default=-1)
            for name, entry in holding.items():
                is_certain = entry.seen_by <= release and (departure is None or entry.started_s < departure.at_s)
                if is_certain and entry.started_s > offered_s:
                    yield f"{name} has {index} for {image.reference}, but is not offered"
                    return

    def _check_detail(self, detail: str, image: Image) -> Iterator[str]:
        sentence = detail.replace("usable snapshots, ", _USABLE).partition(_USABLE)[2].partition(".")[0]
        named = sentence.replace(",", " ").split()
        for name in self._world.snapshots:
            if name in named and self.ledger.restore(name, self.releases[image]) is None:
                yield f"{name} is called usable, but {image.reference} cannot restore it"
