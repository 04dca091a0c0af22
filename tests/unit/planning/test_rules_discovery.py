"""Tests that a node stops only if its discovery settings let it start again and rejoin."""

from dataclasses import replace

import pytest

from shardlift.model import EngineKind, NewHost, ObservedHost, Readiness, TaskKind, Version
from shardlift.model.discovery import DiscoveryConfig
from shardlift.planning.rules.registry import check_hosts, check_node, check_plan
from tests.support.clusters.observations import CLUSTER, HOST, NAMES, NEW, make_observed_node, make_rule_input

RULE, SEEDS, PROVIDERS = "node_finds_cluster", "discovery.seed_hosts", "discovery.seed_providers"
ADDRESSES = ("10.0.0.1:9300", "10.0.0.2:9300", "10.0.0.3:9300")
LINE = 'discovery.seed_hosts: ["10.0.0.1:9300", "10.0.0.2:9300", "10.0.0.3:9300"]'
PUBLIC = {"transport.host": "0.0.0.0"}
BOOTSTRAP = {"cluster.initial_master_nodes": NAMES[0]}
FIRST = PUBLIC | BOOTSTRAP  # the first node of an enrolled cluster
ENROLLED = PUBLIC | {SEEDS: ADDRESSES[0]}
ES = EngineKind.ELASTICSEARCH


def make_input(first, *, others=ENROLLED, running=FIRST, addresses=ADDRESSES, masters=NAMES, **more):
    """Return a cluster whose first node runs with the settings `running`, and has `first` on its host."""
    nodes = tuple(
        make_observed_node(name, address=address, roles=frozenset({"data", "master" if name in masters else "ingest"}))
        for name, address in zip(NAMES, addresses, strict=False)
    )
    config = first if isinstance(first, DiscoveryConfig) else DiscoveryConfig(first, "opensearch.yml")
    hosts = [
        ObservedHost(node.name, others if at else running, 21, has_custom_java=False) for at, node in enumerate(nodes)
    ]
    defaults = {
        "nodes": nodes,
        "cluster": replace(CLUSTER, nodes=CLUSTER.nodes[: len(nodes)]),
        "readiness": Readiness(hosts=tuple(hosts)),
        "discovery": {node.name: DiscoveryConfig(others) for node in nodes} | {NAMES[0]: config},
    }
    return make_rule_input(has_operator_installation=True, **defaults | more)


def find(rule_input, rule=RULE):
    return [finding for finding in check_plan(rule_input) if finding.rule == rule]


def get_severities(first, **more):
    return [finding.severity for finding in find(make_input(first, **more))]


@pytest.mark.parametrize("settings", [FIRST, PUBLIC], ids=["cannot rejoin", "cannot start"])
def test_first_enrolled_node_is_blocked_with_line_to_add(settings, wording):
    rule_input = make_input(settings)
    (finding,) = find(rule_input)
    assert (finding.severity, finding.subject, finding.commands) == ("block", NAMES[0], (LINE,))
    assert str(finding) == wording
    assert finding in check_hosts(rule_input)
    assert sum(LINE in other.commands for other in check_plan(rule_input)) == 1, "a duplicate line prevents the start"


def test_fixed_file_passes_without_restart():
    rule_input = make_input(PUBLIC | {SEEDS: ",".join(ADDRESSES)})
    assert (find(rule_input), find(rule_input, "bootstrap_over")) == ([], [])


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({SEEDS: "10.0.0.2"}, []),
        ({SEEDS: '["10.0.0.1", "10.0.0.2:9300"]'}, []),
        ({SEEDS: "search.example.com"}, []),
        ({SEEDS: "${SEEDS}"}, []),
        ({PROVIDERS: "ec2"}, []),
        ({"discovery.zen.ping.unicast.hosts": "10.0.0.3"}, []),
        ({SEEDS: ""}, ["block"]),
        ({SEEDS: "[]"}, ["block"]),
        ({SEEDS: "10.0.0.1,localhost,[::1]:9300"}, ["block"]),
        ({PROVIDERS: "settings"}, ["block"]),
        ({SEEDS: "10.0.0.2", "discovery.type": "single-node"}, ["block"]),
        ({SEEDS: "10.0.0.2:9200"}, ["warn"]),
        ({SEEDS: "10.0.0.2", "transport.port": "9400-9500"}, ["warn"]),
        ({SEEDS: "192.0.2.7"}, ["warn"]),
        ({SEEDS: NAMES[0]}, ["warn"]),
    ],
)
def test_seed_hosts_block_only_if_they_certainly_lead_nowhere(settings, expected):
    assert get_severities(PUBLIC | settings) == expected


