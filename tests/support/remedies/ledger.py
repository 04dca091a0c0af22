"""A registry of the functions that print remedies, and of the tests that execute them.

It covers requests that modify a cluster and commands of other programs. Each entry counts how many of them the function
prints, so adding one requires an update here. `unit/planning/test_remedy_ledger.py` compares this list with the source.
"""

from __future__ import annotations

from dataclasses import dataclass

# Endpoints whose modules are missing from the engines' test archives.
IN_X_PACK_6 = ("/_ml", "/_xpack")  # the vendor's distribution of Elasticsearch 6.8 serves these
NOT_IN_THE_ARCHIVES = ("/_ssl", "/_migration", "/_nodes/shutdown", "/_plugins", *IN_X_PACK_6)


@dataclass(frozen=True)
class Tried:
    """A registry entry for remedies that a test executes.

    `test`: the test's file and function, or empty if a case in `cases.py` names this source.
    `but`: what the test does not cover.
    """

    count: int
    test: str = ""
    but: str = ""


@dataclass(frozen=True)
class Untried:
    count: int
    why: str


_REAL, _CASES = "long/engines/test_remedies.py::", "long/engines/test_remedy_cases.py::"
_SHELL, _HOSTS = "unit/planning/test_shell_remedies.py::", "long/hosts/test_remedies.py::"
_UPGRADED, _OLD = f"{_REAL}test_opensearch", f"{_REAL}test_elasticsearch"
_RUNBOOK = f"{_REAL}test_a_runbook_is_followed_and_an_old_index_becomes_read_only"
_DOWNTIME = f"{_REAL}test_the_runbook_of_a_downtime_is_followed"
_LINE = "long/hosts/test_printed_line.py::test_the_printed_line_upgrades_a_host_and_starts_its_engine_once"
_UNIT = f"{_HOSTS}test_a_unit_that_would_not_start_does_afterwards"
_MODULE = "the archives for tests lack the module {}"
_AGENT, _COMPOSE = "long/hosts/test_agent.py::", "long/compose/"
_REBUILD = "long/engines/test_reindexing.py::test_the_remedies_of_a_taken_name_and_of_a_block_that_stays"
_ARCHIVED = f"{_REAL}test_the_printed_requests_remove_archived_cluster_settings"
_RESTORES, _NO_ISM = "long/engines/test_application_restores.py::", "ISM, of which no build is available"
_DELETED = f"{_RESTORES}test_deleted_indices_return_with_only_what_they_need"
_DAMAGED = f"{_RESTORES}test_a_damaged_index_is_replaced_after_a_safety_snapshot"
_ILM = f"{_RESTORES}test_ilm_is_suspended_only_where_it_would_delete"
_EXISTING = "long/engines/test_existing_problems.py::"

