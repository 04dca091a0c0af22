"""Tests for how the host agent handles a node's files before and during a package installation."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

SETUP = """
kind='deb opensearch' format=deb product=opensearch package=opensearch version=3.4.0 prefix=OPENSEARCH
unit=opensearch.service
home=$HOST/engine conf=$HOST/config key=task-1 task=$STATE/tasks/task-1 REHEARSAL=$HOST/rehearsal
mkdir -p $task/$unit; tar -cf $task/$unit/config.tar -T /dev/null
"""
# The security plugin's installer skips a file that already has a security setting. Comments do not count.
INSTALLER = """
grep -q '^plugins.security' "$HOST/config/opensearch.yml" ||
    echo 'plugins.security.ssl.http.pemcert_filepath: esnode.pem' >>"$HOST/config/opensearch.yml"
"""
PLUGIN = "engine/plugins/{}/plugin-descriptor.properties"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        for name in ("sync", "systemctl"):
            shell.stub_program(name, "true")
        shell.stub_program("dpkg-query", """case $* in *Version*) echo 2.19.4 ;; esac""")
        shell.write("engine/bin/opensearch", "")
        shell.stub_program("install-package", INSTALLER)
        yield shell


@pytest.mark.parametrize(
    "text", ["cluster.name: a", "---\ncluster.name: a\n", "plugins:\n  security:\n    disabled: true\n"]
)
def test_installation_does_not_add_demo_configuration(host: AgentShell, text: str) -> None:
    settings = host.write("config/opensearch.yml", text)
    assert host.run(f"{SETUP} guard_settings && install-package; cat $conf/opensearch.yml").startswith(text)
    assert "plugins.security.shardlift" in settings.read_text(), "no engine starts before the installation is complete"
    assert host.run(f"{SETUP} guard_settings && install-package; restore_settings") == "", "after an interruption"
    assert settings.read_text() == text


def test_config_with_security_settings_is_not_rewritten(host: AgentShell) -> None:
    settings = host.write("config/opensearch.yml", "plugins.security.disabled: true\n")
    before = settings.stat().st_ino
    assert host.run(f"{SETUP} guard_settings; restore_settings") == ""
    assert settings.stat().st_ino == before


def test_root_does_not_delete_plugin_writable_by_other_user(host: AgentShell) -> None:
    descriptor = host.write(PLUGIN.format("extra"), "")
    assert host.run(f"delete_root_only_tree {descriptor.parent} || echo refused") == "refused\n"
    assert descriptor.exists()


def test_removed_plugins_are_not_reinstalled(host: AgentShell) -> None:
    names = ["opensearch-knn", "opensearch-security"]
    listed = "\n".join(f"echo $HOST/{PLUGIN.format(name)}" for name in names)
    host.stub_program("dpkg-query", listed)
    host.write(PLUGIN.format("opensearch-knn"), "version=2.19.4.0\n")
    assert host.run(f"{SETUP} removed_plugins | tee $task/$unit/removed").split() == ["opensearch-security"]
    for name in [*names, "opensearch-ltr"]:  # the last one is new in this release
        host.write(PLUGIN.format(name), "version=3.4.0.0\n")
    assert host.run(f"{SETUP} : >$task/$unit/plugins; replace_plugins $home; ls $home/plugins").split() == [
        "opensearch-knn",
        "opensearch-ltr",
    ]


@pytest.mark.parametrize(
    ("version", "refusal"), [("8.19.0", ""), ("7.17.29", "does not include the plugin repository-s3")]
)
def test_plugin_now_bundled_with_engine_is_removed(host: AgentShell, version: str, refusal: str) -> None:
    """Elasticsearch 8 ships repository-s3 as a module, so no plugin file exists for it."""
    host.write(PLUGIN.format("repository-s3"), "version=7.17.28\n")
    host.write("plugins", "plugin\trepository-s3\t7.17.28\textra\n")
    script = f"""{SETUP} package=elasticsearch version={version}
    fail() {{ echo "$1"; exit; }}
    cp $HOST/plugins $task/$unit/plugins; echo 7.17.28 >$task/$unit/version
    (replace_plugins $home); ls $home/plugins"""
    printed = host.run(script)
    assert (refusal in printed, bool(printed)) == (True, bool(refusal))


def test_newline_in_file_name_is_escaped_in_backup_listing(host: AgentShell) -> None:
    host.write("config/a\tb\nplugin\tx\t1\textra", "")
    lines = host.run(f"{SETUP} describe() {{ :; }}; backup").splitlines()
    assert [line.split("\t")[:2] for line in lines[1:]] == [["file", r"a\tb\nplugin\tx\t1\textra"]]


def test_log_command_reads_engine_log_not_installer_log(host: AgentShell) -> None:
    host.write("logs/opensearch.log", "unrecognized VM option\n")
    host.write("logs/install_demo_configuration.log", "the package has written this a moment ago\n")
    host.write("config/opensearch.yml", "path.logs: LOGS\n".replace("LOGS", str(host.directory / "logs")))
    assert host.run(f"{SETUP} describe() {{ :; }}; log 5").splitlines() == ["unrecognized VM option"]


@pytest.mark.slow
def test_performance_analyzer_is_restarted_if_it_was_running(host: AgentShell) -> None:
    """OpenSearch's RPM packages stop Performance Analyzer but do not restart it."""
    host.write("config/opensearch.yml", "")
    finished = (
        f"{SETUP} describe() {{ :; }}; backup >/dev/null; UNITS=$HOST/units; finish; cat $HOST/started 2>/dev/null"
    )
    host.stub_program("systemctl", 'case "$*" in *is-active*) exit 3 ;; start*) echo "$*" >>"$HOST/started" ;; esac')
    assert host.run(finished) == ""
    host.stub_program("systemctl", 'case "$*" in start*) echo "$*" >>"$HOST/started" ;; esac')
    assert host.run(finished).split()[-1] == "opensearch-performance-analyzer.service"


def test_rehearsal_does_not_unpack_plugin_files_into_real_config(host: AgentShell) -> None:
    for name in ("plugins/extra/plugin-descriptor.properties", "config/extra/new.yml"):
        host.write(f"staged/{name}", "")
    host.write(PLUGIN.format("extra"), "")
    host.write("config/opensearch.yml", "")
    host.stub_program("chown", "true")
    script = f"""{SETUP} REHEARSAL=$HOST/rehearsal; mkdir $REHEARSAL
    tar -C $HOST/staged -cf $HOST/extra.tar plugins config
    staged_file() {{ echo $HOST/extra.tar; }}; installed_version() {{ :; }}; future_service() {{ :; }}
    copy_added_files() {{ :; }}
    installation() {{ test $1 != unpack || mkdir -p $2$home/plugins; }}
    lay_out_copy </dev/null; find $conf $REHEARSAL/config -name new.yml"""
    assert host.run(script).split() == [f"{host.directory}/rehearsal/config/extra/new.yml"]
