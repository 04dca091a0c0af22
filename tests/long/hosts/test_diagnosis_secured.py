"""A real Elasticsearch node is recovered with the printed commands. Its only password is a secure setting."""

import pytest

from tests.support.diagnosis.operator import assert_documents_on_version, summarize_node, write_documents
from tests.support.diagnosis.package_node import PackageNode
from tests.support.diagnosis.terminal import find_step, list_host_steps, open_interactive_shell
from tests.support.real_hosts.package_lock import LOCK_UNIT, install_lock_unit

OLD, NEW = "7.17.29", "8.19.0"
_PASSWORD = "Hidden-horse-3"
_KEYSTORE_PASSWORD = "Locked-llama-4\n"
_TOOL = "sudo /usr/share/elasticsearch/bin/elasticsearch-keystore"
_KEYSTORE = "/etc/elasticsearch/elasticsearch.keystore"
_YML = "/etc/elasticsearch/elasticsearch.yml"
_REJECTED_MAPPING = {"sent": {"type": "date", "format": "week_year"}}


@pytest.fixture
def node(rack, fast_home, monkeypatch):
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))
    node = PackageNode(rack, fast_home, "elasticsearch", login=("elastic", _PASSWORD))
    node.create(OLD, "xpack.security.enabled: true\n")
    node.run(f"{_TOOL} add --stdin bootstrap.password", f"{_PASSWORD}\n")
    return node


def write_documents_and_install_new_version(node, mapping=None):
    node.start()
    with node.open_client() as client:
        write_documents(client, mapping=mapping)
    node.install(NEW)


def assert_recovered(node, version):
    node.operator.wait_until_running()
    with node.open_client() as client:
        assert client.get("/", auth=None).status_code == 401
        assert_documents_on_version(client, version)
    node.operator.assert_healthy()


def test_missing_data_role_and_unreadable_keystore_are_fixed_without_downgrade(node):
    write_documents_and_install_new_version(node)
    node.run(f"sudo tee -a {_YML}", "node.roles: [master]\n")
    node.start_until_failure()

    diagnosis = node.diagnose_without_changes()

    assert summarize_node(diagnosis["nodes"][0]) == ("forward", f"elasticsearch:{NEW}", {"missing_role"})
    assert [step["kind"] for step in diagnosis["steps"]] == ["stop", "backup", "configure", "start", "verify"]
    fix = diagnosis["steps"][2]
    assert "delete" in diagnosis["nodes"][0]["log_cause"].partition("repurpose")[2]
    assert "deletes all shards" in fix["warning"]
    line = fix["text"].split("`")[1]
    node.operator.follow(diagnosis["steps"][:3], [lambda: node.run(f"sudo sed -i 's/^node.roles.*/{line}/' {_YML}")])
    repeated = node.diagnose_without_changes()
    assert summarize_node(repeated["nodes"][0])[:2] == ("forward", f"elasticsearch:{NEW}")
    node.operator.follow(repeated["steps"])
    assert_recovered(node, NEW)

    node.run(f"sudo systemctl stop elasticsearch && sudo chown root: {_KEYSTORE} && sudo chmod 600 {_KEYSTORE}")
    node.start_until_failure()

    unreadable = node.diagnose_without_changes()

    assert summarize_node(unreadable["nodes"][0]) == ("unknown", None, {"permissions"})
    node.operator.follow(unreadable["steps"][:-1])
    node.operator.follow(node.diagnose_without_changes()["steps"])
    assert_recovered(node, NEW)
    assert len(node.run("sudo find /var/backups -name 'data-*.tar'").split()) == 1


def test_pasted_steps_restore_secure_settings_after_installation_fails_on_package_lock(node, rack):
    write_documents_and_install_new_version(node, _REJECTED_MAPPING)
    node.start_until_failure()
    install_lock_unit(rack, node.host, "deb")

    screen = node.operator.read_screen()

    steps = list_host_steps(screen)
    install = find_step(steps, f"Install Elasticsearch {OLD}")
    with open_interactive_shell(rack, node.host) as shell:
        shell.follow(steps[:install])
        node.run(f"sudo test ! -e {_KEYSTORE} && sudo systemctl start {LOCK_UNIT}")
        code, output = shell.paste(steps[install].lines)
        assert (code, "Could not get lock" in output) == (100, True)
        node.run(f"sudo systemctl stop {LOCK_UNIT}")
        repeated = node.operator.read_screen()
        shell.follow(list_host_steps(repeated))
    assert_recovered(node, OLD)
    assert _PASSWORD not in screen + repeated
    assert len(node.run("sudo find /var/backups -name 'data-*.tar'").split()) == 1


def test_keystore_with_password_survives_failed_upgrade(node):
    node.run(f"{_TOOL} passwd", _KEYSTORE_PASSWORD * 2)
    node.run("sudo tee /etc/keystore.secret", _KEYSTORE_PASSWORD)
    node.run("sudo systemctl set-environment ES_KEYSTORE_PASSPHRASE_FILE=/etc/keystore.secret")
    write_documents_and_install_new_version(node)
    node.start_until_failure()  # neither the package nor the engine's user can convert the keystore

    diagnosis = node.diagnose_without_changes()

    assert summarize_node(diagnosis["nodes"][0]) == ("back", f"elasticsearch:{OLD}", {"permissions"})
    node.operator.follow([step for step in diagnosis["steps"] if step["host"]])
    assert_recovered(node, OLD)
    node.run(f"{_TOOL} has-passwd")
