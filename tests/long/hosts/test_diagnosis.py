"""Real nodes from packages are broken by hand, and then recovered with only the printed commands."""

from functools import partial

import pytest

from shardlift.diagnosis.systemd_nodes import examine_unit
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.ssh.commands import SshHosts
from shardlift.model import SshAccess
from tests.support.cli_process import run_cli_command
from tests.support.diagnosis.operator import assert_documents_on_version, summarize_node, write_documents
from tests.support.diagnosis.package_node import HOST, URL, PackageNode
from tests.support.real_hosts.fake_cluster import TARGET, add_service_setting, create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN, fetch_extra_plugins
from tests.support.real_hosts.rack import get_host_address

_NO_X_PACK = "xpack.security.enabled: false\n"
_NO_SECURITY = "plugins.security.disabled: true\n"
_RESTART_ALWAYS = "[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestart=always\nRestartSec=5\n"
_OPENSEARCH_YML = "/etc/opensearch/opensearch.yml"
_KEYSTORE = "sudo /usr/share/elasticsearch/bin/elasticsearch-keystore"


@pytest.fixture(autouse=True)
def ssh_config(rack, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))


def start_with_documents(node, mapping=None):
    node.start()
    with node.open_client() as client:
        write_documents(client, mapping=mapping)
    node.operator.assert_healthy()


def break_with_version(node, version):
    """Install the version by hand, and return the diagnosis of its failed start."""
    node.install(version)
    node.start_until_failure()
    return node.diagnose_without_changes()


def assert_recovered(node, version):
    with node.open_client() as client:
        assert_documents_on_version(client, version)
    node.operator.assert_healthy()


def test_node_that_skipped_major_version_is_reverted_then_upgraded_in_two_steps(rack, fast_home):
    node = PackageNode(rack, fast_home, "elasticsearch")
    node.create("7.10.2")
    start_with_documents(node)

    diagnosis = break_with_version(node, "8.19.0")

    assert summarize_node(diagnosis["nodes"][0]) == ("back", "elasticsearch:7.10.2", {"skipped_version"})
    assert [step["kind"] for step in diagnosis["steps"] if step["warning"]][:2] == ["keystore", "install"]
    address = get_host_address(HOST)
    assert node.operator.list_suggested_diagnoses("check", URL) == {f"shardlift diagnose --ssh {address}"}
    adopt = ("cluster", "adopt", "books", URL, "--ssh", "ops@")
    assert node.operator.list_suggested_diagnoses(*adopt) == {f"shardlift diagnose --ssh ops@{address}"}
    choose_security = partial(node.run, "sudo tee -a /etc/elasticsearch/elasticsearch.yml", _NO_X_PACK)
    node.operator.follow(diagnosis["steps"], [choose_security])
    assert_recovered(node, "8.19.0")


def test_node_with_removed_setting_stays_on_new_version_if_keystore_is_converted(rack, fast_home):
    node = PackageNode(rack, fast_home, "elasticsearch")
    node.create("7.17.29", f"{_NO_X_PACK}node.max_local_storage_nodes: 1\n")
    node.run(f"{_KEYSTORE} add --stdin bootstrap.password", "Hidden-horse-3\n")
    start_with_documents(node)
    run_cli_command(fast_home, "cluster", "adopt", "books", URL, "--ssh", "ops@")

    diagnosis = break_with_version(node, "8.19.0")

    assert summarize_node(diagnosis["nodes"][0]) == ("forward", "elasticsearch:8.19.0", {"removed_setting"})
    for command in (("status",), ("check",), ("cluster", "inspect")):
        assert node.operator.list_suggested_diagnoses(*command, "books") == {"shardlift diagnose books"}
    node.operator.follow(node.operator.diagnose("books")["steps"])
    assert_recovered(node, "8.19.0")
    assert "bootstrap.password" in node.run(f"{_KEYSTORE} list")


