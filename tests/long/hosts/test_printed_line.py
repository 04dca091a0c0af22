"""Tests of the commands that `--by-hand` prints, using a package that mimics the vendor's but has a fake engine."""

from dataclasses import replace
from pathlib import Path

import pytest

from shardlift.model import ObservedPlugin, Version
from shardlift.planning.advice.manual_rejection import describe_manual_rejection
from shardlift.planning.advice.manual_upgrade import build_download_and_stop_commands, build_upgrade_command
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.samples import make_image
from tests.support.real_hosts.awkward_hosts import AwkwardHost, PackageFault
from tests.support.real_hosts.fake_cluster import create_fake_cluster
from tests.support.real_hosts.fake_release import PLUGIN
from tests.support.real_hosts.packages import build_fake_releases
from tests.support.real_hosts.rack import Rack

INSTALL = r"""
set -e
sudo sed -i 's,share/[^ ]*,share/FAKES/,' /etc/apt/sources.list.d/local.list
sudo apt-get -qq update
sudo apt-get -qqy install opensearch=2.19.4 >/dev/null 2>&1
echo 'plugins.security.disabled: true' | sudo tee /etc/opensearch/opensearch.yml
sudo sed -i 's/^-Xm\(.\).*/-Xm\1300m/' /etc/opensearch/jvm.options
sudo apt-mark hold opensearch
sudo systemctl enable -q --now opensearch
"""
BOOTSTRAP = "echo 'cluster.initial_cluster_manager_nodes: [h1]' | sudo tee -a /etc/opensearch/opensearch.yml"
FILES = "sudo sh -c 'cd /etc/opensearch && sha256sum jvm.options log4j2.properties opensearch.keystore'"
STARTS = "sudo journalctl -u opensearch | grep -c 'Started opensearch'; systemctl is-active opensearch"


def test_printed_command_upgrades_host_and_starts_engine_once(rack: Rack) -> None:
    rack.reset_disk("h1")
    rack.boot("h1")
    rack.run("h1", INSTALL.replace("FAKES", build_fake_releases().name))
    node = make_observed_node(
        "data-1", installed_as="deb", plugins=(ObservedPlugin("opensearch-security", "2.19.4.0"),)
    )
    missing, line = (build_upgrade_command(node, make_image(version)) for version in ("3.9.9", "3.4.0"))
    assert "was not found" in rack.run("h1", f"{missing} 2>&1 || true")
    assert rack.run("h1", STARTS).split() == ["1", "active"]
    rack.run("h1", str(line))
    assert rack.run("h1", STARTS).split() == ["2", "active"]
    assert rack.run("h1", "apt-mark showhold; dpkg-query -Wf '${Version}' opensearch").split() == [
        "opensearch",
        "3.4.0",
    ]
    files = rack.run("h1", "sudo grep -rl Xmx300m /etc/opensearch").split()
    assert sorted(files) == [f"/etc/opensearch/jvm.options{end}" for end in ("", ".before-3.4.0")]


@pytest.mark.parametrize("is_edited", [False, True], ids=["unedited", "edited"])
@pytest.mark.parametrize(("kind", "suffix"), [("deb", "dpkg-dist"), ("rpm", "rpmnew")])
def test_printed_command_takes_jvm_options_only_from_new_package(
    rack: Rack, tmp_path: Path, kind: str, suffix: str, *, is_edited: bool
) -> None:
    """The package manager overwrites a file from an earlier upgrade only if jvm.options is edited."""
    file = "/etc/opensearch/jvm.options"
    obsolete = "18-:-Djava.security.manager=allow"
    create_fake_cluster(rack, tmp_path, kind, count=1)
    # Remove the lines that the package's script has appended.
    rack.run("h1", f"sudo sed -i /SecuredForkJoin/q {file}")
    rack.run("h1", f"echo {obsolete} | sudo tee {file}.{suffix}")
    if is_edited:
        rack.run("h1", f"echo {obsolete} | sudo tee -a {file}")
    line = build_upgrade_command(make_observed_node("data-1", installed_as=kind), make_image("3.4.0"))
    rack.run("h1", f"yes | {line}")  # dnf prompts before the download
    assert (obsolete in rack.run("h1", f"sudo cat {file}.{suffix}")) is not is_edited
    assert obsolete not in rack.run("h1", f"sudo cat {file}")


