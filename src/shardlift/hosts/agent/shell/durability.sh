# --- writes that survive a power cut, and the detection of a full disk. This part needs neither Linux nor GNU's programs.
# Flush the work first, then write its record. A `sync` that does not support operands flushes everything.
# Except for flush_engine_trees, these functions open their paths, so no other user may control a name in them.

FULL_BYTES=1048576 # a disk with less free space counts as full, because a failed write returns some of its blocks

flush() { # PATH ...: these files or directories, and their directory entries. Use absolute paths.
    local path
    for path; do set -- "$@" "${path%/*}/"; done
    test $# = 0 || sync "$@"
}

# Parallel calls share journal commits. The user has not written what it cannot read, and links are part of their directory.
FLUSH_LISTED='xargs -0 -n 32 -P 8 sh -c '\''for path; do
    shift
    ! { test -f "$path" || test -d "$path"; } || test ! -r "$path" || set -- "$@" "$path"
done
test $# = 0 || sync "$@"'\'' sh' # the paths on standard input, each followed by NUL
FLUSH_TREES='for tree; do
    find "$tree" \( -type f -o -type d \) -print0 2>/dev/null
    printf "%s\0" "${tree%/*}/"
done | '$FLUSH_LISTED

flush_trees() { sh -c "$FLUSH_TREES" sh "$@"; } # PATH ...: everything below them, and their entries. Of a missing path, only its directory.

flush_engine_trees() { as_engine sh -c "$FLUSH_TREES" sh "$@"; } # PATH ...: the same, as the service user

make_directory() { # DIRECTORY: create it and its missing parents on disk
    test ! -d "$1" || return 0
    test -z "${1%/*}" || make_directory "${1%/*}" || return
    mkdir -p "$1" && flush "$1"
}

durable() { # FILE: replace it with standard input, completely or not at all. In a pipeline, a failed producer goes unnoticed.
    cat >"$1.new" && commit_file "$1" && return
    rm -f "$1.new"
    return 1
}

commit_file() { test ! -d "$1" && sync "$1.new" && mv -f "$1.new" "$1" && sync "${1%/*}/"; } # FILE: replace it with FILE.new

fail_write() { fail "the agent cannot write $1" "check the disk and the permissions at ${1%/*}, then try again"; } # FILE

write_record() { # FILE [LINE ...]: without lines, it is a marker or an empty list. Exits on failure.
    local file="$1"
    shift
    { test $# = 0 || printf '%s\n' "$@"; } | durable "$file" || fail_write "$file"
}

write_list() { write_record "$1" ${2:+"$2"}; } # FILE LINES, which may be empty: exits on failure

set_marker() { test -e "$1" || write_record "$1"; } # FILE: exits on failure

# shellcheck disable=SC2317 # reported for a program that has no caller
append_record() { # FILE LINE: exits on failure
    { printf '%s\n' "$2" >>"$1" && flush "$1"; } || fail_write "$1"
}

flush_removal() { test ! -d "${1%/*}" || sync "${1%/*}/"; } # PATH that has been deleted, or it could return

remove_record() { # FILE: exits on failure
    test -e "$1" || return 0
    { rm -f "$1" && sync "${1%/*}/"; } || fail_write "$1"
}

remove_records() { # those on standard input: exits on failure, unless it ends a pipeline
    local record
    while IFS= read -r record; do remove_record "$record"; done
}

is_damaged() { test -e "$1" && test ! -s "$1"; } # FILE that must have content

require_undamaged() { # FILE that must have content if it exists, [REMEDY]
    ! is_damaged "$1" ||
        fail "the record $1 is damaged: it is empty, probably after a power cut or a failed write" \
            "${2:-restore that file from a copy, then try again}"
}

read_record() { # FILE [REMEDY]: print its content, or nothing if it is absent. Use as: value=$(read_record FILE) || exit
    require_undamaged "$@"
    test ! -e "$1" || cat "$1"
}

require_intact_backup() { # `saving` exists while a backup is written. An agent before protocol 9 did not flush the others.
    local record
    test ! -e "$task/$unit/saving" || fail "the backup of $unit is incomplete" "run this first: backup $key $unit"
    for record in config.tar version engine home/version; do
        require_undamaged "$task/$unit/$record" "Shardlift cannot install or restore with this backup. Install the engine and \
its plugins manually, start the node as 'systemctl cat $unit' describes, then abort the task"
    done
}

# --- a full disk. `fail` calls name_full_disk, so no caller has to check for one.

find_full_disk() { # print the mount point of the first full file system that this verb may have written to
    local path space
    for path in "${task-}" "${KEPT-}" "${conf-}" "${home-}" "${data-}" "${UNITS-}" "${PACKAGES-}"; do
        case $path in /*) ;; *) continue ;; esac
        until test -e "$path"; do path=${path%/*} path=${path:-/}; done
        space=$(free "$path")
        { test -n "$space" && test -w "$path"; } || continue # a read-only image has no free space either
        if test "${space%% *}" -lt $FULL_BYTES || lacks_inodes "$path"; then
            echo "${space#* }"
            return
        fi
    done
    return 1
}

lacks_inodes() { case $(stat -f -c '%c %d' -- "$1" 2>/dev/null) in [1-9]*' 0') ;; *) false ;; esac } # PATH

name_full_disk() { # CAUSE REMEDY: print the error with a full disk as its cause, or fail if no disk is full
    local disk
    case $1 in *'is full'* | *'too full'*) return 1 ;; esac
    disk=$(find_full_disk) || return
    printf 'shardlift-host: the disk at %s is full: %s\n' "$disk" "$1"
    printf 'remedy: free up space at %s, then try again. If the error remains, %s\n' "$disk" "$2"
}
