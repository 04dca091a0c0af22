"""An application that requires the engine's unit, and a second one that is bound to the first."""

from tests.support.real_hosts.rack import Rack

UNITS = ("shop.service", "shop-worker.service")
_INSTALL = r"""
sudo sh -e <<'END'
cd /etc/systemd/system
add() {{ printf '[Unit]\n%s\n[Service]\nExecStart=/bin/sleep infinity\nRestart=always\n' "$2" >$1; }}
add shop.service Requires={engine}.service
add shop-worker.service BindsTo=shop.service
add shop-import.service Requires={engine}.service # stays stopped
systemctl daemon-reload
systemctl start shop-worker.service
END
"""


def add_dependent_services(rack: Rack, host: str, engine: str) -> None:
    rack.run(host, _INSTALL.format(engine=engine))


def list_running_dependents(rack: Rack, host: str) -> list[str]:
    lines = rack.run(host, "systemctl list-units --plain --no-legend --state=active 'shop*'").splitlines()
    return sorted((line.split()[0] for line in lines), reverse=True)