def test_printed_downtime_commands_download_stop_and_start_in_order(rack: Rack) -> None:
    rack.reset_disk("h1")
    rack.boot("h1")
    rack.run("h1", INSTALL.replace("FAKES", build_fake_releases().name))
    node, image = make_observed_node("data-1", installed_as="deb"), make_image("3.4.0")
    state = f"{STARTS}; dpkg-query -Wf '${{Version}}' opensearch"
    states = []
    for line in (*build_download_and_stop_commands(node, image), build_upgrade_command(node, image)):
        rack.run("h1", str(line))
        states.append(rack.run("h1", state).split())
    assert states == [["1", "active", "2.19.4"], ["1", "inactive", "2.19.4"], ["2", "active", "3.4.0"]]


def test_printed_command_reverts_canary_only_if_initial_master_nodes_is_unset(rack: Rack) -> None:
    rack.reset_disk("h1")
    rack.boot("h1")
    rack.run("h1", INSTALL.replace("FAKES", build_fake_releases().name))
    rack.run("h1", "timeout 60 sudo sh -c 'until test -e /etc/opensearch/*.keystore; do sleep 0.1; done'")
    rack.run("h1", BOOTSTRAP)
    before = rack.run("h1", FILES)
    rack.run(
        "h1",
        str(build_upgrade_command(make_observed_node("data-1", installed_as="deb"), make_image("3.4.0"), canary=True)),
    )
    rack.run("h1", "sudo -u opensearch mkdir -p /var/lib/opensearch/nodes/new /var/lib/opensearch/backups")
    rack.run("h1", "echo newer | sudo tee -a /etc/opensearch/opensearch.keystore")
    canary = replace(make_observed_node("data-1", installed_as="deb"), version=Version(3, 4, 0))
    line = describe_manual_rejection(canary, make_image("2.19.4"), "/var/lib/opensearch").split("`")[1]
    assert "remove this setting first" in rack.run("h1", f"{line} 2>&1 || true")
    assert rack.run("h1", STARTS).split() == ["2", "active"]
    rack.run("h1", "sudo sed -i /initial_/d /etc/opensearch/opensearch.yml")
    rack.run("h1", line)
    assert rack.run("h1", STARTS).split() == ["3", "active"]
    package_state = rack.run("h1", "apt-mark showhold; dpkg-query -Wf '${Version}' opensearch")
    assert (package_state.split(), rack.run("h1", FILES)) == (["opensearch", "2.19.4"], before)
    assert rack.run("h1", "sudo find /var/lib/opensearch -name new").startswith("/var/lib/opensearch/.rejected-")
    rack.run("h1", "sudo test -d /var/lib/opensearch/backups")
    assert "No such file" in rack.run("h1", f"{line} 2>&1 || true"), "a second run does not change the node"
    assert rack.run("h1", STARTS).split() == ["3", "active"]


@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_printed_rejection_completes_after_package_manager_is_killed(rack: Rack, kind: str) -> None:
    host = AwkwardHost(rack, "h1", kind, "2.19.4")
    host.create()
    package = "dpkg -l opensearch" if kind == "deb" else "rpm -q opensearch; cat /etc/dnf/plugins/versionlock.list"
    state = f"{FILES}; {package}; cat /etc/opensearch/opensearch.yml; ls -AR /usr/share/opensearch"
    before = host.run(state)
    node = make_observed_node("data-1", installed_as=kind, plugins=(ObservedPlugin(PLUGIN, "2.19.4"),))
    assert host.paste(str(build_upgrade_command(node, make_image("3.4.0"), canary=True)))
    canary = replace(node, version=Version(3, 4, 0))
    rejection = describe_manual_rejection(canary, make_image("2.19.4"), "/var/lib/opensearch").split("`")[1]
    host.inject(PackageFault.KILLED_AFTER_UNPACKING)
    assert not host.paste(rejection)
    assert host.paste(rejection)
    assert host.run(state) == before
    assert host.run("wc -l </srv/starts; systemctl is-active opensearch").split() == ["2", "active"]
