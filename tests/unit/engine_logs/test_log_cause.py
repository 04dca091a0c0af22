"""Tests for extracting the cause of a failed start from the structure of its output, in a form safe to print.

`tests/unit/hosts/test_failed_starts.py` uses recorded output from real engines.
"""

import json

import pytest

from shardlift.engine_logs.failure_cause import ProcessExit, explain_exit, find_cause
from shardlift.engine_logs.passwords import mask_passwords
from tests.support.engine.start_logs import load_start_log

JVM_FATAL_ERROR = (
    "Error: Could not create the Java Virtual Machine.\nError: A fatal exception has occurred. Program will exit."
)
HEAP = "Initial heap size set to a larger value than the maximum heap size"
INFO = "[2026-01-02T03:04:05,700][INFO ][o.o.n.Node               ] [a] initialized"
HARMLESS_ERROR = "[2026-01-02T03:04:05,678][ERROR][o.o.s.a.s.SinkProvider   ] [a] no audit endpoint"
HARMLESS_TRACE = (
    "[2026-01-02T03:04:05,678][WARN ][o.o.b.Natives] [a] no JNA\njava.lang.LinkageError: x\n\tat a.B.c(B.java:1)"
)


@pytest.mark.parametrize(
    ("output", "cause"),
    [
        # Errors as printed by Java 21.
        (f"Unrecognized option: --foo\n{JVM_FATAL_ERROR}", "Unrecognized option: --foo"),
        (
            f"\nThe Java thread stack size specified is too small. Specify at least 136k\n{JVM_FATAL_ERROR}",
            "The Java thread stack size specified is too small. Specify at least 136k",
        ),
        (
            f"Error occurred during initialization of VM\n{HEAP}",
            f"Error occurred during initialization of VM; {HEAP}",
        ),
        (
            "Error occurred during initialization of boot layer\njava.lang.module.FindException: Module nope not found",
            "java.lang.module.FindException: Module nope not found",
        ),
        # Errors mixed with output from the entrypoint scripts of the vendors' images.
        (
            (
                "[WARN  tini (7)] Tini is not running as PID 1\nZombie processes will not be re-parented to Tini\n"
                "To fix the problem, use the -s option\nno password was given"
            ),
            "no password was given",
        ),
        (
            (
                "Unrecognized option: --foo\nKilling performance analyzer process 9\nOpenSearch exited with code 1\n"
                "Performance analyzer exited with code 143"
            ),
            "Unrecognized option: --foo; OpenSearch exited with code 1",
        ),
        # Errors that match no known wording.
        (f"{HARMLESS_ERROR}\n{INFO}\nder Datenträger ist voll", "der Datenträger ist voll"),
        (
            "Enabling a plugin\n./entrypoint: line 3: /data/x: Permission denied",
            "./entrypoint: line 3: /data/x: Permission denied",
        ),
        (f"com.acme.TokenException: expired\n\tat com.acme.A.b(A.java:1)\n{INFO}", "com.acme.TokenException: expired"),
        (
            "a.Outer: a.Middle: no data\n\tat a.B.c(B:1)\nCaused by: a.Middle: no data\nCaused by: a.Inner: locked",
            "a.Inner: locked (no data)",
        ),
        (f"Enabling a plugin\n{HARMLESS_TRACE}\n{INFO}", ""),
        (HARMLESS_TRACE, ""),
        ("", ""),
    ],
)
def test_last_error_is_reported_as_cause(output: str, cause: str) -> None:
    assert find_cause(output.splitlines()) == cause


@pytest.mark.parametrize(
    "fatal",
    [
        json.dumps({"type": "log", "tags": ["fatal", "root"], "message": "Error: bad hosts\n    at run (/a.js:1:2)"}),
        json.dumps({"log": {"level": "FATAL", "logger": "root"}, "message": "Error: bad hosts"}),
        "[2026-01-02T03:04:05.856+00:00][FATAL][root] Error: bad hosts",
        "\x1b[31mError: bad hosts\x1b[39m\n    at Object.openSync (fs.js:443:3)",
    ],
)
def test_dashboards_and_kibana_log_formats_are_parsed(fatal: str) -> None:
    info = json.dumps({"type": "log", "tags": ["info", "plugins-system"], "message": "Stopping, with 0 errors"})
    assert find_cause([info, *fatal.splitlines(), info]) == "Error: bad hosts"


@pytest.mark.parametrize(
    ("ended", "words"),
    [
        (ProcessExit(137, out_of_memory=True), "ran out of memory"),
        (ProcessExit(137), "SIGKILL"),
        (ProcessExit.from_signal(15), "SIGTERM"),
    ],
)
def test_kill_signal_takes_precedence_over_nonfatal_error(ended: ProcessExit, words: str) -> None:
    assert words in explain_exit(ended, [HARMLESS_ERROR, INFO])


def test_exit_without_error_output_reports_exit_code() -> None:
    assert "code 78" in explain_exit(ProcessExit(78), [INFO])


