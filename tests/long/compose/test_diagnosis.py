"""Real nodes in Compose projects are broken by hand, and then recovered with only the printed commands."""

import pytest

from tests.support.compose import images
from tests.support.compose.examples import OPENSEARCH
from tests.support.compose.projects import NAME
from tests.support.compose.vendor_projects import EIGHT, SEVEN, write_elasticsearch_project
from tests.support.diagnosis.operator import assert_documents_on_version, summarize_node, write_documents
from tests.support.diagnosis.projects import diagnose_without_changes, make_project_operator, recreate_until_failure
from tests.support.engine.unsecured import unpack_unsecured_engine

ONE, TWO, THREE = "1.3.20", "2.19.4", "3.4.0"
_SERVICE = f"""\
  NAME:
    image: {OPENSEARCH}:${{VERSION}}
    restart: always
    volumes:
      - NAME:/usr/share/opensearch/data
    environment:
      - OPENSEARCH_JAVA_OPTS=-Xms512m -Xmx512m -XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch
      - DISABLE_SECURITY_PLUGIN=true
      - node.name=NAME
"""


@pytest.fixture(autouse=True)
def backup_home(project, monkeypatch):
    """Let the diagnosis find the operator's backups."""
    monkeypatch.setenv("HOME", str(project.directory.parent))


def start_opensearch(project, version, settings):
    """Start the services in `settings`, which has the additional settings of each."""
    for release in (TWO, THREE):
        images.build_minimal_engine(project.docker, f"opensearch:{release}")
    text = "volumes:\n" + "".join(f"  {name}:\n" for name in settings) + "services:\n"
    for name, lines in settings.items():
        text += _SERVICE.replace("NAME", name) + "".join(f"      - {line}\n" for line in lines)
    project.nodes = tuple(settings)
    project.write({"compose.yaml": text, ".env": f"VERSION={version}\n"})
    project.start_services()
    with project.open_client() as client:
        write_documents(client, replicas=len(settings) - 1)


def start_elasticsearch(project, version, mapping=None):
    for release in (SEVEN, EIGHT):
        images.build_minimal_engine(project.docker, f"elasticsearch:{release}")
    write_elasticsearch_project(project, version, {"xpack.security.enabled": "false"})
    project.replace("  data:\n", "  data:\n  config:\n")
    project.replace("      - data:", "      - config:/usr/share/elasticsearch/config\n      - data:")
    project.start_services()
    with project.open_client() as client:
        write_documents(client, mapping=mapping)


def assert_recovered(project, version):
    project.wait_until_serving()
    with project.open_client() as client:
        assert_documents_on_version(client, version)
    project.assert_compose_up_is_noop()
    make_project_operator(project).assert_healthy()


def test_diagnosis_suggests_revert_and_reindex_if_old_index_causes_restart_loop(project):
    images.build_engine(project.docker, f"opensearch:{ONE}", unpack_unsecured_engine)
    start_opensearch(project, ONE, {"search": ["discovery.type=single-node"]})
    project.replace(ONE, TWO, ".env")
    project.start_services()
    project.replace(TWO, THREE, ".env")
    recreate_until_failure(project)
    operator = make_project_operator(project)
    suggested = operator.list_suggested_diagnoses("cluster", "adopt", NAME, *operator.target)
    assert suggested == {f"shardlift diagnose --compose {project.directory}"}

    diagnosis = diagnose_without_changes(project)

    (node,) = diagnosis["nodes"]
    assert summarize_node(node) == ("back", f"opensearch:{TWO}", {"old_index"})
    assert (node["state"], node["old_indices"]) == ("restarting", {"books": f"opensearch:{ONE}"})
    assert "minimum compatible version" in node["log_cause"]
    operator.follow(diagnosis["steps"])
    assert_recovered(project, THREE)
    assert project.read(".env") == f"VERSION={THREE}\n"


def test_diagnosis_suggests_revert_and_two_upgrades_if_major_version_was_skipped(project):
    images.build_engine(project.docker, f"opensearch:{ONE}", unpack_unsecured_engine)
    images.build_engine(project.docker, "opensearch:2.19.6", unpack_unsecured_engine)  # the catalog's latest 2.x
    start_opensearch(project, ONE, {"search": ["discovery.type=single-node"]})
    project.replace(ONE, THREE, ".env")
    recreate_until_failure(project)
    project.run_compose("down")
    project.run_compose("create")

    diagnosis = diagnose_without_changes(project)

    assert summarize_node(diagnosis["nodes"][0]) == ("back", f"opensearch:{ONE}", {"skipped_version", "old_index"})
    make_project_operator(project).follow(diagnosis["steps"])
    assert_recovered(project, THREE)


