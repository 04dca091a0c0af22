"""Tests for detecting programs that could interfere with an upgrade.

False positives must be avoided, or operators would ignore the warning.
"""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

pytestmark = pytest.mark.slow

# A fake systemctl. The `timers` directory holds the active timers, and each runs the service of the same name.
SYSTEMCTL = r"""
case "$*" in
list-units*.timer*) ls "$HOST/timers" ;;
list-units*) cat "$HOST/services" ;;
show*) for last; do :; done; echo "$last" ;;
cat*) for last; do :; done; cat "$HOST/timers/$last" ;;
esac
"""
CHECK_SCRIPT = """
kind='deb opensearch' format=deb product=opensearch unit=opensearch.service
CONFIGURED=$HOST/configured CRON=$HOST/cron SOURCES=$HOST/sources
interference | cut -f 2
"""
# Every Debian host has this job. The settings are the defaults of Debian and Ubuntu.
DAILY = "[Service]\nExecStart=/usr/lib/apt/apt.systemd.daily install\n"
SETTINGS = """
APT::Periodic::Unattended-Upgrade "1";
Unattended-Upgrade::Origins-Pattern:: "origin=Debian,codename=${distro_codename},label=Debian-Security";
Unattended-Upgrade::Allowed-Origins:: "${distro_id}:${distro_codename}-security";
"""
HARMLESS = {
    "timers/logrotate.timer": "[Service]\nExecStart=/usr/sbin/logrotate /etc/logrotate.conf\n",
    "timers/apt-daily-upgrade.timer": DAILY,
    "timers/watch.timer": "[Service]\nExecStart=/bin/systemctl restart opensearch-dashboards\n",
    "cron/clean": "5 1 * * * root find /var/log/opensearch -mtime +9 -delete\n",
    "cron/updates": "7 * * * * root apt-get update && apt-get -s upgrade | mail -s updates ops\n",
    "cron/old": "# 1 1 * * * root systemctl restart opensearch\n",
    "cron/puppet": "7 * * * * root puppet agent --onetime\n",
    "configured/resources.txt": "service[ntp]\n",
    "services": "puppet.service loaded active running Puppet agent\n",
}


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("systemctl", SYSTEMCTL)
        shell.stub_program("apt-config", 'cat "$HOST/settings"')
        shell.stub_program("dpkg-query", 'test -e "$HOST/held" && echo hold || echo install')
        shell.stub_program("stat", "echo 0 755")  # report every directory as writable only by root
        shell.write("settings", SETTINGS)
        for name, text in HARMLESS.items():
            shell.write(name, text)
        yield shell


def test_no_interfering_programs_are_reported_on_typical_host(host: AgentShell) -> None:
    assert host.run(CHECK_SCRIPT) == ""


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("timers/weekly.timer", "[Service]\nExecStart=/bin/systemctl try-restart opensearch.service\n"),
        ("cron/weekly", "0 3 * * 0 root service opensearch restart\n"),
        ("cron/upgrade", "0 3 * * 0 root apt-get update && apt-get -y dist-upgrade\n"),
    ],
)
def test_scheduled_job_that_affects_engine_is_reported(host: AgentShell, name: str, text: str) -> None:
    path = host.write(name, text)
    assert host.run(CHECK_SCRIPT).split() == [path.name if "timers" in name else str(path)]


def test_script_called_by_cron_job_is_inspected(host: AgentShell) -> None:
    script = host.write("renew", "#!/bin/sh\ncp new.pem /etc/opensearch\nsystemctl restart opensearch\n", 0o755)
    job = host.write("cron/renew", f"0 3 * * 0 root {script}\n")
    assert host.run(CHECK_SCRIPT).split() == [str(job)]


def test_puppet_is_reported_if_it_manages_engine(host: AgentShell) -> None:
    host.write("configured/resources.txt", "service[ntp]\nfile[/etc/opensearch/opensearch.yml]\n")
    assert host.run(CHECK_SCRIPT).split() == ["puppet.service", str(host.directory / "cron/puppet")]


def test_unattended_upgrades_are_reported_unless_package_is_held(host: AgentShell) -> None:
    host.write("settings", SETTINGS + 'Unattended-Upgrade::Origins-Pattern:: "site=artifacts.opensearch.org";\n')
    assert host.run(CHECK_SCRIPT).split() == ["apt-daily-upgrade.timer"]
    host.write("held", "opensearch\n")
    assert host.run(CHECK_SCRIPT) == ""


HOOK = 'DPkg::Post-Invoke:: "test -x /usr/lib/needrestart/apt-pinvoke && /usr/lib/needrestart/apt-pinvoke{} || true";\n'
NEEDRESTART = """
#$nrconf{restart} = 'i';
$nrconf{blacklist} = [
    qr(^/usr/bin/sudo(\\.dpkg-new)?$),
];
$nrconf{override_rc} = {
    qr(^dbus) => 0,
    qr(^user@\\d+\\.service) => 0,
};
"""


@pytest.mark.parametrize(
    ("options", "own", "restarts"),
    [
        pytest.param(" -m u", "", True, id="ubuntu-24.04"),
        pytest.param("", "", False, id="debian"),
        pytest.param("", "$nrconf{restart} = 'a';", True, id="automatic"),
        pytest.param(" -m u", "$nrconf{restart} = 'l';", False, id="list-only"),
        pytest.param(" -m u", "$nrconf{override_rc}{qr(^opensearch\\.service$)} = 0;", False, id="exempt"),
        pytest.param(" -m u", "$nrconf{override_rc}{qr(^opensearch-dashboards)} = 0;", True, id="other-unit-exempt"),
        pytest.param(" -m u", "# $nrconf{override_rc}{qr(^opensearch)} = 0;", True, id="commented-out"),
    ],
)
def test_needrestart_is_reported_if_it_would_restart_engine(
    host: AgentShell, options: str, own: str, restarts: bool, wording
) -> None:
    host.write("held", "opensearch\n")
    host.write("settings", SETTINGS + HOOK.format(options))
    host.write("needrestart/needrestart.conf", NEEDRESTART)
    host.write("needrestart/conf.d/own.conf", own)
    script = f"NEEDRESTART=$HOST/needrestart {CHECK_SCRIPT}"
    assert host.run(script) == (wording if restarts else "")
    host.write("settings", SETTINGS.replace('"1"', '"0"') + HOOK.format(options))
    assert host.run(script) == ""
