"""Upgrade and rollback of a real Elasticsearch node whose host has a history."""

import asyncio

from tests.support.real_hosts.default_operator import fetch_findings
from tests.support.real_hosts.file_system import list_differences, record_files
from tests.support.real_hosts.history import CONFIG, DICTIONARY, HOME, OWN_LOGGER, add_history, pack_words_plugin
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import REPLACED, fetch_node_versions, fetch_start_times, wait_for_host_cleanup

_TARGET = "8.19.0"
_REQUEST = ("books", "--to", _TARGET, "--downtime")
_LOGGING = f"{CONFIG}/log4j2.properties"
_READ_DEFAULT = f"dpkg-deb --fsys-tarfile /srv/share/repo-elastic/elasticsearch_{_TARGET}_*.deb | tar -xO .{_LOGGING}"


def test_host_with_history_is_upgraded_after_printed_remedies_and_rolled_back(rack, tmp_path, fast_home, monkeypatch):
    books = open_small_cluster(rack, "elasticsearch", 1)
    add_history(books, tmp_path)
    books.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
    books.request("PUT", "/books/_doc/1?refresh", {"title": "Emma"}).raise_for_status()
    started = fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        refusal = operator.run("check", *_REQUEST, code=3)
        assert ("analysis-words" in refusal, DICTIONARY in refusal, "certificate" in refusal) == (True, True, False)
        operator.run("image", "add", str(pack_words_plugin(books, tmp_path, _TARGET)))

        duplicate = fetch_findings(fast_home, "check", *_REQUEST, "--rehearse", code=3)["target_starts"]
        print(duplicate)
        assert (duplicate["severity"], "log4j" in duplicate["evidence"]) == ("block", True)
        assert fetch_start_times(books) == started
        rack.run("h1", duplicate["commands"][0])
        files, old_logging = record_files(rack, "h1"), rack.run("h1", f"sudo cat {_LOGGING}")

        without_dictionary = ("--ignore-rule", "engine_files_unchanged")
        assert "could not verify" not in operator.run("upgrade", *_REQUEST, *without_dictionary, "--watch")
        assert fetch_node_versions(books) == [_TARGET]
        assert books.request("GET", "/_cat/plugins?h=component").text.split() == ["analysis-words"]
        assert rack.run("h1", f"sudo sh -c 'cat {REPLACED}/*{HOME}/{DICTIONARY}'") == "acme\n"
        logging, default = rack.run("h1", f"sudo cat {_LOGGING}"), rack.run("h1", _READ_DEFAULT)
        assert (
            set(logging.splitlines())
            == {*default.splitlines(), *OWN_LOGGER.splitlines()}
            != set(old_logging.splitlines())
        )

        assert "could not verify" not in operator.run("task", "rollback", "books", "--yes", "--watch")
        assert fetch_node_versions(books) == [books.version]
        assert books.request("GET", "/books/_doc/1").json()["_source"] == {"title": "Emma"}
        asyncio.run(wait_for_host_cleanup(rack, books.hosts, recovered=True))
    differences = list_differences(files, record_files(rack, "h1"), ("/var/lib/elasticsearch/*", f"{REPLACED}*"))
    assert not differences, "\n".join(differences)
