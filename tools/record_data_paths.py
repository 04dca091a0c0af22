"""Record what real engines leave on disk after successful and failed starts, for the tests of `diagnose`.

Run it as root: PYTHONPATH=. .venv/bin/python tools/record_data_paths.py [HISTORY ...]

Each recording has the metadata files of the data path, the keystore and the output of the start. Other files are
listed without their content.
"""

import base64
import gzip
import json
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import httpx

from tests.support.engine.secured import fetch_maven_artifact
from tests.support.engine.unsecured import unpack_unsecured_engine

RECORDINGS = Path(__file__).parents[1] / "tests/data/data_paths"
_TIMEOUT_S = 900
_METADATA = re.compile(r"segments_\w+|.+\.st|nodes|.+\.keystore")
# The releases of a history start one after another, on the same data path and keystore.
_HISTORIES = {
    "opensearch": ("opensearch:1.3.20", "opensearch:3.4.0", "opensearch:2.19.4", "opensearch:3.4.0"),
    "opensearch-downgrade": ("opensearch:3.4.0", "opensearch:2.19.4"),
    "elasticsearch-6": ("elasticsearch:6.8.23", "elasticsearch:7.17.29", "elasticsearch:8.19.0"),
    "elasticsearch-skip": ("elasticsearch:7.10.2", "elasticsearch:8.19.0", "elasticsearch:7.17.29"),
    "elasticsearch-7": ("elasticsearch:7.17.29", "elasticsearch:8.19.0", "elasticsearch:9.2.4"),
    "elasticsearch-downgrade": ("elasticsearch:9.2.4", "elasticsearch:8.19.0"),
    "elasticsearch-mapping": ("elasticsearch:7.17.29", "elasticsearch:8.19.0"),
    "elasticsearch-setting": ("elasticsearch:7.17.11", "elasticsearch:7.17.11", "elasticsearch:7.17.29"),
}
# Elasticsearch 8 rejects the name of this date format only after it has moved the data directory.
_REJECTED_MAPPING = {"properties": {"day": {"type": "date", "format": "week_year"}}}
# Elasticsearch 7.17.11 accepts this update, and then fails at each start.
_REJECTED_SETTING = {"index.mapper.dynamic": True}


def record_history(name: str) -> None:
    recordings = []
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        root.chmod(0o755)
        for reference in _HISTORIES[name]:
            has_started = _start_and_stop(root, reference, name)
            print(name, reference, "started" if has_started else "failed", flush=True)
            output = (root / "output").read_text().replace(directory, "/srv").splitlines()
            log = [] if has_started else [line for line in output if "JVM " not in line and "OS[" not in line]
            recordings.append({"release": reference, "started": has_started, "log": log, "files": _read_files(root)})
    RECORDINGS.mkdir(exist_ok=True)
    (RECORDINGS / f"{name}.json.gz").write_bytes(gzip.compress(json.dumps(recordings).encode(), mtime=0))


def _read_files(root: Path) -> dict[str, str]:
    files = (path for path in (*(root / "data").rglob("*"), *root.glob("config/*.keystore")) if path.is_file())
    return {
        str(path.relative_to(root)): base64.b64encode(path.read_bytes()).decode()
        if _METADATA.fullmatch(path.name)
        else ""
        for path in sorted(files)
    }


def _start_and_stop(root: Path, reference: str, history: str) -> bool:
    """Run a node until it has created an index that is named after its version. Return False if it fails to start."""
    engine, _, version = reference.partition(":")
    home = _unpack_engine(reference, root)
    port = configure_node(root, home, engine)
    prefix = "ES" if engine == "elasticsearch" else "OPENSEARCH"
    environment = {
        "PATH": "/usr/bin:/bin",
        "JAVA_HOME": str(home / "jdk"),
        f"{prefix}_JAVA_HOME": str(home / "jdk"),
        f"{prefix}_PATH_CONF": str(root / "config"),
        f"{prefix}_TMPDIR": str(root / "logs"),
    }
    with (
        (root / "output").open("wb") as output,
        subprocess.Popen(
            [home / "bin" / engine], env=environment, user="nobody", cwd=root, stdout=output, stderr=output
        ) as node,
    ):
        try:
            url = f"http://127.0.0.1:{port}/books-{version}"
            has_started = _create_index(node, url, _REJECTED_MAPPING if history.endswith("mapping") else {})
            if history.endswith("setting") and has_started:
                httpx.put(f"{url}/_settings", json=_REJECTED_SETTING, timeout=120).raise_for_status()
                time.sleep(5)  # the node writes the index's state file in the background
        finally:
            node.terminate()
    shutil.rmtree(home)
    return has_started


def _unpack_engine(reference: str, root: Path) -> Path:
    """Unpack a release. The catalog lacks 7.17.11, which gets the JDK of a later release."""
    if reference != "elasticsearch:7.17.11":
        return unpack_unsecured_engine(reference, root)
    later = unpack_unsecured_engine("elasticsearch:7.17.29", root)
    shutil.unpack_archive(
        fetch_maven_artifact("org.elasticsearch.distribution.integ-test-zip", "elasticsearch", "7.17.11", "zip"), root
    )
    home = root / "elasticsearch-7.17.11"
    for program in (home / "bin").iterdir():
        program.chmod(0o755)
    (home / "plugins").mkdir(exist_ok=True)
    (later / "jdk").rename(home / "jdk")
    shutil.rmtree(later)
    return home


def configure_node(root: Path, home: Path, engine: str) -> int:
    """Write the node's configuration, and return its HTTP port."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = int(unused.getsockname()[1])
    settings = {
        "node.name": "one",
        "discovery.type": "single-node",
        "http.port": port,
        "transport.port": 0,
        "path.data": str(root / "data"),
        "path.logs": str(root / "logs"),
    }
    if (home / "modules/x-pack-security").exists():
        settings["xpack.security.enabled"] = False
    config = shutil.copytree(home / "config", root / "config", dirs_exist_ok=True)
    (config / f"{engine}.yml").write_text("".join(f"{name}: {json.dumps(value)}\n" for name, value in settings.items()))
    options = re.sub(r"(?m)^.*(incubator|Xlog|-Xm[sx]|PreTouch).*\n", "", (config / "jvm.options").read_text())
    (config / "jvm.options").write_text(f"{options}\n-Xms512m\n-Xmx512m\n-XX:TieredStopAtLevel=1\n")
    for name in ("data", "logs", "config"):
        (root / name).mkdir(exist_ok=True)
        shutil.chown(root / name, "nobody")
    return port


def _create_index(node: subprocess.Popen[bytes], url: str, mapping: object) -> bool:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while node.poll() is None:
        if time.monotonic() > deadline_s:
            raise TimeoutError(url)
        with suppress(httpx.TransportError):
            # A long alias with non-ASCII characters needs the rarer tokens of the SMILE format.
            body = {"settings": {"number_of_shards": 1}, "mappings": mapping, "aliases": {"bücher" * 20: {}, "ä": {}}}
            httpx.put(url, json=body, timeout=120)
            if httpx.put(f"{url}/_doc/1", json={"title": "Emma"}, timeout=120).is_success:
                return True
        time.sleep(1)
    return False


if __name__ == "__main__":
    for history in sys.argv[1:] or _HISTORIES:
        record_history(history)