def test_data_node_is_no_seed_host():
    rule_input = make_input({SEEDS: "10.0.0.2"}, others={SEEDS: "10.0.0.3"}, masters=NAMES[2:])
    (finding,) = find(rule_input)
    assert (finding.severity, finding.commands) == ("block", (f'{SEEDS}: ["10.0.0.3:9300"]',))
    assert "replace" in finding.remedy


@pytest.mark.parametrize(("seeds", "expected"), [(("10.0.0.2",), []), (None, []), ((), ["block"])])
def test_hosts_file_provides_seeds(seeds, expected):
    assert get_severities(DiscoveryConfig(PUBLIC | {PROVIDERS: "file"}, file_seeds=seeds)) == expected


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        (BOOTSTRAP, []),
        (FIRST, []),
        ({}, []),
        ({"network.host": "_site_", "transport.host": "_local:ipv4_,localhost"}, []),
        (PUBLIC | {"discovery.type": "single-node"}, []),
        (PUBLIC | {SEEDS: ""}, []),
        (PUBLIC, ["block"]),
        ({"network.publish_host": "_eth0_"}, ["block"]),
        (BOOTSTRAP | {"discovery.type": "single-node"}, ["block"]),
    ],
)
def test_single_node_is_blocked_only_if_it_cannot_start(settings, expected):
    assert get_severities(settings, addresses=["127.0.0.1:9300"], downtime=True) == expected


def test_bootstrap_check_applies_from_elasticsearch_7_and_advice_also_suits_6():
    nodes = (make_observed_node(NAMES[0], "6.8.23", engine=ES),)
    rule_input = make_input(PUBLIC, nodes=nodes, image=replace(NEW, engine=ES, version=Version(7, 17, 29)))
    assert find(replace(rule_input, kind=TaskKind.REBOOTING)) == []
    assert find(rule_input)[0].commands[0].startswith("discovery.zen.ping.unicast.hosts:")


@pytest.mark.parametrize("downtime", [False, True])
def test_only_master_needs_no_seed_hosts(downtime):
    assert get_severities(FIRST, masters=NAMES[:1], downtime=downtime) == []


@pytest.mark.parametrize("host", ["127.0.0.1", "10.0.0.1", "[fd00::1]"])
def test_nodes_on_one_host_use_default_loopback_ports(host):
    assert get_severities(FIRST, others=FIRST, addresses=[f"{host}:930{at}" for at in range(3)]) == []


def test_node_that_leaves_shared_host_needs_seed_hosts():
    moves = {NAMES[0]: NewHost("spare", "10.0.0.1", "10.0.0.9")}
    addresses = [f"10.0.0.1:930{at}" for at in range(3)]
    assert get_severities(FIRST, others=FIRST, addresses=addresses, new_hosts=moves) == ["block"]


def test_full_cluster_restart_is_blocked_only_if_no_node_lists_this_one():
    assert get_severities(FIRST, downtime=True) == ["warn"]
    assert get_severities(FIRST, others={SEEDS: "10.0.0.2,10.0.0.3"}, downtime=True) == ["block"]


@pytest.mark.parametrize(
    "change",
    [
        {"discovery": {}},
        {"discovery": {NAMES[0]: DiscoveryConfig(FIRST, uncertainty="a custom command")}},
        {"hosts": {NAMES[0]: replace(HOST, has_operator_script=True)}},
    ],
    ids=["no host access", "custom command", "script"],
)
def test_uncertain_settings_only_warn(change):
    assert get_severities(FIRST, **change) == ["warn"]


def test_unreadable_settings_are_reported():
    (finding,) = find(make_input(DiscoveryConfig({}, read_error="line 3"), running={SEEDS: "10.0.0.2"}))
    assert (finding.severity, finding.evidence) == ("warn", "line 3")


