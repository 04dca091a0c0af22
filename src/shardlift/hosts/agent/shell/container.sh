# --- a node in a container. This program runs in a helper container with the node's mounts, as the engine's own user.
# It trusts its arguments. DATA lists the data paths, CONFIG is the configuration directory if that is a mount, and
# IMAGE_ID identifies the node's image. Everything that it saves is in the first data path, which no prune deletes
# without the data itself. Each verb takes a KEY:
#
#     keepable BYTES, keep release|data, verify, untouched, return ATTEMPT, free    as in kept.sh
#     store-image, print-image SHA256, verify-image SHA256    the output of `docker save`, in the rollback data
#     list-image, list-stored-image SHA256    the manifest and blobs of such an archive: on standard input, or stored
#     backup, restore       the mounted configuration directory
#     fingerprint           a digest that changes when an engine writes the node's metadata; freezes the backup
#     data-paths, empty     fail unless the data can be moved aside; move it aside
#     discard, tidy         delete the data that was moved aside; delete the backup
#
# In a sandbox, /sandbox has the volumes of the copy, and the node's own mounts are read-only:
#
#     supervise SECONDS MIB    delete the copy after so long without `ask`, or with less free disk space
#     fill yes|no BELOW        copy the configuration; yes: also the metadata, from this place below the data paths
#     listens PORT, ask PORT SECONDS, remove-keystore, room
: "${DATA:?}"
ALIKE='chmod --reference="$2" ".$2.new" 2>/dev/null || chmod 660 ".$2.new"'
REHEARSAL=/sandbox REHEARSAL_MIB=512 STATE="Docker's data directory" HEARTBEAT=/tmp/heartbeat

as_engine() { "$@"; }

as_writer() { shift && "$@"; }

describe() { :; }

recall() { :; }

