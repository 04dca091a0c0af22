"""Tests the example in the guide on a real node. `--snapshot-update` records it."""

import re

from tests.support.diagnosis.operator import assert_documents_on_version, write_documents
from tests.support.diagnosis.package_node import PackageNode
from tests.support.diagnosis.terminal import list_host_steps, open_interactive_shell
from tests.support.manual_samples import read_sample, write_sample


def list_stable_words(screen):
    return re.sub(r"\d{8}-\d{6}|segments_\w+", "", screen).split()


def test_steps_in_guide_can_be_pasted(rack, fast_home, monkeypatch, pytestconfig):
    monkeypatch.setenv("SHARDLIFT_SSH_CONFIG", str(rack.home / "ssh_config"))
    node = PackageNode(rack, fast_home, "opensearch")
    node.create("2.19.4", "plugins.security.disabled: true\n")
    node.run("sudo sed -i s/books/prod/ /etc/opensearch/opensearch.yml")  # in the manual, `books` is simulated
    node.start()
    with node.open_client() as client:
        write_documents(client)
    node.install("3.4.0")

    screen = node.operator.read_screen()
    with open_interactive_shell(rack, node.host) as shell:
        shell.follow(list_host_steps(screen))

    with node.open_client() as client:
        assert_documents_on_version(client, "2.19.4")
    excerpt = screen[: screen.index("\n 3. ")]
    if pytestconfig.getoption("--snapshot-update"):
        write_sample("troubleshooting.md", "diagnosis", excerpt)
    assert list_stable_words(excerpt) == list_stable_words(read_sample("troubleshooting.md", "diagnosis"))
    assert max(map(len, screen.splitlines())) <= 80
