"""The files that the test packages add to an engine: systemd units, environment files and their attributes.

tests/vendors.md lists the vendor behavior that they reproduce, and where they differ.
"""

import re
from dataclasses import dataclass

from tests.support.real_hosts.package_scripts import (
    ROOT_OWNS_HOME,
    Release,
    build_elasticsearch_scripts,
    build_opensearch_scripts,
)

UNITS = "/usr/lib/systemd/system"
_RPM_KEEPS_PLUGIN_CONFIGURATION = (2, 14)
_WITHOUT_RCA = (2, 19, 2)

_HEADER = "[Unit]\nDescription=NAME\n"
_AFTER_NETWORK = "Wants=network-online.target\nAfter=network-online.target\n"
_SERVICE = """
[Service]
Type=notify
NotifyAccess=all
User=NAME
Group=NAME
RuntimeDirectory=NAME
PrivateTmp=true
WorkingDirectory=/usr/share/NAME
ExecStart=/usr/share/NAME/bin/systemd-entrypoint -p ${PID_DIR}/NAME.pid --quiet
StandardOutput=journal
StandardError=inherit
LimitAS=infinity
LimitFSIZE=infinity
LimitNOFILE=65535
LimitNPROC=4096
KillMode=process
KillSignal=SIGTERM
SendSIGKILL=no
SuccessExitStatus=143
TimeoutStopSec=0
"""
_INSTALLED = "\n[Install]\nWantedBy=multi-user.target\n"

_OPENSEARCH = """\
TimeoutStartSec=75
EnvironmentFile=-/etc/default/opensearch
EnvironmentFile=-/etc/sysconfig/opensearch
"""
# systemd logs a warning for the second tilde in a line. The cgroup v1 paths need not exist.
_SANDBOX = """\
SyslogIdentifier=opensearch
ExecStartPre=/bin/mkdir -p /dev/shm/performanceanalyzer
ExecStartPre=/bin/chown opensearch: /dev/shm/performanceanalyzer
CapabilityBoundingSet=~CAP_BLOCK_SUSPEND CAP_LEASE CAP_SYS_PACCT CAP_SYS_TTY_CONFIG
CapabilityBoundingSet=~CAP_SYS_ADMIN ~CAP_NET_ADMIN
ReadOnlyPaths=-/etc/os-release /proc/diskstats /proc/self/cgroup /proc/self/mountinfo
ReadOnlyPaths=/sys/fs/cgroup/cpu /sys/fs/cgroup/memory
ProtectSystem=full
ReadWritePaths=/var/log/opensearch /var/lib/opensearch /dev/shm
ReadWritePaths=-/etc/opensearch -/mnt/snapshots
ProtectProc=invisible
ProtectControlGroups=true
ProtectKernelLogs=true
ProtectKernelModules=true
ProtectKernelTunables=true
ProtectHostname=true
ProtectClock=true
DevicePolicy=closed
KeyringMode=private
LockPersonality=true
NoNewPrivileges=true
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictNamespaces=true
RestrictRealtime=true
RestrictSUIDSGID=true
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service mincore seccomp
SystemCallFilter=~@reboot
SystemCallFilter=~@swap
"""
_ELASTICSEARCH = """\
TimeoutStartSec=900
Environment=ES_HOME=/usr/share/elasticsearch
Environment=ES_PATH_CONF=/etc/elasticsearch
Environment=PID_DIR=/var/run/elasticsearch
Environment=ES_SD_NOTIFY=true
EnvironmentFile=-ENVIRONMENT
"""
_ANALYZER = """\
[Unit]
Description=Performance Analyzer, which only sleeps

[Service]
User=opensearch
ExecStart=/bin/sleep infinity
Restart=on-failure

[Install]
WantedBy=multi-user.target
"""

