"""Tests for which configuration files a recovery restores, moves aside or leaves unchanged."""

import pytest

from tests.support.fake_hosts.agent_shell import open_agent_shell

pytestmark = pytest.mark.slow

UNIT = """
product=opensearch conf=$HOST/config key=k1 task=$STATE/tasks/k1 unit=opensearch.service format=deb
mkdir -p $task/$unit; cd $conf
"""
OLD = {
    "opensearch.yml": "old",
    "opensearch.keystore": "old",
    "esnode.pem": "own",
    "analysis/synonyms": "tv, television",
    "java.security": "old",
    "users": "old",
}


@pytest.fixture
def host():
    with open_agent_shell() as shell:
        shell.stub_program("sync", "true")
        for name, text in OLD.items():
            shell.write(f"config/{name}", text)
        shell.write("shared/log4j2.properties", "shared")
        assert (
            shell.run(f"{UNIT} ln -s ../shared/log4j2.properties .; saved=$task/$unit/config.tar; save_configuration")
            == ""
        )
        yield shell


def read_directory(directory):
    return {
        str(path.relative_to(directory)): f"-> {path.readlink()}" if path.is_symlink() else path.read_text()
        for path in directory.rglob("*")
        if not path.is_dir()
    }


def write_config_files(host, files):
    for name, text in files.items():
        host.write(f"config/{name}", text)


def simulate_installation(host, files):
    assert host.run(f"{UNIT} watch_configuration") == ""
    write_config_files(host, files)
    assert host.run(f"{UNIT} record_installed_files") == ""


def read_replaced_files(host):
    return read_directory(host.directory / f"replaced/k1{host.directory}/config")


def test_restore_reverts_installed_files_and_keeps_operator_changes(host):
    before = read_directory(host.directory / "config")
    installed = {"opensearch.keystore": "new", "java.security": "new", "new plugin/rules.txt": "new", "demo.pem": "new"}
    settings = {"opensearch.yml": "for the new version", "jvm.options.d/new.options": "-XX:+New"}
    edited = {"esnode.pem": "renewed", "analysis/synonyms": "tv, telly", "stopwords.txt": "a", "users": "rotated"}
    simulate_installation(host, installed)
    write_config_files(host, settings | edited)
    assert host.run(f"{UNIT} restore_configuration; restore_configuration") == ""
    assert read_directory(host.directory / "config") == before | edited
    assert read_replaced_files(host) == installed | settings
    assert not (host.directory / "config/new plugin").exists()


def test_second_restore_does_not_overwrite_files_moved_aside(host):
    for text in ("first", "second"):
        write_config_files(host, {"opensearch.yml": text})
        assert host.run(f"{UNIT} restore_configuration") == ""
    assert read_replaced_files(host) == {"opensearch.yml": "first", "opensearch.yml.1": "second"}


def test_symlinked_config_is_changed_and_restored_without_editing_target(host):
    before = read_directory(host.directory / "config")
    assert host.run(f"{UNIT} name=log4j2.properties; echo new | write_file $(echo new | sha256sum)") == ""
    assert read_directory(host.directory / "config")["log4j2.properties"] == "new\n"
    assert host.run(f"{UNIT} restore_configuration") == ""
    assert read_directory(host.directory / "config") == before
    assert read_directory(host.directory / "shared") == {"log4j2.properties": "shared"}


def test_demo_certificates_are_removed_before_start(host):
    before = read_directory(host.directory / "config")
    simulate_installation(
        host, {"kirk.pem": "demo", "kirk-key.pem": "demo", "esnode.pem": "demo", "java.security": "new"}
    )
    assert host.run(f"{UNIT} remove_demo_certificates") == ""
    assert read_directory(host.directory / "config") == before | {"java.security": "new"}
