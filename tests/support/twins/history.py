"""Generates old indices with their surroundings from a seed, as the requests that create them."""

import json
import random
import re
from dataclasses import dataclass, field
from typing import Any

Request = tuple[str, str, Any]

TENANTS = ("a", "b", "c")
TITLES = ("The Quick-Brown Fox", "quick thinking", "A brown BAG of the fox", "Zoë's 2nd book")
# A float or a 64-bit integer cannot hold these as they are written. `encode_json` sends them as numbers.
_AMOUNTS = ("#1234.123456789012345678", "#12345678901234567890123", "#1.10", "#1E+2", "#-0.0", "#7")
_PIPELINE = {
    "response_processors": [{"rename_field": {"field": "title", "target_field": "name", "ignore_missing": True}}]
}
_PIPELINE_SETTINGS = {"index.search.default_pipeline": "renaming"}
_ANALYZERS = {"pairs": {"tokenizer": "standard", "filter": ["lowercase", "shingle"]}}
_NORMALIZED = {"type": "keyword", "normalizer": "lower"}
_FIELDS: dict[str, list[dict[str, Any]]] = {
    "title": [
        {"type": "text"},
        {"type": "text", "analyzer": "whitespace", "fields": {"raw": {"type": "keyword", "ignore_above": 16}}},
        {"type": "text", "analyzer": "pairs", "search_analyzer": "standard", "copy_to": "everything"},
        {"type": "text", "norms": False, "index_options": "positions"},
    ],
    "code": [
        {"type": "keyword"},
        _NORMALIZED,
        {"type": "keyword", "null_value": "none"},
    ],
    "at": [{"type": "date"}, {"type": "date", "format": "yyyy-MM-dd||epoch_millis"}],
    "price": [{"type": "long"}, {"type": "float"}, {"type": "double", "ignore_malformed": True}],
    "items": [
        {"type": "nested", "properties": {"sku": {"type": "keyword"}}},
        {"properties": {"sku": {"type": "keyword"}}},
        {"type": "object", "enabled": False},
    ],
    "client": [{"type": "ip"}, {"type": "keyword", "index": False}],
}
_SETTINGS = (
    {"refresh_interval": "30s"},
    {"max_result_window": 500},
    {"translog.durability": "async"},
    {"mapping.total_fields.limit": 200},
    {"query.default_field": ["title", "code"]},
    {"analysis.analyzer.default.tokenizer": "standard", "analysis.analyzer.default.filter": ["lowercase", "stop"]},
    {"codec": "best_compression"},
    {"number_of_routing_shards": 30},
)
_ORDINARY = {"settings": {"number_of_shards": 2, "number_of_replicas": 1, "refresh_interval": "9s"}}
_INTRUSIVE = (
    {"settings": {"analysis.analyzer.default.tokenizer": "standard"}},
    {"mappings": {"dynamic": "strict"}},
    {"mappings": {"properties": {"added": {"type": "keyword"}, "code": {"type": "keyword", "ignore_above": 1}}}},
    {"mappings": {"dynamic_templates": [{"all": {"match_mapping_type": "string", "mapping": {"type": "keyword"}}}]}},
    {"mappings": {"date_detection": False}, "aliases": {"everything": {}}},
    {"settings": {"mapping.ignore_malformed": True, "max_result_window": 450}},
)


@dataclass
class Family:
    """An index, or a series of them, as an application uses it.

    `names`: its indices, oldest first.
    `writer`: the name that the application writes to.
    `aliases`: the other names that it searches.
    `documents`: the index, routing and version of each document that exists, by ID.
    `rollover_body`: what the cron job sends if no template defines the series.
    `generations`: the number of backing indices of a data stream. The application does not know their names.
    """

    stem: str
    is_series: bool
    is_routed: bool
    is_versioned: bool
    names: list[str] = field(default_factory=list)
    writer: str = ""
    aliases: list[str] = field(default_factory=list)
    documents: dict[str, tuple[str, str, int]] = field(default_factory=dict)
    rollover_body: dict[str, Any] = field(default_factory=dict)
    generations: int = 0


@dataclass(frozen=True)
class Features:
    """What the test archives of two releases support. That of Elasticsearch 6.8 lacks the module for normalizers."""

    normalizers: bool = False
    data_streams: bool = False
    search_pipelines: bool = False


@dataclass
class History:
    """`templates` exist from the start, `requests` go to the old version, and `newer_requests` to the new one."""

    features: Features = field(default_factory=Features)
    families: list[Family] = field(default_factory=list)
    templates: list[Request] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    newer_requests: list[Request] = field(default_factory=list)


