# --- the records of a move on a spare host, which tell the move's changes from the operator's. `here` contains:
#
#     before.tar    the configuration directory before the move. It can hold the only copy of the host's key
#     brought       the digest and name of each certificate, key and linked file that came with the node
#     package       identifies the installation that the move has used, once that is on disk
#     replaced/     the system files that the node's files have replaced

extend_list() { # FILE LINE ...: like append_record, but atomic, because a partial line would name a different path
    local file="$1" lines=''
    shift
    test ! -e "$file" || lines=$(cat "$file") || fail_write "$file"
    write_record "$file" ${lines:+"$lines"} "$@"
}

# A package's scripts can write anywhere. No engine runs on this host, so its disks are not busy.
flush_system() { sync -f /etc /usr /var || fail "the agent cannot flush the disks of this host" "check them, then try again"; }

is_whole_archive() { # FILE. tar accepts an empty file, and one that ends between two entries.
    tar -tf "$1" >/dev/null 2>&1 && test "$(tail -c 1024 "$1" | tr '\0x' 'x-' | tr -cd x | wc -c)" = 1024
}

require_whole_pieces() { # Shardlift sends a missing piece again
    local piece
    for piece in $(listed piece | cut -f 3); do
        is_whole_archive "$(staged_file "$piece")" && continue
        rm -f "$(staged_file "$piece")"
        fail "the node's files in $(staged_file "$piece") are missing or damaged" "retry"
    done
}

save_system_file() { # PATH without the leading slash. Only a complete copy may be restored.
    local copy="$here/replaced/$1"
    { make_directory "${copy%/*}" && cp -aT --remove-destination -- "/$1" "$here/replacing" && flush_trees "$here/replacing" &&
        mv -T -- "$here/replacing" "$copy" && flush "${copy%/*}"; } || fail_write "$copy"
}

extract_system_file() { # ARCHIVE PATH without the leading slash. A retry would take a partial file for this host's own.
    local directory scratch
    directory=$(above "/$2") scratch=$directory/.shardlift-$key
    { rm -rf -- "$scratch" && mkdir -p -- "$scratch" && tar -C "$scratch" --same-owner -pxf "$1" -- "$2" &&
        sync "$scratch/$2" && mv -T -- "$scratch/$2" "/$2" && rm -rf -- "$scratch" && sync "$directory"; } && return
    rm -rf -- "$scratch"
    fail_write "/$2"
}

# --- the package

# Each installation creates this file again, even that of the same version.
print_package_mark() { as_engine stat -c %z -- "$home/bin/${kind#* }" 2>/dev/null; }

record_package() { write_record "$here/package" "$(print_package_mark || echo none)"; }

has_other_package() { # whether the operator has installed or upgraded the package since the move
    local mark
    mark=$(print_package_mark) && test -e "$here/package" && test "$mark" != "$(cat "$here/package")"
}

settle_package() { # After a power cut, the package database can be ahead of the files.
    if ! is_installed 2>/dev/null || { test -e "$here/installed" && test ! -s "$here/package" && is_staged; }; then
        remove_record "$here/package"
        run_installer >/dev/null
        flush_system
    fi
    test -s "$here/package" || record_package
}

remove_settled_package() {
    clear_analyzer_files
    installation remove >"$here/removal" 2>&1
    case $(package_state) in
    '' | not-installed) flush_system ;;
    *) fail "the agent cannot remove the package ${kind#* }: $(tail -n 1 "$here/removal")" \
        "fix the cause, or purge the package manually; then try again" ;;
    esac
}

# --- the host's own configuration files. The cleanup deletes `here` next.

require_previous_configuration() {
    local archive="$here/before.tar"
    is_whole_archive "$archive" ||
        fail "the archive $archive of this host's previous configuration is missing or damaged" \
            "copy it and the keys in $conf to a safe place. To continue without the previous files, run: tar -cf $archive -T /dev/null"
}

list_present_files() { as_visitor "$conf" find -H "$conf" ! -type d -printf './%P\n' 2>/dev/null; }

is_previous_file() { # ./NAME: whether it is as in the archive, or what an interrupted extraction has left of that
    local file="$conf/$1" target size
    tar -tf "$here/before.tar" "$1" >/dev/null 2>&1 || return
    if target=$(as_visitor "$conf" readlink -- "$file"); then
        test "$(tar -tvf "$here/before.tar" "$1" | sed 's/.* -> //')" = "$target"
    else
        size=$(as_visitor "$conf" stat -c %s -- "$file") &&
            test "$(as_visitor "$conf" cat -- "$file" | sha256sum)" = "$(tar -xOf "$here/before.tar" "$1" | head -c "$size" | sha256sum)"
    fi 2>/dev/null
}

list_later_files() { # print the files that the operator has written since the cleanup emptied the directory
    local entry
    list_present_files | while IFS= read -r entry; do is_previous_file "$entry" </dev/null || printf '%s\n' "$entry"; done
}

has_previous_content() { # [TAR_OPTION ...]
    local archive="$here/before.tar" names found
    is_whole_archive "$archive" && names=$(tar "$@" -tf "$archive") || return
    test -n "$names" || return 0
    found=$(printf '%s\n' "$names" |
        as_visitor "$conf" tar -C "$conf" --no-recursion -cf - -T - 2>/dev/null | tar -xOf - 2>/dev/null | sha256sum)
    test "$found" = "$(tar "$@" -xOf "$archive" | sha256sum)"
}

set_aside_previous_configuration() { # unless the directory has all of it
    local conf="${conf-}"
    conf=$(sed -n "s/^config$TAB//p" "$here/parcel" "$here/parcel.new" 2>/dev/null | grep -m 1 . || echo "${conf:-/$unit}")
    test -s "$here/before.tar" && ! has_previous_content || return 0
    set_aside "$conf.tar" cat "$here/before.tar" || fail_write "$REPLACED/$key$conf.tar"
}

set_aside_later_certificates() { # those that the operator has put in place after a failed attempt
    local entry file digest
    test -e "$here/brought" || return 0
    cut -d ' ' -f 2- "$here/brought" | sort -u | while IFS= read -r entry; do
        case $entry in /*) file=$entry ;; *) file=$conf/$entry ;; esac
        set -- as_visitor "$(above "$file")"
        "$@" test -f "$file" -a ! -L "$file" </dev/null || continue
        digest=$("$@" sha256sum -- "$file" </dev/null 2>/dev/null) || continue
        grep -qxF -- "${digest%% *} $entry" "$here/brought" || is_previous_file "./$entry" </dev/null ||
            set_aside "$file" "$@" cat -- "$file" </dev/null || fail_write "$REPLACED/$key$file"
    done || exit
}

# The content decides whether the files are restored, because tar also fails if it merely cannot set the mode of a
# directory that root owns.
restore_previous_configuration() {
    local archive="$here/before.tar" entry
    test -n "$(tar -tf "$archive")" || return 0
    set -- --anchored --no-wildcards
    while IFS= read -r entry; do test -z "$entry" || set -- "$@" --no-overwrite-dir "--exclude=$entry"; done <<END
$(list_later_files)
END
    as_writer "$conf" tar -C "$conf" "$@" -pxf - <"$archive"
    { has_previous_content "$@" && as_visitor "$conf" sync -f "$conf"; } ||
        fail "the agent cannot restore the previous files of $conf from $archive" "check the permissions and the disk, then try again"
}

unsettle() { # What the cleanup does not restore, for whatever reason, remains as a copy.
    undo_move
    set_aside_previous_configuration
}
