"""Tests that the host agent refuses to manage a Graylog Data Node and explains why."""

from tests.support.fake_hosts.agent_shell import open_agent_shell

# As in Graylog's package.
SYSTEMCTL = r"""printf '%s\n' LoadState=loaded \
    'ExecStart={ path=/usr/share/graylog-datanode/bin/graylog-datanode ; }'"""


def test_graylog_data_node_error_suggests_manual_upgrade() -> None:
    with open_agent_shell() as host:
        host.stub_program("systemctl", SYSTEMCTL)
        output = host.run("unit=graylog-datanode.service; (installed) 2>&1; true")
    assert "is a Graylog Data Node" in output
    assert "remedy: use --by-hand" in output