LEDGER: dict[str, Tried | Untried] = {
    # Requests printed by rules
    "availability.not_leaving": Untried(1, _MODULE.format("x-pack-shutdown")),
    "availability.only_copies": Tried(2),
    "availability.writes_go_on": Tried(1),
    "backups._take": Tried(
        1, "long/engines/test_backups.py::test_a_broken_repository_hides_no_other_and_backs_up_nothing"
    ),
    "blocked_copies.not_asked_finding": Tried(1, f"{_CASES}test_the_engine_answers_each_question_that_a_remedy_names"),
    "cluster_state._surplus_replicas": Tried(1),
    "downtime.no_transient_settings": Tried(1, _DOWNTIME),
    "hosts._rebuild": Tried(2, _RUNBOOK),
    "archived_settings.no_archived_settings": Tried(2, _ARCHIVED),
    "archived_settings.remove_all_archived": Tried(1, _ARCHIVED),
    "leftovers._find_write_blocks": Tried(2, f"{_EXISTING}test_blocks_are_lifted"),
    "leftovers.allocation_enabled": Tried(2),
    "leftovers.cluster_writable": Tried(2, but="the move to a remote store, which needs a repository in the files"),
    "leftovers.foreign_excludes": Tried(2),
    "leftovers.removal": Tried(1),
    "leftovers.voting_exclusions_clean": Tried(1),
    "placement._find_exhausted_limit": Tried(1, f"{_EXISTING}test_exhausted_shard_limits_are_raised"),
    "placement.closed_indices_replicated": Tried(2, _OLD, but="the deletion"),
    "placement.copies_fit": Tried(1),
    "placement.dangling_indices": Tried(2, f"{_CASES}test_a_dangling_index_is_imported_or_deleted"),
    "placement.searchable_snapshots": Tried(1, _UPGRADED),
    "placement.shard_limit_room": Tried(1),
    "placement.zones_present": Tried(2, but="forced values of which no node has one"),
    "readiness._resolution": Untried(2, _MODULE.format("x-pack-deprecation")),
    "readiness.clients_supported": Tried(1),
    "readiness.security_documents_current": Untried(1, "the documents need Open Distro 0.x, which we cannot get"),
    "remedies._closed": Untried(2, "`closed_indices_replicated` blocks first, with the same requests"),
    "remedies._data_tier": Tried(1),
    "remedies._enable": Tried(2),
    "remedies._filter": Tried(3, but="a list that has the task's own node, which unit/planning/test_remedies.py has"),
    "remedies._shards_limit": Tried(2),
    "removed_settings._archived": Tried(1, f"{_REAL}test_an_archived_setting_of_an_index_is_removed"),
    "removed_settings._removed_from_indices": Untried(1, "it needs the plugin k-NN, which fits no release of ours"),
    "removed_settings._while_closed": Tried(3),
    "replica_balance.balance_findings": Tried(1),
    "rule_input.put_index": Tried(1, _UPGRADED),
    "rule_input.put_settings": Tried(1, _RUNBOOK),
    "system_indices.rebuild_by_engine": Untried(4, _MODULE.format("x-pack-migrate, and securityadmin.sh")),
    "zones._awareness_finding": Tried(2, f"{_CASES}test_awareness_can_be_turned_on_and_off_after_a_move"),
    "zones.zone_ceiling": Tried(1),
    # Requests printed by rebuilds, tasks and the runbook
    "clusters.role": Tried(
        4, "long/engines/test_roles.py::test_the_printed_requests_make_a_user_that_may_read_but_not_write"
    ),
    "note._requests": Tried(
        2,
        "long/hosts/test_faults.py::test_a_stranger_finishes_the_node_while_shardlift_is_lost",
        but="the upgrade mode, which needs x-pack-ml",
    ),
    "rejection._find_closed_index_obstacle": Tried(
        1, "long/engines/test_rejection_closed_index.py::test_a_rejection_deletes_no_copy_of_a_closed_index"
    ),
    "reindexing._UNFOLLOW": Untried(4, _MODULE.format("x-pack-ccr")),
    "rebuild_index._begun": Tried(1, _REBUILD),
    "reindexing._content": Tried(2, but="a name that is too long"),
    "reindexing._kind": Untried(2, _MODULE.format("searchable-snapshots, and frozen-indices")),
    "reindexing._state": Tried(3),
    "rebuild_index._undo": Tried(1, _REBUILD),
    "runbook._move_last_copies": Tried(1, _RUNBOOK),
    "runbook._put": Tried(1, _RUNBOOK),
    "runbook._rejoin": Tried(1, _RUNBOOK),
    "runbook._restore": Tried(1, _RUNBOOK),
    "runbook._upgrade": Tried(4, _RUNBOOK, but="a name with a comma"),
    "runbook._upgrade_modes": Untried(1, _MODULE.format("x-pack-ml")),
    "runbook._with_archived_removed": Tried(1, _ARCHIVED),
    "runbook._with_downtime": Tried(3, _DOWNTIME),
    "undo_log.__init__": Tried(1, _ARCHIVED),
    # Requests printed by snapshot restores
    "aliases.as_request": Tried(
        1, f"{_RESTORES}test_without_the_new_role_a_restore_succeeds_and_reports_what_it_skipped"
    ),
    "lifecycle.resume_request": Tried(2, _ILM, but=_NO_ISM),
    "lifecycle.suspend_request": Tried(3, _ILM, but=_NO_ISM),
    "remedies.detached": Tried(
        2, f"{_RESTORES}test_backing_indices_are_replaced_inside_their_data_stream", but="Elasticsearch's data streams"
    ),
    "remedies.no_stream_template": Tried(1, _DELETED),
    "restore_overwrite._readable_indices": Tried(1, _DAMAGED),
    "restore_overwrite.closed": Tried(1, _DAMAGED, but="a cluster that refuses to reopen the index"),
    # Commands on hosts
    "by_hand._deb": Tried(2, _LINE),
    "by_hand._downloads": Tried(1, _LINE, but="the download of a plugin, because the test hosts reach no vendor"),
    "by_hand._fit_jvm_options": Tried(1, _LINE),
    "by_hand.before_downtime": Tried(
        2, "long/hosts/test_printed_line.py::test_the_lines_of_a_downtime_download_then_stop_and_only_then_start"
    ),
    "by_hand.package_steps": Tried(7, _LINE, but="elasticsearch-oss, whose packages we cannot get"),
    "by_hand.restart_instruction": Tried(1, _UNIT, but="the units of Wazuh and Graylog"),
    "by_hand.upgrade_commands": Tried(1, _LINE),
    "by_hand_back._commands": Tried(
        1,
        "long/hosts/test_printed_line.py::test_the_printed_line_takes_a_canary_back_once_it_has_no_initial_masters",
        but="dnf and plugins",
    ),
    "of_cluster._repairs": Tried(
        3, f"{_HOSTS}test_the_commands_of_the_page_show_why_an_engine_ended_and_start_it", but="Compose's logs"
    ),
    "compatibility.install_command": Tried(2, f"{_HOSTS}test_the_printed_lines_install_the_agent_and_its_right"),
    "host_programs.advise_installation": Tried(
        1,
        "long/hosts/test_missing_programs.py::test_missing_programs_block_only_the_tasks_that_need_them",
        but="dnf and yum",
    ),
    "systemd.sh": Tried(1, f"{_AGENT}test_a_masked_and_a_missing_unit_are_named"),
    "next_start._password_found": Tried(2, _UNIT),
    "next_start.host_quiet": Tried(2, _UNIT),
    "deb.sh": Tried(1, f"{_AGENT}test_staging_names_the_command_that_installs_and_removes_other_packages"),
    "rpm.sh": Untried(1, "only the operator has the key for rpm --import"),
    "rehearsal.sh": Tried(1, f"{_AGENT}test_a_rehearsal_meets_the_sandbox_of_the_new_package"),
    "settle.sh": Untried(1, "it repeats a command that has just failed, so that a person sees why"),
    "spare_fit._folder": Tried(2, f"{_HOSTS}test_a_spare_host_gets_the_folders_that_a_node_needs"),
    "spare_fit.misfits": Untried(1, "the hosts of the tests share one kernel, so sysctl would change this machine"),
    "commands.sudo": Tried(1, f"{_AGENT}test_sudo_needs_no_terminal_after_the_printed_line"),
    "of_task._remedies": Untried(1, "it only searches files"),
    # Commands on Docker hosts
    "pending_edits.advise_pending_edit": Tried(
        1, f"{_COMPOSE}test_other_services.py::test_an_edit_during_the_task_is_applied_only_by_the_user"
    ),
    "checks._advise_next_up": Tried(
        1, f"{_COMPOSE}test_version_variable.py::test_labels_env_files_and_a_setup_job_do_not_keep_the_old_version"
    ),
    "containers.advise_mount": Tried(2, f"{_COMPOSE}test_refusals.py::test_data_inside_the_container"),
    "dashboards._wait_until_ready": Tried(
        1, f"{_COMPOSE}test_faults.py::test_dashboards_that_do_not_start_leave_the_nodes_upgraded"
    ),
    # Commands on Shardlift's own machine
    "addresses.fingerprint": Tried(1, f"{_SHELL}test_the_fingerprint_of_openssl_is_understood"),
    "audit_export._append": Tried(1, f"{_SHELL}test_the_folder_of_the_audit_file_becomes_safe"),
    "encryption._load": Tried(1, f"{_SHELL}test_a_master_key_that_others_can_read_becomes_private"),
    "guarded.remove": Tried(
        1, "real/test_attack_engine_user.py::test_folders_nested_without_end_are_deleted_or_an_error_with_a_remedy"
    ),
    "pem._from_der": Tried(1, f"{_SHELL}test_a_pkcs12_file_becomes_pem"),
    "sqlite_schema._way_back": Tried(
        1, "unit/store/test_older_schema.py::test_an_update_leaves_a_copy_and_names_the_way_back"
    ),
    "ssh_connection._refused_key": Tried(
        1, "flows/hosts/test_ssh.py::test_unknown_and_changed_host_keys_have_different_remedies"
    ),
    "ssh_connection._refused_login": Untried(1, "it asks for a passphrase in a terminal"),
    "tls._private_key": Tried(1, f"{_SHELL}test_an_encrypted_key_becomes_one_that_the_server_reads"),
    "users.remove": Untried(2, "one only shows a process; the other repeats a command that has just failed"),
    "users.require": Tried(1, f"{_SHELL}test_the_user_of_the_engines_reaches_a_file"),
}
