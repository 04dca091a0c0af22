"""The ways in which the sweep breaks a node, and the operator's manual steps for each of them."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.support.real_hosts.fake_release import BUNDLED_PLUGIN, PLUGIN


@dataclass(frozen=True)
class Breakage:
    """`script` runs as root, with the functions of `replay_node.py`. `outcome` is the way out and its target.

    `manual_steps` maps the beginning of a step's text to a script. `data_copies` is the number that a recovery needs.
    """

    engine: str
    script: str
    outcome: tuple[str, str | None]
    data_copies: int
    manual_steps: Mapping[str, str] = field(default_factory=dict)
    kind: str = "deb"


BACK = Breakage(
    "elasticsearch",
    "create 7.17.29 rejected-mapping; replace 8.19.0; apt-mark hold $engine",
    ("back", "7.17.29"),
    data_copies=1,
)
BACK_WITH_RPM = Breakage(
    "elasticsearch",
    "replace() { rpm -U $releases/$engine-$1.rpm; }; create 7.17.29 rejected-mapping; replace 8.19.0",
    ("back", "7.17.29"),
    data_copies=1,
    kind="rpm",
)
FORWARD_WITH_CONVERTED_KEYSTORE = Breakage(
    "elasticsearch",
    "create 7.17.29; echo 'node.max_local_storage_nodes: 1' >>$yml; replace 8.19.0",
    ("forward", "8.19.0"),
    data_copies=1,
)
# The package's demo installer does not recognize the nested setting.
FORWARD_AFTER_DOWNGRADE = Breakage(
    "opensearch",
    f"""
    create 3.4.0; replace 2.19.4; add_plugin 2.19.4; apt-mark hold $engine
    rm -r $home/plugins/{BUNDLED_PLUGIN}
    sed -i 's/^plugins.security.*/plugins: {{security.disabled: true}}/' $yml
    sed -i -e '/^21-:/d' -e '$a 18-:-Djava.security.manager=allow' /etc/$engine/jvm.options
    """,
    ("forward", "3.4.0"),
    data_copies=0,
)
OUTDATED_PLUGIN = Breakage("opensearch", "create 3.4.0; add_plugin 2.19.4", ("repair", "3.4.0"), data_copies=0)
HALF_CONFIGURED = Breakage(
    "opensearch",
    """
    create 3.4.0; dpkg --unpack $releases/opensearch_3.4.0_amd64.deb; rm -r /run/opensearch
    dpkg --configure $engine || apt-mark hold $engine
    systemctl disable $engine
    """,
    ("repair", "3.4.0"),
    data_copies=0,
)
CORRUPT_METADATA = Breakage(
    "opensearch",
    "create 3.4.0; sed -i s/node_id/NODE_ID/ $data/nodes/0/_state/segments_*",
    ("snapshot", None),
    data_copies=1,
)
UNREADABLE_KEYSTORE = Breakage(
    "elasticsearch",
    "create 7.17.29; chown root: /etc/$engine/$engine.keystore; chmod 600 /etc/$engine/$engine.keystore",
    ("unknown", None),
    data_copies=0,
    manual_steps={"Give the engine's user access": "runuser -u $engine -- test -r /etc/$engine/$engine.keystore"},
)
START_TIMEOUT = Breakage(
    "opensearch",
    r"""
    create 3.4.0; mkdir /etc/systemd/system/$engine.service.d
    printf '[Service]\nExecStartPre=sleep 0.5\nTimeoutStartSec=0.2\n' >/etc/systemd/system/$engine.service.d/slow.conf
    """,
    ("repair", "3.4.0"),
    data_copies=0,
    manual_steps={"Correct the unit": "sed -i /Timeout/d /etc/systemd/system/$engine.service.d/slow.conf"},
)
LINKED_ARCHIVE = Breakage(
    "opensearch",
    rf"""
    useradd --system $engine
    for version in 2.19.4 3.4.0; do
        cp -a $releases/archives/$version /opt/$engine-$version
        python3 -m zipfile -e $releases/{PLUGIN}-2.19.4.zip /opt/$engine-$version/plugins/{PLUGIN}
    done
    home=/opt/$engine
    ln -s $engine-2.19.4 $home; cp -r $home/config /etc/$engine
    printf '%s\n' [Service] User=$engine Environment=OPENSEARCH_PATH_CONF=/etc/$engine ExecStart=$home/bin/$engine \
        [Install] WantedBy=multi-user.target >/etc/systemd/system/$engine.service
    configure; populate 2.19.4
    ln -sfn $engine-3.4.0 $home
    """,
    ("back", "2.19.4"),
    data_copies=0,
)
