"""Packages and archives of `replay_engine.py`, with the vendors' units and package scripts."""

import json
from base64 import b64decode
from fnmatch import fnmatch
from pathlib import Path

from tests.support.diagnosis.recordings import RECORDINGS, load_history
from tests.support.real_hosts import fake_release, packages
from tests.support.real_hosts.base import build_dir_once, hash_source_files

_ENGINE = Path(__file__).with_name("replay_engine.py")
# A successful start of each release, as the name of a history and a position in it.
_STARTS = {
    "elasticsearch:7.17.29": ("elasticsearch-7", 0),
    "elasticsearch:8.19.0": ("elasticsearch-7", 1),
    "opensearch:2.19.4": ("opensearch", 2),
    "opensearch:3.4.0": ("opensearch-downgrade", 0),
}
_REJECTED_MAPPING = ("elasticsearch-mapping", 0)
_FAILURES = {
    "newer_keystore": ("elasticsearch-skip", 2),
    "newer_data": ("opensearch-downgrade", 1),
    "rejected_mapping": ("elasticsearch-mapping", 1),
}


def build_replay_releases(kind):
    """Return the hosts' path of a deb or rpm repository, which also has archives, plugins and recorded data paths."""
    digest = hash_source_files(Path(__file__), _ENGINE, *fake_release.SOURCES, *sorted(RECORDINGS.iterdir()))
    name = f"replay-{kind}-{digest}"
    build_dir_once(packages.get_share_dir() / name, lambda directory: _write_releases(directory, kind))
    return f"/srv/share/{name}"


def _write_releases(directory, kind):
    build_repository = packages._build_apt_repository if kind == "deb" else packages._build_dnf_repository
    build_repository(directory, list(_STARTS), _write_release)
    versions = {reference.partition(":")[2]: start for reference, start in _STARTS.items()}
    for name, start in (versions | {"rejected-mapping": _REJECTED_MAPPING}).items():
        # The recordings omit the contents of segments and translogs.
        files = {path: content or path.encode() * 50 for path, content in _select_files(start, "data/*").items()}
        _write_files(directory / name, files)
    for version in ("2.19.4", "3.4.0"):
        _write_release(f"opensearch:{version}", directory / "archives")
        fake_release.pack_plugin(version, directory)


def _write_release(reference, root):
    engine, _, version = reference.partition(":")
    home = root / version
    if engine == "opensearch":
        fake_release.write_fake_release(reference, root)
    else:
        empty = ("bin/elasticsearch-env", "config/elasticsearch.yml", "config/jvm.options", "modules/x-pack-security/x")
        _write_files(home, dict.fromkeys((*empty, f"lib/elasticsearch-{version}.jar"), b""))
        (home / "plugins").mkdir()
    (commit,) = _select_files(_STARTS[reference], "*/_state/segments_*").values()
    (keystore,) = _select_files(_STARTS[reference], "*.keystore").values()
    recorded = {
        "release": reference,
        "commit": commit.hex(),
        "keystore_header": keystore[: len(engine) + 19].hex(),
        "rejected_index": min(_select_files(_REJECTED_MAPPING, "*/indices/*")).split("/")[4],
        **{name: "\n".join(load_history(history)[number]["log"]) for name, (history, number) in _FAILURES.items()},
    }
    program = b"#!/usr/bin/env python3\n" + _ENGINE.read_bytes()
    _write_files(home, {f"bin/{engine}": program, f"bin/{engine}-keystore": program})
    (home / "lib/recorded.json").write_text(json.dumps(recorded))
    return home


def _select_files(start, pattern):
    history, number = start
    files = load_history(history)[number]["files"]
    return {path: b64decode(content) for path, content in files.items() if fnmatch(path, pattern)}


def _write_files(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
        (root / name).chmod(0o755 if content.startswith(b"#!") else 0o644)
