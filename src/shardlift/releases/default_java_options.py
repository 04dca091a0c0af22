"""The vendors' default `jvm.options` lines."""

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cache

from shardlift.model import EngineKind, Version
from shardlift.releases.data import load_toml_tables

_FILE = "default_java_options.toml"


def infer_default_jvm_options(engine: EngineKind, version: Version, lines: Iterable[str]) -> frozenset[str]:
    """Infer the vendor's original lines for a `jvm.options` file that operators have edited.

    The file may be older than the current release (`version`), so the result is based on the most similar known default
    file. Any other input line that is recognized as a vendor default or a vendor comment is also included.
    """
    older = [file for (kind, release), file in _load_default_files().items() if kind is engine and release <= version]
    known = frozenset[str]().union(*older)
    normalized = {line: _normalize_paths(line, engine) for line in lines}
    defaults = {line: archived for line, archived in normalized.items() if archived in known}
    edited = min(older, key=lambda file: len(file.symmetric_difference(defaults.values())), default=frozenset[str]())
    return edited.union(
        defaults,
        (line for line in normalized if line.startswith("#") and _hash_comment(line) in _load_comment_hashes()),
    )


def _normalize_paths(line: str, engine: EngineKind) -> str:
    return line.replace(f"/var/log/{engine}/", "logs/").replace(f"Path=/var/lib/{engine}", "Path=data")


@cache
def _load_default_files() -> Mapping[tuple[EngineKind, Version], frozenset[str]]:
    """Return the default `jvm.options` lines of each known release."""
    files: defaultdict[tuple[EngineKind, Version], frozenset[str]] = defaultdict(frozenset)
    for table in load_toml_tables(_FILE, "option"):
        for release in table["releases"]:
            engine, _, version = release.partition(":")
            files[EngineKind(engine), Version.parse(version)] |= frozenset(table["lines"])
    return files


def _hash_comment(comment: str) -> str:
    return hashlib.sha256(re.sub(r"[\d.]+", "", comment).encode("utf-8", "replace")).hexdigest()[:8]


@cache
def _load_comment_hashes() -> frozenset[str]:
    return frozenset(mark for table in load_toml_tables(_FILE, "comment") for mark in table["marks"].split())
