"""Tests that move real Elasticsearch nodes with password-protected certificates to other hosts."""

import json
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, load_pem_private_key, pkcs12

from shardlift.model import SubStep
from tests.support.cli_process import run_cli_command
from tests.support.engine.server import KillableServer, generate_traffic
from tests.support.real_hosts.archives import create_package_cluster
from tests.support.real_hosts.books import HOSTS, SPARE, BooksCluster, wipe_spare_host
from tests.support.real_hosts.host_comparison import assert_hosts_match, collect_host_inventory
from tests.support.real_hosts.rack import Rack, get_host_address
from tests.support.real_hosts.upgrades import (
    adopt_over_ssh,
    approve_and_wait,
    export_credentials,
    run_blocked_command,
    wait_for_host_cleanup,
)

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


def build_pkcs12_store(books: BooksCluster, host: str) -> bytes:
    """Return the host's certificate and private key in PKCS#12 format."""
    directory = books.ca.parent
    key = load_pem_private_key((directory / f"{host}.key").read_bytes(), None)
    certificate, ca = (
        x509.load_pem_x509_certificate(file.read_bytes()) for file in (directory / f"{host}.pem", books.ca)
    )
    return pkcs12.serialize_key_and_certificates(b"http", key, certificate, [ca], BestAvailableEncryption(b"secret"))


def upload_certificate_file(rack: Rack, host: str, file: str, content: bytes) -> None:
    rack.run(host, f"sudo mkdir -p {_CERTS} && sudo sh -c 'umask 077 && cat >{_CERTS}/{file}'", content)


def prepare_spare_host(books: BooksCluster, host: str) -> None:
    """Reset the host's disk, then add Elastic's package repository and the host's transport certificate."""
    books.rack.reset_disk(host)
    books.rack.boot(host)
    books.rack.run(host, _SOURCE)
    for kind in ("pem", "key"):
        upload_certificate_file(books.rack, host, f"node.{kind}", (books.ca.parent / f"{host}.{kind}").read_bytes())


async def test_node_move_requires_valid_pkcs12_certificate_on_new_host(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wipe_spare_host(rack)
    books, server, move = (
        create_package_cluster(rack, tmp_path),
        KillableServer(fast_home),
        ("replace", "books", "h2", "--with", SPARE),
    )
    rack.run("h2", _WITH_STORE, build_pkcs12_store(books, "h2"))
    books.wait_until_ready()
    books.request(
        "PUT", "/books?wait_for_active_shards=all", {"settings": {"number_of_replicas": 1}}
    ).raise_for_status()
    prepare_spare_host(books, SPARE)
    old, process = collect_host_inventory(rack, "h2", "elasticsearch"), rack.run("h2", _PROCESS)
    export_credentials(books, monkeypatch)
    try:
        server.start()
        adopt_over_ssh(books, fast_home)
        # The move would copy the node's own file, whose certificate can be read from the running node.
        output = run_blocked_command(fast_home, *move, "--check")
        print(output)
        assert f"http.p12 is valid for {get_host_address('h2')}, but not for {get_host_address(SPARE)}" in " ".join(
            output.split()
        )
        # Only a rehearsal can detect that this certificate is invalid.
        upload_certificate_file(rack, SPARE, "http.p12", build_pkcs12_store(books, "h3"))
        assert f"cannot read {_CERTS}/http.p12" in run_cli_command(fast_home, *move, "--check", "--json")
        urls = {name: f"https://{get_host_address(name)}:9200" for name in (*HOSTS, SPARE)}
        async with generate_traffic([*urls.values()], books.ca, after=[urls[name] for name in ("h1", "h3", SPARE)]):
            task_id = json.loads(run_cli_command(fast_home, *move, "--json"))["task_id"]
            task = await approve_and_wait(fast_home, server, task_id)
            print(task["steps"][0]["desc"])
            assert (
                f"but not for {get_host_address(SPARE)} (Shardlift and clients would reject h2)" in task["fail_message"]
            )
            assert [step["status"] for step in task["steps"]] == ["FAILED", *["WAITING"] * (len(SubStep) - 1)]
            assert rack.run("h2", _PROCESS) == process
            upload_certificate_file(rack, SPARE, "http.p12", build_pkcs12_store(books, SPARE))
            run_cli_command(fast_home, "task", "retry", task_id)
            task = await approve_and_wait(fast_home, server, task_id)
            assert task["status"] == "SUCCESS", task["fail_message"]
        await wait_for_host_cleanup(rack, (*HOSTS, SPARE))
        cert_paths = [f"{_CERTS}/{file}" for file in ("http.p12", "node.pem", "node.key")]
        assert_hosts_match(old, collect_host_inventory(rack, SPARE, "elasticsearch"), own=cert_paths)

        # Move from a dnf host to an apt host. The keystore password file is copied too.
        prepare_spare_host(books, "h2")
        args = ("replace", "books", "h1", "--with", "h2", "--json")
        task = await approve_and_wait(fast_home, server, json.loads(run_cli_command(fast_home, *args))["task_id"])
        assert task["status"] == "SUCCESS", task["fail_message"]
    finally:
        server.kill()
