"""Tests that the host agent refuses to manage a Graylog Data Node and explains why."""

from __future__ import annotations

from tests.support.fake_hosts.agent_shell import agent_shell

# As in Graylog's package.
SYSTEMCTL = r"""printf '%s\n' LoadState=loaded \
    'ExecStart={ path=/usr/share/graylog-datanode/bin/graylog-datanode ; }'"""


def test_the_remedy_does_not_ask_to_change_the_unit_of_graylog() -> None:
    with agent_shell() as host:
        host.program("systemctl", SYSTEMCTL)
        said = host.run("unit=graylog-datanode.service; (installed) 2>&1; true")
    assert "is a Graylog Data Node" in said
    assert "remedy: use --by-hand" in said
