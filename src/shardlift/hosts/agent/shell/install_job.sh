# --- the systemd job that installs a release or restores the saved one. It survives a lost connection.

job_state() { # none, running, interrupted, failed, or `done VERSION`
    case $(systemctl show -p ActiveState -- "shardlift-install-$key.service" || echo ActiveState=unknown) in
    *=unknown | *=active | *=activating | *=deactivating) echo running ;;
    *) grep -s . "$task/ended" || { test -e "$task/output" -o -e "$task/ended" && echo interrupted || echo none; } ;;
    esac
}

is_running() { test "$(job_state)" = running; }

start_installation() {
    local other plugin
    describe
    need_backup
    need_whole
    test "$(installed_package)" = "$package" || fail "$unit does not belong to the package $package, but to: $kind" \
        "upgrade this host manually: shardlift upgrade CLUSTER --by-hand"
    put before "$(installed_version)" "$(package_state)"
    case $(job_state)-$(installed_version) in
    running-*) return ;;
    "done $version-$version") { test -e "$(guard)" && ! is_complete; } || return 0 ;; # an earlier agent did not flush that mark
    esac
    set_marker "$task/$unit/changed"
    ! is_damaged "$task/ended" || set_marker "$task/$unit/incomplete" # the files of that job may be empty too
    # If the installation cannot begin, anything may start the current version.
    trap 'test "$(package_state)" != installed || test -e "$task/$unit/incomplete" || guard_off' EXIT
    need_stopped
    # Whole arguments, or /opt/search would also match /opt/search-warm.
    for other in $(engines_with -zxF -e "-Des.path.home=$home" -e "-Dopensearch.path.home=$home"); do
        test "$(cat "/proc/$other/comm" 2>/dev/null)" != java ||
            fail "another engine is still running from $home: process $other" "stop all engines of this package first"
    done
    if ! is_saved_version; then
        need_staged
        for plugin in $(extra_plugins); do require_plugin "$(find_saved_plugin_name "$plugin")"; done
    fi
    systemctl reset-failed "shardlift-install-$key.service" 2>/dev/null
    write_record "$task/output"
    remove_record "$task/ended"
    set_marker "$task/begun"
    guard_on
    need_stopped # another program may have started it since
    # A shutdown waits for the end of the installation.
    output=$(systemd-run --unit="shardlift-install-$key" -p KillMode=mixed -p TimeoutStopSec=600 \
        /bin/sh "$(readlink -f -- "$0")" install-now "$key" "$unit" "$package" "$version" 2>&1) ||
        fail "systemd failed to start the installation: $output" "run: systemctl status shardlift-install-$key"
    trap - EXIT
}

run_installation() { # as the job. `incomplete` exists while the node may have a mix of two releases.
    result=failed
    trap '' TERM
    trap end_installation EXIT
    exec >>"$task/output" 2>&1 </dev/null
    describe
    installation preflight
    test ! -e "$task/$unit/incomplete" || is_repair=yes
    set_marker "$task/$unit/incomplete"
    if is_saved_version; then
        restore_installation
        # The operator may now repair the files, and the next backup must include that.
        set_marker "$task/$unit/reverted"
        remove_record "$task/$unit/changed"
    else
        install_release
    fi
    remove_record "$task/$unit/incomplete"
    result="done $version"
}

install_release() {
    test ! -e "$task/analyzer" || systemctl stop "$ANALYZER" # it runs the programs that change now
    test -z "${is_repair-}" || restore_emptied_configuration
    watch_configuration
    # If the operator has already installed this package, only the plugins are left to replace.
    if has_files_of_version; then set_aside_home_files plugins/; else set_aside_home_files; fi
    installation install || exit
    has_files_of_version || carry_trust_store
    record_installed_files
    remove_demo_certificates
    ! needs_new_keystore || upgrade_keystore || {
        ! find_full_disk >/dev/null || fail "cannot convert the keystore" "check the disks at $conf and $task"
        echo "the keystore stays as it is"
    }
    flush_installation
    record_metadata
    test ! -e "$task/$unit/restored" || set_marker "$task/$unit/reverted" # that has failed, so there is no second revert
    remove_task_markers restored
    set_marker "$task/$unit/unconfigured"
}

has_saved_programs() {
    local version
    version=$(cat "$task/$unit/version") && installation is_intact
}

is_as_before() { # whether a failed installation has left no trace
    record_installed_files
    ! is_saved_version && ! has_temporary_edits && ! list_installed_files | grep -q . && has_saved_programs
}

end_installation() { # after a failure, the engine may start if nothing has changed
    test ! -e "$task/$unit/incomplete" ||
        (is_as_before && flush_installation && remove_record "$task/$unit/incomplete") 2>/dev/null # keep the first error
    test -e "$task/$unit/incomplete" || test "$(package_state)" != installed || mark_complete
    sync "$task/output"
    write_record "$task/ended" "$result"
}

print_job_error() { # STATE. On a full disk, the job could record neither its error nor its end.
    local error
    error=$(grep -aE '^(shardlift-host|remedy): ' "$task/output" | tail -n 2)
    if test "$1" = failed || test "$1" = interrupted; then
        name_full_disk "$(printf '%s\n' "$error" | sed -n 's/^shardlift-host: //p' | grep . || echo 'the installation did not finish')" \
            "check that disk" && return
    fi
    test -z "$error" || printf '%s\n' "$error"
}

installing() {
    local state lines error=''
    ! is_running || { while_true 3 test ! -e "$task/ended" && test -e "$task/ended" && while_true 1 is_running; }
    state=$(job_state)
    test ! -e "$task/output" || error=$(print_job_error "$state")
    test "$state" != interrupted || ! find_full_disk >/dev/null || state=failed # a repetition would fail too
    # shellcheck disable=SC2086 # `done VERSION` is two words
    put state $state
    test -e "$task/output" || return 0
    test -z "$(find "$task" -maxdepth 2 -name incomplete)" || put incomplete yes
    test "$state" = running || report_unfinished_units
    printf '%s\n' "$error" | sed -n 's/^shardlift-host: /failure	/p; s/^remedy: /remedy	/p'
    test "$state" = failed && lines=300 || lines=20 # the cause comes before a long stack trace
    tail -n $lines "$task/output" | while read -r one; do put output "$one"; done
}

finish() {
    need_complete
    remove_task_markers unconfigured
    guard_off
    resume_analyzer
    # The new version is back after the way back: the old one has refused.
    test ! -e "$task/$unit/reverted" || { mv "$task/$unit/reverted" "$task/$unit/refused" && flush "$task/$unit/refused"; }
    test ! -e "$task/$unit/proposed" || while read -r one; do put proposed "$one"; done <"$task/$unit/proposed"
    report_carried_files
}