def test_node_with_rejected_mapping_is_reverted_to_old_version_and_data_layout(rack, fast_home):
    node = PackageNode(rack, fast_home, "elasticsearch")
    node.create("7.17.29", _NO_X_PACK)
    node.run(f"{_KEYSTORE} add --stdin bootstrap.password", "Hidden-horse-3\n")
    start_with_documents(node, {"sent": {"type": "date", "format": "week_year"}})

    diagnosis = break_with_version(node, "8.19.0")

    assert summarize_node(diagnosis["nodes"][0]) == ("back", "elasticsearch:7.17.29", {"rejected_metadata"})
    node.operator.follow([step for step in diagnosis["steps"] if step["kind"] != "upgrade"])
    assert_recovered(node, "7.17.29")
    assert node.run(f"{_KEYSTORE} show bootstrap.password") == "Hidden-horse-3"
    node.run("sudo sh -ec 'mkdir /tmp/saved; tar -xf /var/backups/elasticsearch-*/data-1.tar -C /tmp/saved'")
    assert "translog.ckp" in node.run("sudo find /tmp/saved/indices")


def test_downgraded_node_is_recovered_by_reinstalling_newer_version(rack, fast_home):
    node = PackageNode(rack, fast_home, "opensearch")
    node.create("3.4.0", _NO_SECURITY)
    start_with_documents(node)

    node.install("2.19.4")
    # The package's demo installer does not recognize the nested form.
    node.run(f"sudo sed -i 's/^plugins.security.disabled.*/plugins: {{security.disabled: true}}/' {_OPENSEARCH_YML}")
    old_options = "s/.*opensearch-agent.jar/18-:-Djava.security.manager=allow/"
    node.run(f"sudo sed -i '{old_options}' /etc/opensearch/jvm.options")
    settings = node.run(f"sudo cat {_OPENSEARCH_YML}")
    node.start_until_failure()

    diagnosis = node.diagnose_without_changes()

    recovery, target, causes = summarize_node(diagnosis["nodes"][0])
    assert (recovery, target, causes - {"broken_package"}) == ("forward", "opensearch:3.4.0", {"newer_data"})
    node.operator.follow(diagnosis["steps"])
    assert node.run(f"sudo cat {_OPENSEARCH_YML}") == settings
    assert_recovered(node, "3.4.0")


def test_node_in_restart_loop_with_outdated_plugin_is_reverted_then_upgraded(rack, fast_home):
    node = PackageNode(rack, fast_home, "opensearch")
    node.create("2.19.4", _NO_SECURITY)
    plugin = f"file:///srv/share/plugins/{OPENSEARCH_PLUGIN}-2.19.4.0.zip"
    node.run(f"sudo /usr/share/opensearch/bin/opensearch-plugin install --batch {plugin}")
    node.run("sudo install -D -m 644 /dev/stdin /etc/systemd/system/opensearch.service.d/loop.conf", _RESTART_ALWAYS)
    start_with_documents(node)
    node.install("3.4.0")
    node.run("cd /etc && sudo cp opensearch/jvm.options.dpkg-dist opensearch/jvm.options")
    node.run("sudo systemctl stop opensearch && sudo systemctl reset-failed")
    node.start_until_failure()

    diagnosis = node.diagnose_without_changes()

    (node_diagnosis,) = diagnosis["nodes"]
    recovery, target, causes = summarize_node(node_diagnosis)
    assert (recovery, target, causes - {"broken_package"}) == ("back", "opensearch:2.19.4", {"outdated_plugin"})
    assert (node_diagnosis["state"], OPENSEARCH_PLUGIN in node_diagnosis["log_cause"]) == ("restarting", True)
    download = fetch_extra_plugins() / f"{OPENSEARCH_PLUGIN}-3.4.0.0.zip"
    node.operator.follow(diagnosis["steps"], [lambda: run_cli_command(fast_home, "image", "add", str(download))])
    assert_recovered(node, "3.4.0")
    with node.open_client() as client:
        assert OPENSEARCH_PLUGIN in client.get("/_cat/plugins").text


