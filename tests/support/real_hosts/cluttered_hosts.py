"""Hosts with the fake engine and unrelated files, links, mounts and services that a faulty recovery could damage."""

from pathlib import Path

from tests.support.real_hosts.books import VERSION, BooksCluster
from tests.support.real_hosts.dependent_services import add_dependent_services
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.fake_release import PLUGIN
from tests.support.real_hosts.rack import Rack

DATA, CONFIG, _MANAGED = "/data/search disk/node", "/etc/opensearch", "/srv/managed/opensearch.yml"
# This program copies a new certificate and word lists from RENEWED to the configuration directory.
RENEW, RENEWED = "/usr/local/bin/renew", "/srv/renewed"

_SETTINGS = {
    "path.data": "${DATA_ROOT}/search disk/node",
    "path.repo": [f"{DATA}/backups/nfs"],
    # With the demo's file names, each package installation adds kirk.pem and kirk-key.pem, which the engine refuses.
    **{
        f"plugins.security.ssl.{layer}.{key}_filepath": file
        for layer in ("transport", "http")
        for key, file in (("pemcert", "esnode.pem"), ("pemkey", "esnode-key.pem"), ("pemtrustedcas", "root-ca.pem"))
    },
}
_PREPARE = rf"""
sudo python3 -m zipfile -e $releases/{PLUGIN}-{VERSION}.zip $home/plugins/{PLUGIN}
sudo sh -e <<'END'
put() {{ mkdir -p "${{1%/*}}" && printf '%b\n' "$2" >"$1"; }}
put /etc/systemd/system/opensearch.service.d/data.conf '[Service]\nEnvironment=DATA_ROOT=/data'
systemctl daemon-reload

# A mounted repository and other files below the data path.
put /srv/nfs/indices/books/0/__segment snapshot
put '{DATA}/snapshots/index-0' snapshot
put '{DATA}/.notes' notes
mkdir -p '{DATA}/backups/nfs'
mount --bind /srv/nfs '{DATA}/backups/nfs'

# Stopped neighbours, wherever a guess at path.data could lead.
for other in /data/search '/data/search disk/other' '{DATA}/other' /var/lib/opensearch; do
    put "$other/nodes/0/_state/node-0.st" "the id of another node"
    put "$other/nodes/0/node.lock" ''
done

# The settings file is a symlink.
cd {CONFIG}
mkdir /srv/managed && mv opensearch.yml {_MANAGED} && ln -s {_MANAGED} opensearch.yml
mv certs/node.pem esnode.pem && mv certs/node.key esnode-key.pem && mv certs/ca.pem root-ca.pem
rm -f kirk.pem kirk-key.pem
echo -Dbooks.mark=own >>jvm.options
put analysis/synonyms.txt 'book, volume'

put {RENEWED}/analysis/synonyms.txt 'book, volume, tome'
put {RENEWED}/analysis/stopwords.txt the
touch {RENEWED}/esnode.pem {RENEWED}/esnode-key.pem
put {RENEW} '#!/bin/sh\ncp -r --preserve=mode,ownership {RENEWED}/. {CONFIG}' && chmod +x {RENEW}

# The owners and modes that each package installation sets.
chown -R opensearch:opensearch /data /var/lib/opensearch {CONFIG} /srv/managed {RENEWED}
chmod -R u=rwX,g=rX,o= {CONFIG} {RENEWED}
END
"""
_BY_KIND = {
    "deb": "sudo apt-mark hold opensearch",
    "rpm": f"echo 'opensearch-0:{VERSION}-1.*' | sudo install -D -m 644 /dev/stdin /etc/dnf/plugins/versionlock.list",
    # No hold, but a symlinked configuration directory. The packages do not support that: their chown skips the link.
    "archive": f"""
sudo ln -s {CONFIG} /srv/config
sudo sed -i s,{CONFIG},/srv/config, /etc/systemd/system/opensearch.service && sudo systemctl daemon-reload""",
}


def create_cluttered_cluster(rack: Rack, directory: Path, kind: str, count: int) -> BooksCluster:
    """Create the cluster on new hosts, with the index `books`."""
    books = create_fake_cluster(rack, directory, kind, count, settings=_SETTINGS, prepare=_PREPARE + _BY_KIND[kind])
    for host in books.hosts:
        rack.run(host, f"sudo chmod 640 {CONFIG}/opensearch.keystore")  # created by the first start
        add_dependent_services(rack, host, "opensearch")
        for suffix, name in (("pem", "esnode.pem"), ("key", "esnode-key.pem")):
            rack.run(host, f"sudo tee {RENEWED}/{name}", books.ca.with_name(f"{host}-renewed.{suffix}").read_bytes())
    books.request("PUT", "/books", {}).raise_for_status()
    return books
