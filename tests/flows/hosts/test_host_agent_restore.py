"""Tests for which configuration files a recovery restores, moves aside or leaves unchanged."""

import pytest

from tests.support.fake_hosts.agent_shell import agent_shell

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
    with agent_shell() as made:
        made.program("sync", "true")
        for name, text in OLD.items():
            made.write(f"config/{name}", text)
        made.write("shared/log4j2.properties", "shared")
        assert (
            made.run(f"{UNIT} ln -s ../shared/log4j2.properties .; saved=$task/$unit/config.tar; save_configuration")
            == ""
        )
        yield made


def contents(directory):
    return {
        str(path.relative_to(directory)): f"-> {path.readlink()}" if path.is_symlink() else path.read_text()
        for path in directory.rglob("*")
        if not path.is_dir()
    }


def write(host, files):
    for name, text in files.items():
        host.write(f"config/{name}", text)


def install(host, files):
    assert host.run(f"{UNIT} watch_configuration") == ""
    write(host, files)
    assert host.run(f"{UNIT} record_installed_files") == ""


def replaced(host):
    return contents(host.folder / f"replaced/k1{host.folder}/config")


def test_the_changes_of_the_installation_are_set_aside_and_those_of_the_operator_stay(host):
    before = contents(host.folder / "config")
    installed = {"opensearch.keystore": "new", "java.security": "new", "new plugin/rules.txt": "new", "demo.pem": "new"}
    settings = {"opensearch.yml": "for the new version", "jvm.options.d/new.options": "-XX:+New"}
    own = {"esnode.pem": "renewed", "analysis/synonyms": "tv, telly", "stopwords.txt": "a", "users": "rotated"}
    install(host, installed)
    write(host, settings | own)
    assert host.run(f"{UNIT} restore_configuration; restore_configuration") == ""
    assert contents(host.folder / "config") == before | own
    assert replaced(host) == installed | settings
    assert not (host.folder / "config/new plugin").exists()


def test_a_second_restore_overwrites_nothing_that_the_first_has_set_aside(host):
    for text in ("first", "second"):
        write(host, {"opensearch.yml": text})
        assert host.run(f"{UNIT} restore_configuration") == ""
    assert replaced(host) == {"opensearch.yml": "first", "opensearch.yml.1": "second"}


def test_a_linked_file_can_be_changed_and_restored_without_touching_its_target(host):
    before = contents(host.folder / "config")
    assert host.run(f"{UNIT} name=log4j2.properties; echo new | write_file $(echo new | sha256sum)") == ""
    assert contents(host.folder / "config")["log4j2.properties"] == "new\n"
    assert host.run(f"{UNIT} restore_configuration") == ""
    assert contents(host.folder / "config") == before
    assert contents(host.folder / "shared") == {"log4j2.properties": "shared"}


def test_demo_certificates_of_a_package_script_are_removed_before_the_start(host):
    before = contents(host.folder / "config")
    install(host, {"kirk.pem": "demo", "kirk-key.pem": "demo", "esnode.pem": "demo", "java.security": "new"})
    assert host.run(f"{UNIT} remove_demo_certificates") == ""
    assert contents(host.folder / "config") == before | {"java.security": "new"}