# The vendors' packages have a module that asks systemd for more time and notifies it when the node is up. The test
# archives lack this module, so this script looks for a listener (0A) on port 9200 (23F0) instead.
_ENTRY = """\
(count=0
while kill -0 $$; do
    if grep -q ':23F0 [0-9A-F:]* 0A' /proc/net/tcp /proc/net/tcp6; then exec systemd-notify --ready; fi
    test $((count % 20)) != 0 || systemd-notify EXTEND_TIMEOUT_USEC=30000000
    count=$((count + 1))
    sleep 0.5
done) &
if test -n "${PREFIX_KEYSTORE_PASSPHRASE_FILE-}"; then exec <"$PREFIX_KEYSTORE_PASSPHRASE_FILE"; fi
exec /usr/share/NAME/bin/NAME "$@"
"""
# The Performance Analyzer plugin does this, wherever path.data is. The test packages lack the plugin.
_WRITE_ANALYZER_STATE = """\
for feature in performance_analyzer rca logging batch_metrics thread_contention_monitoring; do
    state=/usr/share/opensearch/data/${feature}_enabled.conf
    test -e $state || echo false >$state
done 2>/dev/null
"""
# This script never runs, but `systemctl enable` and `disable` pass it to update-rc.d.
_INIT_SCRIPT = """\
#!/bin/sh
### BEGIN INIT INFO
# Provides: NAME
# Default-Start: 2 3 4 5
# Default-Stop: 0 1 6
### END INIT INFO
exit 3
"""

# Unlike the vendors' files, this sets a temporary directory, which saves one JVM at each start of a node.
_VARIABLES = """\
PREFIX_PATH_CONF=/etc/NAME
#PREFIX_JAVA_OPTS=
#RESTART_ON_UPGRADE=true
PREFIX_STARTUP_SLEEP_TIME=5
PREFIX_TMPDIR=/tmp
"""
_OPENSEARCH_VARIABLES = """\
OPENSEARCH_HOME=/usr/share/opensearch
OPENSEARCH_SD_NOTIFY=true
PID_DIR=/var/run/opensearch
LD_LIBRARY_PATH=$LD_LIBRARY_PATH:/usr/share/opensearch/plugins/opensearch-knn/lib
"""

_OPENSEARCH_RPM_FILES = """\
%defattr(0644, root, root)
/usr/lib/systemd/system/*
/etc/init.d/NAME
%config(noreplace) ENVIRONMENT
%config(noreplace) /usr/lib/*.d/NAME.conf
%defattr(-, {home_owner}, {home_owner})
/usr/share/NAME
%defattr({file_mode}, NAME, NAME, {directory_mode})
%dir /etc/NAME
%dir /var/*/NAME
%config(noreplace) %attr(0644, NAME, NAME) /var/lib/NAME/*
"""
_ALL_CONFIGURATION = "%config(noreplace) /etc/NAME/*\n"
_CORE_CONFIGURATION = """\
%config(noreplace) /etc/NAME/NAME.yml
%config(noreplace) /etc/NAME/jvm.options
%config(noreplace) /etc/NAME/log4j2.properties
/etc/NAME/jvm.options.d
/etc/NAME/NAME-*
"""
_ELASTICSEARCH_RPM_FILES = """\
%defattr(-, root, root)
/usr/share/NAME
/usr/lib/tmpfiles.d/NAME.conf
%config(noreplace) /usr/lib/sysctl.d/NAME.conf
%config(noreplace) /usr/lib/systemd/system/NAME.service
%defattr(0660, root, NAME, 2750)
%config(noreplace) ENVIRONMENT
%config(noreplace) /etc/NAME
%defattr(-, NAME, NAME, 2750)
/var/*/NAME
"""


