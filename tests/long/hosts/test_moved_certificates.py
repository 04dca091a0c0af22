"""Tests that move real Elasticsearch nodes with password-protected certificates to other hosts."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, load_pem_private_key, pkcs12

from shardlift.model import SubStep
from tests.support.engine.server import Server, probed
from tests.support.quick_start import command
from tests.support.real_hosts.archives import make_package_books
from tests.support.real_hosts.books import HOSTS, SPARE, Books, clear_spare
from tests.support.real_hosts.rack import Rack, address
from tests.support.real_hosts.sameness import all_of, assert_same
from tests.support.real_hosts.upgrades import adopt, ended, log_in, nothing_left, refused

_CERTS = "/etc/elasticsearch/certs"
_SOURCE = "echo 'deb [trusted=yes] file:/srv/share/repo-elastic ./' | sudo tee /etc/apt/sources.list.d/elastic.list"
# Matches Elasticsearch's auto-configuration, which stores the password of http.p12 in the keystore.
_WITH_STORE = f"""
set -e
sudo install -g elasticsearch -m 660 /dev/stdin {_CERTS}/http.p12
sudo chown elasticsearch {_CERTS}/node.key && sudo chmod 600 {_CERTS}/node.key
sudo sed -i -E '/^xpack.security.http.ssl.(key|certificate)/d' /etc/elasticsearch/elasticsearch.yml
echo 'xpack.security.http.ssl.keystore.path: certs/http.p12' | sudo tee -a /etc/elasticsearch/elasticsearch.yml
echo secret | sudo /usr/share/elasticsearch/bin/elasticsearch-keystore add -x \\
    xpack.security.http.ssl.keystore.secure_password
sudo chgrp elasticsearch /etc/elasticsearch/elasticsearch.keystore
sudo systemctl restart elasticsearch
"""
_PROCESS = "systemctl show -p MainPID elasticsearch"


def store_for(books: Books, host: str) -> bytes:
    """Return the host's certificate and private key in PKCS#12 format."""
    folder = books.ca.parent
    key = load_pem_private_key((folder / f"{host}.key").read_bytes(), None)
    own, authority = (x509.load_pem_x509_certificate(file.read_bytes()) for file in (folder / f"{host}.pem", books.ca))
    return pkcs12.serialize_key_and_certificates(b"http", key, own, [authority], BestAvailableEncryption(b"secret"))


def put(rack: Rack, host: str, file: str, content: bytes) -> None:
    rack.run(host, f"sudo mkdir -p {_CERTS} && sudo sh -c 'umask 077 && cat >{_CERTS}/{file}'", content)


def make_spare(books: Books, host: str) -> None:
    """Reset the host's disk, then add Elastic's package repository and the host's transport certificate."""
    books.rack.renew(host)
    books.rack.boot(host)
    books.rack.run(host, _SOURCE)
    for kind in ("pem", "key"):
        put(books.rack, host, f"node.{kind}", (books.ca.parent / f"{host}.{kind}").read_bytes())


async def test_a_node_with_http_p12_moves_once_its_new_host_has_the_right_one(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clear_spare(rack)
    books, server, move = (
        make_package_books(rack, tmp_path),
        Server(fast_home),
        ("replace", "books", "h2", "--with", SPARE),
    )
    rack.run("h2", _WITH_STORE, store_for(books, "h2"))
    books.wait()
    books.call("PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}).raise_for_status()
    make_spare(books, SPARE)
    old, process = all_of(rack, "h2", "elasticsearch"), rack.run("h2", _PROCESS)
    log_in(books, monkeypatch)
    try:
        server.start()
        adopt(books, fast_home)
        # The move would copy the node's own file, whose certificate can be read from the running node.
        says = refused(fast_home, *move, "--check")
        print(says)
        assert f"http.p12 is valid for {address('h2')}, but not for {address(SPARE)}" in " ".join(says.split())
        # Only a rehearsal can detect that this certificate is invalid.
        put(rack, SPARE, "http.p12", store_for(books, "h3"))
        assert f"cannot read {_CERTS}/http.p12" in command(fast_home, *move, "--check", "--json")
        urls = {name: f"https://{address(name)}:9200" for name in (*HOSTS, SPARE)}
        async with probed([*urls.values()], books.ca, after=[urls[name] for name in ("h1", "h3", SPARE)]):
            task_id = json.loads(command(fast_home, *move, "--json"))["task_id"]
            task = await ended(fast_home, server, task_id)
            print(task["steps"][0]["desc"])
            assert f"but not for {address(SPARE)} (Shardlift and clients would reject h2)" in task["fail_message"]
            assert [one["status"] for one in task["steps"]] == ["FAILED", *["WAITING"] * (len(SubStep) - 1)]
            assert rack.run("h2", _PROCESS) == process
            put(rack, SPARE, "http.p12", store_for(books, SPARE))
            command(fast_home, "task", "retry", task_id)
            task = await ended(fast_home, server, task_id)
            assert task["status"] == "SUCCESS", task["fail_message"]
        await nothing_left(rack, (*HOSTS, SPARE))
        own = [f"{_CERTS}/{file}" for file in ("http.p12", "node.pem", "node.key")]
        assert_same(old, all_of(rack, SPARE, "elasticsearch"), own=own)

        # Move from a dnf host to an apt host. The keystore password file is copied too.
        make_spare(books, "h2")
        words = ("replace", "books", "h1", "--with", "h2", "--json")
        task = await ended(fast_home, server, json.loads(command(fast_home, *words))["task_id"])
        assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
