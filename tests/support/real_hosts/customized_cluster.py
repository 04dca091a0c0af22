"""A heavily customized `books` cluster for six hosts, which departs from the vendor's package defaults.

h1 and h2 are in rack a, and h3 is in rack b. The nodes have no `node.name`, and discover each other by host name.
"""

import json
import subprocess
import tempfile
from pathlib import Path

from tests.support.fake_hosts.certificates import CertificateAuthority
from tests.support.real_hosts import books
from tests.support.real_hosts.books import HOSTS, JVM_OPTIONS, VERSION, BooksCluster
from tests.support.real_hosts.packages import OPENSEARCH_PLUGIN
from tests.support.real_hosts.rack import BACKUPS, Rack, get_host_address

ALL_HOSTS = (*HOSTS, "h4", "h5", "h6")
PER_HOST_FILES = ("/etc/opensearch/certs/node.pem", "/etc/opensearch/certs/node.key")
FORCED = "cluster.routing.allocation.awareness.force.rack.values"
_SETTINGS = f"""\
# The search of the shop. Ask the platform team before you change this file.
cluster.name: books
network.host: ADDRESS
discovery.seed_hosts: [h1, h2, h3] # by name
cluster.initial_cluster_manager_nodes: [h1, h2, h3]

# Each rack has its own power.
node.attr.rack: RACK
cluster.routing.allocation.awareness.attributes: rack
{FORCED}: a,b

path.data: /data/search
path.logs: /var/log/opensearch
path.repo: [{BACKUPS}]
node.store.allow_mmap: false
plugins.security.ssl.http.enabled: true
plugins.security.authcz.admin_dn: ["CN=admin"]
plugins.security.nodes_dn: ["CN=h*"]
plugins.security.restapi.roles_enabled: [all_access]
plugins.security.allow_default_init_securityindex: true
""" + "".join(
    f"plugins.security.ssl.{layer}.{key}_filepath: certs/{file}\n"
    for layer in ("transport", "http")
    for key, file in (("pemcert", "node.pem"), ("pemkey", "node.key"), ("pemtrustedcas", "ca.pem"))
)
# Typical host customizations besides the node settings. The engine's user has a UID that no package would choose.
CUSTOMIZE_HOST = r"""
set -e
put() { sudo install -D -m "$1" -o "${2%:*}" -g "${2#*:}" /dev/stdin "$3"; }
sudo apt-mark hold opensearch >/dev/null
sudo install -d -m 751 -g adm /data
sudo install -d -m 2750 -o opensearch -g adm /data/search
sudo usermod -a -G backup opensearch
sudo install -d -m 750 -o root -g opensearch /etc/opensearch/analysis
printf 'the\nof\n' | put 640 root:opensearch /etc/opensearch/analysis/stop.txt
echo 'book, volume' | put 644 root:root /opt/words/synonyms.txt
sudo ln -s /opt/words/synonyms.txt /etc/opensearch/analysis/synonyms.txt
printf '[Service]\nLimitNPROC=5000\nEnvironmentFile=/etc/shop/search.env\n' |
    put 644 root:root /etc/systemd/system/opensearch.service.d/shop.conf
echo SHOP=1 | put 640 root:opensearch /etc/shop/search.env
echo MAX_LOCKED_MEMORY=unlimited | sudo tee -a /etc/default/opensearch >/dev/null
sudo sed -i s/LimitNOFILE=65535/LimitNOFILE=65536/ /usr/lib/systemd/system/opensearch.service
echo 'opensearch soft nofile 65536' | put 644 root:root /etc/security/limits.d/50-search.conf
echo 'vm.max_map_count = 262144' | put 644 root:root /etc/sysctl.d/60-search.conf
sudo systemctl daemon-reload
"""
_INSTALL = rf"""
set -e
sudo groupadd --system --gid 421 opensearch
sudo useradd --system --uid 421 --gid 421 --no-create-home --shell /usr/sbin/nologin opensearch
sudo mkdir /etc/opensearch
sudo tar x -C /etc/opensearch
sudo apt-get -qq update
sudo apt-get -qqy -o Dpkg::Options::=--force-confold install opensearch={VERSION} >/dev/null 2>&1
sudo find /etc/opensearch -name '*.dpkg-dist' -delete
plugin=/usr/share/opensearch/plugins/{OPENSEARCH_PLUGIN}
sudo python3 -m zipfile -e /srv/share/plugins/{OPENSEARCH_PLUGIN}-{VERSION}.0.zip $plugin
sudo dd if=/dev/urandom of=$plugin/dictionary.bin bs=1M count=20 status=none
echo secret | sudo -u opensearch env -C / /usr/share/opensearch/bin/opensearch-keystore add -fx \
    plugins.security.ssl.http.truststore_password_secure
{CUSTOMIZE_HOST}
sudo systemctl enable -q --now --no-block opensearch
"""


def create_customized_cluster(rack: Rack, directory: Path) -> BooksCluster:
    """Create the cluster on the rack's fresh hosts, and issue a certificate for each host in `ALL_HOSTS`."""
    cluster, certs = BooksCluster(rack, directory), directory / "certs"
    certs.mkdir()
    ca = CertificateAuthority(certs)
    for name in ALL_HOSTS:
        ca.issue_certificate(name, address=get_host_address(name), name=name)
    for name, zone in zip(HOSTS, "aab", strict=True):
        _install_node(rack, name, zone, certs)
    cluster.wait_until_ready()
    return cluster


def _install_node(rack: Rack, name: str, zone: str, certs: Path) -> None:
    files = {
        "opensearch.yml": _SETTINGS.replace("ADDRESS", get_host_address(name)).replace("RACK", zone),
        "jvm.options.d/heap.options": JVM_OPTIONS,
        "certs/ca.pem": (certs / "ca.pem").read_text(),
        **{f"certs/node.{kind}": (certs / f"{name}.{kind}").read_text() for kind in ("pem", "key")},
        **{
            f"opensearch-security/{file}": json.dumps(content)
            for file, content in books.build_security_config().items()
        },
    }
    with tempfile.TemporaryDirectory() as temporary:
        for file, text in files.items():
            Path(temporary, file).parent.mkdir(exist_ok=True)
            Path(temporary, file).write_text(text)
        archive = subprocess.run(["tar", "c", "-C", temporary, "."], stdout=subprocess.PIPE, check=True)
    rack.run(name, _INSTALL, archive.stdout)
