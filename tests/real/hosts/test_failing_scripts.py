"""Tests that a node returns on its old version although the scripts of both packages always fail.

The hosts, package managers and systemd are real. The engine is `tests/support/real_hosts/fake_engine.py`.
"""

import pytest

from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.upgrades import fetch_node_ids, fetch_node_versions

_BREAK_ALL = r"""
sudo cp /bin/bash /bin/bash.real
printf '%s\n' '#!/bin/sh' 'case $1 in /var/lib/dpkg/* | */rpm-tmp.*) echo broken script; exit 1 ;; esac' \
    'exec /bin/bash.real "$@"' | sudo install -m 755 /dev/stdin /bin/bash.new
sudo mv /bin/bash.new /bin/bash
"""
# Only dpkg fails with the script that runs after the unpacking.
_BREAK_LAST = (
    "printf '#!/bin/sh\\necho broken script; exit 1\\n' | sudo install -m 755 /dev/stdin /usr/sbin/systemd-tmpfiles"
)
_SHOW_PACKAGE = {
    "deb": "dpkg-query -W -f '${Status} ${Version}\\n' opensearch; cd /var/lib/dpkg/info; md5sum opensearch.p*",
    "rpm": "sudo rpm -q --scripts opensearch; sudo rpm -q opensearch",
}
_LONG = pytest.mark.long


@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        pytest.param("deb", _BREAK_LAST, id="deb-last"),
        pytest.param("deb", _BREAK_ALL, id="deb-all", marks=_LONG),
        pytest.param("rpm", _BREAK_ALL, id="rpm-all", marks=_LONG),
    ],
)
def test_node_returns_on_its_old_version(kind, fault, *, rack, tmp_path, fast_home, monkeypatch):
    books = create_fake_cluster(rack, tmp_path, kind, 1)
    package, ids = rack.run("h1", _SHOW_PACKAGE[kind]), fetch_node_ids(books)
    rack.run("h1", fault)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        output = operator.run("upgrade", "books", "--to", TARGET, "--downtime", "--no-rehearse", "--watch", code=1)
        operator.wait_for(lambda task: task["status"] != "RUNNING")
    assert "broken script" in output
    assert (fetch_node_versions(books), fetch_node_ids(books)) == ([VERSION], ids)
    assert rack.run("h1", _SHOW_PACKAGE[kind]) == package


@_LONG
@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_canary_is_reverted(kind, rack, tmp_path, fast_home, monkeypatch):
    books = create_fake_cluster(rack, tmp_path, kind)
    for host in books.hosts:
        rack.run(host, _BREAK_ALL)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        output = operator.run("upgrade", "books", "--to", TARGET, "--no-rehearse", "--no-snapshot", "--watch", code=1)
    assert "broken script" in output
    assert fetch_node_versions(books) == [VERSION] * 3
