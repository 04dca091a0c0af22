"""Sample Compose projects, modeled on public ones, and functions that start them."""

import json
import os
import tempfile
from collections.abc import Mapping
from pathlib import Path

from shardlift.engine.roles import build_role
from shardlift.model import EngineKind
from tests.support.compose import images
from tests.support.compose.projects import SampleProject
from tests.support.engine.application import ROLES, USER
from tests.support.engine.secured import ADMIN, UPGRADE_ACCOUNT, hash_with_bcrypt
from tests.support.fake_hosts.certificates import CertificateAuthority
from tests.support.real_hosts.books import build_security_config

OLD, NEW = "2.19.1", "3.5.0"
FAKE_OLD, FAKE_NEW = "2.19.4", "3.4.0"
OPENSEARCH, FAKE = images.format_repository_name("opensearch"), images.format_repository_name("opensearch", fake=True)
DASHBOARDS = images.format_repository_name("opensearch-dashboards")
SECRET = "Hidden-horse-3"
THREE = ("one", "two", "three")
_JAVA = "-Xms512m -Xmx512m -XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch"
_SECURED_OPENSEARCH = f"""\
# The shop's search engine
services:
  search:
    image: {OPENSEARCH}:${{VERSION}}   # see .env
    restart: always
    environment:
      - discovery.type=single-node
      - OPENSEARCH_JAVA_OPTS={_JAVA}
      - OPENSEARCH_INITIAL_ADMIN_PASSWORD=${{PASSWORD}}
      - compatibility.override_main_response_version=false
    volumes:
      - DATA:/usr/share/opensearch/data
      - ./opensearch.yml:/usr/share/opensearch/config/opensearch.yml
      - ./certs:/usr/share/opensearch/config/certs:ro
      - ./internal_users.yml:/usr/share/opensearch/config/opensearch-security/internal_users.yml:ro
      - ./roles.yml:/usr/share/opensearch/config/opensearch-security/roles.yml:ro
MORE
volumes:
  data:
"""
_SECURITY_PLUGIN = {
    "network.host": "0.0.0.0",
    "node.store.allow_mmap": False,
    **{
        f"plugins.security.ssl.{layer}.{key}_filepath": f"certs/{file}"
        for layer in ("transport", "http")
        for key, file in (("pemcert", "node.pem"), ("pemkey", "node.key"), ("pemtrustedcas", "ca.pem"))
    },
    "plugins.security.ssl.transport.enforce_hostname_verification": False,
    "plugins.security.ssl.http.enabled": True,
    "plugins.security.authcz.admin_dn": ["CN=admin"],
    "plugins.security.restapi.roles_enabled": ["all_access"],
    "plugins.security.allow_default_init_securityindex": True,
}
_SECURED_ELASTICSEARCH = f"""\
services:
  search:
    image: "{images.format_repository_name("elasticsearch")}:VERSION"
    restart: unless-stopped
    environment:
      discovery.type: single-node
      ES_JAVA_OPTS: {_JAVA}
      xpack.security.enabled: "true"
      xpack.security.http.ssl.enabled: "true"
      xpack.security.http.ssl.certificate: certs/node.pem
      xpack.security.http.ssl.key: certs/node.key
    volumes:
      - DATA:/usr/share/elasticsearch/data
      - ./certs:/usr/share/elasticsearch/config/certs:ro
      - ./users:/usr/share/elasticsearch/config/users:ro
      - ./users_roles:/usr/share/elasticsearch/config/users_roles:ro
      - ./roles.yml:/usr/share/elasticsearch/config/roles.yml:ro
MORE
volumes:
  data:
"""
_THREE_NODES = """\
x-node: &node
  image: IMAGE:${VERSION}
  restart: unless-stopped

services:
"""
_MEMBER = f"""\
  NAME:
    <<: *node
    environment:
      node.name: NAME
      network.host: NAME
      discovery.seed_hosts: SEEDS
      cluster.initial_cluster_manager_nodes: SEEDS
      DISABLE_SECURITY_PLUGIN: "true"
      OPENSEARCH_JAVA_OPTS: {_JAVA}
    volumes:
      - NAME:/usr/share/opensearch/data
"""
_FAKE_NODE = f"""\
services:
  search:
    image: {FAKE}:${{VERSION}}
    restart: always
    environment:
      discovery.type: single-node
      PASSWORD: {SECRET}
      FAKE_ENGINE_REFUSALS: /audit/downgrade
    volumes:
      - data:/usr/share/opensearch/data
      - ./audit:/audit
MORE
volumes:
  data:
"""
DASHBOARDS_SERVICE = f"""\
  dashboards:
    image: {DASHBOARDS}:${{VERSION}}
    restart: always
    depends_on: [search]
    environment:
      OPENSEARCH_HOSTS: '["http://search:9200"]'
"""