def encode_json(value: object) -> str:
    """Encode a value. A string that starts with `#` becomes a number with that text."""
    return re.sub(r'"#([-+.\dE]+)"', r"\1", json.dumps(value))


def make_document(rng: random.Random, key: str, tenant: str) -> dict[str, Any]:
    return {
        "key": key,
        "tenant": tenant,
        "title": rng.choice(TITLES),
        "code": rng.choice(("Ab-1", "ab-1", "XY", None)),
        "at": f"2021-0{rng.randint(1, 9)}-1{rng.randint(0, 9)}",
        "@timestamp": "2021-03-01",
        "price": rng.randint(1, 9),
        "amount": rng.choice(_AMOUNTS),
        "items": [{"sku": sku} for sku in rng.sample("stuv", rng.randint(0, 2))],
        "client": f"10.0.0.{rng.randint(1, 3)}",
    }


def generate_history(seed: int, features: Features) -> History:
    rng = random.Random(seed)
    history = History(features)
    if rng.random() < 0.25:
        body = rng.choice((_ORDINARY, _INTRUSIVE[0], _INTRUSIVE[3]))
        history.templates.append(("PUT", "_template/older", {"index_patterns": ["*"], "order": 0, **body}))
    for stem in rng.sample(("books", "orders", "products", "logs"), rng.randint(1, 3)):
        family = Family(stem, rng.random() < 0.4, rng.random() < 0.4, rng.random() < 0.5)
        (_add_series if family.is_series else _add_index)(rng, history, family)
        history.families.append(family)
    count = rng.choice((0, 1, 1, 2))
    newer = [_generate_newer_template(rng, history, f"newer-{number}", priority=number) for number in range(count)]
    history.newer_requests += sorted(newer, key=lambda request: request[1], reverse=True)  # 8 refuses a shadowed one
    if features.search_pipelines and rng.random() < 0.3:
        _add_search_pipeline(rng, history)
    if features.data_streams and rng.random() < 0.3:
        _add_data_stream(rng, history, f"events{seed}x")  # the test archive of 7.17 cannot delete it
    return history


def _add_search_pipeline(rng: random.Random, history: History) -> None:
    """Let a pipeline rewrite the search results of an old index, or of the indices that are created later."""
    history.newer_requests.insert(0, ("PUT", "_search/pipeline/renaming", _PIPELINE))
    if rng.random() < 0.6:
        name = rng.choice(rng.choice(history.families).names)
        history.newer_requests.append(("PUT", f"{name}/_settings", _PIPELINE_SETTINGS))
    else:
        template = {"index_patterns": ["*"], "order": 0, "settings": _PIPELINE_SETTINGS}
        history.newer_requests.append(("PUT", "_template/piped", template))


def _add_data_stream(rng: random.Random, history: History, name: str) -> None:
    family = Family(name, is_series=True, is_routed=False, is_versioned=False, writer=name)
    definition = _generate_definition(rng, history, family)
    body = {"index_patterns": [name], "data_stream": {}, "priority": 100, "template": definition}
    history.requests.append(template := ("PUT", f"_index_template/{name}", body))
    history.newer_requests.append(template)
    family.generations = rng.randint(1, 3)
    for generation in range(family.generations):
        if generation:
            history.requests.append(("POST", f"{name}/_rollover", None))
        keys = [f"{name}.{generation}.{number}" for number in range(rng.choice((5, 20)))]
        lines = [line for key in keys for line in ({"create": {"_id": key}}, make_document(rng, key, "a"))]
        history.requests.append(("POST", f"{name}/_bulk", lines))
    history.families.append(family)


def _generate_definition(rng: random.Random, history: History, family: Family) -> dict[str, Any]:
    """Return settings and mappings. Any field that they omit is mapped dynamically."""
    settings = {"number_of_shards": rng.randint(1, 3), "number_of_replicas": 0, "analysis.analyzer": _ANALYZERS}
    for more in rng.sample(_SETTINGS, rng.randint(0, 3)):
        settings |= more
    dynamic = rng.choice((None, None, False, "strict"))
    fields = {name: rng.choice(kinds) for name, kinds in _FIELDS.items() if dynamic == "strict" or rng.random() < 0.8}
    if fields.get("code") == _NORMALIZED and history.features.normalizers:
        settings["analysis.normalizer.lower.filter"] = ["lowercase"]
    elif fields.get("code") == _NORMALIZED:
        fields["code"] = {"type": "keyword"}
    fields |= {"key": {"type": "keyword"}, "tenant": {"type": "keyword"}, "everything": {"type": "text"}}
    fields |= {"@timestamp": {"type": "date"}, "amount": {"type": "double"}}
    mappings: dict[str, Any] = {"properties": fields} | ({} if dynamic is None else {"dynamic": dynamic})
    if family.is_routed and rng.random() < 0.5:
        mappings["_routing"] = {"required": True}
    if rng.random() < 0.3:
        mappings["_meta"] = {"owner": family.stem}
    if rng.random() < 0.3:
        mappings["dynamic_templates"] = [{"notes": {"match": "note*", "mapping": {"type": "keyword"}}}]
    if rng.random() < 0.2 and fields.get("items", {}).get("type") != "nested":
        settings["sort.field"] = "key"
    return {"settings": settings, "mappings": mappings}


