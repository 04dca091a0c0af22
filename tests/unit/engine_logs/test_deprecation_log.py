"""Reading of deprecation logs.

Real nodes wrote tests/data/deprecation_logs. Shardlift observed each node without identifying itself. Then the same
requests came from an anonymous client, from the client `billing`, and with Kibana's product header. The
`old-appender` files are from a node with the log4j2.properties of 7.10.2, to which the client `shardlift` also sent.
"""

import asyncio
import json
import os
import shlex
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from aiohttp import web

from shardlift.engine.calls import ROOT
from shardlift.engine.transport import Transport
from shardlift.engine_logs.deprecations.reading import LOG_BYTES_MAX, find_period_start, summarize_log_file
from shardlift.engine_logs.deprecations.redaction import redact_client, redact_message
from shardlift.hosts.compose.deprecation_log import CONSOLE_LINES_MAX, READ_CONSOLE, summarize_console
from tests.support.fake_hosts.agent_shell import open_agent_shell
from tests.support.recorded_defaults import load_recording

_LOGS = Path(__file__).parents[2] / "data/deprecation_logs"
_ENTRY = json.loads((_LOGS / "elasticsearch-8.19.21.json").read_text().splitlines()[0])
_LOGGED_AT = datetime.fromisoformat(_ENTRY["@timestamp"])
_SINCE = _LOGGED_AT - timedelta(days=1)
_CLIENT = "elasticsearch.http.request.x_opaque_id"
_INCLUDE = "Deprecated field [include] used, expected [includes] instead"
_SERVER_LINE = "[2027-01-02T15:43:19,167][INFO ][o.o.d.PeerFinder         ] [test-1] setting findPeersInterval to [1s]"


def make_line(**fields):
    return json.dumps(_ENTRY | fields) + "\n"


def summarize(text, since=_SINCE, properties=b""):
    return summarize_log_file(f"\nshardlift-log\n{text}".encode(), properties, since)


@pytest.fixture
def shell():
    with open_agent_shell() as opened:
        yield opened


def read_with_agent(shell):
    return shell.run('find "$HOST/logs" | print_deprecation_log').encode()


@pytest.mark.parametrize(
    "name", sorted(path.name for path in _LOGS.iterdir() if "7.10.2" not in path.name and "old" not in path.name)
)
def test_each_layout_yields_distinct_messages_without_noise(name):
    log = summarize((_LOGS / name).read_text())

    (use,) = [use for use in log.uses if use.message == _INCLUDE]
    is_json = name.endswith(".json")
    assert (log.problem, "billing" in use.clients, use.has_time_zone) == ("", is_json, is_json)
    assert not [use for use in log.uses if any(word in use.message for word in ("no-jdk", "master_node", "[kibana]"))]


def test_message_has_its_last_time_and_latest_clients():
    lines = [
        make_line(**{"@timestamp": f"2027-01-0{day}T12:00:00+02:00", _CLIENT: f"job{day}"}) for day in (3, 6, 4, 5)
    ]
    (use,) = summarize("".join(lines)).uses
    assert (use.logged_at, use.clients) == (datetime(2027, 1, 6, 10, tzinfo=UTC), ("job6", "job5", "job4"))


