# --- the files of a node, be it a systemd unit or a folder. This part needs neither Linux nor GNU's programs.
# Each kind of node has its own describe, describe_folders, as_engine, as_writer, locate, unpackaged, is_unchanged,
# save_installation and ALIKE.
#
# The service user can change its own folders at any moment, and put links there. So root never opens, follows or
# deletes a name in them. `as_engine` does such work as the service user, and root only reads the pipe.
set -uf
PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C TZ=UTC
export PATH LC_ALL TZ
umask 077
SHA256='command -v sha256sum >/dev/null || sha256sum() { shasum -a 256; }'
eval "$SHA256"
patience_s= # how long a command of the service user may take, if longer than usual
PART_BYTES=16777216 # of a file that Shardlift sends or reads

fail() { # CAUSE REMEDY [CODE]
    { test "${3:-1}" = 1 && name_full_disk "$1" "$2" || printf 'shardlift-host: %s\nremedy: %s\n' "$1" "$2"; } >&2
    exit "${3:-1}"
}

put() { # NAME VALUE ...: one line of the answer; names of files can have tabs and newlines
    line=$1 && shift
    for value in "$@"; do
        case $value in *[[:cntrl:]]*) value=$(printf %s "$value" | tr '[:cntrl:]' '?') ;; esac
        line="$line	$value"
    done
    printf '%s\n' "$line"
}

list_names() { find "$1" -mindepth 1 -maxdepth 1 -name "$2" 2>/dev/null | sed 's,.*/,,' | sort; } # DIRECTORY PATTERN

free() { # PATH: print the free bytes and the mount point of the file system
    df -Pk -- "$1" 2>/dev/null | awk 'NR == 2 { printf "%.0f %s\n", $4 * 1024, $6 }'
}

room() { # PATH BYTES PURPOSE
    until test -e "$1"; do set -- "$(dirname -- "$1")" "$2" "$3"; done
    # shellcheck disable=SC2046 # two words
    set -- "$2" "$3" $(free "$1")
    test "${3:-$1}" -ge "$1" ||
        fail "the disk at $4 is too full: $2 needs $(($1 / 1048576 + 1)) MiB, and $(($3 / 1048576)) MiB are free" \
            "free $((($1 - $3) / 1048576 + 1)) MiB at $4"
}

plugins() { # one line each: plugin NAME VERSION extra|packaged. `descriptor NAME OTHER` follows if that has another name.
    set +f
    set -- "$home"/plugins/*/
    set -f
    for folder; do shift && set -- "$@" "${folder}plugin-descriptor.properties"; done
    extra=$(unpackaged "$@")
    for file; do
        facts=$(as_engine cat "$file" 2>/dev/null) || test $? = 1 || fail "the user $user cannot run cat for $file" "try again"
        number=$(printf '%s\n' "$facts" | tr -d '\r' | sed -n 's/^version=//p') folder=${file%/*}
        test -n "$number" || continue
        case $extra in *"$file"*) whose=extra ;; *) whose=packaged ;; esac
        put plugin "${folder##*/}" "$number" $whose
        declared=$(printf '%s\n' "$facts" | read_plugin_name)
        test "${declared:-${folder##*/}}" = "${folder##*/}" || put descriptor "${folder##*/}" "$declared"
    done
}

is_backup_due() { # Until Shardlift changes something, a person's last edit belongs to the backup, but no lost settings.
    test -e "$saved" && test -e "$task/$unit/plugins" && test ! -e "$task/$unit/saving" || return 0
    { ! test -e "$task/$unit/changed" || is_unchanged; } &&
        as_engine test -e "$conf/opensearch.yml" -o -e "$conf/elasticsearch.yml"
}

save_configuration() { # as the file `saved`
    case $(tar --version 2>&1) in *'(GNU tar)'*) set -- --ignore-failed-read ;; esac
    output=$(as_engine tar -C "$conf" "$@" -cf - . 2>&1 >"$saved.new") && commit_file "$saved" || {
        printf '%s\n' "$output" >&2
        rm -f "$saved.new"
        room "$task" 104857600 "the backup"
        fail "the user $user cannot read $conf, or it is too large for a backup" \
            "make the configuration readable by this user, and move all other files out of it"
    }
}

backup() {
    describe
    make_directory "$task/$unit" || fail_write "$task/$unit"
    saved=$task/$unit/config.tar
    if is_backup_due; then
        save_configuration
        save_installation
    fi
    require_intact_backup
    names=$(tar -tf "$saved") || fail "the backup $saved is corrupt" "delete it, then try again"
    put digest "$({ printf %s "$names" && tar -xOf "$saved"; } | sha256sum | cut -c 1-64)"
    printf '%s\n' "$names" | sed -n 's,^\./\(.*[^/]\)$,file	\1,p' | sort
    as_engine sh -c 'cd "$1" && find . -type l' sh "$conf" 2>/dev/null | sed -n 's,^\./,link	,p'
    cat "$task/$unit/plugins"
}

need_backup() {
    test -e "$task/$unit/config.tar" ||
        fail "the configuration of $unit has no backup for $key" "run this first: backup $key $unit"
    require_intact_backup
}

read_file() {
    describe_folders
    as_engine sh -c 'test -f "$1/$2" || ! test -x "$1" || exit 3' sh "$conf" "$name"
    test $? != 3 || fail "$conf has no file $name" "list the directory: ls -l $conf" 3
    as_engine head -c $PART_BYTES "$conf/$name" ||
        fail "the user $user cannot read $conf/$name" "make the file readable by this user"
}

saved_file() {
    need_backup
    tar -xOf "$task/$unit/config.tar" "./$name" 2>/dev/null ||
        fail "the backup $key has no file $name" "list the backup: backup $key $unit" 3
}

# The file appears as a whole or not at all. The digest shows whether the connection was lost before the end.
# A link is replaced, and its target stays as it is: other nodes or programs may use that file.
REPLACE='cd "$1" && { test ! -L "$2" || test -f "$2" -a -r "$2"; } && rm -f ".$2.new" || exit
cat >".$2.new" || { rm -f ".$2.new"; exit 1; }
if test "$(sha256sum <".$2.new" | cut -c 1-64)" != "$3"; then
    rm -f ".$2.new" && echo "the content is incomplete" && exit 1
fi
eval "$4" && sync ".$2.new" && mv -f ".$2.new" "./$2" && sync .'

write_file() { # SHA256
    need_backup
    set_marker "$task/$unit/changed"
    locate
    output=$(as_writer "$folder" sh -c "$SHA256; $REPLACE" sh "$folder" "${name##*/}" "$1" "$ALIKE" 2>&1) || {
        room "$conf" 65536 "the file $name"
        fail "the agent cannot replace $conf/$name${output:+: $output}" \
            "check that it is a regular file, and that $user can write there"
    }
    append_record "$task/$unit/written" "$1 $name"
}
