"""The files that the analyzers of an index read from a node's host whenever one of its shards opens."""

import re
from collections.abc import Iterator, Mapping

_PREFIX = "index.analysis."
# The engines name all such settings `*_path`. Plugins also have `user_dictionary`, and ICU has `rule_files`.
_FILE_SETTING = re.compile(r"\.(?:\w{1,80}_path|user_dictionary|\w{1,80}_files?)$")
_HUNSPELL_LOCALES = ("locale", "language", "lang")


def list_analysis_files(settings: Mapping[str, str]) -> list[str]:
    """Return the paths in an index's flat settings. Each is absolute, or relative to the configuration directory."""
    paths = (path for key in settings if key.startswith(_PREFIX) for path in _iter_paths(key, settings))
    return sorted({path for path in paths if path and path.isprintable() and "://" not in path})


def _iter_paths(key: str, settings: Mapping[str, str]) -> Iterator[str]:
    component, _, name = key.rpartition(".")
    value = settings[key]
    if name == "rule_files":  # such as `Latn:keywords.rbbi,Cyrl:keywords.rbbi`
        yield from (rule.partition(":")[2].strip() for rule in value.split(","))
    elif settings.get(f"{component}.type") == "hunspell":
        if name in _HUNSPELL_LOCALES and f"{component}.ref_path" not in settings:
            yield f"hunspell/{value}"
    elif _FILE_SETTING.search(key):
        yield value