locate() { folder=$conf/$name && folder=${folder%/*} && mkdir -p "$folder"; }

list_installed_files() { :; }

proven_data_paths() { printf '%s\n' "$DATA"; }

engine_mark() { echo "$IMAGE_ID"; }

need_stopped() { :; } # Shardlift has asked Docker, and `need_unlocked` follows

keep_engine() { need_keepable; }

need_kept_engine() { :; }

keep_down() { :; } # the service is on hold

return_engine() { restore_mounted_configuration; }

restore_mounted_configuration() {
    local saved="$task/$unit/config.tar"
    test "$conf" = "$CONFIG" && test -e "$saved" || return 0
    require_undamaged "$saved" "restore the files in $conf manually, delete that record, then try again"
    restore_configuration
}

save_mounted_configuration() {
    local saved="$task/$unit/config.tar" names
    test "$conf" = "$CONFIG" || { put digest "$(sha256sum </dev/null | cut -c 1-64)" && return; }
    if test ! -e "$task/frozen"; then
        make_directory "$task/$unit" || fail_write "$task"
        write_record "$task/$unit/names" "$(within "$conf" find . 2>/dev/null)"
        save_configuration
    fi
    { test -s "$saved" && names=$(tar -tf "$saved"); } ||
        fail "the backup $saved is missing or damaged" "to back up the current files instead, delete $task/frozen; then try again"
    printf '%s\n' "$names" | sed -n 's,^\./\(.*[^/]\)$,file	\1,p' | sort
    put digest "$(sha256sum <"$saved" | cut -c 1-64)"
}

print_fingerprint() {
    test ! -d "$task" || set_marker "$task/frozen"
    put result "$(for_each_path "$DATA" list_metadata_times | sha256sum | cut -c 1-64)"
}

list_metadata_times() { find "$1/_state" "$1/nodes/0/_state" -type f -printf '%p %s %T@\n' 2>/dev/null | sort; } # DIRECTORY

require_emptiable() { require_movable "$1" && require_no_linked_entry "$1"; } # DIRECTORY

empty_data_path() { # DIRECTORY
    local data="$1"
    test ! -e "$data/.old-$key/complete" || return 0
    require_emptiable "$data"
    need_unlocked
    move_data_entries "$data" ".old-$key"
    durable "$data/.old-$key/complete" </dev/null || cannot "empty $data" "" "$data"
}

discard_old_data() { # DIRECTORY
    test -d "$1/.old-$key" || return 0
    delete_data_entries "$1/.old-$key"
    rm -f "$1/.old-$key/complete" && rmdir "$1/.old-$key"
}

store_image() {
    output=$(durable "$keeping/image.tar" 2>&1) || cannot "save the image" "$output" "$KEPT"
    sha256sum <"$keeping/image.tar" | cut -c 1-64
}

verify_image() { # SHA256
    test "$(sha256sum "$keeping/image.tar" 2>/dev/null | cut -c 1-64)" = "$1" ||
        damaged "the old image is gone, and its copy $keeping/image.tar is missing or has changed"
}

LIST_BLOB='case $TAR_FILENAME in
manifest.json) printf "manifest\t%s\n" "$(tr -d "\t\n")" ;;
*) printf "blob\t%s\t%s\n" "$TAR_FILENAME" "$(sha256sum | cut -c 1-64)" ;;
esac'

list_image() { tar --ignore-zeros --exclude='*/layer.tar' --to-command="$LIST_BLOB" -xf "$1"; } # ARCHIVE

# --- the sandbox

supervise() { # SECONDS MIB. The copy of the node shares this process namespace.
    : >"$HEARTBEAT"
    while test $(($(date +%s) - $(stat -c %Y "$HEARTBEAT"))) -lt "$1" &&
        test $(($(stat -f -c '%a * %S' "$REHEARSAL/data1") >> 20)) -ge "$2"; do sleep 2; done
    kill -KILL -1
    find "$REHEARSAL" -mindepth 2 -delete
}

fill_sandbox() { # yes|no BELOW
    local saved="$KEPT/$key/release/$unit/config.tar"
    folders=$DATA metadata_below=$2 metadata_bytes=0
    test "$1" = no || problem=$(check_free_memory) || fail "$problem" "free some memory, then try again"
    if test -n "$CONFIG"; then
        chmod -R u+rwX "$REHEARSAL/config" 2>/dev/null
        find "$REHEARSAL/config" -mindepth 1 -delete
        tar -C "$CONFIG" --ignore-failed-read -cf - . 2>/dev/null | tar -C "$REHEARSAL/config" --no-overwrite-dir -xf - ||
            fail "cannot copy $CONFIG" "make it readable by the engine's user"
        (cd "$REHEARSAL/config" && mirror_unreadable_files "$CONFIG") || fail "cannot copy $CONFIG" "try again"
        # The new version may have converted the keystore.
        test -z "$2" || tar -C "$REHEARSAL/config" -xf "$saved" --wildcards './*.keystore' 2>/dev/null
    fi
    test "$1" = no || fill_data_copies
    put heap_mib "$(copied_heap_mib)"
}

wait_for_port() { # PORT
    : >"$HEARTBEAT"
    ! timeout 2 bash -c 'until : </dev/tcp/127.0.0.1/$0; do sleep 0.2; done' "$1" 2>/dev/null || put result yes
}

send_requests() { # PORT SECONDS
    : >"$HEARTBEAT"
    cat >"/tmp/requests.$$" && exec <"/tmp/requests.$$" && rm "/tmp/requests.$$" # bash reads a pipe byte by byte
    bash -c "$ASK" bash "$2" "$ANSWERS_BYTES" "$1"
}

main() {
    verb=$1 key=$2 user=$(id -u) unit=node first=$(printf '%s\n' "$DATA" | head -n 1)
    shift 2
    KEPT=$first/shardlift-rollback REPLACED=$first/shardlift-replaced task=$first/shardlift-task-$key conf=$CONFIG
    test -n "$conf" && test -w "$conf" || conf=$(mktemp -d) || # nothing to save
        fail "the helper container cannot create a temporary directory" "free up space in $STATE, then try again"
    cd / || exit
    case $verb in keep* | verify* | untouched | return | free | *-image) open_kept ;; esac
    case $verb in
    keepable) need_keepable && room "$first" "$1" "a copy of the old image" ;;
    keep) "keep_$1" ;;
    verify | untouched) "$verb" ;;
    return) return_to_kept "$1" ;;
    free) free_kept ;;
    store-image) store_image ;;
    list-image) list_image - ;;
    list-stored-image) list_image "$keeping/image.tar" || verify_image "$1" ;;
    verify-image) verify_image "$1" ;;
    print-image) verify_image "$1" && cat "$keeping/image.tar" ;;
    backup) save_mounted_configuration ;;
    restore) restore_mounted_configuration ;;
    fingerprint) print_fingerprint ;;
    data-paths) for_each_path "$DATA" require_emptiable ;;
    empty) for_each_path "$DATA" empty_data_path ;;
    discard) for_each_path "$DATA" discard_old_data ;;
    tidy) require_no_mount "$task" && rm -rf "$task" ;;
    room) put memory_kib "$(available_kib)" && df -Pk / | awk 'NR == 2 { print "disk_kib\t" $2 "\t" $4 }' ;;
    supervise) supervise "$1" "$2" ;;
    fill) data=$REHEARSAL/config && fill_sandbox "$1" "$2" ;; # `find_full_disk` checks `data`
    listens) wait_for_port "$1" ;;
    remove-keystore) find "$REHEARSAL/config" -maxdepth 1 -name '*.keystore' -delete ;;
    ask) send_requests "$1" "$2" ;;
    *) fail "the command $verb is not supported for a node in a container" "report this error" 2 ;;
    esac
}

main "$@"
