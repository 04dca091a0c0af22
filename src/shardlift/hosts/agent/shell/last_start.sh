# --- what systemd, the kernel, the JVM and the engine have recorded about the last start. last_start.py interprets it.

JOURNAL_FIELDS=MESSAGE,_TRANSPORT,INVOCATION_ID,_SYSTEMD_INVOCATION_ID,JOB_TYPE,JOB_RESULT,UNIT_RESULT,EXIT_CODE,EXIT_STATUS,COMMAND
JOURNAL_ENTRIES=400 LOG_BYTES=131072

label_lines() { awk -v name="$1" '{ print name "\t" $0 }'; } # NAME

newest_file() { # DIRECTORY TESTS of find: print the modification time and the path
    local directory
    directory=$1 && shift
    as_engine find -L "$directory" -maxdepth 1 -type f "$@" -printf '%T@ %p\n' 2>/dev/null | sort -n | tail -n 1
}

print_engine_log() { # DIRECTORY
    local found
    found=$(newest_file "$1" '(' -name '*.log' -o -name '*_server.json' ')' ! -name 'gc.*' ! -name 'hs_err*' \
        ! -name '*_slowlog.*' ! -name '*_deprecation.*' ! -name '*_audit.*' ! -name '*_task_detailslog.*' ! -name 'install_demo*')
    test -n "$found" || return 0
    put log_modified_s "${found%% *}"
    as_engine tail -c $LOG_BYTES -- "${found#* }" | label_lines log
}

print_crash_report() { # DIRECTORY. Only its header, because the rest has the command line and the environment.
    local found
    found=$(newest_file "$1" -name 'hs_err_pid*.log')
    test -n "$found" || return 0
    put crash_modified_s "${found%% *}"
    as_engine head -c 4096 -- "${found#* }" | sed -n '/^#/!q; p' | label_lines crash
}

last_start() {
    local started directory
    look
    put result "$(show Result)"
    put exit "$(show ExecMainCode)" "$(show ExecMainStatus)"
    put restarts "$(show NRestarts)"
    put start_timeout "$(show TimeoutStartUSec)"
    started=$(show InactiveExitTimestamp)
    put started_at_s "$(test -z "$started" || parse_time "$started")"
    timeout 10 journalctl --sync 2>/dev/null
    # -u would miss why systemd could not set up a process: that process logs it, and exits before journald sees its unit.
    journalctl --no-pager --boot --all -o json --output-fields=$JOURNAL_FIELDS -n $JOURNAL_ENTRIES \
        "_SYSTEMD_UNIT=$unit" + "UNIT=$unit" 2>/dev/null | label_lines journal
    journalctl --no-pager --dmesg -o short-unix -n 2000 2>/dev/null | grep -F "/$unit,task=" | tail -n 1 | label_lines kernel
    (describe_folders) >/dev/null 2>&1 || return 0 # a wrong ExecStart= or User= hides the directories, but not the rest
    describe_folders
    directory=$(paths logs | head -n 1)
    print_engine_log "${directory:-$home/logs}"
    print_crash_report "${directory:-$home/logs}"
}