async def test_requests_of_shardlift_and_kibana_are_omitted():
    lines = [make_line(**{"elasticsearch.elastic_product_origin": "kibana"})]

    async def log_request(request):
        lines.append(make_line(**{_CLIENT: request.headers.get("X-Opaque-Id")}))
        return web.json_response({})

    async with await asyncio.get_running_loop().create_server(web.Server(log_request), "127.0.0.1", 0) as server:
        transport = Transport({"a": f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"}, request_timeout_s=60)
        await transport.send("a", ROOT, timeout_s=60, wait_s=None)
        await transport.close()

    log = summarize("".join(lines))
    assert (len(lines), log.uses, log.problem) == (2, (), "")


@pytest.mark.parametrize(("age_days", "uptime_days", "count"), [(30, 1, 1), (200, 201, 1), (200, 100, 0)])
def test_old_entry_counts_until_node_restarts(age_days, uptime_days, count):
    now = _LOGGED_AT + timedelta(days=age_days)
    since = find_period_start((now - timedelta(days=uptime_days)).timestamp(), now)
    assert len(summarize(make_line(), since).uses) == count


@pytest.mark.parametrize(
    "message",
    [
        'dynamic template [t] has invalid content [{"match":"hunter2"}], caused by [no hunter2]',
        "the mapping {null_value=hunter2} is deprecated",
        "the script [doc['a'] == 'hunter2'] is deprecated",
        "Expected a boolean but got value [hunter2]",
        "the user [hunter2@example.com] is deprecated",
        "remote https://ops:hunter2@example.com is deprecated",
        "password=hunter2 is deprecated",
        "header [Bearer hunter2.abc] is deprecated",
        "[dGVzdDhunter2p0ZXN0dGVzdA==] is deprecated",
    ],
)
def test_bodies_and_secrets_are_removed(message):
    (use,) = summarize(make_line(**{"message": message, _CLIENT: message})).uses
    assert "hunter2" not in repr(use)


def test_names_remain_but_positions_and_request_ids_do_not():
    route = "[POST /{index}/_freeze] is deprecated"
    assert redact_message(route) == route
    assert redact_message(f"[1:23] {_INCLUDE}") == _INCLUDE
    assert redact_client("b91a1329-5382-44e7-9c25-4415cb7bb2a3") == ""
    assert redact_client("a\x1b[2J\nb").isprintable()


@pytest.mark.parametrize(
    "message",
    [
        "Deprecated aggregation order key [_term] used, replaced by [_key]",
        "Parameter [boost] on field [@timestamp] is deprecated",
        "Parameter [boost] on field [event.@timestamp] is deprecated",
        "Parameter [boost] on field [customerShippingAddress2] is deprecated",
    ],
)
def test_field_names_are_not_masked(message):
    assert redact_message(message) == message


@pytest.mark.parametrize(
    ("index", "count"),
    [
        *(
            (name, 1)
            for name in (".openapi-specs", ".tasks-done", ".security-events", ".monitoring-shop", ".reporting2")
        ),
        *(
            (name, 0)
            for name in (".opendistro_security", ".opensearch-observability", ".kibana", ".kibana_1", ".tasks")
        ),
        (".reindexed-v9-kibana_1", 0),
        (".reindexed-v9-mine", 1),
    ],
)
def test_dot_prefixed_index_is_omitted_only_if_product_creates_it(index, count):
    assert len(summarize(make_line(message=f"index name [{index}] starts with a dot '.'")).uses) == count


@pytest.mark.parametrize(
    ("name", "line_count", "clients"),
    [
        ("opensearch-2.19.4.json", 1, []),
        ("opensearch-2.19.4.json", 2, [("billing",)]),
        ("elasticsearch-7.17.29.json", 1, [()]),
    ],
)
def test_anonymous_id_sort_is_omitted_only_on_opensearch(name, line_count, clients):
    lines = [line for line in (_LOGS / name).read_text().splitlines() if "fielddata on the _id" in line]
    assert [use.clients for use in summarize("\n".join(lines[:line_count])).uses] == clients


def test_every_opensearch_release_accepts_omitted_id_sort():
    releases = (defaults for name, defaults in load_recording().items() if name.startswith("opensearch"))
    assert {defaults["indices.id_field_data.enabled"] for defaults in releases} == {"true"}


@pytest.mark.parametrize(
    "line",
    [
        f"2027-01-02 15:43:32 WARN o.e.d.x.ParseField {_INCLUDE}\n",
        f"[2027-01-02T15:43:32,540][WARN ][ParseField] {_INCLUDE}\n",
        make_line(message=None, text=_INCLUDE),
    ],
    ids=["pattern", "short logger", "json"],
)
def test_recent_lines_in_unknown_layout_are_a_problem(line):
    for text in (make_line() + line * 500, line * 500 + make_line()):
        log = summarize(text)
        assert (len(log.uses), log.problem) == (1, "500 lines have an unknown layout")
    assert not summarize(line + make_line(), _LOGGED_AT + timedelta(days=1)).problem


def test_continued_and_unfinished_lines_are_not_a_problem():
    assert not summarize(f"{make_line()}\tat org.Example.run(Example.java:1)\n{make_line()[:50]}").problem


@pytest.mark.parametrize(
    "text", ["12:00 WARN deprecated\n", '{"@timestamp": []}\n{\n', '{"a":' * 5000, "\0" * 99], ids=len
)
def test_unknown_content_is_not_an_empty_log(text):
    assert summarize(text).problem
    assert not summarize("").problem


@pytest.mark.parametrize(
    ("properties", "level"),
    [
        (b"rootLogger.level = warn\r\n", "warn"),
        (b"rootLogger.level=info\nlogger.d.name = org.opensearch.deprecation\nlogger.d.level: OFF", "off"),
        (b"rootLogger.level=info\nlogger.d.name = org.elasticsearch.deprecation\n#logger.d.level = off", "info"),
    ],
)
def test_level_comes_from_nearest_logger(properties, level):
    assert summarize("", properties=properties).level == level


def test_text_file_adds_what_elasticsearch_7_10_omits_from_json(shell):
    for path in _LOGS.glob("*7.10.2*"):
        shell.write(f"logs/a_deprecation{path.suffix}", path.read_text())
    log = summarize_log_file(read_with_agent(shell), b"", _SINCE)
    assert (len(log.uses), log.problem) == (6, "")
    assert [use.message for use in log.uses if not use.has_time_zone] == [_INCLUDE]


@pytest.mark.parametrize("suffixes", [["log"], ["json"], ["json", "log"]], ids="+".join)
def test_elasticsearch_8_with_old_appenders_yields_only_the_messages_of_applications(suffixes):
    files = ((_LOGS / f"elasticsearch-8.19.21-old-appender.{suffix}").read_text() for suffix in suffixes)
    uses = summarize("\nshardlift-log\n".join(files)).uses
    assert {use.message.partition("]")[0]: use.clients for use in uses} == {
        "Deprecated field [include": ("billing",),
        "Deprecated field [from": ("billing",),
        "Deprecated field [to": ('a "quoted" job',),
        "index name [.mine-anon": (),
        "index name [.mine-billing": ("billing",),
    }


def test_handshake_with_an_old_node_is_not_a_request_of_a_client():
    logger = "org.elasticsearch.deprecation.transport.TransportHandshaker"
    message = "Performed a handshake with a remote node with version [7.17.29/7172999]"
    assert summarize(make_line(**{"log.logger": logger, "message": message})).uses == ()


def test_text_file_does_not_repeat_the_first_line_of_a_longer_message():
    text = "[2027-01-02T15:43:19,167][WARN ][o.e.d.x.ParseField] [test-1] first\n  second\n"
    json_file = make_line(message="first\n  second")
    assert len(summarize(f"{json_file}\nshardlift-log\n{text}").uses) == 1


def test_agent_reports_recent_rotation(shell):
    shell.write("logs/a b_deprecation.json", make_line())
    rotated = shell.write("logs/a b_deprecation-1.json.gz", "compressed")
    for rotated_at, is_complete in ((_SINCE - timedelta(hours=1), True), (_LOGGED_AT, False)):
        os.utime(rotated, (0, rotated_at.timestamp()))
        log = summarize_log_file(read_with_agent(shell), b"", _SINCE)
        assert (len(log.uses), not log.problem) == (1, is_complete)


def test_missing_log_is_a_problem_and_fifo_is_not_opened(shell):
    other = shell.write("logs/x-pack-deprecation-8.19.0.jar", "")
    assert summarize_log_file(read_with_agent(shell), b"", _SINCE).problem
    os.mkfifo(other.with_name("a_deprecation.json"))
    assert read_with_agent(shell).startswith(b"shardlift-host: ")


@pytest.mark.slow
def test_agent_reads_only_the_end_of_a_large_log(shell):
    shell.write("logs/a_deprecation.json", make_line() * (10 * LOG_BYTES_MAX // len(make_line())))
    output = read_with_agent(shell)
    assert len(output.partition(b"shardlift-log\n")[2]) == LOG_BYTES_MAX
    assert summarize_log_file(output, b"", _SINCE).problem
    assert not summarize_log_file(output, b"", _LOGGED_AT + timedelta(days=1)).problem


def read_console(shell, lines, started_at=_LOGGED_AT):
    shell.write("console", "".join(f"2027-01-02T15:43:19.167123456Z {line}\n" for line in lines))
    shell.stub_program("docker", 'cat "$HOST/console"')
    output = shell.run(f"sh -c {shlex.quote(READ_CONSOLE)} sh {CONSOLE_LINES_MAX} {LOG_BYTES_MAX} container")
    return summarize_console(output.encode(), b"", _SINCE, started_at.timestamp())


@pytest.mark.parametrize("name", ["opensearch-2.19.4.log", "elasticsearch-7.17.29.json", "elasticsearch-8.19.21.json"])
def test_console_yields_same_result_as_file(shell, name):
    text = (_LOGS / name).read_text()
    assert read_console(shell, ["Starting", _SERVER_LINE, *text.splitlines()]) == summarize(text)


def test_console_entry_in_unknown_layout_is_a_problem(shell):
    assert read_console(shell, [_SERVER_LINE, f"15:43:32 WARN o.o.d.c.ParseField {_INCLUDE}"]).problem


def test_missing_rotated_or_long_console_log_is_a_problem(shell):
    assert not read_console(shell, [_SERVER_LINE]).problem
    assert read_console(shell, []).problem
    assert read_console(shell, ["Starting"]).problem
    assert read_console(shell, [_SERVER_LINE], started_at=_SINCE).problem
    assert read_console(shell, [_SERVER_LINE, *["x"] * CONSOLE_LINES_MAX]).problem
