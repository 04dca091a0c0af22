# --- the command

count() {
    test "$1" = "$2" || fail "the command $verb requires $2 arguments, but got $1" "see the header of this program" 2
}

main() {
    if test "${1-}" = running; then
        running_version=${2-}
        case $running_version in '' | *[!0-9.]*) wrong VERSION "$running_version" "specify a version such as 2.19.4" ;; esac
        case ${3-} in backup | keepable | keep | restorable) ;; *) wrong VERB "${3-}" "see the header of this program" ;; esac
        shift 2
    fi
    verb=${1-}
    test $# = 0 || shift
    case $verb in
    version | rehearse-network | sandbox-end | engine-units) count $# 0 ;;
    find) count $# 1 && valid_count PID "$1" ;;
    inspect | startable | process | installed | plugins | stop | kill | start | neighbours | footprint | keepable) count $# 1 && valid_unit "$1" ;;
    last-start | deprecation-log | sandbox-room | restorable | diagnose) count $# 1 && valid_unit "$1" ;;
    changed-files | stage-trust-store | stage-units | dependents | start-dependents | missing-files | places) count $# 1 && valid_unit "$1" ;;
    variable) count $# 2 && valid_unit "$1" && valid_variable "$2" ;;
    index-states) count $# 2 && valid_unit "$1" && valid_count SKIP "$2" ;;
    sandbox-start)
        count $# 8 && valid_key "$1" && valid_unit "$2" && valid_package "$3" "$4" && valid_count FREE "$8"
        valid_count MIB "$5" && valid_count SECONDS "$6" && valid_choice "$7"
        ;;
    ask) count $# 2 && valid_key "$1" && valid_count SECONDS "$2" ;;
    log) count $# 2 && valid_unit "$1" && valid_count LINES "$2" ;;
    stage | staged | staged-jar) count $# 2 && valid_package "$1" "$2" ;;
    receive) count $# 4 && valid_package "$1" "$2" && valid_file "$3" && valid_count PART "$4" ;;
    received) count $# 4 && valid_package "$1" "$2" && valid_file "$3" && valid_digest "$4" ;;
    packaged) count $# 4 && valid_unit "$1" && valid_package "$2" "$3" && valid_name "$4" ;;
    rehearse) count $# 4 && valid_unit "$1" && valid_package "$2" "$3" && valid_choice "$4" ;;
    installing | tidy) count $# 1 && valid_key "$1" ;;
    backup | revert | finish | reboot | rebooted | pack | data-paths | empty | discard) count $# 2 && valid_key "$1" && valid_unit "$2" ;;
    revertible | verify | rehearse-rollback | untouched | free) count $# 2 && valid_key "$1" && valid_unit "$2" ;;
    keep) count $# 3 && valid_key "$1" && valid_unit "$2" && valid_part "$3" ;;
    return) count $# 3 && valid_key "$1" && valid_unit "$2" && valid_digest "$3" ;;
    packed) count $# 4 && valid_key "$1" && valid_unit "$2" && valid_digest "$3" && valid_count PART "$4" ;;
    note) count $# 3 && valid_key "$1" && valid_unit "$2" && valid_digest "$3" ;;
    survey) count $# 2 && valid_address "$1" && valid_folder "$2" ;;
    enabled) count $# 3 && valid_key "$1" && valid_unit "$2" && valid_choice "$3" ;;
    settle | preflight | install | install-now) count $# 4 && valid_key "$1" && valid_unit "$2" && valid_package "$3" "$4" ;;
    read | stage-default) count $# 2 && valid_unit "$1" && valid_name "$2" ;;
    saved) count $# 3 && valid_key "$1" && valid_unit "$2" && valid_name "$3" ;;
    write) count $# 4 && valid_key "$1" && valid_unit "$2" && valid_name "$3" && valid_digest "$4" ;;
    *) wrong VERB "$verb" "use a command from the header of this program" ;;
    esac
    test "$(id -u)" = 0 ||
        fail "the host agent is not running as root" "run it with sudo; 'shardlift host sudoers' shows how"
    case $verb in
    version) put digest "$(sha256sum "$0" | cut -c 1-64)" && put protocol $PROTOCOL ;;
    find) find_engine "$1" ;;
    log) log "$2" ;;
    variable) describe_folders && print_variable "$2" ;;
    last-start) last_start ;;
    deprecation-log) describe_folders && list_unit_processes | list_open_files | print_deprecation_log ;;
    engine-units) list_engine_units ;;
    index-states) describe && read_data_evidence indices "$2" ;;
    plugins) describe && plugins ;;
    stop) stop_and_wait ;;
    dependents) report_dependents ;;
    start-dependents) start_dependents ;;
    missing-files) report_missing_files ;;
    places) report_places ;;
    changed-files) report_changed_files ;;
    stage-trust-store) stage_original_store ;;
    stage-default) stage_default_file ;;
    stage-units) stage_original_units ;;
    kill) kill_engine ;;
    backup) backup && store_open_data_paths ;;
    data-paths) confirm_data_paths ;;
    note) note "$3" ;;
    install) start_installation ;;
    install-now) run_installation ;;
    receive | received) "$verb" "$4" ;;
    survey) survey "$1" "$2" ;;
    packed) packed "$3" "$4" ;;
    enabled) enabled "$3" ;;
    keep) open_kept && "keep_$3" ;;
    verify) open_kept && verify_unit ;;
    untouched) open_kept && untouched ;;
    rehearse-rollback) open_kept && rehearse_rollback ;;
    return) open_kept && return_unit "$3" ;;
    free) open_kept && free_unit ;;
    packaged) packaged_file ;;
    staged-jar) staged_jar ;;
    read) read_file ;;
    saved) saved_file ;;
    write) describe_folders && write_file "$4" ;;
    rehearse) rehearse "$4" ;;
    rehearse-network) rehearse_network ;;
    sandbox-room) sandbox_room ;;
    sandbox-start) sandbox_start "$5" "$6" "$7" "$8" ;;
    sandbox-end) sandbox_end ;;
    ask) ask "$2" ;;
    *) "$verb" ;;
    esac
}

main "$@"
