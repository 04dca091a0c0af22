"""A registry of the functions that print remedies, and of the tests that execute them.

It covers requests that modify a cluster and commands of other programs. Each entry counts how many of them the function
prints, so adding one requires an update here. `unit/planning/test_remedy_ledger.py` compares this list with the source.
"""

from dataclasses import dataclass

# Endpoints whose modules are missing from the engines' test archives.
IN_X_PACK_6 = ("/_license", "/_ml", "/_xpack")  # the vendor's distribution of Elasticsearch 6.8 serves these
NOT_IN_THE_ARCHIVES = ("/_ssl", "/_migration", "/_nodes/shutdown", "/_plugins", *IN_X_PACK_6)


@dataclass(frozen=True)
class VerifiedRemedy:
    """A registry entry for remedies that a test executes.

    `test`: the test's file and function, or empty if a case in `cases.py` names this source.
    `but`: what the test does not cover.
    """

    count: int
    test: str = ""
    but: str = ""


@dataclass(frozen=True)
class UnverifiedRemedy:
    count: int
    reason: str


_REAL, _CASES = "long/engines/test_remedies.py::", "long/engines/test_remedy_cases.py::"
_SHELL, _HOSTS = "unit/planning/test_shell_remedies.py::", "long/hosts/test_remedies.py::"
_UPGRADED, _OLD = (
    f"{_REAL}test_remedies_unblock_opensearch_upgrade",
    f"{_REAL}test_remedies_unblock_elasticsearch_upgrade",
)
_RUNBOOK = f"{_REAL}test_rolling_runbook_and_read_only_remedy_allow_upgrade"
_DOWNTIME = f"{_REAL}test_full_cluster_restart_runbook_upgrades_cluster"
_LINE = "long/hosts/test_printed_line.py::test_printed_command_upgrades_host_and_starts_engine_once"
_PRINTED = "unit/planning/test_printed_rejection.py::"
_UNIT = f"{_HOSTS}test_remedies_fix_unit_that_would_not_start"
_MODULE = "the archives for tests lack the module {}"
_AGENT, _COMPOSE = "long/hosts/test_agent.py::", "long/compose/"
_REBUILD = "long/engines/test_reindexing.py::test_remedies_fix_name_conflict_and_leftover_write_block"
_SERIES = "long/engines/test_twins.py::test_advice_keeps_an_unusual_series_on_its_names"
_REAL_ILM = "long/engines/test_lifecycle_calls.py::test_advice_starts_ilm_and_removes_a_policy"
_STOPPED_ILM = "long/engines/test_lifecycle_calls.py::test_requests_of_status_and_check_let_ilm_work_again"
_FAILED_BACKUP = "flows/execution/test_policy_health.py::test_printed_requests_make_the_cluster_healthy"
_FAILED_POLICY = (
    "long/engines/test_busy_log_cluster.py::test_printed_requests_retry_a_failed_policy_and_release_a_pinned_index"
)
_UNDO, _SIMULATED = "unit/reindex/test_undo.py::", "it runs only on the simulator"
_ARCHIVED = f"{_REAL}test_printed_requests_remove_archived_cluster_settings"
_RESTORES, _NO_ISM = "long/engines/test_application_restores.py::", "ISM, which the archives for tests lack"
_DELETED = f"{_RESTORES}test_restoring_indices_creates_only_their_dependencies"
_DAMAGED = f"{_RESTORES}test_damaged_index_is_replaced_after_safety_snapshot"
_ILM = f"{_RESTORES}test_ilm_is_suspended_only_for_indices_it_would_delete"
_ISM_REBUILD, _ISM_RESTORE = "unit/reindex/test_ism_handover.py::", "unit/restores/test_restored_policies.py::"
_SCHEDULES = "unit/restores/test_restored_schedules.py::"
_PRIVATE_TMP = (
    "long/hosts/test_repository_places.py::test_repository_in_the_private_tmp_survives_with_the_printed_remedy"
)
_PASTED = "real/test_pasted_way_back.py::test_pasted_way_back_restores_the_original"
_EXISTING = "long/engines/test_existing_problems.py::"
_SKIPPED = "long/hosts/test_diagnosis.py::test_node_that_skipped_major_version_is_reverted_then_upgraded_in_two_steps"
_PLUGIN = "long/hosts/test_diagnosis.py::test_outdated_plugin_is_replaced_if_data_requires_installed_version"
_CONTRACT = "real/hosts/test_installation_contract.py::test_all_methods_install_with_same_result"
_SWEEP = "long/hosts/test_diagnosis_sweep.py::"
_SECURED = "long/hosts/test_diagnosis_secured.py::"
_SECRETS = f"{_SECURED}test_pasted_steps_restore_secure_settings_after_installation_fails_on_package_lock"
_MAPPING = f"{_COMPOSE}test_diagnosis.py::test_revert_after_rejected_mapping_recovers_moved_data_and_unflushed_writes"