@pytest.mark.parametrize(
    "line",
    [
        "Unrecognized option: -Djavax.net.ssl.trustStorePassword=hunter2",
        "    bind_password: 'my hunter2'",
        '{"message": "near\\n  s3.client.default.secret_key: hunter2\\n"}',
        "cannot reach https://admin:hunter2@search:9200",
    ],
)
def test_passwords_are_hidden(line: str) -> None:
    assert "hunter2" not in mask_passwords(line) + find_cause([line])


def test_long_cause_keeps_its_end_because_the_remedy_is_often_there() -> None:
    remedy = "SSL resources should be placed in the [/etc/elasticsearch] directory"
    assert find_cause([f"a.SslException: {'cannot read the file; ' * 30}{remedy}"]).endswith(remedy)


def test_cause_is_one_short_printable_line() -> None:
    cause = find_cause(["a.B: \x1b]0;title\x07\u202e" + "x" * 100_000, "{" * 100_000, '{"message": {"a": 1'])
    assert cause.isprintable()
    assert len(cause) <= 400


def test_preamble_and_link_do_not_displace_failed_bootstrap_check() -> None:
    check = (
        "bootstrap check failure [1] of [1]: the default discovery settings are unsuitable for production use; at "
        "least one of [discovery.seed_hosts, discovery.seed_providers, cluster.initial_master_nodes] must be configured"
    )
    log = [
        "[2027-01-02T05:00:00,000][ERROR][o.e.b.Elasticsearch      ] [h1] node validation exception",
        (
            "[1] bootstrap checks failed. You must address the points described in the following [1] lines before "
            "starting Elasticsearch. For more information see "
            "[https://www.elastic.co/guide/en/elasticsearch/reference/8.19/bootstrap-checks.html]"
        ),
        (
            f"{check}; for more information see [https://www.elastic.co/docs/deploy-manage/deploy/self-managed/"
            "bootstrap-checks?version=9.2#bootstrap-checks-discovery-configuration]"
        ),
    ]
    assert check in find_cause(log)


@pytest.mark.parametrize(
    ("case", "cause", "misleading"),
    [
        ("elasticsearch-gc-log", "'/srv/gc.log': Permission denied", "Invalid -Xlog"),
        ("opensearch-gc-log", "'/srv/gc.log': Permission denied", "Invalid -Xlog"),
        ("opensearch-gc-log-directory", "gc.log': No such file or directory", "Invalid -Xlog"),
        ("elasticsearch-metaspace", "OutOfMemoryError: Metaspace", "Permission denied"),
        ("opensearch-jna", "JNA temporary directory '/srv' is not writable", "did not exit normally"),
        ("opensearch-systemd-jna", "JNA temporary directory '/srv' is not writable", "NoClassDefFoundError"),
        ("opensearch-jna-and-setting", "unknown setting [path.dta]", "JNA"),
        ("opensearch-read-only-tmp", "AccessDeniedException: /srv/", "NoClassDefFoundError"),
        ("opensearch-secured-bootstrap", "bootstrap checks failed; [1]: initial heap size", "auditlog"),
        ("opensearch-same-ports", "Address already in use", "auditlog"),
        ("opensearch-expired-certificate", "CertificateExpiredException: NotAfter", "InvocationTargetException"),
        ("opensearch-3-expired-certificate", "CertificateExpiredException: NotAfter", "InvocationTargetException"),
    ],
)
def test_cause_is_neither_later_symptom_nor_harmless_error(case: str, cause: str, misleading: str) -> None:
    log = load_start_log(case)
    assert misleading in "\n".join(log)
    for found in (find_cause(log), explain_exit(ProcessExit(1), log)):
        assert cause in found
        assert misleading not in found


@pytest.mark.parametrize("engine", ["elasticsearch", "opensearch"])
def test_missing_temporary_directory_is_reported(engine: str) -> None:
    assert "[/srv/missing] does not exist" in find_cause(load_start_log(f"{engine}-missing-tmp"))


def test_error_before_successful_start_is_not_a_cause() -> None:
    log = load_start_log("opensearch-secured-healthy")
    started = next(at for at, line in enumerate(log) if line.endswith("] started"))
    assert "[ERROR]" in "\n".join(log[:started])
    assert find_cause(log[: started + 1]) == ""


@pytest.mark.parametrize("case", ["opensearch-same-ports", "opensearch-secured-bootstrap", "elasticsearch-no-roles"])
def test_error_after_fatal_error_is_ignored(case: str) -> None:
    log = load_start_log(case)
    assert find_cause([*log, HARMLESS_ERROR.replace("no audit endpoint", "already closed")]) == find_cause(log)


@pytest.mark.parametrize("case", ["opensearch-gc-log", "opensearch-no-roles", "opensearch-secured-healthy"])
def test_fatal_error_of_earlier_start_is_ignored(case: str) -> None:
    log = load_start_log(case)
    assert find_cause([*load_start_log("opensearch-same-ports"), *log]) == find_cause(log)


def test_jna_error_is_taken_from_log_file_if_console_is_quiet() -> None:
    log = load_start_log("opensearch-jna")
    console = [line for line in log if line.startswith(("ERROR: ", "[1]", "[2]", "[3]"))]
    assert explain_exit(ProcessExit(78), console, log).startswith("java.lang.UnsatisfiedLinkError")
