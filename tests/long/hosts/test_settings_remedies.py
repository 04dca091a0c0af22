"""Remedies that edit a node's settings, each followed by a restart of a node with only the package's settings."""

import re

from tests.support.real_hosts.default_elasticsearch import (
    SETTINGS,
    TARGET,
    create_default_cluster,
    open_enrolled_cluster,
)
from tests.support.real_hosts.default_operator import (
    adopt_with_printed_account,
    edit_settings,
    fetch_findings,
    follow_settings_remedy,
)
from tests.support.real_hosts.upgrades import fetch_node_ids

_RULE = "node_finds_cluster"
_BOOTSTRAP = "cluster.initial_master_nodes"
_RESTART = ("restart", "books", "--downtime")
# The line that an operator adds, the setting that they remove, and the exit code of the check.
_MISTAKES = (
    ("transport.host: 0.0.0.0", _BOOTSTRAP, 3),
    ("discovery.type: single-node", "", 3),
    ("node.name: other", "", 0),
    ("path.data: /var/lib/other", "path.data", 3),
)
_DROP_IN = "/etc/systemd/system/elasticsearch.service.d/options.conf"


def set_engine_option(rack, option):
    unit = f"[Service]\nExecStart=\nExecStart=/usr/share/elasticsearch/bin/systemd-entrypoint --quiet {option}\n"
    rack.run("h1", f"sudo install -D -m 644 /dev/stdin {_DROP_IN} && sudo systemctl daemon-reload", unit.encode())


def test_single_node_starts_after_each_remedy(rack, tmp_path, fast_home, monkeypatch):
    books = create_default_cluster(rack, tmp_path, 1)
    original, ids = rack.run("h1", f"sudo cat {SETTINGS}").encode(), fetch_node_ids(books)
    with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
        for line, removed, code in _MISTAKES:
            edit_settings(rack, "h1", line, remove=removed)
            follow_settings_remedy(rack, fetch_findings(fast_home, *_RESTART, "--check", code=code)[_RULE])
            assert f"[{_RULE}]" not in operator.run(*_RESTART, "--watch")
            assert fetch_node_ids(books) == ids
            rack.run("h1", f"sudo tee {SETTINGS}", original)

        key = "cluster.routing.allocation.disk.watermark.enable_for_single_data_node"
        request = ("books", "--to", TARGET, "--downtime")
        set_engine_option(rack, f"-E{key}=true")
        assert fetch_findings(fast_home, "check", *request, code=3)["node_can_start"]["evidence"] == key
        set_engine_option(rack, "")
        edit_settings(rack, "h1", f"{key}: true")
        operator.run("upgrade", *request, "--no-rehearse", "--watch")

        edit_settings(rack, "h1", "transport.host: 0.0.0.0", remove=_BOOTSTRAP)  # what the rule prevents
        rack.run("h1", "! sudo systemctl restart elasticsearch")
        assert f"{_BOOTSTRAP}] must be configured" in operator.run("diagnose", "--ssh", "ops@h1", code=3)


def test_seed_hosts_are_found_in_each_source_and_missing_ones_are_explained(rack, tmp_path, fast_home, monkeypatch):
    books = open_enrolled_cluster(rack)
    original = rack.run("h1", f"sudo cat {SETTINGS}").encode()
    restart = ("restart", "books", "--node", "h1")
    monkeypatch.setenv("SHARDLIFT_REJOIN_TIMEOUT_S", "30")
    with adopt_with_printed_account(books, fast_home, monkeypatch) as operator:
        for line, file, prefix in (
            ("discovery.seed_providers: file", "/etc/elasticsearch/unicast_hosts.txt", ""),
            ("discovery.seed_hosts: ${SEEDS}", "/etc/default/elasticsearch", "SEEDS="),
        ):
            edit_settings(rack, "h1", line)
            for seed, code in (("localhost", 3), ("h2", 0)):
                rack.run("h1", f"echo {prefix}{seed} | sudo tee -a {file}")
                assert (_RULE in fetch_findings(fast_home, *restart, "--check", code=code)) is bool(code)
            rack.run("h1", f"sudo tee {SETTINGS}", original)
        set_engine_option(rack, "-E discovery.seed_hosts=h2")
        assert _RULE not in fetch_findings(fast_home, *restart, "--check")
        edit_settings(rack, "h1", "cluster.name: other")
        follow_settings_remedy(rack, fetch_findings(fast_home, *restart, "--check", code=3)[_RULE])
        set_engine_option(rack, "")

        (script := tmp_path / "script").write_text("#!/bin/sh\n")  # it could edit the settings, so the rule only warns
        printed = operator.run(*restart, "--run", str(script), "--watch", code=1)
        remedy = printed[printed.index("cannot find the cluster") :]
        edit_settings(rack, "h1", remedy[remedy.index("discovery.seed_hosts: ") : remedy.index('"]') + 2])
        rack.run("h1", "sudo systemctl restart elasticsearch")
        operator.run("task", "retry", "books", "--watch")
    assert sorted(fetch_node_ids(books)) == list(books.hosts)


def test_node_starts_after_remedies_for_gateway_and_awareness(rack, tmp_path, fast_home, monkeypatch):
    books = create_default_cluster(rack, tmp_path, 1)

    def restart():
        rack.run("h1", "sudo systemctl restart elasticsearch")
        books.wait_until_ready()

    edit_settings(rack, "h1", "gateway.expected_data_nodes: 3", "gateway.recover_after_time: 1s")
    restart()
    with adopt_with_printed_account(books, fast_home, monkeypatch):
        gateway = fetch_findings(fast_home, *_RESTART, "--check")["cluster_can_form"]
        awareness = {"transient": {"cluster.routing.allocation.awareness.attributes": "rack"}}
        books.request("PUT", "/_cluster/settings", awareness).raise_for_status()
        rolling = ("restart", "books", "--check")  # always blocked for a single node
        (attribute,) = re.findall(
            r"node\.attr\.\w+", fetch_findings(fast_home, *rolling, code=3)["zones_present"]["remedy"]
        )
        edit_settings(rack, "h1", f"{attribute}: a", remove=gateway["evidence"].split()[0])
        restart()
        books.request("PUT", "/_cluster/settings", awareness).raise_for_status()
        assert "zones_present" not in fetch_findings(fast_home, *rolling, code=3)
        assert "gateway.expected" not in str(fetch_findings(fast_home, *_RESTART, "--check"))
