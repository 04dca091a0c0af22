"""Record the console output of real nodes that are misconfigured, for the tests of `engine_logs/failure_cause.py`.

Run it as root: PYTHONPATH=. .venv/bin/python tools/record_start_logs.py [CASE ...]

Each recording has the release, the exit status and the output. The status is null if the node started.
"""

import gzip
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import httpx
from record_data_paths import configure_node

from tests.support.engine.full_distribution import OPENSEARCH_2, OPENSEARCH_3, copy_full_distribution
from tests.support.engine.start_logs import RECORDINGS
from tests.support.engine.unsecured import unpack_unsecured_engine
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority

_TIMEOUT_S = 300
_SECURED = (OPENSEARCH_2, OPENSEARCH_3)
_TLS_SETTINGS = """
plugins.security.ssl.transport.pemcert_filepath: server.pem
plugins.security.ssl.transport.pemkey_filepath: server.key
plugins.security.ssl.transport.pemtrustedcas_filepath: ca.pem
"""
_ES_8, _OS_2 = "elasticsearch:8.19.0", "opensearch:2.19.4"
_GC_LOG = "-Xlog:gc*,gc+age=trace,safepoint:file={root}/gc.log:utctime,pid,tags:filecount=32,filesize=64m"
_BOOTSTRAP_CHECKS = "-Des.enforce.bootstrap.checks=true\n-Dopensearch.enforce.bootstrap.checks=true"


@dataclass(frozen=True, slots=True)
class Case:
    """A node's configuration. `{root}` is the node's directory, to which the engine cannot write.

    `shards`: how many shards the node gets in an earlier start, without `settings` and `jvm_options`.
    """

    release: str
    settings: str = ""
    jvm_options: str = ""
    temp_dir: str = "logs"
    shards: int = 0
    certificate_days: int = 90
    notifies_systemd: bool = False


_CASES = {
    "elasticsearch-no-data-role": Case(_ES_8, "node.roles: [master]", shards=60),
    "elasticsearch-no-roles": Case(_ES_8, "node.roles: []", shards=1),
    "opensearch-no-data-role": Case(_OS_2, "node.roles: [cluster_manager]", shards=60),
    "opensearch-no-roles": Case("opensearch:3.4.0", "node.roles: []", shards=1),
    "opensearch-expired-certificate": Case(OPENSEARCH_2, certificate_days=-1),
    "opensearch-3-expired-certificate": Case(OPENSEARCH_3, certificate_days=-1),
    "elasticsearch-gc-log": Case(_ES_8, jvm_options=_GC_LOG),
    "opensearch-gc-log": Case(_OS_2, jvm_options=_GC_LOG),
    "opensearch-gc-log-directory": Case(_OS_2, jvm_options=_GC_LOG.replace("gc.log", "missing/gc.log")),
    "elasticsearch-missing-tmp": Case(_ES_8, temp_dir="missing"),
    "opensearch-missing-tmp": Case(_OS_2, temp_dir="missing"),
    "opensearch-read-only-tmp": Case(OPENSEARCH_3, temp_dir="."),
    "opensearch-systemd-jna": Case(OPENSEARCH_2, jvm_options="-Djna.tmpdir={root}", notifies_systemd=True),
    "opensearch-same-ports": Case(
        OPENSEARCH_2, "transport.profiles.other.port: 29311\ntransport.profiles.third.port: 29311"
    ),
    "opensearch-jna": Case(_OS_2, jvm_options=f"-Djna.tmpdir={{root}}\n{_BOOTSTRAP_CHECKS}"),
    "opensearch-jna-and-setting": Case(_OS_2, "path.dta: x", "-Djna.tmpdir={root}"),
    "elasticsearch-metaspace": Case(
        _ES_8,
        jvm_options="-XX:MaxMetaspaceSize=30m\n-XX:HeapDumpPath={root}\n-XX:+HeapDumpOnOutOfMemoryError\n-XX:+ExitOnOutOfMemoryError",
    ),
    "opensearch-secured-healthy": Case(OPENSEARCH_2),
    "opensearch-secured-bootstrap": Case(OPENSEARCH_2, jvm_options=f"-Xms256m\n{_BOOTSTRAP_CHECKS}"),
}


def record_case(name: str) -> None:
    case = _CASES[name]
    engine = case.release.partition(":")[0]
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        root.chmod(0o755)
        home = (copy_full_distribution if case.release in _SECURED else unpack_unsecured_engine)(case.release, root)
        port = configure_node(root, home, engine)
        settings = root / "config" / f"{engine}.yml"
        if case.release in _SECURED:
            until = NOW + timedelta(days=case.certificate_days)
            shutil.chown(CertificateAuthority(root / "config").issue_certificate(until=until).key, "nobody")
            _append_line(settings, _TLS_SETTINGS)
        if case.shards:
            with _run_node(case, root, home):
                body = {"settings": {"number_of_shards": case.shards, "number_of_replicas": 0}}
                httpx.put(f"http://127.0.0.1:{port}/books", json=body, timeout=_TIMEOUT_S).raise_for_status()
        _append_line(settings, case.settings)
        _append_line(root / "config/jvm.options", case.jvm_options.format(root=root))
        with _run_node(case, root, home) as status:
            output = (root / "output").read_text().replace(directory, "/srv").splitlines()
    print(name, "started" if status is None else f"exited with code {status}", flush=True)
    log = [line for line in output if "] JVM " not in line and "OS[" not in line]  # these describe the machine
    recording = {"release": case.release, "status": status, "log": log}
    RECORDINGS.mkdir(exist_ok=True)
    (RECORDINGS / f"{name}.json.gz").write_bytes(gzip.compress(json.dumps(recording).encode(), mtime=0))


def _append_line(path: Path, line: str) -> None:
    path.write_text(f"{path.read_text()}{line}\n")


@contextmanager
def _run_node(case: Case, root: Path, home: Path) -> Iterator[int | None]:
    """Run a node. Yield its exit status, or None if it has started."""
    engine = case.release.partition(":")[0]
    prefix = "ES" if engine == "elasticsearch" else "OPENSEARCH"
    environment = {
        "PATH": "/usr/bin:/bin",
        f"{prefix}_JAVA_HOME": str(home / "jdk"),
        f"{prefix}_PATH_CONF": str(root / "config"),
        f"{prefix}_TMPDIR": str(root / case.temp_dir),
        f"{prefix}_SD_NOTIFY": json.dumps(case.notifies_systemd),
    }
    deadline_s = time.monotonic() + _TIMEOUT_S
    with (
        (root / "output").open("wb") as output,
        subprocess.Popen(
            [home / "bin" / engine], env=environment, user="nobody", cwd=root, stdout=output, stderr=output
        ) as node,
    ):
        try:
            while node.poll() is None and "[one] started" not in (root / "output").read_text():
                if time.monotonic() > deadline_s:
                    raise TimeoutError(case)
                time.sleep(0.5)
            with suppress(subprocess.TimeoutExpired):  # a node can still fail when it notifies systemd
                node.wait(timeout=3)
            yield node.returncode
        finally:
            node.terminate()


if __name__ == "__main__":
    for case_name in sys.argv[1:] or _CASES:
        record_case(case_name)
