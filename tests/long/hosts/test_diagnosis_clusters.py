"""Three real OpenSearch nodes, whose rolling upgrade by hand goes wrong, are recovered with the printed commands."""

import subprocess

import pytest

from tests.support.cli_process import run_cli_command
from tests.support.diagnosis.operator import TIMEOUT_S, assert_documents_on_version, summarize_node, write_documents
from tests.support.diagnosis.package_node import URL, start_opensearch_cluster
from tests.support.diagnosis.terminal import find_step, list_host_steps, open_interactive_shell
from tests.support.real_hosts.rack import get_host_address

OLD, NEW = "2.19.4", "3.4.0"
_KEYSTORE = "/etc/opensearch/opensearch.keystore"
_PACKAGE_STATE = "dpkg-query -W -f '${db:Status-Status}' opensearch"


@pytest.fixture
def cluster(rack, fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))
    nodes, operator = start_opensearch_cluster(rack, fast_home, OLD)
    with nodes[0].open_client() as client:
        write_documents(client, replicas=2)
        assert_documents_on_version(client, OLD)
    return nodes, operator


def assert_upgraded(nodes, operator):
    with nodes[0].open_client() as client:
        assert_documents_on_version(client, NEW)
        assert sorted(client.get("/_cat/nodes?h=name").text.split()) == [node.host for node in nodes]
    assert {node.run(_PACKAGE_STATE) for node in nodes} == {"installed"}
    operator.assert_healthy()


def recover_half_configured_package(node, operator):
    node.install(NEW)  # the package starts the node, which fails on its old jvm.options
    node.run("test ! -e /var/run/opensearch && ! sudo dpkg --configure opensearch")
    assert node.run(_PACKAGE_STATE) == "half-configured"

    screen = operator.read_screen()

    assert f"Go forward to OpenSearch {NEW}." in " ".join(screen.split())
    steps = list_host_steps(screen)
    with open_interactive_shell(node.rack, node.host) as shell:
        code, output = shell.paste(steps[find_step(steps, "Install OpenSearch")].lines)
        assert (code, "run the backup step first" in output.splitlines()) == (1, True)
        shell.follow(steps)
    assert node.run(_PACKAGE_STATE) == "installed"
    with node.open_client() as client:
        client.get("/_cluster/health?wait_for_nodes=3&wait_for_status=green&timeout=2m").raise_for_status()


def test_half_configured_node_and_node_left_behind_both_go_forward(cluster):
    nodes, operator = cluster
    first, second, last = nodes
    run_cli_command(operator.home, "cluster", "adopt", "books", URL, "--ssh", "ops@")
    first.install(NEW)
    first.finish_opensearch_upgrade()
    recover_half_configured_package(second, operator)

    mixed = operator.diagnose()

    (note,) = mixed["notes"]
    assert (mixed["ok"], mixed["steps"], "mixed major versions" in note) == (True, [], True)

    last.run("sudo systemctl stop opensearch")

    for diagnosis in (operator.diagnose(), operator.diagnose("books")):
        (down,) = (node for node in diagnosis["nodes"] if node["way_out"] != "none")
        assert summarize_node(down) == ("forward", f"opensearch:{NEW}", set())

    last.run("sudo systemctl start opensearch")
    last.run("sudo timeout 300 sh -c 'until grep -q \"node version\" /var/log/opensearch/books.log; do sleep 1; done'")

    assert summarize_node(last.operator.diagnose()["nodes"][0]) == ("unknown", None, {"refused_join"})
    assert "h3 cannot join its cluster" in operator.read_screen()
    diagnosis = operator.diagnose("books")
    (refused,) = (node for node in diagnosis["nodes"] if node["way_out"] != "none")
    assert summarize_node(refused) == ("forward", f"opensearch:{NEW}", {"refused_join"})
    assert f"node version [{OLD}] is not supported" in refused["log_cause"]
    operator.follow(diagnosis["steps"])
    assert_upgraded(nodes, operator)


def test_printed_commands_finish_rolling_upgrade_after_first_upgraded_node_is_recovered(cluster):
    nodes, operator = cluster
    first = nodes[0]
    first.install(NEW)
    assert summarize_node(operator.diagnose()["nodes"][0])[:2] == ("back", f"opensearch:{OLD}")
    first.finish_opensearch_upgrade()
    first.run(f"sudo systemctl stop opensearch && sudo chown root: {_KEYSTORE} && sudo chmod 600 {_KEYSTORE}")
    first.start_until_failure()
    operator.read_screen()

    unreadable = operator.diagnose()

    assert summarize_node(unreadable["nodes"][0]) == ("unknown", None, {"permissions"})
    operator.follow(unreadable["steps"][:-1], [lambda: first.run(f"sudo chown opensearch: {_KEYSTORE}")])
    operator.read_screen()

    diagnosis = operator.diagnose()

    assert summarize_node(diagnosis["nodes"][0])[:2] == ("repair", f"opensearch:{NEW}")
    count, adopt, upgrade = (step["commands"][0] for step in diagnosis["steps"][-3:])
    on_running_node = count.replace(get_host_address("h1"), get_host_address("h2")).replace("=2m", "=1s")
    too_early = subprocess.run(["sh", "-c", on_running_node], check=False, capture_output=True, timeout=TIMEOUT_S)
    assert (too_early.returncode, b"408" in too_early.stderr) == (1, True)
    assert adopt.startswith("shardlift cluster adopt books ")
    assert upgrade == f"shardlift upgrade books --to {NEW} --watch"
    operator.follow(diagnosis["steps"])
    assert_upgraded(nodes, operator)