def test_outdated_plugin_is_replaced_if_data_requires_installed_version(rack, fast_home):
    node = PackageNode(rack, fast_home, "opensearch")
    node.create("3.4.0", _NO_SECURITY)
    start_with_documents(node)
    archive = f"/srv/share/plugins/{OPENSEARCH_PLUGIN}"
    node.run("sudo systemctl stop opensearch")
    node.run(f"sudo python3 -m zipfile -e {archive}-2.19.4.0.zip /usr/share/opensearch/plugins/{OPENSEARCH_PLUGIN}")
    node.start_until_failure()
    node.run("sudo chown -R root: /var/lib/opensearch/nodes/0/_state")
    inaccessible = node.operator.diagnose()
    assert summarize_node(inaccessible["nodes"][0]) == ("unknown", None, {"outdated_plugin", "permissions"})
    assert "nodes/0/_state" in node.run(*inaccessible["steps"][1]["commands"])
    node.run("sudo chown -R opensearch: /var/lib/opensearch && sudo systemctl mask opensearch")

    diagnosis = node.diagnose_without_changes()

    assert summarize_node(diagnosis["nodes"][0]) == ("repair", "opensearch:3.4.0", {"outdated_plugin", "masked_unit"})
    download = f"sudo cp {archive}-3.4.0.0.zip /var/cache/{OPENSEARCH_PLUGIN}-3.4.0.zip"
    node.operator.follow(diagnosis["steps"], [lambda: node.run(download)])
    assert_recovered(node, "3.4.0")


def test_plugin_that_power_cut_has_emptied_is_replaced(rack, fast_home):
    node = PackageNode(rack, fast_home, "opensearch")
    node.create("3.4.0", _NO_SECURITY)
    start_with_documents(node)
    archive = f"/srv/share/plugins/{OPENSEARCH_PLUGIN}-3.4.0.0.zip"
    plugin = f"/usr/share/opensearch/plugins/{OPENSEARCH_PLUGIN}"
    node.run("sudo systemctl stop opensearch")
    node.run(f"sudo python3 -m zipfile -e {archive} {plugin} && sudo find {plugin} -type f -exec truncate -s 0 {{}} +")
    node.start_until_failure()

    diagnosis = node.diagnose_without_changes()

    assert summarize_node(diagnosis["nodes"][0]) == ("repair", "opensearch:3.4.0", {"damaged_plugin"})
    download = f"sudo cp {archive} /var/cache/{OPENSEARCH_PLUGIN}-3.4.0.zip"
    node.operator.follow(diagnosis["steps"], [lambda: node.run(download)])
    assert_recovered(node, "3.4.0")


async def test_failed_revert_of_task_is_evidence(rack, tmp_path, fast_home, monkeypatch):
    books = create_fake_cluster(rack, tmp_path)
    add_service_setting(books, "ExecStartPre=/bin/false")
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        operator.run("upgrade", "books", "--to", TARGET, "--no-rehearse", "--no-snapshot", "--watch", code=1)
    hosts = SshHosts(SshAccess(), config=str(rack.home / "ssh_config"))
    try:
        nodes = [
            await examine_unit(HostAgent(hosts.get_host(host)), host, "opensearch.service") for host in books.hosts
        ]
    finally:
        await hosts.close()
    assert [node.state.is_down for node in nodes if node.has_failed_revert] == [True]


def test_failed_rpm_upgrade_is_recovered_by_reverting_then_upgrading(rack, fast_home):
    node = PackageNode(rack, fast_home, "elasticsearch", "rpm")
    node.create("8.19.0", f"{_NO_X_PACK}cluster.routing.allocation.disk.watermark.enable_for_single_data_node: true\n")
    start_with_documents(node)

    diagnosis = break_with_version(node, "9.2.4")

    assert summarize_node(diagnosis["nodes"][0]) == ("back", "elasticsearch:8.19.0", {"removed_setting"})
    node.operator.follow(diagnosis["steps"])
    assert_recovered(node, "9.2.4")