def test_recoveries_and_retries_are_never_blocked():
    rule_input = make_input(PUBLIC)
    for kind in (TaskKind.ROLLING_BACK, TaskKind.REJECTING):
        assert find(replace(rule_input, kind=kind)) == []
    assert RULE not in {finding.rule for finding in check_node(replace(rule_input, node=CLUSTER.nodes[0]))}
    assert "block" not in get_severities(PUBLIC, nodes=rule_input.observation.nodes[1:])


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("cluster.name", "other", ["block"]),
        ("node.name", "other", ["warn"]),
        ("path.data", "/other", ["block"]),
        ("path.data", "/data/", []),
        ("node.name", "${HOSTNAME}", []),
    ],
)
def test_edits_that_rehearsal_would_hide_are_reported(key, value, expected):
    running = {SEEDS: "10.0.0.2", "cluster.name": "books", "node.name": NAMES[0], "path.data": "/data"}
    assert get_severities(running | {key: value}, running=running) == expected


def test_full_cluster_restart_can_rename_cluster():
    renamed = {SEEDS: ",".join(ADDRESSES), "cluster.name": "other"}
    assert get_severities(renamed, others=renamed, downtime=True) == []


def test_advice_for_compose_uses_service_names():
    configs = {name: DiscoveryConfig(FIRST, service=f"es{at}") for at, name in enumerate(NAMES)}
    (finding,) = find(make_input(FIRST, discovery=configs))
    assert finding.commands == (f"{SEEDS}: es0:9300,es1:9300,es2:9300",)


@pytest.mark.parametrize(
    ("config", "evidence"),
    [
        (DiscoveryConfig({}), ["xpack.security.enabled is not set"]),
        (DiscoveryConfig({"xpack.security.enabled": "false"}), []),
        (DiscoveryConfig({"xpack.security.enabled": "true"}, option_names=frozenset({"node.data"})), ["node.data"]),
    ],
)
def test_settings_that_are_not_translated_block_without_rehearsal(config, evidence):
    assert [finding.evidence for finding in find_blockers_for_8(config)] == evidence


def find_blockers_for_8(config, **more):
    rule_input = make_input(
        config,
        nodes=(make_observed_node(NAMES[0], "7.17.29", engine=ES),),
        image=replace(NEW, engine=ES, version=Version(8, 19, 0)),
        hosts={NAMES[0]: HOST},
        **more,
    )
    return [finding for finding in find(rule_input, "node_can_start") if finding.severity == "block"]


@pytest.mark.parametrize(
    ("observed", "value"),
    [
        ({}, "false"),
        ({"readiness": Readiness(sends_credentials=True)}, "true"),
        ({"running": {"xpack.security.transport.ssl.enabled": "true"}}, "true"),
    ],
)
def test_remedy_does_not_disable_security_that_a_paid_license_enables(observed, value):
    (finding,) = find_blockers_for_8(DiscoveryConfig({}), **observed)
    assert finding.remedy.split("`")[1] == f"xpack.security.enabled: {value}"


LEGACY_SEEDS = {"discovery.zen.ping.unicast.hosts": ADDRESSES[0]}


def check_upgrade_from_6(settings, count=1, source="6.8.23", **more):
    rule_input = make_input(settings, running=settings, addresses=ADDRESSES[:count])
    nodes = tuple(replace(node, engine=ES, version=Version.parse(source)) for node in rule_input.observation.nodes)
    image = replace(NEW, engine=ES, version=Version(7, 17, 28))
    observation = replace(rule_input.observation, nodes=nodes, elected_master=NAMES[0])
    return find(
        replace(rule_input, observation=observation, image=image, **{"downtime": True} | more), "cluster_can_form"
    )


@pytest.mark.parametrize(
    ("settings", "more", "severities"),
    [
        (LEGACY_SEEDS, {}, ["block"]),
        (PUBLIC, {}, ["block"]),
        (LEGACY_SEEDS, {"discovery": {}}, ["warn"]),
        ({}, {"discovery": {}}, ["warn"]),
        (LEGACY_SEEDS | BOOTSTRAP, {}, ["warn"]),
        (LEGACY_SEEDS | {"discovery.type": "single-node"}, {}, []),
        ({"network.host": "127.0.0.1"}, {}, []),
        (LEGACY_SEEDS, {"source": "7.10.2"}, []),
        (LEGACY_SEEDS, {"count": 3, "downtime": False}, []),
    ],
)
def test_full_restart_from_elasticsearch_6_needs_a_first_election(settings, more, severities) -> None:
    assert [finding.severity for finding in check_upgrade_from_6(settings, **more)] == severities


@pytest.mark.parametrize("count", [1, 2, 3])
def test_remedy_for_first_election_depends_on_cluster_size(count: int, wording) -> None:
    (finding,) = check_upgrade_from_6(LEGACY_SEEDS, count)
    assert str(finding.remedy) == wording
