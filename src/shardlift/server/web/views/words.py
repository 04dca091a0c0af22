"""Parts of sentences as HTML: times, sizes, releases, and the names of nodes."""

# ruff: noqa: S704  # each template is ours, and `text` escapes what goes into it

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from markupsafe import Markup, escape

from shardlift.model import Cluster, EngineKind, TaskKind
from shardlift.text import readable
from shardlift.text.printed import printable

ENGINES = {EngineKind.OPENSEARCH: "OpenSearch", EngineKind.ELASTICSEARCH: "Elasticsearch"}
NOUNS = {
    TaskKind.UPGRADING: "upgrade",
    TaskKind.AZ_MIGRATION: "change of zones",
    TaskKind.REPLACING: "replacement",
    TaskKind.REBOOTING: "restart",
}
_MINUTE_S, _HOUR_S, _DAY_S = 60, 3600, 86_400
_NAMES_MAX, _CAUSE_MAX, _WHOLE_MS = 3, 120, 10
_CODE = re.compile(r"`([^`]+)`")
# Only the vendors' pages: whoever names a node must not be able to place a link.
_LINK = re.compile(
    r"https://(?:(?:www\.|docs\.)?(?:elastic\.co|opensearch\.org)|github\.com/(?:elastic|opensearch-project))"
    r"(?:/(?!\.)[\w.#%=?+~-]*[\w#%=?+~-])+/?"
)


def text(template: str, *values: object) -> Markup:
    """Return HTML with a value for each `{}`. A browser only draws these values, unless they are HTML already."""
    return Markup(template).format(*(one if isinstance(one, Markup) else printable(one) for one in values))


def joined(parts: Iterable[object], between: str = " ") -> Markup:
    return Markup(between).join(text("{}", one) for one in parts if one)


def rich(message: object) -> Markup:
    """Return a message of Shardlift with its commands as code, and its links as links."""
    linked = _LINK.sub(r'<a href="\g<0>" rel="noreferrer">\g<0></a>', str(escape(printable(message))))
    return Markup(_CODE.sub(r"<code>\1</code>", linked))


def sentence(message: str) -> str:
    """Return a message with a capital letter and a full stop. A name at its beginning stays as it is."""
    first = message.partition(" ")[0]
    return f"{message[:1].upper() if first.isalpha() else message[:1]}{message[1:]}".rstrip(".") + "."


def cut(cause: str) -> str:
    """Return the beginning of a long cause. The log has the rest."""
    return cause if len(cause) <= _CAUSE_MAX else f"{cause[:_CAUSE_MAX].rstrip()} ..."


def release(engine: EngineKind, version: object) -> str:
    return f"{ENGINES[engine]} {version}"


def count(number: int, one: str, many: str = "") -> str:
    """Return `1 copy is` or `2 copies are`. Without `many`, the plural has an s."""
    return f"{number:,} {one if number == 1 else many or f'{one}s'}"


def _with_unit(words: str) -> Markup:
    return Markup(re.sub(r"(\d) ", r"\1&nbsp;", words))


def size(size_bytes: float) -> Markup:
    return _with_unit(readable.size(size_bytes))


def part_of(part_bytes: float, whole_bytes: float) -> Markup:
    """Return `10.9 of 97.7 GiB`."""
    part, whole = readable.size(part_bytes), readable.size(whole_bytes)
    return text("{} of {}", _with_unit(part.removesuffix(f" {whole.partition(' ')[2]}")), _with_unit(whole))


def span(seconds: float) -> Markup:
    return _with_unit(readable.duration(seconds))


def ms(value: float) -> Markup:
    return _with_unit(f"{value:.{1 if value < _WHOLE_MS else 0}f} ms")


def roughly(seconds: float) -> Markup:
    """Return `7 minutes`, `3 hours` or `2 days`: at least a minute."""
    unit_s, unit = next(
        (unit_s, unit)
        for least_s, unit_s, unit in ((2 * _DAY_S, _DAY_S, "day"), (1.5 * _HOUR_S, _HOUR_S, "hour"), (0, 60, "minute"))
        if max(seconds, 0) >= least_s
    )
    return _with_unit(count(max(round(seconds / unit_s), 1), unit))


def between(low_s: float, high_s: float) -> Markup:
    """Return `3 to 12 minutes`, or `40 minutes to 3 hours`."""
    low, high = roughly(low_s), roughly(high_s)
    number, _, unit = low.partition(Markup("&nbsp;"))
    return text("{} to {}", number if unit in high else low, high)


def about(seconds: float) -> Markup:
    return Markup("less than a minute") if seconds < _MINUTE_S else text("about {}", roughly(seconds))


def iso(at: datetime) -> str:
    return at.astimezone(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def when(at: datetime, now: datetime) -> Markup:
    """Return `02:08`, `Saturday at 01:00` or `12 Nov 2026 01:00` in UTC. Our script turns it into the reader's zone."""
    away_s, utc = abs((at - now).total_seconds()), at.astimezone(UTC)
    form, words = "date", f"{utc.day} {utc:%b %Y %H:%M}"
    if away_s < _DAY_S / 2:
        form, words = "clock", f"{utc:%H:%M}"
    elif away_s < 6 * _DAY_S:
        form, words = "day", f"{utc:%A at %H:%M}"
    return text('<time datetime="{0}" data-at="{0}" data-form="{1}">{2}</time>', iso(at), form, words)


def at_time(at: datetime, now: datetime) -> Markup:
    """Return `at 02:08` or `on Saturday at 01:00`."""
    return text("{} {}", "at" if abs((at - now).total_seconds()) < _DAY_S / 2 else "on", when(at, now))


class Names:
    """The nodes of a cluster as people say them: `data-03` for `warehouse-ess-esn-3-1`. Other names stay."""

    def __init__(self, cluster: Cluster) -> None:
        self._form = re.compile(rf"{re.escape(cluster.name)}-ess-(?:(cold|client|master)-)?esn-(\d+)-1")
        self._digits = len(str(len(cluster.nodes)))

    def short(self, words: str) -> str:
        """Return a name, or a text with names in it. Commands keep the whole names."""
        return "`".join(
            part if at % 2 else self._form.sub(lambda one: f"{one[1] or 'data'}-{one[2].zfill(self._digits)}", part)
            for at, part in enumerate(words.split("`"))
        )

    def one(self, name: str) -> Markup:
        return text('<span class="nb" title="{}">{}</span>', name, self.short(name))

    def some(self, names: Sequence[str]) -> Markup:
        """Return `a`, `a and b`, or `a, b, c and 4 more`."""
        shown = [self.one(name) for name in names[:_NAMES_MAX]]
        if len(names) > _NAMES_MAX:
            shown.append(text("{} more", len(names) - _NAMES_MAX))
        return joined((joined(shown[:-1], ", "), *shown[-1:]), " and ")
