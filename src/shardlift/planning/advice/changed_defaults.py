"""Advice on how to keep the behavior of defaults that the target version changes."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from shardlift.messages.formatting import format_release
from shardlift.messages.quoting import request
from shardlift.messages.remedy import Remedy, advise, join_remedies
from shardlift.model import EngineKind, Image, Observation
from shardlift.model.finding import Timing
from shardlift.planning.advice.remote_defaults import iter_remote_steps
from shardlift.releases.changed_defaults import ReviewedDefault, SettingPlace


@dataclass(frozen=True, slots=True)
class DefaultsAdvice:
    """The fields of the same names in a `Finding`."""

    remedy: str
    timing: Timing
    afterward: str = ""
    version: str = ""  # the version that the cluster must still run for the first steps


def advise_keeping_defaults(
    entries: Sequence[ReviewedDefault], observation: Observation, target: Image
) -> DefaultsAdvice:
    """Return the steps that keep the old behavior.

    The current version rejects a setting that is new, so that step follows the upgrade. Each stage mentions its
    release, because the cluster does not run that release yet if this is a later hop of an upgrade path.
    """
    kept = [entry for entry in entries if entry.keep is not None]
    if not kept:
        remedy = "check whether this affects your cluster, because the old default cannot be restored"
        return DefaultsAdvice(remedy, Timing.BEFORE)
    oldest = observation.oldest_node
    existing = [entry for entry in kept if entry.old is not None]
    added = [entry for entry in kept if entry.old is None]
    sentences = ["keep only the old defaults that you depend on"]
    afterward = ""
    if existing:
        steps = join_remedies(", and ", _iter_steps(existing, observation, oldest.engine))
        sentences.append(advise("While on {}, {}", format_release(f"{oldest.engine}:{oldest.version}"), steps))
    if added:
        steps = join_remedies(", and ", _iter_steps(added, observation, target.engine))
        if any(entry.place is SettingPlace.FILE for entry in added):
            steps += ", then restart the nodes one at a time"
        sentences.append(advise("Once all nodes run {}, {}", format_release(target.reference), steps))
        afterward = advise("if you depend on the old defaults, {}", steps)
    remedy = join_remedies(". ", sentences)
    if existing:
        return DefaultsAdvice(remedy, Timing.BEFORE, afterward, str(oldest.version))
    return DefaultsAdvice(remedy, Timing.AFTERWARD, afterward)


def _iter_steps(entries: Sequence[ReviewedDefault], observation: Observation, engine: EngineKind) -> Iterator[str]:
    def select_values(*places: SettingPlace) -> dict[str, str | None]:
        return {entry.setting: entry.keep for entry in entries if entry.place in places}

    if values := select_values(SettingPlace.CLUSTER):
        yield advise("send {}", request("PUT _cluster/settings", body={"persistent": values}))
    if values := select_values(SettingPlace.INDEX):
        # Names with a leading dot belong to the engine or a plugin, except for the backing indices of data streams.
        if any(index.name.startswith(".ds-") for index in observation.indices):
            update = request(
                "PUT *,-.*,.ds-*,-.ds-.*/_settings?preserve_existing=true&allow_no_indices=true", body=values
            )
        else:
            update = request("PUT *,-.*/_settings?preserve_existing=true&allow_no_indices=true", body=values)
        yield advise("send {}", update)
    if values := select_values(SettingPlace.INDEX, SettingPlace.TEMPLATE):
        pairs = " and ".join(f"{key} to {value}" for key, value in values.items())
        yield f"set {pairs} in your index templates and create index requests"
    if values := select_values(SettingPlace.FILE):
        lines = [f"{key}: {value}" for key, value in values.items()]
        quoted = join_remedies(", ", ("`" + Remedy(line, [line]) + "`" for line in lines))
        yield advise("add to each {}.yml that lacks the setting: {}", engine, quoted)
    for entry in entries:
        if entry.place is SettingPlace.REMOTE:
            yield from iter_remote_steps(observation, entry, engine)