LEDGER: dict[str, VerifiedRemedy | UnverifiedRemedy] = {
    "claims._make_foreign_claim_error": VerifiedRemedy(
        1, "long/hosts/test_lockouts.py::test_printed_request_removes_abandoned_claim"
    ),
    # Requests printed by rules
    "changed_defaults._iter_steps": VerifiedRemedy(
        3, "long/engines/test_changed_defaults.py::test_printed_advice_keeps_old_behavior"
    ),
    "remote_defaults.iter_remote_steps": VerifiedRemedy(
        1, "long/engines/test_changed_defaults.py::test_printed_advice_keeps_remote_clusters_required"
    ),
    "availability.not_leaving": UnverifiedRemedy(1, _MODULE.format("x-pack-shutdown")),
    "availability.report_last_started_copies": VerifiedRemedy(2),
    "availability.writes_go_on": VerifiedRemedy(1),
    "backups._advise_taking_snapshot": VerifiedRemedy(
        1, "long/engines/test_backups.py::test_backup_check_skips_only_the_broken_repository"
    ),
    "blocked_copies.report_unverified_moves": VerifiedRemedy(
        1, f"{_CASES}test_engine_accepts_diagnostic_requests_in_remedies"
    ),
    "cluster_state._suggest_fewer_replicas": VerifiedRemedy(1),
    "full_restart.no_transient_settings": VerifiedRemedy(1, _DOWNTIME),
    "copy_evidence.find_search_pipeline_obstacle": VerifiedRemedy(
        1, "real/test_filtered_accounts.py::test_index_rebuild_requires_unfiltered_account"
    ),
    "ism_handover.find_obstacle": VerifiedRemedy(
        3, f"{_ISM_REBUILD}test_index_is_refused_until_the_advice_is_followed", _SIMULATED
    ),
    "ism_handover._require_exemption": VerifiedRemedy(
        1, f"{_ISM_REBUILD}test_unreadable_policies_need_an_exemption", _SIMULATED
    ),
    "handover._resume_ism_policy": VerifiedRemedy(
        1, f"{_ISM_REBUILD}test_refused_assignment_is_a_warning_with_requests_that_work", "the setting, and a real ISM"
    ),
    "old_indices.alternatives": VerifiedRemedy(1, _RUNBOOK),
    "archived_settings.no_archived_settings": VerifiedRemedy(3, _ARCHIVED),
    "archived_settings.format_archived_settings_removal": VerifiedRemedy(1, _ARCHIVED),
    "leftovers._find_write_blocks": VerifiedRemedy(2, f"{_EXISTING}test_remedies_remove_index_and_cluster_blocks"),
    "leftovers.allocation_enabled": VerifiedRemedy(2),
    "leftovers.cluster_writable": VerifiedRemedy(
        2, but="the move to a remote store, which needs a repository in the files"
    ),
    "leftovers.iter_external_allocation_exclusions": VerifiedRemedy(2),
    "leftovers.format_settings_removal": VerifiedRemedy(1),
    "leftovers.voting_exclusions_clean": VerifiedRemedy(1),
    "shard_limits._find_exhausted_limit": VerifiedRemedy(1, f"{_EXISTING}test_remedies_raise_exhausted_shard_limits"),
    "placement.closed_indices_replicated": VerifiedRemedy(2, _OLD, but="the deletion"),
    "placement.copies_fit": VerifiedRemedy(1),
    "placement.dangling_indices": VerifiedRemedy(2, f"{_CASES}test_remedy_imports_or_deletes_dangling_index"),
    "placement.searchable_snapshots": VerifiedRemedy(1, _UPGRADED),
    "shard_limits.shard_limit_room": VerifiedRemedy(1),
    "placement.zones_present": VerifiedRemedy(2, but="forced values of which no node has one"),
    "deprecation_log.apply_log_level": VerifiedRemedy(
        1, "long/hosts/test_deprecation_log.py::test_disabled_or_unreadable_log_is_reported_and_remedy_enables_it"
    ),
    "read_only_indices.warn_about_read_only_indices": VerifiedRemedy(
        1, "long/engines/test_read_only_indices.py::test_printed_request_opens_closed_index_for_its_rebuild"
    ),
    "readiness._advise_deprecation_fix": UnverifiedRemedy(2, _MODULE.format("x-pack-deprecation")),
    "readiness.clients_supported": VerifiedRemedy(1),
    "readiness.security_documents_current": UnverifiedRemedy(
        1, "the documents need Open Distro 0.x, which we cannot get"
    ),
    "remedies._suggest_closed_index_remedy": UnverifiedRemedy(
        2, "`closed_indices_replicated` blocks first, with the same requests"
    ),
    "remedies._suggest_data_tier_remedy": VerifiedRemedy(2, but="the cluster settings of Elasticsearch 7"),
    "remedies._suggest_enabling_allocation": VerifiedRemedy(2),
    "remedies._suggest_filter_remedy": VerifiedRemedy(
        3, but="a list that has the task's own node, which unit/planning/test_remedies.py has"
    ),
    "remedies._suggest_shard_limit_remedy": VerifiedRemedy(2),
    "removed_settings._check_archived_settings": VerifiedRemedy(
        1, f"{_REAL}test_remedy_removes_archived_index_setting"
    ),
    "removed_settings._check_index_settings": UnverifiedRemedy(
        1, "it needs the plugin k-NN, which fits no release of ours"
    ),
    "removed_settings._advise_static_setting_removal": VerifiedRemedy(3),
    "policies.advise_start": VerifiedRemedy(1, _STOPPED_ILM),
    "policies.advise_on_missing_policies": VerifiedRemedy(1, _STOPPED_ILM),
    "policies.advise_slm_start": VerifiedRemedy(1, _FAILED_BACKUP, _SIMULATED),
    "policies.advise_on_failed_run": VerifiedRemedy(1, _FAILED_BACKUP, _SIMULATED),
    "policies._format_ism_switch": UnverifiedRemedy(1, _MODULE.format("of ISM")),
    "policies.advise_schedule_start": VerifiedRemedy(
        2, f"{_SCHEDULES}test_status_keeps_saying_that_backups_are_off", f"SM, and {_SIMULATED}"
    ),
    "policies.advise_on_pin": VerifiedRemedy(2, _FAILED_POLICY),
    "policies.advise_release": UnverifiedRemedy(4, "it needs ISM, or a real ILM on nodes of two versions"),
    "policies.format_retries": VerifiedRemedy(2, _FAILED_POLICY, but=_NO_ISM),
    "replica_balance.check_replica_balance": VerifiedRemedy(1),
    "rule_input.format_index_setting_request": VerifiedRemedy(1, _UPGRADED),
    "rule_input.format_cluster_setting_request": VerifiedRemedy(1, _RUNBOOK),
    "system_indices.describe_system_index_rebuild": UnverifiedRemedy(
        4, _MODULE.format("x-pack-migrate, and securityadmin.sh")
    ),
    "date_formats._advise_correction": VerifiedRemedy(
        1, "long/engines/test_application_restores.py::test_check_reports_elasticsearch_6_deprecations"
    ),
    "templates._PUT_REQUESTS": VerifiedRemedy(
        3, "long/engines/test_template_corrections.py::test_printed_requests_correct_templates_for_target"
    ),
    "zones._warn_about_awareness": VerifiedRemedy(2, f"{_CASES}test_remedy_enables_or_disables_awareness_after_move"),
    "zones.zone_ceiling": VerifiedRemedy(1),
    # Requests printed by rebuilds, tasks and the runbook
    "clusters.role": VerifiedRemedy(4, "long/engines/test_roles.py::test_printed_requests_create_read_only_user"),
    "recovery_note._generate_revert_requests": VerifiedRemedy(
        2,
        "long/hosts/test_faults.py::test_operator_can_finish_node_manually_after_server_crash",
        but="the upgrade mode, which needs x-pack-ml",
    ),
    "rejection._find_closed_index_obstacle": VerifiedRemedy(
        1, "long/engines/test_rejection_closed_index.py::test_canary_rejection_preserves_shards_of_closed_index"
    ),
    "obstacles._UNFOLLOW": UnverifiedRemedy(4, _MODULE.format("x-pack-ccr")),
    "creation.make_name_conflict_error": VerifiedRemedy(1, _REBUILD),
    "series_advice._advise_rollover": VerifiedRemedy(2, _SERIES),
    "series_advice._iter_steps": VerifiedRemedy(2, _SERIES),
    "policies.find_policy_obstacle": VerifiedRemedy(
        2, _REAL_ILM, "the origination date, which Elasticsearch 6.8 lacks, is reset only on the simulator"
    ),
    "policies.warn_about_repeated_phases": VerifiedRemedy(1, _REAL_ILM),
    "handover._attach_without_date": VerifiedRemedy(
        1, "unit/reindex/test_policy_handover.py::test_refused_date_causes_a_warning_with_its_request", _SIMULATED
    ),
    "rebuilder._delete_replaced_backing_index": VerifiedRemedy(
        3, f"{_UNDO}test_advice_for_a_backing_index_that_must_stay_lets_the_rebuild_end", _SIMULATED
    ),
    "undo._remove_orphan": VerifiedRemedy(
        1, f"{_UNDO}test_copy_stays_and_is_reported_if_an_operator_has_deleted_the_original", _SIMULATED
    ),
    "undo._require_intact_original": VerifiedRemedy(
        1, f"{_UNDO}test_copy_stays_if_the_original_has_lost_documents", _SIMULATED
    ),
    "date_obstacle._advise_manual_rebuild": VerifiedRemedy(
        6, "long/engines/test_rebuilt_dates.py::test_dates_from_6_survive_rebuild_or_printed_remedy"
    ),
    "obstacles._check_index_content": VerifiedRemedy(1),
    "obstacles.advise_write_block": VerifiedRemedy(
        1, "long/hosts/test_legacy_elasticsearch.py::test_legacy_node_reaches_9_with_all_documents", but="data streams"
    ),
    "obstacles._check_index_type": UnverifiedRemedy(
        3, _MODULE.format("searchable-snapshots, frozen-indices, and cross-cluster-replication")
    ),
    "obstacles._check_index_state": VerifiedRemedy(3),
    "rebuilder._undo_rebuild": VerifiedRemedy(1, _REBUILD),
    "repositories._advise_choice": VerifiedRemedy(
        1, "real/hosts/test_default_elasticsearch.py::test_auto_configured_node_is_upgraded_and_rolled_back"
    ),
    "repository_survival.repositories_survive": VerifiedRemedy(1, _PRIVATE_TMP),
    "runbook._build_snapshot_action": VerifiedRemedy(1, _RUNBOOK),
    "runbook._iter_last_copy_actions": VerifiedRemedy(1, _RUNBOOK),
    "runbook._build_setting_action": VerifiedRemedy(1, _RUNBOOK),
    "runbook._iter_rejoin_actions": VerifiedRemedy(1, _RUNBOOK),
    "runbook._build_restore_action": VerifiedRemedy(1, _RUNBOOK),
    "runbook._iter_node_actions": VerifiedRemedy(4, _RUNBOOK, but="a name with a comma"),
    "runbook._iter_upgrade_mode_actions": UnverifiedRemedy(1, _MODULE.format("x-pack-ml")),
    "runbook._insert_archived_settings_cleanup": VerifiedRemedy(1, _ARCHIVED),
    "runbook._iter_full_restart_actions": VerifiedRemedy(3, _DOWNTIME),
    "undo_log.__init__": VerifiedRemedy(1, _ARCHIVED),
    # Requests printed by snapshot restores
    "aliases.as_request": VerifiedRemedy(1, f"{_RESTORES}test_restore_without_restore_role_reports_skipped_objects"),
    "policies.suspend_deletions": VerifiedRemedy(2, _ILM, but="the retention of a data stream"),
    "policies._describe_suspension": VerifiedRemedy(1, _ILM, but="the retention of a data stream"),
    "policies._detach_policies": UnverifiedRemedy(2, "it needs an ISM that refuses the account"),
    "ism_resumption.format_resume_requests": VerifiedRemedy(
        2, f"{_ISM_RESTORE}test_due_policy_is_suspended_once_and_resumes_as_printed", _SIMULATED
    ),
    "remedies.explain_endangered_indices": UnverifiedRemedy(1, "it needs an ILM index whose policy is missing"),
    "remedies.warn_about_interrupted_step": VerifiedRemedy(
        1, f"{_SCHEDULES}test_force_merge_that_cannot_continue_yet_is_named", _SIMULATED
    ),
    "comparison.iter_settings": VerifiedRemedy(
        1, "long/engines/test_rebuilt_clusters.py::test_printed_commands_complete_a_restore_without_settings_and_users"
    ),
    "writing_policies.advise_protection": UnverifiedRemedy(
        1, _MODULE.format("of ISM, and that of searchable snapshots")
    ),
    "writing_policies.report_stopped_backups": UnverifiedRemedy(1, _MODULE.format("of SLM, and that of SM")),
    "writing_policies._format_resumption": VerifiedRemedy(
        4,
        f"{_SCHEDULES}test_printed_request_resumes_the_schedule_in_a_repository_that_the_cluster_has_taken_over",
        f"SM, and {_SIMULATED}",
    ),
    "global_state._pause": UnverifiedRemedy(1, _MODULE.format("of SLM")),
    "global_state._revert_settings": UnverifiedRemedy(
        1, "it needs an account that may restore, but not change settings"
    ),
    "interruption.describe_interruption": UnverifiedRemedy(1, "it needs a restore of users that is killed"),
    "plan._require_no_later_copies": VerifiedRemedy(
        1, "unit/restores/test_rebuilt_names.py::test_original_is_restored_after_the_advised_deletion", _SIMULATED
    ),
    "remedies.report_detached_index": VerifiedRemedy(
        2, f"{_RESTORES}test_backing_indices_are_replaced_inside_their_data_stream", but="Elasticsearch's data streams"
    ),
    "placement_messages.report_unchanged_filters": VerifiedRemedy(
        1, "long/engines/test_restore_placement.py::test_backing_indices_keep_the_filters_that_a_node_meets"
    ),
    "remedies.report_missing_stream_template": VerifiedRemedy(1, _DELETED),
    "way_back._build_file_user_step": VerifiedRemedy(1, _PASTED, "sudo, and the directory of the package"),
    "way_back._build_registration_step": VerifiedRemedy(1, _PASTED, "repositories in object stores"),
    "overwrite.wait_for_security_index": UnverifiedRemedy(1, "Shardlift normally sends this request itself"),
    "overwrite._select_snapshot_indices": VerifiedRemedy(1, _DAMAGED),
    "interruption.format_open_request": VerifiedRemedy(1, _DAMAGED, but="a cluster that refuses to reopen the index"),
    # Commands on hosts
    "host_commands._iter_apt_install": VerifiedRemedy(1, _CONTRACT),
    "host_commands._iter_demo_guard": VerifiedRemedy(1, _CONTRACT),
    "host_commands.build_script": VerifiedRemedy(2, _CONTRACT),
    "host_commands.iter_jvm_options_edit": VerifiedRemedy(1, _CONTRACT),
    "host_commands.iter_plugin_replacement": VerifiedRemedy(4, _CONTRACT),
    "host_commands.iter_start": VerifiedRemedy(2, _CONTRACT),
    "host_commands.iter_start_guard": VerifiedRemedy(1, _CONTRACT),
    "host_commands._iter_dnf_install": VerifiedRemedy(2, _CONTRACT, but="dnf5"),
    "host_commands.iter_install": VerifiedRemedy(4, _CONTRACT, but="elasticsearch-oss, whose packages we cannot get"),
    "host_commands.build_plugin_download": UnverifiedRemedy(1, "the test hosts reach no vendor"),
    "host_commands._iter_defaults_function": VerifiedRemedy(
        1, f"{_PRINTED}test_variables_have_defaults_only_while_the_tool_runs", but="a real package's scripts"
    ),
    "host_commands.iter_engine_check": VerifiedRemedy(
        3, "long/hosts/test_returning_nodes.py::test_commands_do_not_replace_a_package_under_another_node"
    ),
    "manual_rejection._build_revert_command": VerifiedRemedy(
        1, f"{_PRINTED}test_canary_rejection_moves_only_engine_files_out_of_data_path"
    ),
    "manual_upgrade._iter_canary_backup_commands": VerifiedRemedy(
        1, f"{_PRINTED}test_config_backup_survives_repeated_commands"
    ),
    "recovery_note.build_recovery_note": UnverifiedRemedy(1, "no test pastes the start of a dependent unit"),
    "places._advise_move": VerifiedRemedy(3, _PRIVATE_TMP),
    "breakages._build_step": VerifiedRemedy(
        3,
        "long/hosts/test_broken_units.py::test_printed_commands_explain_and_start_a_broken_unit",
        but="the verification of a repository, which Shardlift also sends itself",
    ),
    "scripts.build_script": VerifiedRemedy(1, _LINE),
    "manual_upgrade.build_download_and_stop_commands": VerifiedRemedy(
        1, "long/hosts/test_printed_line.py::test_printed_downtime_commands_download_stop_and_start_in_order"
    ),
    "manual_upgrade.describe_manual_restart": VerifiedRemedy(1, _UNIT, but="the units of Wazuh and Graylog"),
    "cluster_summary._iter_repair_steps": VerifiedRemedy(
        3, f"{_HOSTS}test_web_ui_commands_show_engine_log_and_start_engine", but="Compose's logs"
    ),
    "compatibility.build_install_command": VerifiedRemedy(
        2, f"{_HOSTS}test_printed_commands_install_agent_and_sudoers_rule"
    ),
    "home_files.advise_replaced_jars": VerifiedRemedy(
        1, "long/hosts/test_history.py::test_host_with_history_is_upgraded_after_printed_remedies_and_rolled_back"
    ),
    "home_files._advise_manual_import": VerifiedRemedy(
        3, "long/hosts/test_engine_files.py::test_printed_commands_carry_certificate_without_original_release"
    ),
    "outside_files._build_drop_in_script": VerifiedRemedy(
        1, "long/hosts/test_outside_files.py::test_printed_drop_in_preserves_edits_of_unit"
    ),
    "outside_files._build_edit_command": UnverifiedRemedy(1, "it only opens an editor"),
    "host_commands.iter_jdk_link_check": VerifiedRemedy(
        1, "long/hosts/test_engine_files.py::test_printed_script_stops_at_linked_jdk"
    ),
    "host_programs.advise_installation": VerifiedRemedy(
        1,
        "long/hosts/test_missing_programs.py::test_missing_programs_block_only_the_tasks_that_need_them",
        but="dnf and yum",
    ),
    "systemd.sh": VerifiedRemedy(1, f"{_AGENT}test_masked_and_missing_units_are_reported"),
    "next_start._check_keystore_password": VerifiedRemedy(2, _UNIT),
    "next_start.check_host_environment": VerifiedRemedy(2, _UNIT),
    "deb.sh": VerifiedRemedy(1, f"{_AGENT}test_staging_prints_command_to_resolve_package_dependencies"),
    "rpm.sh": UnverifiedRemedy(1, "only the operator has the key for rpm --import"),
    "rehearsal.sh": VerifiedRemedy(1, f"{_AGENT}test_rehearsal_uses_systemd_sandbox_of_new_package"),
    "settle.sh": UnverifiedRemedy(1, "it repeats a command that has just failed, so that a person sees why"),
    "spare_host_checks._check_directory": VerifiedRemedy(
        2, f"{_HOSTS}test_remedies_fix_directory_permissions_on_spare_host"
    ),
    "spare_host_checks.check_spare_host": UnverifiedRemedy(
        1, "the hosts of the tests share one kernel, so sysctl would change this machine"
    ),
    "commands.run_sudo": VerifiedRemedy(1, f"{_AGENT}test_remedy_disables_sudo_requiretty"),
    "ended._build_remedy_steps": UnverifiedRemedy(1, "it only searches files"),
    # Commands on Docker hosts
    "pending_edits.advise_resolving_pending_edit": VerifiedRemedy(
        1, f"{_COMPOSE}test_other_services.py::test_compose_edit_during_task_is_not_applied_automatically"
    ),
    "checks._format_compose_up_advice": VerifiedRemedy(
        1, f"{_COMPOSE}test_version_variable.py::test_version_variable_is_updated_despite_labels_and_setup_job"
    ),
    "containers.advise_mount": VerifiedRemedy(
        2, f"{_COMPOSE}test_refusals.py::test_data_inside_container_blocks_upgrade"
    ),
    "repositories._add_mount_facts": VerifiedRemedy(
        5, f"{_COMPOSE}test_repositories_in_containers.py::test_snapshots_on_a_tmpfs_survive_with_the_printed_remedy"
    ),
    "dashboards._wait_until_ready": VerifiedRemedy(
        1, f"{_COMPOSE}test_faults.py::test_dashboards_startup_failure_leaves_nodes_upgraded"
    ),
    # Commands on Shardlift's own machine
    "addresses.parse_fingerprint": VerifiedRemedy(1, f"{_SHELL}test_openssl_fingerprint_output_is_parsed"),
    "audit_export._append_to_file": VerifiedRemedy(1, f"{_SHELL}test_remedy_fixes_audit_directory_permissions"),
    "encryption._reload_keys": VerifiedRemedy(1, f"{_SHELL}test_remedy_fixes_master_key_permissions"),
    "pem._convert_der": VerifiedRemedy(1, f"{_SHELL}test_remedy_converts_pkcs12_file_to_pem"),
    "sqlite_schema._format_restore_command": VerifiedRemedy(
        1, "unit/store/test_older_schema.py::test_migration_saves_backup_and_prints_restore_command"
    ),
    "ssh_login._build_host_key_error": VerifiedRemedy(
        1, "flows/hosts/test_ssh.py::test_unknown_and_changed_host_keys_have_different_remedies"
    ),
    "ssh_login._build_auth_error": UnverifiedRemedy(1, "it asks for a passphrase in a terminal"),
    "contexts._load_private_key": VerifiedRemedy(1, f"{_SHELL}test_remedy_decrypts_private_key_for_server"),
    "users.remove": UnverifiedRemedy(2, "one only shows a process; the other repeats a command that has just failed"),
    "users.require_access": VerifiedRemedy(1, f"{_SHELL}test_remedy_grants_engine_user_access_to_file"),
    # Commands printed by diagnose
    "compose_steps.list_steps": VerifiedRemedy(1, _MAPPING),
    "compose_steps._iter_keystore_steps": VerifiedRemedy(2, _MAPPING),
    "compose_steps._make_recreation_step": VerifiedRemedy(1, _MAPPING),
    "compose_steps._format_compose_command": UnverifiedRemedy(1, "no test reaches Docker through sudo"),
    "edit_commands._quote_expression": VerifiedRemedy(
        1, "unit/diagnosis/test_edit_commands.py::test_random_edits_produce_planned_text"
    ),
    "edit_commands.build_edit_commands": VerifiedRemedy(
        1, "long/hosts/test_diagnosis.py::test_node_with_removed_setting_stays_on_new_version_if_keystore_is_converted"
    ),
    "steps.iter_layout_commands": VerifiedRemedy(2, _MAPPING),
    "systemd_steps.__init__": VerifiedRemedy(1, _SKIPPED),
    "systemd_steps._iter_access_steps": VerifiedRemedy(1, _PLUGIN),
    "systemd_steps._iter_backup_commands": VerifiedRemedy(
        5, f"{_SWEEP}test_failure_of_any_step_does_not_change_result"
    ),
    "systemd_steps._iter_permission_steps": VerifiedRemedy(
        2, f"{_SECURED}test_missing_data_role_and_unreadable_keystore_are_fixed_without_downgrade"
    ),
    "systemd_steps._make_archive_step": VerifiedRemedy(
        1, f"{_SWEEP}test_linked_archive_goes_back_without_changing_either_directory"
    ),
    "systemd_steps._iter_plugin_steps": VerifiedRemedy(1, _PLUGIN),
    "systemd_steps._make_start_step": VerifiedRemedy(3, _PLUGIN),
    "keystore_steps.__init__": VerifiedRemedy(1, _SECRETS),
    "keystore_steps._iter_set_aside_steps": VerifiedRemedy(3, _SECRETS, but="a keystore that is not the package's own"),
    "keystore_steps._make_import_step": VerifiedRemedy(2, _SECRETS),
    "upgrade_steps.make_node_count_step": VerifiedRemedy(
        1,
        "long/hosts/test_diagnosis_clusters.py::test_printed_commands_finish_rolling_upgrade_after_first_upgraded_node_is_recovered",
    ),
    "systemd_steps.iter_steps": VerifiedRemedy(1, _SKIPPED),
}
