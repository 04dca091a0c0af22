# --- the data folders of a rehearsal

# The copy of a node gets a folder in the place of each data folder, with the node's metadata and without shards. An
# engine reads the settings and mappings of all indices from there before it opens its HTTP port.
# The service user reads and writes all of it. It cannot reach the folders of the copy by name, so root goes there first.
COPY_MARK=.shardlift-rehearsal # only the folders of the copy have this file
COPY_TRIES=20
metadata_below='' # where the metadata is below each data path, if not at its top
HEAP_PER_METADATA=32 # the files are compressed, and an engine holds them several times while it upgrades them

# Elasticsearch 8 refuses names that it does not know there, and folders that it would overwrite.
EMPTY_ENTRIES='for one in "$1/indices" "$1/nodes" "$1"/nodes/* "$1"/nodes/.* "$1"/nodes/0/* "$1"/nodes/0/.*; do
    name=./${one#"$1"/}
    test -e "$name" || ! test -e "$one" || if test -d "$one"; then mkdir "$name"; else touch "$name"; fi || exit
done'

metadata_files() { # FOLDER: print each file of the metadata below this data folder, and its size
    {
        as_engine find -L "$1/_state" "$1/nodes/0/_state" -maxdepth 1 -type f -printf '%p\t%s\n'
        # Before 7.6, each index has a file of its own.
        as_engine ls "$1/nodes/0/_state" | grep -q '^segments_' ||
            as_engine find -L "$1/nodes/0/indices" -mindepth 3 -maxdepth 3 -name 'state-*.st' -printf '%p\t%s\n'
    } 2>/dev/null | cut -c $((${#1} + 2))- | sort
}

copy_metadata() { # FOLDER: to the working folder. The node writes meanwhile, so only a copy between two writes counts.
    tries=$COPY_TRIES
    while test $((tries -= 1)) -ge 0; do
        as_engine rm -rf _state nodes
        listed=$(metadata_files "$1")
        printf '%s\n' "$listed" | cut -f 1 | as_engine tar -C "$1" -h --hard-dereference -cf - -T - | as_engine tar -xf - &&
            printf '%s\n' "$listed" | mirror_unreadable_metadata "$1" &&
            test "$listed" = "$(metadata_files "$1")" && test "$listed" = "$(metadata_files .)" &&
            as_engine sh -c "$EMPTY_ENTRIES" sh "$1" && return
        sleep 0.1
    done 2>/dev/null
    return 1
}

in_data_copy() { place=$((place + 1)) && (cd "$REHEARSAL/data$place" && "$2" "$1$metadata_below"); } # FOLDER COMMAND

in_data_copies() { # COMMAND: run it with each data folder, in the folder that the copy has in its place
    place=0 && for_each_path "$folders" in_data_copy "$1"
}

make_data_copy() {
    own=$REHEARSAL/data$((place += 1))
    mkdir -p "$own/logs" && : >"$own/$COPY_MARK" && chown "$user:$group" "$own/logs" "$own"
}

make_data_copies() { place=0 && for_each_path "$folders" make_data_copy; } # empty ones

bind_data_copy() { binds="$binds $REHEARSAL/data$((place += 1)):\"$1\""; } # FOLDER

bind_data_copies() { place=0 && for_each_path "$folders" bind_data_copy; } # add them to binds

empty_data_copy() { as_engine rm -rf _state nodes indices; }

fill_data_copies() { # or leave them empty, and say why; set metadata_bytes
    metadata_bytes=$(in_data_copies metadata_files | awk -F '\t' '{ sum += $2 } END { printf "%.0f", sum }')
    free_bytes=$(free "$REHEARSAL")
    if test "$metadata_bytes" = 0; then
        problem="the user $user found no metadata in $(printf %s "$folders" | xargs)"
    elif test "${free_bytes%% *}" -lt $((metadata_bytes * 3)); then # the engine writes it anew
        problem="a copy of the metadata needs $((metadata_bytes * 3 / 1048576 + 1)) MiB of free disk at $STATE"
    elif in_data_copies copy_metadata; then
        put metadata copied
        return
    else
        problem="the metadata changed during each of $COPY_TRIES copies, or the user $user cannot read all of it"
    fi
    in_data_copies empty_data_copy
    metadata_bytes=0
    put unchecked "$problem"
}

data_copy_content() { # print all names and digests
    as_engine find . -printf '%y %p\n' | sort
    as_engine find . -type f -exec sha256sum {} + | sort
}

available_kib() { awk '/^MemAvailable/ { print $2 }' /proc/meminfo; }

check_free_memory() { # print the problem and fail if a copy would take memory that the running node needs
    test "$(available_kib)" -le $((REHEARSAL_MIB * 3072)) || return 0
    echo "a rehearsal needs $((REHEARSAL_MIB * 3)) MiB of free memory"
    return 1
}

copied_heap_mib() { # for this metadata, as far as the host has memory to spare
    set -- $((REHEARSAL_MIB + metadata_bytes * HEAP_PER_METADATA / 1048576)) $(($(available_kib) / 3072))
    test "$1" -le "$2" || set -- "$2"
    echo $(($1 > REHEARSAL_MIB ? $1 : REHEARSAL_MIB))
}
