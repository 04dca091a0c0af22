"""Tests that a real node which cannot return says why, and that printed commands do not harm its neighbors."""

import json

from shardlift.planning.advice.manual_upgrade import build_upgrade_command
from tests.support.clusters.observations import NAMES, make_observed_node
from tests.support.clusters.samples import make_image
from tests.support.real_hosts import archives
from tests.support.real_hosts.fake_cluster import TARGET
from tests.support.real_hosts.full_cluster import register_repository
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.small_cluster import open_small_cluster
from tests.support.real_hosts.upgrades import fetch_start_times

_WORDS = "/etc/opensearch/stop.txt"
_WRITE_WORDS = f"echo the | sudo install -o opensearch /dev/stdin {_WORDS}"
_ANALYSIS = {
    "filter": {"own": {"type": "stop", "stopwords_path": "stop.txt"}},
    "analyzer": {"default": {"tokenizer": "standard", "filter": ["own"]}},
}
_ADD_SECOND_NODE = """
sudo sh -e <<'END'
cp -a /etc/opensearch /etc/opensearch-b
install -d -o opensearch /var/lib/opensearch-b /var/log/opensearch-b
sed -i -e '/^node.name/s/h1/b/' -e '/^path.\\(data\\|logs\\)/s/opensearch/&-b/' /etc/opensearch-b/opensearch.yml
sed -e '/^EnvironmentFile/d' -e '/^RuntimeDirectory/d' -e 's/^Type=.*/Type=exec/' -e 's/ -p .*//' \\
    -e '/^User=/a Environment=OPENSEARCH_PATH_CONF=/etc/opensearch-b' \\
    /usr/lib/systemd/system/opensearch.service >/etc/systemd/system/opensearch@.service
systemctl start opensearch@b
END
"""


def test_missing_word_list_is_named_before_and_after_the_restart(rack, fast_home, monkeypatch):
    books = open_small_cluster(rack, "opensearch", 1)
    rack.run("h1", _WRITE_WORDS)
    books.request("PUT", "/words", {"settings": {"number_of_replicas": 0, "analysis": _ANALYSIS}}).raise_for_status()
    rack.run("h1", f"sudo rm {_WORDS}")
    monkeypatch.setenv("SHARDLIFT_REJOIN_TIMEOUT_S", "45")
    restart = ("restart", "books", "--downtime", "--no-rehearse", "--yes")
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        started = fetch_start_times(books)
        refusal = operator.run(*restart, code=3)
        assert ("h1" in refusal, "stop.txt is read by words" in refusal) == (True, True)
        assert fetch_start_times(books) == started

        operator.run(*restart, "--ignore-rule", "index_files_present")
        status = operator.wait_for_output("stopwords_path", "status", "books")
        assert "no response" not in status
        failure = operator.wait_for(lambda task: task["status"] == "FAILED")["fail_message"]
        assert ("words[0]" in failure, "stop.txt" in failure) == (True, True)

        rack.run("h1", _WRITE_WORDS)
        operator.run("task", "retry", "books", "--watch")
    assert books.request("GET", "/_cluster/health").json()["status"] == "green"


def test_node_with_an_unlisted_certificate_says_why_it_does_not_join(books, fast_home, monkeypatch):
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        for suffix in ("pem", "key"):
            content = books.ca.with_name(f"unlisted-h3.{suffix}").read_bytes()
            books.rack.run("h3", f"sudo tee /etc/opensearch/certs/node.{suffix}", content)
        operator.run("restart", "books", "--node", "h3", "--no-rehearse", "--yes")
        assert "h3 keeps logging" in operator.wait_for_output("nodes_dn", "status", "books")
        assert "nodes_dn" in operator.run("diagnose", "books", code=3)
        assert "nodes_dn" in operator.wait_for_output("cannot join its cluster", "diagnose", "books")


def test_commands_do_not_replace_a_package_under_another_node(rack, fast_home, monkeypatch):
    books = open_small_cluster(rack, "opensearch", 1)
    rack.run("h1", _ADD_SECOND_NODE)
    books.request("GET", "/_cluster/health?wait_for_nodes=2&timeout=55s")
    books.request("GET", "/_cluster/health?wait_for_nodes=2&timeout=55s").raise_for_status()
    started = fetch_start_times(books)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        request = ("books", "--to", TARGET, "--no-snapshot")
        assert "share one package" in operator.run("upgrade", *request, "--by-hand", code=3)
        operator.run("upgrade", *request, "--commands", code=3)
        register_repository(books, "shardlift")
        operator.run("snapshot", "create", "books")
        runbook = operator.run("upgrade", *request, "--downtime", "--by-hand", "--commands")
    assert "once for this host" in runbook
    assert "apt-get" not in runbook

    # Nodes with different addresses look unrelated, so the script has its own check.
    script = build_upgrade_command(make_observed_node(NAMES[0], installed_as="deb"), make_image(TARGET))
    assert b"opensearch@b.service also runs this engine" in rack.run_ssh("h1", script, capture_output=True).stderr
    assert fetch_start_times(books) == started


def test_release_that_was_unpacked_over_another_is_diagnosed(rack, tmp_path, fast_home, monkeypatch):
    books = archives.create_self_contained_cluster(rack, tmp_path, ("h1",))
    unpack = f"tar -xzf /srv/share/archives/{archives.TARGET_ARCHIVE} --strip-components 1 --exclude '*/config'"
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        rack.run("h1", f"sudo systemctl stop elasticsearch && sudo {unpack} -C /opt/elasticsearch-{archives.VERSION}")
        rack.run("h1", "sudo systemctl start elasticsearch")
        rack.run("h1", "until systemctl -q is-failed elasticsearch; do sleep 0.2; done")
        operator.run("diagnose", "books", code=3)
        (node,) = json.loads(operator.run("diagnose", "books", "--json", code=3))["nodes"]
    assert "mixed_versions" in [cause["kind"] for cause in node["causes"]]
    assert (node["way_out"], node["target"]) == ("back", f"elasticsearch:{archives.VERSION}")
