"""Tests for the arguments of `shardlift diagnose`, and for the commands that suggest it. None examines a host."""

import pytest

from shardlift.cli.display.diagnosis import print_diagnosis
from tests.support.clusters.adopted_nodes import start

__all__ = ["start"]

HERE = "shardlift diagnose --here"


@pytest.mark.parametrize(
    ("arguments", "field"),
    [
        ("", None),
        ("--ssh ops@", "--ssh"),
        ("--ssh ops@localhost:22", "--ssh"),
        ("--ssh ops:horse@localhost", "--ssh"),
        ("--ssh ops@localhost --ssh root@localhost", "--ssh"),
        ("--ssh localhost --here", "--here"),
        ("--ssh localhost --ssh 127.0.0.2 --compose .", "--ssh"),
        ("--here --compose-env HOME", "--compose-env"),
        ("https://ops:horse@localhost:9200", "CLUSTER"),
        ("books --here", "CLUSTER"),
        ("books", "cluster"),
    ],
)
def test_invalid_target_is_usage_error(books, arguments, field):
    code, error, _ = books("diagnose", *arguments.split(), "--json")
    assert (code, error.get("field"), bool(error["remedy"])) == (2, field, True)
    assert "horse" not in str(error)


@pytest.mark.slow
def test_commands_suggest_diagnosis_if_all_nodes_are_down(shardlift, start):
    cluster = start()
    assert shardlift("cluster", "adopt", "prod", cluster.url)[0] == 0
    for server in cluster.servers.values():
        server.shutdown()
        server.server_close()
    for arguments in (("check", cluster.url), ("check", "prod"), ("diagnose", "prod")):
        assert shardlift(*arguments, "--json")[1]["commands"] == [HERE]
    assert HERE in shardlift("status", "prod")[1]
    error = shardlift("cluster", "adopt", "prod", cluster.url, "--ssh", "ops@", "--json")[1]
    assert error["commands"] == ["shardlift diagnose --ssh ops@127.0.0.1"]
    assert shardlift("cluster", "inspect", "prod")[0] == 2


def test_adopting_cluster_again_reports_missing_node_as_down(shardlift, start):
    cluster = start()
    adopt = ("cluster", "adopt", "prod", cluster.url, "--json")
    assert shardlift(*adopt)[1]["down"] == []
    missing = cluster.members.pop()
    result = shardlift(*adopt)[1]
    assert (result["down"], result["diagnose_command"]) == ([missing], HERE)


def test_node_that_is_starting_is_named_and_needs_no_way_out(capsys):
    unknown = dict.fromkeys(("installed", "written_by", "target"))
    empty = {name: [] for name in ("causes", "data_paths", "compatible", "gaps")} | {"old_indices": {}, "log_cause": ""}
    node = {"node": "es-1", "host": "10.0.0.1", "service": "opensearch", "state": "starting", "restarts": 0}
    node |= {"way_out": "unknown", "reason": "It is still starting.", **unknown, **empty}
    print_diagnosis({"nodes": [node], "notes": [], "steps": [], "ok": False})
    assert capsys.readouterr().out.splitlines()[0].endswith(" es-1 (opensearch on 10.0.0.1) is starting.")
