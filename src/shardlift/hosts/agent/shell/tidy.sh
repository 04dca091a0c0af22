# --- cleanup at the end of a task

end_verb() { # VERB: it goes on when its request has been cancelled, and would leave new files
    for pid in $(find_command_lines -zxF -- "$0" | cut -d / -f 3); do
        test -O "/proc/$pid" || continue
        test "$(cut -d '' -f 2,3 "/proc/$pid/cmdline" | tr '\0' ' ')" = "$0 $1" || continue
        kill "$pid" && set -- "$@" "$pid"
    done 2>/dev/null
    shift
    for pid; do while_true 30 is_alive "$pid"; done
}

tidy() {
    ! is_running || fail "the installation $key is still running" "wait for it to finish: installing $key"
    for unit in $(list_names "$task" '*.service'); do
        test -e "$task/$unit/settled" || need_complete # on a spare host, no node needs the package
        remove_settings_guard
        guard_off
        rm -f "$REHEARSED-$unit"
        test ! -e "$task/$unit/settled" || { unsettle && continue; }
        tidy_archive
        test -s "$task/$unit/proposed" || continue
        describe_folders
        while read -r one; do (valid_name "$one" && locate && as_writer "$folder" rm -f -- "$conf/$name" &&
            as_writer "$folder" sync "$folder"); done <"$task/$unit/proposed"
    done
    systemctl reset-failed "shardlift-install-$key.service" 2>/dev/null
    rm -rf "$task" && flush_removal "$task"
    end_verb rehearse
    end_verb rehearse-rollback
    systemctl stop 'shardlift-rehearsal-*' 2>/dev/null # which removes its files
    rm -rf "$REHEARSAL"
    sandbox_end
    test ! -d "$STATE/tasks" || rmdir "$STATE/tasks" 2>/dev/null || return 0 # another task needs the rest
    for unit in $(list_names "$UNITS" '*.service.d' | sed 's/\.d$//'); do guard_off; done
    end_verb stage
    rm -rf "$PACKAGES" "$UPLOADED"
    test ! -d "$STATE" || { rmdir "$STATE" && flush_removal "$STATE"; }
}
