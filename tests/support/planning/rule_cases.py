"""For each rule, an input that makes it block or warn."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime

from shardlift.model import (
    ClusterSettings,
    Deprecation,
    EngineKind,
    Health,
    NewHost,
    ObservedHealth,
    ObservedHost,
    ObservedPlugin,
    ObservedSnapshot,
    ObservedTemplate,
    Readiness,
    Rehearsal,
    RollbackData,
    SnapshotState,
    Strategy,
    TaskKind,
    Version,
    VotingConfig,
)
from shardlift.model.authentication import AuthenticationMethod
from shardlift.model.deprecation_log import DeprecationLog
from shardlift.model.discovery import DiscoveryConfig
from shardlift.model.held_canary import HeldCanary
from shardlift.model.home_files import HomeChanges, HomeFile
from shardlift.model.host_programs import MissingPrograms
from shardlift.model.lifecycle import PolicyError, PolicyStatus, ScheduleStatus, SnapshotPolicy
from shardlift.model.observation import Disk
from shardlift.model.readiness import DataMount
from shardlift.model.repository_storage import Place, RepositoryStorage, Volatility
from shardlift.planning.lifecycle_work import ILM_PIN
from shardlift.planning.rules.rule_input import RuleInput, predicts_harm
from tests.support.clusters.observations import (
    AWARENESS,
    CLUSTER,
    HOST,
    NAMES,
    NEW,
    OLD,
    make_elasticsearch_9_input,
    make_full_restart_input,
    make_input_with_roles,
    make_observation,
    make_observed_index,
    make_observed_node,
    make_rule_input,
    make_shard_copy,
    make_zone_migration_input,
)
from tests.support.planning.default_settings import keep_old_defaults

ES = EngineKind.ELASTICSEARCH
GREEN = ObservedHealth(Health.GREEN, 3, 2, 0, 0, 0, 0, timed_out=False)
RED = ObservedHealth(Health.RED, 3, 0, 0, 0, 1, 0, timed_out=False)
ON_NEW = replace(CLUSTER, nodes=tuple(replace(node, image_id=NEW.id) for node in CLUSTER.nodes))
LAST_ON_NEW = replace(CLUSTER, nodes=(*CLUSTER.nodes[:2], replace(CLUSTER.nodes[2], image_id=NEW.id)))
IN_PLACE = Strategy.IN_PLACE
# Rule ID -> an input for which this is the only admission rule that blocks
IN_PRIVATE_TMP = Place("/tmp/backups", Disk(2**40, 2**39), volatility=Volatility.PROCESS, remedy="move it")

BLOCKS: dict[str, RuleInput] = {
    "target_differs": make_rule_input(cluster=ON_NEW),
    "version_hop_allowed": make_rule_input(nodes=tuple(make_observed_node(name, "2.18.0") for name in NAMES)),
    "index_compatible": make_rule_input(indices=(make_observed_index(created_on=Version(1, 3, 20)),)),
    "java_available": make_rule_input(java_problem="only Java 8 is here"),
    "plugins_available": make_rule_input(
        nodes=tuple(make_observed_node(name, plugins=(ObservedPlugin("analysis-icu", "2.19.4"),)) for name in NAMES),
        image_plugins=(),
    ),
    "host_programs_installed": make_rule_input(
        hosts={NAMES[0]: replace(HOST, missing_programs=MissingPrograms(("tar",)))}
    ),
    "hosts_ready": make_rule_input(hosts={NAMES[0]: replace(HOST, offered=("2.19.4",))}),
    "index_files_present": make_rule_input(
        indices=(make_observed_index(settings={"index.analysis.filter.own.stopwords_path": "stop.txt"}),),
        missing_files={NAMES[0]: ("stop.txt",)},
    ),
    "node_can_start": make_rule_input(
        hosts={NAMES[0]: replace(HOST, keystore="password", password=replace(HOST.password, has_vendor_command=True))}
    ),
    "node_finds_cluster": make_rule_input(
        has_operator_installation=True,
        discovery={NAMES[0]: DiscoveryConfig({"network.host": "0.0.0.0"}, "opensearch.yml")},
    ),
    "target_starts": make_rule_input(
        hosts={NAMES[0]: replace(HOST, rehearsal=Rehearsal(starts=False, cause="unknown setting [path.dta]"))}
    ),
    "node_restarts": replace(
        make_rule_input(
            hosts={
                NAMES[0]: replace(
                    HOST,
                    rehearsal=Rehearsal(starts=False, cause="unknown setting"),
                    files_changed_since_start=("a.yml",),
                )
            }
        ),
        kind=TaskKind.REBOOTING,
    ),
    "nodes_present": make_rule_input(cluster=LAST_ON_NEW, nodes=tuple(make_observed_node(name) for name in NAMES[:2])),
    "unavailable_budget": make_rule_input(nodes=(make_observed_node(NAMES[0]),), shards=(), indices=()),
    "not_leaving": make_rule_input(shutdown_nodes=frozenset({NAMES[1]})),
    "cluster_healthy": make_rule_input(health=RED, shards=(make_shard_copy(None, primary=True),)),
    "cluster_state_at_rest": make_rule_input(health=replace(GREEN, in_flight_fetch=1)),
    "data_nodes_minimum": make_input_with_roles("data+master", "data+master", "master", shards=(), indices=()),
    "master_quorum": make_input_with_roles("data+master", "data+master", "data"),
    "copies_can_return": make_rule_input(
        indices=(make_observed_index(settings={"index.routing.allocation.require._name": NAMES[0]}),)
    ),
    "last_started_copy": make_rule_input(
        IN_PLACE, shards=(make_shard_copy(NAMES[0], primary=True),), indices=(make_observed_index(replicas=0),)
    ),
    "copies_fit": make_rule_input(indices=(make_observed_index(replicas=2),)),
    "closed_indices_replicated": make_rule_input(
        indices=(make_observed_index(), make_observed_index("shut", closed=True))
    ),
    "zones_present": make_rule_input(
        settings=ClusterSettings(
            persistent={AWARENESS + "force.zone.values": "zone-a,zone-b"}, defaults={AWARENESS + "attributes": "zone"}
        )
    ),
    "zone_ceiling": replace(make_zone_migration_input({0: "zone-c"}, None, 3, "zone-b"), strategy=IN_PLACE),
    "shard_limit_room": make_rule_input(
        indices=(make_observed_index(primaries=3),),
        settings=ClusterSettings(transient={"cluster.max_shards_per_node": "2"}),
    ),
    "disk_room": make_rule_input(nodes=tuple(make_observed_node(name, disk_available_bytes=180) for name in NAMES)),
    "disk_watermarks": make_rule_input(
        nodes=(
            *(make_observed_node(name) for name in NAMES[:2]),
            make_observed_node(NAMES[2], disk_available_bytes=140),
        )
    ),
    "no_archived_settings": make_rule_input(settings=ClusterSettings(persistent={"archived.indices.old": "7"})),
    "voting_exclusions_clean": make_rule_input(voting=VotingConfig(frozenset(), frozenset({"old-node"}))),
    "allocation_enabled": make_rule_input(
        settings=ClusterSettings(persistent={"cluster.routing.allocation.enable": "primaries"})
    ),
    "no_leftover_excludes": make_rule_input(
        settings=ClusterSettings(transient={"cluster.routing.allocation.exclude._name": f"x,{NAMES[1]}"})
    ),
    "empty_disk_room": make_rule_input(new_hosts={NAMES[1]: NewHost("spare", "10.0.0.2", "10.0.0.9", free_bytes=1)}),
    "no_running_snapshot": make_rule_input(running_snapshots=None),
    "repositories_survive": make_rule_input(
        repository_storage={"backups": RepositoryStorage({NAMES[0]: IN_PRIVATE_TMP})}
    ),
    "snapshot_possible": make_rule_input(repository="missing"),
    "no_running_work": make_rule_input(running_operations=("indices:data/write/reindex (task x:7)",)),
    "cluster_writable": make_rule_input(settings=ClusterSettings({"cluster.blocks.read_only": "true"})),
    "canary_name_clear": make_rule_input(
        canary=True,
        cluster=replace(CLUSTER, nodes=(*CLUSTER.nodes[:2], replace(CLUSTER.nodes[2], name="a, rack 1"))),
        nodes=(*map(make_observed_node, NAMES[:2]), make_observed_node("a, rack 1")),
    ),
    "indices_backed_up": make_rule_input(backup_check=True),
    "load_low": make_rule_input(
        load_check=True, nodes=tuple(make_observed_node(name, cpu_percent=95) for name in NAMES)
    ),
    "known_faults": make_rule_input(
        nodes=tuple(
            make_observed_node(name, "2.13.0", plugins=(ObservedPlugin("opensearch-security", "2.13.0.0"),))
            for name in NAMES
        ),
        image=replace(NEW, version=Version(2, 15, 0)),
    ),
    "deprecations_resolved": make_elasticsearch_9_input(
        Deprecation("cluster_settings", "", critical=True, message="m", details="d", url="https://x")
    ),
    "no_removed_settings": make_rule_input(
        readiness=Readiness((ObservedTemplate("_template/t", {"index.store.hybrid.mmap.extensions": "dvd"}),))
    ),
    "security_documents_current": make_rule_input(readiness=Readiness(has_legacy_security=True)),
    "clients_supported": make_rule_input(
        settings=ClusterSettings({"compatibility.override_main_response_version": "true"})
    ),
    "certificates_valid": make_rule_input(
        readiness=Readiness(certificate_expiry={"certs/node.pem": datetime.now(UTC)})
    ),
    "upgrade_finalized": make_rule_input(
        cluster=replace(CLUSTER, kept=RollbackData("t", OLD.id, OLD.reference, datetime.now(UTC)))
    ),
    "canary_decided": make_rule_input(cluster=replace(CLUSTER, held_canary=HeldCanary(NAMES[0], "t", OLD.id))),
    "members_known": make_rule_input(nodes=(*make_observation().nodes, make_observed_node("stranger-9-1"))),
    "dangling_indices": make_rule_input(dangling=("ghost",)),
    "date_formats_compatible": make_rule_input(
        nodes=tuple(make_observed_node(name, "6.8.23", engine=ES) for name in NAMES),
        indices=(make_observed_index(created_by=ES, created_on=Version(6, 8, 23)),),
        image=replace(NEW, engine=ES, version=Version(7, 17, 29)),
        readiness=Readiness(deprecations=(), date_formats={"events": ("YYYY-MM-dd",)}),
    ),
    "comparison_passed": make_rule_input(
        failed_comparisons={NEW.reference: predicts_harm(reason="it failed", evidence="a query", remedy="fix it")}
    ),
    "all_nodes_stop": make_full_restart_input(
        nodes=(*map(make_observed_node, NAMES[:2]), make_observed_node("stranger-9-1"))
    ),
    "cluster_can_form": make_full_restart_input(
        readiness=Readiness(
            hosts=(ObservedHost(NAMES[0], {"gateway.recover_after_data_nodes": "3"}, 21, has_custom_java=False),)
        )
    ),
    "way_back_exists": make_full_restart_input(rollback_data_problems=None, snapshot=False),
    "data_outlives_container": make_rule_input(
        has_operator_installation=True,
        readiness=Readiness(containers=frozenset(NAMES), data_mounts={NAMES[0]: (DataMount("/data", "/", "overlay"),)}),
    ),
}
# Rule ID -> an input for which a warning from this rule is the only finding
WARNS: dict[str, RuleInput] = {
    "dead_node_is_down": make_rule_input(IN_PLACE, discards_data=True, selected_nodes=frozenset(NAMES[:1])),
    "snapshots_stay_readable": make_rule_input(
        snapshots=(ObservedSnapshot("old", SnapshotState.SUCCESS, None, None, None, 1, 0, "7.10.2"),)
    ),
    "no_pinned_indices": make_rule_input(delayed_indices={"books": ILM_PIN}),
    "no_failed_policies": make_rule_input(policies=PolicyStatus(errors=(PolicyError("books", "rollover"),))),
    "no_failed_snapshot_policies": make_rule_input(
        policies=PolicyStatus(schedules=ScheduleStatus((SnapshotPolicy("nightly", failure="the disk is full"),)))
    ),
    "policies_keep_running": make_rule_input(policies=PolicyStatus(uses_ism=True)),
    "no_open_searches": make_rule_input(readiness=Readiness(open_searches={NAMES[0]: 3})),
    "no_deprecated_requests": make_rule_input(
        deprecation_logs={NAMES[0]: DeprecationLog(problem="the log has an unknown layout", remedy="read it")}
    ),
    "engine_files_unchanged": make_rule_input(
        hosts={NAMES[0]: replace(HOST, home_changes=HomeChanges((HomeFile("bin/opensearch-env", "changed"),)))}
    ),
    "way_back_permitted": make_rule_input(missing_privileges=("cluster:admin/snapshot/restore",)),
    "writes_go_on": make_rule_input(
        IN_PLACE, indices=(make_observed_index(settings={"index.write.wait_for_active_shards": "all"}),)
    ),
    "bootstrap_over": keep_old_defaults(
        make_rule_input(
            has_operator_installation=True,
            readiness=Readiness(
                hosts=(ObservedHost("a", {"cluster.initial_master_nodes": "a"}, java=21, has_custom_java=False),)
            ),
        )
    ),
    "searchable_snapshots": make_rule_input(
        indices=(make_observed_index(), make_observed_index("cold", settings={"index.store.type": "snapshot"}))
    ),
    "own_java_fits": keep_old_defaults(
        make_rule_input(
            has_operator_installation=True,
            readiness=Readiness(hosts=(ObservedHost("a", {}, java=8, has_custom_java=True),)),
        )
    ),
    "jvm_options_fit": keep_old_defaults(
        make_rule_input(
            has_operator_installation=True,
            readiness=Readiness(hosts=(ObservedHost(NAMES[0], {}, java=21, has_custom_java=False),)),
        )
    ),
    "defaults_unchanged": make_rule_input(
        readiness=Readiness(hosts=(ObservedHost("a", {}, java=21, has_custom_java=False),))
    ),
    "logins_tested": make_rule_input(readiness=Readiness(authentication=(AuthenticationMethod("sso", "saml"),))),
    "others_in_order": make_rule_input(
        readiness=Readiness(), indices=(make_observed_index(), make_observed_index(".kibana_1"))
    ),
    "enterprise_search_removed": make_elasticsearch_9_input(
        indices=tuple(
            make_observed_index(name, created_by=ES, created_on=Version(8, 19, 0))
            for name in ("books", ".ent-search-actastic-engines_v26")
        )
    ),
    "latest_patch_first": make_elasticsearch_9_input(has_operator_installation=True),
    "wazuh_supported": make_rule_input(
        nodes=tuple(make_observed_node(name, home="/usr/share/wazuh-indexer") for name in NAMES)
    ),
    "graylog_supported": make_rule_input(indices=(make_observed_index(), make_observed_index("graylog_0"))),
    "write_clients_supported": make_rule_input(
        nodes=tuple(make_observed_node(name, "1.3.20") for name in NAMES),
        image=replace(NEW, version=Version(2, 19, 4)),
        indices=(
            make_observed_index("filebeat-7.12.1", created_on=Version(1, 3, 20)),
            make_observed_index(created_on=Version(1, 3, 20)),
        ),
    ),
    "cluster_stays_reachable": make_rule_input(readiness=Readiness(containers=frozenset(NAMES), endpoints=1)),
    "compose_project_ready": make_rule_input(
        hosts={name: replace(HOST, publishes_port=name == NAMES[0]) for name in NAMES}
    ),
    "downtime_needed": make_rule_input(IN_PLACE, downtime=True, rollback_data_problems={}),
    "no_transient_settings": make_full_restart_input(
        settings=ClusterSettings(transient={"indices.breaker.total.limit": "80%"})
    ),
    "kept_files_fit": make_full_restart_input(shards=(make_shard_copy(NAMES[0], primary=True, size_bytes=800),)),
}
# Rule ID -> an input and batches (as node positions) for which only this rule has a finding
BLOCKS_ORDER: dict[str, tuple[RuleInput, Sequence[Sequence[int]]]] = {
    "unavailable_budget": (make_input_with_roles("data", "data", "data+master", shards=()), [[0, 1], [2]]),
    "tier_order": (make_input_with_roles("data+master", "data_hot+data", "data_cold+data"), [[1], [2], [0]]),
    "one_master_at_a_time": (make_rule_input(shards=(), max_nodes_down=2), [[0, 1], [2]]),
    "last_old_master": (make_input_with_roles("data+master", "data", "data"), [[1], [0], [2]]),
    "no_shared_shards": (make_input_with_roles("data", "data", "data+master", max_nodes_down=2), [[0, 1], [2]]),
    "role_stays": (
        make_input_with_roles("data+ingest", "data+ingest", "data+master", shards=(), max_nodes_down=2),
        [[0, 1]],
    ),
    "tier_stays": (
        make_input_with_roles("data_hot", "data_hot", "data_warm+master", shards=(), max_nodes_down=2),
        [[0, 1]],
    ),
}
