# --- the engine's own entries in a data path. Nothing else there is moved or deleted, and no mount is crossed.
DATA_ENTRIES='@DATA_ENTRIES@'
MOUNT_TABLE=/proc/self/mountinfo

for_each_path() { # LIST FUNCTION ARGUMENT ...: call it with each line as the first argument, until it fails
    local lines="$1" action="$2" each
    shift 2
    while IFS= read -r each <&4; do
        test -z "$each" || "$action" "$each" "$@" 4<&- || return
    done 4<<END
$lines
END
}

list_mounts() { # PATH: print the mount points at or below it. Device numbers would not reveal a bind mount.
    test -r "$MOUNT_TABLE" || return 0
    TOP=$(readlink -m -- "${1%/*}/")/${1##*/} awk '
        BEGIN { top = ENVIRON["TOP"] "/"; sub(/^\/\//, "/", top) }
        { path = $5; gsub(/\\040/, " ", path); gsub(/\\011/, "\t", path); gsub(/\\134/, "\\", path) }
        index(path "/", top) == 1 { print path }' "$MOUNT_TABLE"
}

require_no_mount() { # PATH that is about to be moved or deleted
    local mount
    mount=$(list_mounts "$1" | head -n 1)
    test -z "$mount" || fail "a file system is mounted at $mount, and Shardlift would have to move or delete $1" \
        "mount it outside $1, then try again"
}

require_no_mount_in_entries() { # DIRECTORY
    local entry
    for entry in $DATA_ENTRIES; do require_no_mount "$1/$entry"; done
}

require_movable() { # DIRECTORY
    require_no_mount_in_entries "$1"
    as_engine test ! -e "$1/nodes/1" ||
        fail "$1 contains the data of several nodes" "give each node its own data path, and remove nodes/1"
}

require_no_linked_entry() { # DIRECTORY: an emptied node would find a dangling link, or fill a different disk
    local link
    link=$(as_engine find "$1/nodes" "$1/indices" -maxdepth 2 -type l -print -quit 2>/dev/null)
    test -z "$link" || fail "$link is a symbolic link inside the node's data" "set path.data to the real directory"
}

has_data_entries() { # DIRECTORY
    # shellcheck disable=SC2086 # several names
    as_engine sh -c 'top=$1 && shift; for entry; do ! test -e "$top/$entry" || exit 0; done; exit 1' sh "$1" $DATA_ENTRIES
}

move_data_entries() { # DIRECTORY NAME: into this subdirectory, because a data path is often a file system of its own
    require_no_mount_in_entries "$1"
    # shellcheck disable=SC2086 # several names
    as_engine sh -c 'cd "$1" && aside=$2 && shift 2 && mkdir -p "$aside" || exit
        for entry; do ! test -e "$entry" || mv -T "$entry" "$aside/$entry" || exit; done
        sync . "$aside"' sh "$1" "$2" $DATA_ENTRIES ||
        fail "cannot move the data in $1 aside" "check the permissions of the user $user there, then try again"
}

delete_data_entries() { # DIRECTORY
    local patience_s=1800
    require_no_mount_in_entries "$1"
    # shellcheck disable=SC2086 # several names
    as_engine sh -c 'cd "$1" && shift && rm -rf --one-file-system -- "$@"' sh "$1" $DATA_ENTRIES ||
        fail "cannot delete the data in $1" "check the permissions of the user $user there, then try again"
}

# An engine creates a missing repository or log directory at startup, so empty directories give way to the original.
move_back_entries() { # FROM TO EXCEPT: move all other entries. If a name is taken, the entry gets a suffix.
    as_engine sh -c 'test -d "$1" && test ! -L "$1" || exit 0
        test -r "$1" && cd "$1" || exit
        for entry in * .[!.]* ..?*; do
            test -e "$entry" || test -L "$entry" || continue
            for except in $3; do test "$entry" != "$except" || continue 2; done
            target=$2/$entry
            if test -d "$target" && test -z "$(find "$target" ! -type d | head -n 1)"; then
                find "$target" -xdev -depth -type d -exec rmdir {} \; 2>/dev/null
            fi
            while test -e "$target" || test -L "$target"; do target=$target.recovered; done
            mv -- "$entry" "$target" && sync . "$2" || exit
        done' sh "$@" ||
        fail "cannot move the files in $1 back to $2" "move everything except $DATA_ENTRIES back manually, then try again"
}