def _add_index(rng: random.Random, history: History, family: Family) -> None:
    """Add one index. Its name may end with a version, and then the application uses an alias."""
    stem = family.stem
    name = rng.choice((stem, stem, f"{stem}_v2", f"{stem}-20210301", f"{stem}-2021.03.01", f"{stem}-3"))
    aliases: dict[str, dict[str, Any]] = {} if name == stem else {stem: rng.choice(({}, {"is_write_index": True}))}
    choices = {
        f"{stem}-of-a": {"filter": {"term": {"tenant": "a"}}},
        f"routed-{stem}": {"routing": "b"},
        f"searched-{stem}": {"search_routing": "a,c", "filter": {"range": {"price": {"gte": 3}}}},
        f"read-{stem}": {"is_write_index": False},
        "shared": {},
    }
    family.aliases = rng.sample(sorted(choices), rng.randint(0, 3))
    family.names, family.writer = [name], stem
    aliases |= {alias: choices[alias] for alias in family.aliases}
    history.requests.append(("PUT", name, _generate_definition(rng, history, family) | {"aliases": aliases}))
    _add_documents(rng, history, family)
    if rng.random() < 0.15:
        history.requests.append(("PUT", f"{name}/_settings", {"index.blocks.write": True}))


def _add_series(rng: random.Random, history: History, family: Family) -> None:
    """Add a series that a cron job rolls over. A template usually defines its indices."""
    stem = family.writer = family.stem
    definition = _generate_definition(rng, history, family)
    if rng.random() < 0.4:
        family.aliases = [f"all-{stem}"]
        definition["aliases"] = {f"all-{stem}": {}}
    if rng.random() < 0.85:
        history.templates.append(
            ("PUT", f"_template/{stem}", {"index_patterns": [f"{stem}-*"], "order": 1, **definition})
        )
        definition = {}
    writer = {stem: {"is_write_index": True} if rng.random() < 0.8 else {}}
    for number in range(1, rng.choice((1, 2, 2, 3, 3)) + 1):
        family.names.append(f"{stem}-{number:06}")
        if number == 1:
            aliases = definition.get("aliases", {}) | writer
            history.requests.append(("PUT", family.names[0], definition | {"aliases": aliases}))
        else:
            history.requests.append(("POST", f"{stem}/_rollover", definition))
        _add_documents(rng, history, family)
    family.rollover_body = definition


def _add_documents(rng: random.Random, history: History, family: Family) -> None:
    """Write to the newest index. Some documents are updated, and some deleted."""
    index, lines = family.names[-1], []
    for number in range(rng.choice((0, 5, 20, 40))):
        key, tenant = f"{index}.{number}", rng.choice(TENANTS)
        target = {"_id": key} | ({"routing": tenant} if family.is_routed else {})
        version = rng.randint(100, 900) if family.is_versioned else rng.randint(1, 3)
        external = {"version": version, "version_type": "external"} if family.is_versioned else {}
        for _ in range(1 if family.is_versioned else version):
            lines += [{"index": target | external}, make_document(rng, key, tenant)]
        if rng.random() < 0.1:
            lines.append({"delete": target | (external and external | {"version": version + 1})})
        else:
            family.documents[key] = (index, tenant, version)
    if lines:
        history.requests.append(("POST", f"{index}/_bulk", lines))


def _generate_newer_template(rng: random.Random, history: History, name: str, priority: int) -> Request:
    stem = rng.choice(history.families).stem
    patterns = rng.choice((["*"], ["*"], ["*"], [f"*{stem}*"], [f"{stem}*"]))
    body = rng.choice((_ORDINARY, *_INTRUSIVE, _ORDINARY))
    if rng.random() < 0.7:
        return "PUT", f"_template/{name}", {"index_patterns": patterns, "order": 0, **body}
    template = {"settings": {"number_of_replicas": 0}, **body}  # OpenSearch 2.19 fails on `*` without settings
    return "PUT", f"_index_template/{name}", {"index_patterns": patterns, "priority": priority, "template": template}