@dataclass(frozen=True)
class Package:
    """The package of one engine release. `kind` is `deb` or `rpm`."""

    name: str
    version: str
    kind: str

    @property
    def _release(self) -> Release:
        return tuple(map(int, self.version.split(".")))

    @property
    def is_opensearch(self) -> bool:
        return self.name == "opensearch"

    @property
    def environment_file(self) -> str:
        """The path of the environment file that the engine's scripts read."""
        return f"/etc/{'default' if self.kind == 'deb' else 'sysconfig'}/{self.name}"

    def expand_placeholders(self, text: str) -> str:
        prefix = "OPENSEARCH" if self.is_opensearch else "ES"
        text = text.replace("ENVIRONMENT", self.environment_file).replace("PREFIX", prefix)
        return re.sub(r"\bNAME\b", self.name, text)

    def adapt_archive_file(self, text: str) -> str:
        """Rewrite a file from the archive to use the package's directories and environment file."""
        changes = {
            "#path.data: .*": f"path.data: /var/lib/{self.name}",
            "#path.logs: .*": f"path.logs: /var/log/{self.name}",
            "HeapDumpPath=data": f"HeapDumpPath=/var/lib/{self.name}",
            r"(?<==|:)logs/": f"/var/log/{self.name}/",
            r"(?<=DISTRIBUTION_TYPE=)\w+": self.kind,
            r'if \[ -z "\$\w+" \]; then \w+="\$\w+"/config; fi': f"source {self.environment_file}",
        }
        for old, new in changes.items():
            text = re.sub(old, new, text)
        return text

    def render_files(self) -> dict[str, str]:
        """Return the contents of each additional file, keyed by its installation path."""
        files = self._list_opensearch_files() if self.is_opensearch else self._list_elasticsearch_files()
        files["/usr/lib/sysctl.d/NAME.conf"] = "vm.max_map_count=262144\n"
        files["/usr/lib/tmpfiles.d/NAME.conf"] = "d /run/NAME 0750 NAME NAME\n"
        return {self.expand_placeholders(path): self.expand_placeholders(text) for path, text in files.items()}

    def _list_elasticsearch_files(self) -> dict[str, str]:
        files = {
            "/usr/share/NAME/bin/systemd-entrypoint": f"#!/bin/sh\n{_ENTRY}",
            f"{UNITS}/NAME.service": _HEADER + _AFTER_NETWORK + _SERVICE + _ELASTICSEARCH + _INSTALLED,
            self.environment_file: _VARIABLES,
        }
        if self._release < (8,) and self.kind == "deb":
            files["/etc/init.d/NAME"] = _INIT_SCRIPT
        return files

    def _list_opensearch_files(self) -> dict[str, str]:
        unit = _SERVICE + _OPENSEARCH
        if self._release >= (3,):
            unit = _AFTER_NETWORK + unit + _SANDBOX
        files = {
            "/usr/share/NAME/bin/systemd-entrypoint": f"#!/bin/sh\n{_WRITE_ANALYZER_STATE}{_ENTRY}",
            f"{UNITS}/NAME.service": _HEADER + unit + _INSTALLED,
            f"{UNITS}/NAME-performance-analyzer.service": _ANALYZER,
            "/etc/NAME/NAME-performance-analyzer/opensearch_security.policy": "",
            "/etc/init.d/NAME": _INIT_SCRIPT,
            "/etc/sysconfig/NAME": _VARIABLES + _OPENSEARCH_VARIABLES,
            "/var/lib/NAME/performance_analyzer_enabled.conf": "true\n",
        }
        if self.kind == "deb":  # the deb has both environment files, and they differ
            files[self.environment_file] = _VARIABLES + (_OPENSEARCH_VARIABLES if self._release >= (3,) else "")
        if self._release < _WITHOUT_RCA:
            files["/var/lib/NAME/rca_enabled.conf"] = "true\n"
        return files

    def list_rpm_files(self) -> str:
        """Return the %files section of the spec."""
        if not self.is_opensearch:
            return self.expand_placeholders(_ELASTICSEARCH_RPM_FILES)
        if self._release < ROOT_OWNS_HOME:
            files = _OPENSEARCH_RPM_FILES.format(home_owner="NAME", file_mode="0644", directory_mode="0755")
        else:
            files = _OPENSEARCH_RPM_FILES.format(home_owner="root", file_mode="0640", directory_mode="0750")
        keeps_all = self._release >= _RPM_KEEPS_PLUGIN_CONFIGURATION
        return self.expand_placeholders(files + (_ALL_CONFIGURATION if keeps_all else _CORE_CONFIGURATION))

    def render_scripts(self) -> dict[str, str]:
        """Return the maintainer scripts by name."""
        build = build_opensearch_scripts if self.is_opensearch else build_elasticsearch_scripts
        return {
            name: "set -e\n" + self.expand_placeholders(text) for name, text in build(self._release, self.kind).items()
        }
