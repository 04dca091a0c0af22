"""Compose projects that rely on the entrypoint scripts of the vendors' images."""

import json
from collections.abc import Mapping

from tests.support.compose import images
from tests.support.compose.examples import FAKE, NEW, OLD, OPENSEARCH, THREE
from tests.support.compose.projects import SampleProject
from tests.support.engine.secured import ADMIN

ELASTICSEARCH = images.format_repository_name("elasticsearch")
SEVEN, EIGHT, NINE = "7.17.29", "8.19.21", "9.5.3"
_QUICK_START = "-XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch"
_JAVA = f"-Xms512m -Xmx512m {_QUICK_START}"
_DEMO_SECURITY = f"""\
services:
  search:
    image: {OPENSEARCH}:{OLD}
    environment:
      - discovery.type=single-node
      - OPENSEARCH_JAVA_OPTS={_JAVA}
      - OPENSEARCH_INITIAL_ADMIN_PASSWORD=${{OPENSEARCH_INITIAL_ADMIN_PASSWORD}}
    volumes:
      - data:/usr/share/opensearch/data
volumes:
  data:
"""
_SINGLE_NODE = f"""\
volumes:
  data:
services:
  search:
    image: {ELASTICSEARCH}:VERSION
    volumes:
      - data:/usr/share/elasticsearch/data
    environment:
      discovery.type: single-node
      ES_JAVA_OPTS: {_JAVA}
      CLI_JAVA_OPTS: {_QUICK_START}
"""
_SHARED_SETTINGS = """\
x-environment: &env
  discovery.seed_hosts: one,two,three
  cluster.initial_master_nodes: one,two,three
  xpack.security.enabled: "false"
"""
_MEMBER = f"""\
  NAME:
    image: {ELASTICSEARCH}:${{VERSION}}
    restart: unless-stopped
    env_file: nodes.env
    environment:
      <<: *env
      node.name: NAME
    volumes:
      - NAME:/usr/share/elasticsearch/data
"""
_FAKE_DEMO_MEMBER = f"""\
  NAME:
    image: {FAKE}:${{VERSION}}
    environment:
      node.name: NAME
      network.host: NAME
      discovery.seed_hosts: '{json.dumps(THREE)}'
      cluster.initial_cluster_manager_nodes: '{json.dumps(THREE)}'
      OPENSEARCH_INITIAL_ADMIN_PASSWORD: {ADMIN[1]}
    volumes:
      - /usr/share/opensearch/data
"""


def start_fake_demo_cluster(project: SampleProject, version: str) -> None:
    """Start three fake nodes that use the demo CA of the given version."""
    images.build_fake_engine(project.docker, f"opensearch:{version}")
    members = "".join(_FAKE_DEMO_MEMBER.replace("NAME", name) for name in THREE)
    project.write({"compose.yaml": f"services:\n{members}", ".env": f"VERSION={version}\n"})
    project.nodes = THREE
    project.start_services()


def start_demo_security_node(project: SampleProject) -> None:
    """Start one OpenSearch node with the image's default security setup.

    The real demo installer runs in each new container.
    """
    for version in (OLD, NEW):
        images.build_engine(project.docker, f"opensearch:{version}")
    project.write({"compose.yaml": _DEMO_SECURITY, ".env": f"OPENSEARCH_INITIAL_ADMIN_PASSWORD={ADMIN[1]}\n"})
    project.scheme = "https"
    project.start_services()


def write_elasticsearch_project(project: SampleProject, version: str, variables: Mapping[str, str]) -> None:
    """Write a single-node project that is configured only through environment variables.

    The caller must build the images and start the project.
    """
    lines = "".join(f"      {name}: {json.dumps(value)}\n" for name, value in variables.items())
    project.write({"compose.yaml": _SINGLE_NODE.replace("VERSION", version) + lines})


def start_nodes_with_shared_settings(
    project: SampleProject, old: str, new: str, *, in_anchor: str = "", in_file: str = ""
) -> None:
    """Start three Elasticsearch nodes that inherit settings from a YAML anchor and an `env_file`.

    `in_anchor` and `in_file` add lines to the anchor and the file.
    """
    for version in (old, new):
        images.build_minimal_engine(project.docker, f"elasticsearch:{version}")
    members = "".join(_MEMBER.replace("NAME", name) for name in THREE)
    volumes = "".join(f"  {name}:\n" for name in THREE)
    project.write({
        "compose.yaml": f"{_SHARED_SETTINGS}{in_anchor}\nservices:\n{members}volumes:\n{volumes}",
        "nodes.env": f"ES_JAVA_OPTS={_JAVA}\nCLI_JAVA_OPTS={_QUICK_START}\nES_SETTING_CLUSTER_NAME=shop\n{in_file}",
        ".env": f"VERSION={old}\n",
    })  # fmt: skip
    project.nodes = THREE
    project.start_services()


def assert_rehearsed(output: str) -> None:
    assert "rehearsing the start" in output
    assert "rehearsal could not verify" not in output, "the rehearsal must be conclusive"
