# --- the data paths of a unit, and how a node is emptied. A directory counts as the node's only with proof: the running
# engine has its lock file open, or it contains the node id. TASK/UNIT/data-paths stores the result before the stop.

list_unit_processes() { # Elasticsearch 8 runs the node in a child process
    local cgroup
    cgroup=$(show ControlGroup)
    show MainPID
    test -z "$cgroup" || (set +f && grep -lsF -- ":$cgroup" /proc/[0-9]*/cgroup) | cut -d / -f 3
}

open_data_paths() { # print those of the running engine; fail if there is none
    local pid descriptor lock
    for pid in $(list_unit_processes); do
        find "/proc/$pid/fd" -lname '*/node.lock' -printf '%p %l\n' 2>/dev/null
    done | while read -r descriptor lock; do
        # In a mount namespace of the unit, the same path can be a different directory.
        test "$(stat -L -c %d:%i -- "$descriptor")" != "$(as_engine stat -c %d:%i -- "$lock" || echo none)" ||
            printf '%s\n' "$lock"
    done 2>/dev/null | sed -E 's,(/nodes/[0-9]+)?/node\.lock$,,' | sort -u | grep .
}

stored_data_paths() { # of this task, or else of the latest one: a canary may have crashed since its upgrade
    local file
    cat "${task-/nonexistent}/$unit/data-paths" 2>/dev/null && return
    file=$(find "$STATE/tasks" -path "*/$unit/data-paths" -printf '%T@ %p\n' 2>/dev/null | sort -n | tail -n 1)
    test -n "$file" && cat "${file#* }"
}

proven_data_paths() { open_data_paths || stored_data_paths; }

likely_data_paths() { proven_data_paths | grep . || configured_data_paths; } # only for reading

store_data_paths() { # LIST
    { make_directory "$task/$unit" && printf '%s\n' "$1" | sed '/^$/d' | durable "$task/$unit/data-paths"; } ||
        fail "cannot write to $task" "check that disk, then try again"
}

store_open_data_paths() {
    local found
    ! found=$(open_data_paths) || store_data_paths "$found"
}

print_if_node() { # DIRECTORY NODE_ID: print its real path if the node's data is there, or was moved aside there
    as_engine sh -c 'cd "$1" && for top in . "$3"; do
            grep -qsaF -e "$2" "$top"/_state/node-*.st "$top"/nodes/0/_state/node-*.st && pwd -P && break
        done' sh "$1" "$2" ".old-$key" 2>/dev/null
    return 0
}

require_no_data() { # DIRECTORY without proof
    ! has_data_entries "$1" || fail "cannot verify that the data in $1 belongs to $unit, because the node is not running" \
        "start the node; or, if that is its data path, move these entries out of it: $DATA_ENTRIES. Then try again"
}

check_data_paths() { # LIST: fail if the node cannot be emptied
    for_each_path "$1" require_movable
    for_each_path "$(configured_data_paths)" require_no_linked_entry
}

confirm_data_paths() { # standard input has the node id, if Shardlift knows it
    local found node_id
    node_id=$(head -c 64 | grep -m 1 -xE '[A-Za-z0-9_-]{16,}')
    describe
    for_each_path "$(list_emptied_directories)" move_back_foreign
    if ! found=$(proven_data_paths); then
        test -z "$node_id" || found=$(for_each_path "$(configured_data_paths)" print_if_node "$node_id")
        test -n "$found" || for_each_path "$(configured_data_paths)" require_no_data
    fi
    check_data_paths "$found"
    store_data_paths "$found"
    # The node was started after it had been emptied, perhaps with the version that it is leaving.
    test ! -e "$task/$unit/emptied" || ! open_data_paths >/dev/null || set_marker "$task/$unit/restarted"
}

# Agents before protocol 3 moved everything in a directory to .old-KEY, and could take a parent directory, a path cut
# at a space or the package's default for a data path.
list_emptied_directories() { # parents first
    { proven_data_paths; paths data; printf '%s\n' "/var/lib/$product" "$home/data"; } |
        awk '{ do print; while (sub(/[\/ ][^\/ ]*$/, "") && $0 != "") }' | sort -u |
        as_engine sh -c 'while IFS= read -r one; do ! test -d "$one/$1" || (cd "$one" && pwd -P); done' sh ".old-$key" |
        sort -u
}

move_back_foreign() { move_back_entries "$1/.old-$key" "$1" "$DATA_ENTRIES"; } # DIRECTORY

is_listed() { printf '%s\n' "$2" | grep -qxF -- "$1"; } # LINE LIST

empty_data_path() { # DIRECTORY
    local data="$1" aside=".old-$key"
    move_back_foreign "$data"
    if test -e "$task/$unit/emptied" && as_engine test -d "$data/$aside"; then
        test -e "$task/$unit/restarted" || return 0
        aside=$aside-again
        ! has_data_entries "$data/$aside" || delete_data_entries "$data/$aside"
    fi
    need_unlocked
    move_data_entries "$data" "$aside"
}

empty() {
    local found
    describe_folders
    need_backup
    need_stopped
    found=$(stored_data_paths) || fail "the data paths of $unit are unknown" "start the node, then try again"
    for_each_path "$found" require_movable
    for_each_path "$found" empty_data_path
    set_marker "$task/$unit/emptied"
    remove_record "$task/$unit/restarted"
}

discard_old_data() { # DIRECTORY PROVEN
    if is_listed "$1" "$2"; then
        move_back_foreign "$1"
        ! has_data_entries "$1/.old-$key-again" || delete_data_entries "$1/.old-$key-again"
        delete_data_entries "$1/.old-$key"
    elif test -n "$2"; then # it belongs to another node
        move_back_entries "$1/.old-$key" "$1" ''
    else
        move_back_foreign "$1"
    fi
    as_engine rmdir -- "$1/.old-$key-again" "$1/.old-$key" 2>/dev/null
    as_engine sync "$1"
    return 0
}

discard() {
    describe_folders
    for_each_path "$(list_emptied_directories)" discard_old_data "$(open_data_paths; stored_data_paths)"
}