def test_diagnosis_suggests_newer_version_if_old_version_finds_newer_data(project):
    start_elasticsearch(project, EIGHT)
    project.replace(EIGHT, SEVEN)
    recreate_until_failure(project)

    diagnosis = diagnose_without_changes(project)

    assert summarize_node(diagnosis["nodes"][0]) == ("forward", f"elasticsearch:{EIGHT}", {"newer_data"})
    operator = make_project_operator(project)
    *preparation, start, verify = diagnosis["steps"]
    operator.follow(preparation)
    project.replace(" data:", " empty:")
    with pytest.raises(AssertionError, match="_state/segments_"):
        operator.follow([start])
    assert project.inspect("search")["State"]["Status"] == "created"
    project.replace(" empty:", " data:")
    operator.follow([start, verify])
    assert_recovered(project, EIGHT)


def test_revert_after_rejected_mapping_recovers_moved_data_and_unflushed_writes(project):
    start_elasticsearch(project, SEVEN, {"sent": {"type": "date", "format": "week_year"}})
    # Version 8 would otherwise fail earlier, on the relative log path in the old file.
    project.run_compose("exec", "-T", "search", "sed", "-i", "/Xlog/d", "config/jvm.options")
    project.run_compose("kill")
    project.replace(SEVEN, EIGHT)
    recreate_until_failure(project)

    diagnosis = diagnose_without_changes(project)

    assert summarize_node(diagnosis["nodes"][0]) == ("back", f"elasticsearch:{SEVEN}", {"rejected_metadata"})
    *recovery, upgrade = diagnosis["steps"]
    operator = make_project_operator(project)
    for kind in ("backup", "keystore", "layout", "install"):  # each diagnosis is abandoned after one more step
        last = max(number for number, step in enumerate(recovery) if step["kind"] == kind)
        operator.follow([step for step in recovery[: last + 1] if step["commands"]])
        *recovery, upgrade = operator.diagnose()["steps"]
        assert kind == "backup" or kind not in [step["kind"] for step in recovery]
        assert sum("Add the secure settings" in step["text"] for step in recovery) == 1
    operator.follow(recovery, [lambda: None])  # it has no secure settings to add again
    assert len(list(project.directory.parent.glob("backup-*/data-1-indices.tar"))) == 1
    assert "week_year" in project.run(*upgrade["commands"][0].split()[1:], code=3)
    assert_recovered(project, SEVEN)


def test_diagnosis_suggests_upgrading_last_node_if_others_are_upgraded(project):
    discovery = ["discovery.seed_hosts=one,two,three", "cluster.initial_cluster_manager_nodes=one,two,three"]
    settings = {"one": discovery, "two": discovery, "three": [*discovery, "gateway.recover_after_nodes=1"]}
    start_opensearch(project, TWO, settings)
    project.adopt()
    project.replace(TWO, THREE, ".env")
    project.run_compose("up", "-d")
    recreate_until_failure(project, "three")
    project.nodes = ("one", "two")
    project.wait_until_serving()
    project.nodes = tuple(settings)
    operator = make_project_operator(project)
    for command in (("status",), ("check",), ("cluster", "inspect")):
        assert operator.list_suggested_diagnoses(*command, NAME) == {f"shardlift diagnose {NAME}"}

    diagnosis = operator.diagnose(NAME)

    assert {node["service"]: summarize_node(node) for node in diagnosis["nodes"]} == {
        "one": ("none", None, set()),
        "two": ("none", None, set()),
        "three": ("forward", f"opensearch:{THREE}", {"removed_setting"}),
    }
    others = [project.inspect(name)["State"]["StartedAt"] for name in ("one", "two")]
    operator.follow(diagnosis["steps"][:-2])  # the project is edited, but the container is not yet recreated
    repeated = operator.diagnose(NAME)
    assert [*map(summarize_node, repeated["nodes"])] == [*map(summarize_node, diagnosis["nodes"])], str(
        repeated["nodes"]
    )
    operator.follow(repeated["steps"])
    assert_recovered(project, THREE)
    assert [project.inspect(name)["State"]["StartedAt"] for name in ("one", "two")] == others


def test_stop_in_restart_loop_does_not_hide_cause(project):
    start_opensearch(project, TWO, {"search": ["discovery.type=single-node", "http.compression=true"]})
    project.replace("compression", "compresion")
    recreate_until_failure(project)
    operator = make_project_operator(project)
    project.wait_for(lambda: project.inspect("search")["State"]["Status"] == "running")

    project.run_compose("stop", "--timeout=0")

    (node,) = operator.diagnose()["nodes"]
    assert summarize_node(node) == ("repair", f"opensearch:{TWO}", {"rejected_setting"}), node["log_cause"]
