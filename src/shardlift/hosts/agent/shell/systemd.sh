# --- stop, start and reboot, through systemd

while_true() { # SECONDS COMMAND ...: wait so long at most. That is cheaper and quicker than many questions over SSH.
    left=$(($1 * 20)) && shift
    while test $((left -= 1)) -gt 0 && "$@"; do sleep 0.05; done
    return 0
}

is_alive() { test -e "/proc/${1:-0}"; } # PID

stop() { # nothing else starts the engine again before Shardlift has replaced it
    describe_folders
    test -e "$(guard)" || { remove_task_markers unconfigured && guard_on '# complete'; }
    systemctl stop --no-block -- "$unit"
}

# With KillMode=process, systemd stops only the main process. If a start script has forked the JVM, that keeps running.
list_leftover_engines() {
    test -n "$(show ControlGroup)" || return 0
    engines_with -E 'D(es|opensearch)\.path\.home=' | grep -xF -- "$(list_unit_processes)"
}

stop_and_wait() {
    stop || return
    while_true 2 is_alive "$(show MainPID)"
    ! is_alive "$(show MainPID)" || return 0
    list_leftover_engines | xargs -r kill 2>/dev/null
    return 0
}

require_unlocked_data() { # DIRECTORY
    local data="$1"
    need_unlocked
}

kill_engine() { # the stop comes first, or Restart= would start the engine again
    stop
    systemctl kill -s KILL -- "$unit" 2>/dev/null
    return 0
}

start() {
    describe_folders
    test "$load" != masked || fail "$unit is masked" "run: systemctl unmask $unit && systemctl unmask --runtime $unit"
    need_complete
    require_configured
    case $(show ActiveState) in inactive | failed) for_each_path "$(proven_data_paths)" require_unlocked_data ;; esac
    find "$KEPT" -maxdepth 2 -name "$unit.down" 2>/dev/null | remove_records
    guard_off
    resume_analyzer
    test "$(show NeedDaemonReload)" != yes || systemctl daemon-reload
    systemctl reset-failed -- "$unit" 2>/dev/null # or a start limit could refuse
    output=$(systemctl start --no-block -- "$unit" 2>&1) ||
        fail "systemd failed to start $unit: $output" "run: systemctl status $unit"
}

find_command_lines() (set +f && grep -als "$@" /proc/[0-9]*/cmdline) # ARGUMENTS of grep

engines_with() { # ARGUMENTS of grep: print each engine whose command line they find
    # The agent of Performance Analyzer has the engine's options, be it started by its unit or by hand.
    find_command_lines "$@" | xargs -r grep -aL 'performanceanalyzer\.PerformanceAnalyzerApp' 2>/dev/null | cut -d / -f 3
}

running_engines() { # print the process and the unit of each engine on this host; rehearsals do not count
    for pid in $(engines_with -E 'D(es|opensearch)\.path\.home='); do
        one=$(sed -n 's/.*\/\([^/]*\.service\).*/\1/p' "/proc/$pid/cgroup" 2>/dev/null | head -n 1)
        case $one in shardlift-*) ;; *) echo "$pid ${one:-none}" ;; esac
    done
}

neighbours() {
    describe
    running_engines | while read -r pid one; do test "$one" = "$unit" || put neighbour "$pid" "$one"; done
}

read_boot_record() { read_record "$task/$unit/boot" "delete it, then try again: Shardlift reboots the host once more"; }

rebooted() {
    before=$(read_boot_record) || exit
    case $before in '' | "$(cat /proc/sys/kernel/random/boot_id)") put rebooted no ;; *) put rebooted yes ;; esac
}

reboot() {
    describe
    now=$(cat /proc/sys/kernel/random/boot_id) before=$task/$unit/boot
    recorded=$(read_boot_record) || exit
    case $recorded-$(systemctl is-system-running) in
    "$now-stopping") put rebooted no && return ;;
    "$now"-* | -*) ;;
    *) put rebooted yes && return ;;
    esac
    need_stopped
    other=$(running_engines | head -n 1)
    test -z "$other" || fail "another engine is running on this host: process ${other% *} of ${other#* }" \
        "reboot the host manually when no engine is running on it"
    { make_directory "$task/$unit" && echo "$now" | durable "$before"; } ||
        fail "the agent cannot write to $task" "check that disk"
    output=$(systemctl reboot 2>&1) || fail "systemd failed to reboot this host: $output" "run: systemctl status reboot.target"
    put rebooted no
}

need_stopped() {
    look
    case $(show ActiveState) in inactive | failed) test -n "$(list_leftover_engines)" || return 0 ;; esac
    fail "$unit is still running, or another program has restarted it" \
        "stop Puppet, Chef or Ansible on this host during the upgrade, then try again"
}

resume_analyzer() { # if it ran before the installation; newer packages do not have it
    test -z "$(find "$STATE/tasks" -maxdepth 2 -name analyzer 2>/dev/null)" || systemctl start --no-block $ANALYZER 2>/dev/null
}