def define_idle_service(name: str, *lines: str) -> str:
    """Return the definition of a service that idles and stops immediately on request."""
    entries = (f"image: {images.HELPER}", "command: sleep infinity", "stop_signal: SIGKILL", *lines)
    return f"  {name}:\n" + "".join(f"    {entry}\n" for entry in entries)


def start_opensearch(
    project: SampleProject, data: str, more: str = "", settings: Mapping[str, str] | None = None
) -> None:
    """Start one unnamed OpenSearch node with TLS and users.

    `data`: the volume name `data`, or a directory such as `./data`.
    """
    for version in (OLD, NEW):
        images.build_engine(project.docker, f"opensearch:{version}")
    lines = "".join(
        f"{name}: {json.dumps(value)}\n" for name, value in {**_SECURITY_PLUGIN, **(settings or {})}.items()
    )
    project.write({name: json.dumps(content) for name, content in build_security_config().items()})
    project.write({"opensearch.yml": lines, ".env": f"# Not in Git\r\nVERSION={OLD}\r\nPASSWORD={SECRET}\r\n"})
    (project.directory / ".env").chmod(0o640)
    _start_with_tls(project, _SECURED_OPENSEARCH.replace("MORE", more), data)


def start_elasticsearch(project: SampleProject, version: str, data: str, more: str = "") -> None:
    """Start one Elasticsearch node like `start_opensearch`, but with the version in the Compose file.

    `more`: additional services.
    """
    accounts = {ADMIN: "superuser", UPGRADE_ACCOUNT: "shardlift", USER: "shop"}
    roles = {"shardlift": build_role(EngineKind.ELASTICSEARCH, upgrades=True), "shop": ROLES["elasticsearch"]}
    project.write({
        "users": "".join(f"{user}:{hash_with_bcrypt(password)}\n" for user, password in accounts),
        "users_roles": "".join(f"{role}:{user}\n" for (user, _), role in accounts.items()),
        "roles.yml": "".join(f"{name}: {json.dumps(role)}\n" for name, role in roles.items()),
    })  # fmt: skip
    _start_with_tls(project, _SECURED_ELASTICSEARCH.replace("MORE", more).replace("VERSION", version), data)


def _start_with_tls(project: SampleProject, text: str, data: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        CertificateAuthority(Path(directory)).issue_certificate("node", name="localhost")
        project.write({f"certs/{file.name}": file.read_bytes() for file in Path(directory).iterdir()})
    if data.startswith("."):
        (project.directory / data).mkdir()
        os.chown(project.directory / data, 1000, 1000)
    project.write({"compose.yaml": text.replace("DATA", data)})
    project.scheme = "https"
    project.start_services()


def start_three_nodes(project: SampleProject, *, fake: bool, more: str = "") -> None:
    """Start three nodes that share their image through a YAML anchor. Only the first publishes its port."""
    for version in (FAKE_OLD, FAKE_NEW) if fake else (OLD, NEW):
        (images.build_fake_engine if fake else images.build_engine)(project.docker, f"opensearch:{version}")
    seeds = f"'{json.dumps(THREE)}'" if fake else ",".join(THREE)
    members = [_MEMBER.replace("NAME", name).replace("SEEDS", seeds) for name in THREE]
    members[0] += '    ports: ["9200:9200"]\n'
    volumes = "".join(f"  {name}:\n" for name in THREE)
    text = _THREE_NODES.replace("IMAGE", FAKE if fake else OPENSEARCH) + "".join(members) + f"{more}volumes:\n{volumes}"
    project.write({"compose.yaml": text, ".env": f"VERSION={FAKE_OLD if fake else OLD}\n"})
    project.nodes = THREE
    project.start_services()


def write_fake_node(project: SampleProject, more: str = "") -> None:
    """Write a project with one unnamed fake node, which starts within a second.

    `more` adds lines to its service, or additional services. If the node is started on the data of a newer version, it
    creates `audit/downgrade`, which appears in `record_files`.
    """
    for version in (FAKE_OLD, FAKE_NEW):
        images.build_fake_engine(project.docker, f"opensearch:{version}")
        if DASHBOARDS in more:
            images.build_dashboards(project.docker, "opensearch-dashboards", version)
    (project.directory / "audit").mkdir(exist_ok=True)
    (project.directory / "audit").chmod(0o777)
    project.write({"compose.yaml": _FAKE_NODE.replace("MORE", more), ".env": f"VERSION={FAKE_OLD}\n"})


def start_fake_node(project: SampleProject, more: str = "") -> None:
    write_fake_node(project, more)
    project.start_services()
    project.request("PUT", "/books", {"settings": {"number_of_replicas": 0}}).raise_for_status()
