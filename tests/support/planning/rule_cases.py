"""For each rule, an input that makes it block or warn."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime

from shardlift.model import (
    ClusterSettings,
    Deprecation,
    EngineKind,
    Health,
    HealthSeen,
    HostSeen,
    Kept,
    NewHost,
    PluginSeen,
    Readiness,
    Rehearsal,
    Strategy,
    TemplateSeen,
    Version,
    VotingSeen,
)
from shardlift.model.authentication import AuthenticationMethod
from shardlift.model.host_programs import MissingPrograms
from shardlift.model.readiness import DataMount
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    AWARENESS,
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    copy,
    index,
    member,
    moved,
    rule_input,
    seen,
    to_elasticsearch_9,
    with_downtime,
    with_roles,
)

ES = EngineKind.ELASTICSEARCH
GREEN = HealthSeen(Health.GREEN, 3, 2, 0, 0, 0, 0, timed_out=False)
RED = HealthSeen(Health.RED, 3, 0, 0, 0, 1, 0, timed_out=False)
ON_NEW = replace(CLUSTER, nodes=tuple(replace(node, image_id=NEW.id) for node in CLUSTER.nodes))
LAST_ON_NEW = replace(CLUSTER, nodes=(*CLUSTER.nodes[:2], replace(CLUSTER.nodes[2], image_id=NEW.id)))
IN_PLACE = Strategy.IN_PLACE
# Rule ID -> an input for which this is the only admission rule that blocks
BLOCKS: dict[str, RuleInput] = {
    "target_differs": rule_input(cluster=ON_NEW),
    "version_hop_allowed": rule_input(nodes=tuple(member(name, "2.18.0") for name in NAMES)),
    "index_compatible": rule_input(indices=(index(created_on=Version(1, 3, 20)),)),
    "java_available": rule_input(java_problem="only Java 8 is here"),
    "plugins_available": rule_input(
        nodes=tuple(member(name, plugins=(PluginSeen("analysis-icu", "2.19.4"),)) for name in NAMES), image_plugins=()
    ),
    "host_programs_installed": rule_input(hosts={NAMES[0]: replace(HOST, missing_programs=MissingPrograms(("tar",)))}),
    "hosts_ready": rule_input(hosts={NAMES[0]: replace(HOST, offered=("2.19.4",))}),
    "node_can_start": rule_input(
        hosts={NAMES[0]: replace(HOST, keystore="password", password=replace(HOST.password, certain=True))}
    ),
    "target_starts": rule_input(
        hosts={NAMES[0]: replace(HOST, rehearsal=Rehearsal(starts=False, cause="unknown setting [path.dta]"))}
    ),
    "nodes_present": rule_input(cluster=LAST_ON_NEW, nodes=tuple(member(name) for name in NAMES[:2])),
    "unavailable_budget": rule_input(nodes=(member(NAMES[0]),), shards=(), indices=()),
    "not_leaving": rule_input(leaving=frozenset({NAMES[1]})),
    "cluster_healthy": rule_input(health=RED, shards=(copy(None, primary=True),)),
    "cluster_state_at_rest": rule_input(health=replace(GREEN, in_flight_fetch=1)),
    "data_nodes_minimum": with_roles("data+master", "data+master", "master", shards=(), indices=()),
    "master_quorum": with_roles("data+master", "data+master", "data"),
    "copies_can_return": rule_input(indices=(index(settings={"index.routing.allocation.require._name": NAMES[0]}),)),
    "last_started_copy": rule_input(IN_PLACE, shards=(copy(NAMES[0], primary=True),), indices=(index(replicas=0),)),
    "copies_fit": rule_input(indices=(index(replicas=2),)),
    "closed_indices_replicated": rule_input(indices=(index(), index("shut", closed=True))),
    "zones_present": rule_input(
        settings=ClusterSettings(
            persistent={AWARENESS + "force.zone.values": "zone-a,zone-b"}, defaults={AWARENESS + "attributes": "zone"}
        )
    ),
    "zone_ceiling": replace(moved({0: "zone-c"}, None, 3, "zone-b"), strategy=IN_PLACE),
    "shard_limit_room": rule_input(
        indices=(index(primaries=3),), settings=ClusterSettings(transient={"cluster.max_shards_per_node": "2"})
    ),
    "disk_room": rule_input(nodes=tuple(member(name, disk_available_bytes=180) for name in NAMES)),
    "disk_watermarks": rule_input(
        nodes=(*(member(name) for name in NAMES[:2]), member(NAMES[2], disk_available_bytes=140))
    ),
    "no_archived_settings": rule_input(settings=ClusterSettings(persistent={"archived.indices.old": "7"})),
    "voting_exclusions_clean": rule_input(voting=VotingSeen(frozenset(), frozenset({"old-node"}))),
    "allocation_enabled": rule_input(
        settings=ClusterSettings(persistent={"cluster.routing.allocation.enable": "primaries"})
    ),
    "no_leftover_excludes": rule_input(
        settings=ClusterSettings(transient={"cluster.routing.allocation.exclude._name": f"x,{NAMES[1]}"})
    ),
    "empty_disk_room": rule_input(new_hosts={NAMES[1]: NewHost("spare", "10.0.0.2", "10.0.0.9", free_bytes=1)}),
    "no_running_snapshot": rule_input(running_snapshots=1),
    "no_running_work": rule_input(running_work=("indices:data/write/reindex (task x:7)",)),
    "cluster_writable": rule_input(settings=ClusterSettings({"cluster.blocks.read_only": "true"})),
    "canary_name_clear": rule_input(
        canary=True,
        cluster=replace(CLUSTER, nodes=(*CLUSTER.nodes[:2], replace(CLUSTER.nodes[2], name="a, rack 1"))),
        nodes=(*map(member, NAMES[:2]), member("a, rack 1")),
    ),
    "indices_backed_up": rule_input(backup_check=True),
    "load_low": rule_input(load_check=True, nodes=tuple(member(name, cpu_percent=95) for name in NAMES)),
    "known_faults": rule_input(
        nodes=tuple(member(name, "2.13.0", plugins=(PluginSeen("opensearch-security", "2.13.0.0"),)) for name in NAMES),
        image=replace(NEW, version=Version(2, 15, 0)),
    ),
    "deprecations_resolved": to_elasticsearch_9(
        Deprecation("cluster_settings", "", critical=True, message="m", details="d", url="https://x")
    ),
    "no_removed_settings": rule_input(
        readiness=Readiness((TemplateSeen("_template/t", {"index.store.hybrid.mmap.extensions": "dvd"}),))
    ),
    "security_documents_current": rule_input(readiness=Readiness(old_security=True)),
    "clients_supported": rule_input(settings=ClusterSettings({"compatibility.override_main_response_version": "true"})),
    "certificates_valid": rule_input(readiness=Readiness(expiry={"certs/node.pem": datetime.now(UTC)})),
    "upgrade_finalized": rule_input(cluster=replace(CLUSTER, kept=Kept("t", OLD.id, OLD.reference, datetime.now(UTC)))),
    "all_nodes_stop": with_downtime(nodes=(*map(member, NAMES[:2]), member("stranger-9-1"))),
    "cluster_can_form": with_downtime(
        readiness=Readiness(hosts=(HostSeen(NAMES[0], {"gateway.recover_after_data_nodes": "3"}, 21, own_java=False),))
    ),
    "way_back_exists": with_downtime(keep_problems=None),
    "data_outlives_container": rule_input(
        operated=True,
        readiness=Readiness(containers=frozenset(NAMES), data_mounts={NAMES[0]: (DataMount("/data", "/", "overlay"),)}),
    ),
}
# Rule ID -> an input for which a warning from this rule is the only finding
WARNS: dict[str, RuleInput] = {
    "members_known": rule_input(nodes=(*seen().nodes, member("stranger-9-1"))),
    "dead_node_is_down": rule_input(IN_PLACE, unsaved=True, chosen=frozenset(NAMES[:1])),
    "no_open_searches": rule_input(readiness=Readiness(open_searches={NAMES[0]: 3})),
    "dangling_indices": rule_input(dangling=("ghost",)),
    "way_back_permitted": rule_input(lacking=("cluster:admin/snapshot/restore",)),
    "writes_go_on": rule_input(IN_PLACE, indices=(index(settings={"index.write.wait_for_active_shards": "all"}),)),
    "bootstrap_over": rule_input(
        operated=True,
        readiness=Readiness(hosts=(HostSeen("a", {"cluster.initial_master_nodes": "a"}, java=21, own_java=False),)),
    ),
    "searchable_snapshots": rule_input(indices=(index(), index("cold", settings={"index.store.type": "snapshot"}))),
    "own_java_fits": rule_input(operated=True, readiness=Readiness(hosts=(HostSeen("a", {}, java=8, own_java=True),))),
    "jvm_options_fit": rule_input(
        operated=True, readiness=Readiness(hosts=(HostSeen(NAMES[0], {}, java=21, own_java=False),))
    ),
    "logins_tested": rule_input(readiness=Readiness(authentication=(AuthenticationMethod("sso", "saml"),))),
    "others_in_order": rule_input(readiness=Readiness(), indices=(index(), index(".kibana_1"))),
    "wazuh_supported": rule_input(nodes=tuple(member(name, home="/usr/share/wazuh-indexer") for name in NAMES)),
    "graylog_supported": rule_input(indices=(index(), index("graylog_0"))),
    "write_clients_supported": rule_input(
        nodes=tuple(member(name, "1.3.20") for name in NAMES),
        image=replace(NEW, version=Version(2, 19, 4)),
        indices=(index("filebeat-7.12.1", created_on=Version(1, 3, 20)), index(created_on=Version(1, 3, 20))),
    ),
    "date_formats_compatible": rule_input(
        nodes=tuple(member(name, "6.8.23", engine=ES) for name in NAMES),
        indices=(index(created_by=ES, created_on=Version(6, 8, 23)),),
        image=replace(NEW, engine=ES, version=Version(7, 17, 29)),
        readiness=Readiness(deprecations=(), date_formats={"events": ("YYYY-MM-dd",)}),
    ),
    "cluster_stays_reachable": rule_input(readiness=Readiness(containers=frozenset(NAMES), endpoints=1)),
    "compose_project_ready": rule_input(hosts={name: replace(HOST, publishes_port=name == NAMES[0]) for name in NAMES}),
    "downtime_needed": rule_input(IN_PLACE, downtime=True, keep_problems={}),
    "no_transient_settings": with_downtime(settings=ClusterSettings(transient={"indices.breaker.total.limit": "80%"})),
    "kept_files_fit": with_downtime(shards=(copy(NAMES[0], primary=True, size_bytes=800),)),
}
# Rule ID -> an input and batches (as node positions) for which only this rule has a finding
BLOCKS_ORDER: dict[str, tuple[RuleInput, Sequence[Sequence[int]]]] = {
    "unavailable_budget": (with_roles("data", "data", "data+master", shards=()), [[0, 1], [2]]),
    "tier_order": (with_roles("data+master", "data_hot+data", "data_cold+data"), [[1], [2], [0]]),
    "one_master_at_a_time": (rule_input(shards=(), budget=2), [[0, 1], [2]]),
    "last_old_master": (with_roles("data+master", "data", "data"), [[1], [0], [2]]),
    "no_shared_shards": (with_roles("data", "data", "data+master", budget=2), [[0, 1], [2]]),
    "tier_stays": (with_roles("data_hot", "data_hot", "data_warm+master", shards=(), budget=2), [[0, 1]]),
}
