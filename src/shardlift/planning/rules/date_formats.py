"""The rule about Joda date patterns in the templates of Elasticsearch 6."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, Readiness
from shardlift.planning.reindex.date_patterns import translate_joda_format
from shardlift.planning.reindex.mapping_fields import DYNAMIC_DATE_FORMATS
from shardlift.planning.rules.rule_input import RuleInput, predicts_harm
from shardlift.planning.rules.scope import UPGRADES, RuleStage, has_readiness_data, rule
from shardlift.planning.rules.templates import REQUEST_CHARS_MAX

_LAST_WITH_JODA = 6
_JAVA_TIME_PREFIX = "8"
_BUILT_IN_FORMAT = re.compile("year|week|date|time|hour|epoch", re.IGNORECASE)
_CHANGED_LETTERS = frozenset("YCxZz")


@rule(RuleStage.PLAN, kinds=UPGRADES, verified_if=has_readiness_data, ignorable="a date pattern")
def date_formats_compatible(rule_input: RuleInput) -> Iterator[Finding]:
    """No Elasticsearch 6 template has a date pattern whose meaning changes.

    Later versions parse the patterns of new indices with java.time instead of Joda: `Y` becomes the week-based year,
    and `Z` no longer accepts `+01:00`. The template's next index would store wrong dates, or reject documents.

    The finding has the request that stores the corrected template. It lists the corrected patterns instead if the
    account may not read the template's aliases.
    """
    readiness = rule_input.observation.readiness
    from_6 = any(
        (node.engine, node.version.major) == (EngineKind.ELASTICSEARCH, _LAST_WITH_JODA)
        for node in rule_input.observation.nodes
    )
    if readiness is None or not from_6 or rule_input.image.version.major == _LAST_WITH_JODA:
        return
    for template, formats in readiness.date_formats.items():
        if not template.startswith(".") and (changed := list(filter(_changes_meaning, formats))):
            yield predicts_harm(
                quote_name(template),
                reason="a date pattern in this template changes its meaning, so its next index would store wrong dates "
                "or reject documents",
                evidence=format_names([*map(quote_name, changed)]),
                remedy=_advise_correction(readiness, template, changed),
            )


def _changes_meaning(formats: str) -> bool:
    """Return whether a date format has a different meaning in java.time than in Joda. Quoted text is literal."""
    letters = ("".join(pattern.split("'")[::2]) for pattern in formats.split("||"))
    custom = (pattern for pattern in letters if not _BUILT_IN_FORMAT.search(pattern))
    return not formats.startswith(_JAVA_TIME_PREFIX) and any(map(_CHANGED_LETTERS.intersection, custom))


def _correct_format(formats: str) -> str:
    return _JAVA_TIME_PREFIX + translate_joda_format(formats) if _changes_meaning(formats) else formats


def _advise_correction(readiness: Readiness, name: str, changed: list[str]) -> str:
    current = request("GET _template/{}", name)
    if any("C" in "".join(formats.split("'")[::2]) for formats in changed):  # java.time has no century
        return f"{current}, and store it again with java.time patterns that start with {_JAVA_TIME_PREFIX}"
    if (body := readiness.legacy_templates.get(name)) is not None:
        update = request("PUT _template/{}", name, body={**body, "mappings": _correct_mappings(body["mappings"])})
        if len(update) <= REQUEST_CHARS_MAX:
            return advise("store the corrected template, also in any application that installs it: {}", update)
    edits = "; ".join(f"replace {formats} with {_correct_format(formats)}" for formats in changed)
    return f"{current}, and store the returned template again with these changes: {edits}"


def _correct_mappings(part: Any, key: str = "") -> Any:
    """Return a copy of the mappings, or of the part under `key`, with corrected date formats."""
    if isinstance(part, Mapping):
        return {name: value if name == "_meta" else _correct_mappings(value, name) for name, value in part.items()}
    if isinstance(part, list):
        return [_correct_mappings(item, key) for item in part]
    return _correct_format(part) if key in {"format", DYNAMIC_DATE_FORMATS} and isinstance(part, str) else part
