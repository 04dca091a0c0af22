# --- installation type: archive. It has two layouts:
#
#     side by side    the unit starts the engine through a link that only root can change, and the node's files are
#                     elsewhere. Each version has its own directory, and the link switches between them
#     in place        any other. Only the programs in the engine's directory change. They move through the
#                     subdirectories NEXT and PREVIOUS
NEXT=next-version PREVIOUS=previous-version
# What a release owns in its directory. The operator may have configuration, data and logs there, under any name.
PROGRAMS='bin lib modules plugins jdk agent extensions performance-analyzer-rca manifest.yml opensearch-tar-install.sh
    LICENSE.txt NOTICE.txt README.md README.asciidoc README.textile'

archive_version() { find "$home/lib/" -maxdepth 1 -name "$product-[0-9]*.jar" -printf '%f\n' -quit 2>/dev/null | sed 's/^[a-z]*-//; s/\.jar$//'; }

find_task_markers() { find "$STATE/tasks" "$KEPT" -maxdepth 4 -path "*/$unit/$1" 2>/dev/null | grep .; } # NAME

remove_task_markers() { find_task_markers "$1" | remove_records || exit; } # NAME

archive_state() { find_task_markers exchanging >/dev/null && echo half-installed || echo installed; }

archive_default_data_path() { echo "$(readlink -f -- "$home")/data"; }
archive_list_files() { :; }
archive_manifest() { cat "$(staged_file manifest)"; } # Shardlift sends it, if it has the archive
archive_list_configuration() { :; }
archive_list_replaced_files() { :; }
archive_unpackaged() { :; } # the next archive must have all plugins, or get them: see `complete_release`
archive_is_held() { :; } # no package manager upgrades it
archive_keeps_other_files() { ! is_side_by_side; }
archive_inspect() { :; }
archive_find_release() { :; }
archive_flush() { test ! -L "$home" || as_writer "$(above "$home")" sync "$(above "$home")"; }
archive_is_intact() { is_installed; }

archive_read_default() {
    local jar
    if is_staged; then
        tar -xOf "$(staged_file tar)" --occurrence=1 --wildcards "*/config/$1"
        return
    fi
    for jar in $(set +f && echo "${home%/*}"/*/lib/"$product-$version.jar"); do # an earlier version, side by side
        test "$(readlink -f -- "${jar%/lib/*}/config")" != "$conf" || continue  # the operator edits this one
        ! as_engine cat "${jar%/lib/*}/config/$1" || return 0
    done
    false
}

is_side_by_side() {
    local real directory
    real=$(readlink -f -- "$home")
    test -L "$home" && root_only "${home%/*}" || return
    { printf '%s\n' "$conf" && likely_data_paths && paths repo; } | while IFS= read -r directory; do
        case $(readlink -f -- "$directory")/ in "$real"/*) exit 1 ;; esac
    done
}

was_side_by_side() { test -e "$(saved_state)/apart" || test "$(cat "$task/$unit/engine")" != "$(readlink -f -- "$home")"; }

has_programs() { as_engine test -e "$1/lib/$product-$version.jar"; } # DIRECTORY

is_gzip() { test "$(od -An -tx1 -N 2 -- "$1")" = ' 1f 8b'; } # FILE

extract_archive() { # FILE DIRECTORY OPTION ...: everyone can read the result, and only the logs belong to the engine
    local file="$1" directory="$2"
    shift 2
    ! is_gzip "$file" || set -- --gzip "$@" # tar detects no compression on standard input
    (
        umask 022 && as_writer "${directory%/*}" mkdir -p -- "$directory" &&
            as_writer "$directory" tar -xf - --no-same-owner -C "$directory" "$@" <"$file" &&
            as_writer "$directory" mkdir -p -- "$directory/plugins"
    ) || fail "cannot unpack the archive of $package $version to $directory" "check the archive and that disk, then try again"
}

create_log_directory() { # DIRECTORY of a release: the JVM does not start without it
    as_writer "$1" mkdir -p -m 755 -- "$1/logs" && as_writer "$1" chown -h "$user:$group" "$1/logs"
}

# New files inherit the SELinux label of their directory, and systemd cannot execute the default ones of /srv or /data.
copy_labels() { # DIRECTORY of a release: give it the labels of the installed one
    local top entry label recursive
    top=$(as_engine stat -c %C -- "$home/" 2>/dev/null) || return 0
    for entry in . logs $PROGRAMS jdk/bin jdk/bin/java $(as_engine ls "$1/bin" | sed 's,^,bin/,'); do
        as_engine test -e "$1/$entry" || continue
        label=$(as_engine stat -c %C -- "$home/$entry" 2>/dev/null) || case $entry in */*) continue ;; *) label=$top ;; esac
        case $entry in . | logs) recursive= ;; *) recursive=-R ;; esac
        # A host that has disabled SELinux can have old labels, and refuse new ones.
        as_writer "$(above "$1/$entry")" chcon -h ${recursive:+"$recursive"} -- "$label" "$1/$entry" ||
            echo "cannot set the SELinux label of $1/$entry" >&2
    done
}

archive_unpack() {
    mkdir -p "$1${home%/*}"
    if test -e "$PACKAGES/programs.tar"; then
        extract_archive "$PACKAGES/programs.tar" "$1$home"
    else
        need_staged
        extract_archive "$(staged_file tar)" "$1$home" --strip-components=1
    fi
    create_log_directory "$1$home" && mkdir -p "$1$home/data"
}

require_no_mount_in_programs() { # DIRECTORY
    local entry
    for entry in $PROGRAMS; do require_no_mount "$1/$entry"; done
}

is_unused() { test -z "$(as_writer "${1%/*}" ls -A -- "$1" 2>/dev/null)"; } # DIRECTORY

archive_preflight() {
    local real bytes target
    ! is_installed || return 0
    real=$(readlink -f -- "$home")
    require_no_mount_in_programs "$real"
    if is_saved_version; then
        preflight_archive_restore
        return
    fi
    need_staged
    test ! -e "$task/$unit/unpacked" || return 0
    if is_side_by_side; then
        target=${home%/*}/$product-$version
        test ! -e "$target" || fail "$target already exists" "move it elsewhere, then try again"
    else
        target=$real/$NEXT
        is_unused "$target" || find_task_markers 'unpack*' >/dev/null || fail "$target already exists" "move it elsewhere, then try again"
        as_engine test ! -e "$real/$PREVIOUS/config" ||
            fail "$real/$PREVIOUS contains a configuration, so it is not from an earlier upgrade" "move it elsewhere, then try again"
        require_no_mount "$real/$PREVIOUS"
    fi
    bytes=$(stat -c %s "$(staged_file tar)")
    # A gzip file ends with the size of its contents, modulo 4 GiB.
    ! is_gzip "$(staged_file tar)" || bytes=$(tail -c 4 "$(staged_file tar)" | od -An -tu4 --endian=little | tr -d ' ')
    room "${target%/*}" "$bytes" "the installation of $package $version"
}

preflight_archive_restore() {
    local previous
    previous=$(cat "$task/$unit/engine")
    was_side_by_side || previous=$previous/$PREVIOUS
    test "$(package_state)" = installed && ! has_programs "$previous" || return 0
    test -e "$task/programs.tar" ||
        fail "$previous no longer contains the programs of $product $version" "restore them to that directory"
    room "${previous%/*}" "$(stat -c %s "$task/programs.tar")" "the programs of $product $version"
}

delete_release() { # DIRECTORY that no node runs from: delete the programs. Anything else stays, in DIRECTORY.leftover.
    local leftover="$1.leftover" patience_s=1800
    as_writer "${1%/*}" test -d "$1" -a ! -L "$1" || return 0
    require_no_mount "$1"
    case $conf/ in "$1"/*) fail "$1 contains the configuration of $unit" "move the configuration out of it, then try again" ;; esac
    as_engine find "$1/logs" -maxdepth 1 -name 'gc.log*' -type f -delete 2>/dev/null
    # shellcheck disable=SC2086 # several names
    as_writer "$1" sh -c 'cd "$1" && shift && rm -rf --one-file-system -- "$@" && { rmdir logs data 2>/dev/null || :; }' \
        sh "$1" config $PROGRAMS || fail "cannot delete the programs in $1" "check the permissions there, then try again"
    if ! as_writer "${1%/*}" rmdir -- "$1" 2>/dev/null; then
        while test -e "$leftover"; do leftover=$leftover.1; done
        as_writer "${1%/*}" mv -T -- "$1" "$leftover" || fail "cannot rename $1" "move it elsewhere, then try again"
    fi
    as_writer "${1%/*}" sync "$(above "$1")"
}

exchange_programs() { # DIRECTORY FROM TO: it can be repeated after a crash at any point, also in the other direction
    set_marker "$task/$unit/exchanging"
    as_writer "$1" sh -c 'cd "$1" || exit
        test -d "$2" || exit 0
        umask 022 && mkdir -p "$3" || exit
        for entry in $(ls -A "$2"); do
            case $entry in config | data | logs) continue ;; esac
            test -e "$3/$entry" || ! test -e "$entry" || mv -T "$entry" "$3/$entry" || exit
            mv -T "$2/$entry" "$entry" || exit
        done
        sync . "$2" "$3"' sh "$@" || fail "cannot replace the programs in $1" "check the permissions and the disk there, then try again"
}

switch_link() { # TARGET
    { root_only "${home%/*}" && ln -sfn -- "$1" "$home.shardlift-new" && mv -T -- "$home.shardlift-new" "$home" && archive_flush; } ||
        fail "cannot link $home to $1" "make ${home%/*} writable only by root, then try again"
}

unpack_next_release() { # DIRECTORY
    set_marker "$task/$unit/unpacking"
    delete_release "$1"
    extract_archive "$(staged_file tar)" "$1" --strip-components=1
    create_log_directory "$1"
    complete_release "$1" "$conf"
    copy_labels "$1"
    flush_engine_trees "$1" "$conf" || fail "cannot flush $1 to disk" "check that disk, then try again"
}

archive_install() {
    local real target="${home%/*}/$product-$version"
    ! is_installed || return 0
    real=$(readlink -f -- "$home")
    if is_side_by_side; then
        set_marker "$(saved_state)/apart"
        if test ! -e "$target"; then
            unpack_next_release "$target.shardlift-new"
            write_record "$task/$unit/unpacked" "$target"
            { mv -T -- "$target.shardlift-new" "$target" && flush "$target"; } || fail "cannot create $target" "check that disk, then try again"
        fi
        switch_link "$target"
        return
    fi
    if test ! -e "$task/$unit/unpacked"; then
        delete_release "$real/$PREVIOUS"
        unpack_next_release "$real/$NEXT"
        set_marker "$task/$unit/unpacked"
    fi
    exchange_programs "$real" "$NEXT" "$PREVIOUS"
    remove_task_markers exchanging
}

archive_save() {
    local programs="$home"
    test -z "$running_version" || programs=$(find_running_directory)
    # shellcheck disable=SC2046,SC2086 # several names
    output=$(within "$programs" tar -cf - $(within "$programs" ls -d $PROGRAMS 2>/dev/null) 2>&1 >"$task/programs.tar") ||
        cannot "keep the programs of $programs" "$output" "$KEPT"
    ! is_side_by_side || set_marker "$task/apart"
}

archive_restore() {
    local real
    real=$(cat "$task/$unit/engine")
    is_installed || (set_aside_plugin_files) # those of the newer release. A recovery does not depend on it.
    if was_side_by_side; then restore_side_by_side "$real"; else restore_in_place "$real"; fi
    remove_task_markers 'unpack*'
}

repair_programs() { # DIRECTORY: a rollback does not rely on the programs that the upgrade has left there
    test ! -e "$task/programs.tar" || as_engine tar -C "$1" -df - <"$task/programs.tar" >/dev/null 2>&1 ||
        { extract_archive "$task/programs.tar" "$1" && copy_labels "$1"; }
    test ! -e "$task/programs.tar" || flush_programs "$1" || fail "cannot flush $1 to disk" "check that disk, then try again"
}

restore_side_by_side() { # DIRECTORY of the saved version. That of the newer one is deleted, or a retry would find it taken.
    local newer link
    repair_programs "$1"
    test -e "$1/logs" || create_log_directory "$1"
    append_record "$task/$unit/newer" "$(readlink -f -- "$home" && find_task_markers unpacked | xargs -r cat)"
    link=$(cat "$(saved_state)/link" 2>/dev/null)
    test "$(cd "${home%/*}" && readlink -f -- "$link")" = "$1" || link=$1
    switch_link "$link"
    while read -r newer; do
        case ${newer#"${home%/*}/$product-"} in '' | *[!0-9.]*) continue ;; esac
        test "$newer" = "$1" || grep -qsxF -- "$newer" "$(saved_state)/preinstalled" || delete_release "$newer"
    done <"$task/$unit/newer"
    rm -f "$task/$unit/newer"
}

restore_in_place() { # DIRECTORY
    local entry entries
    if ! is_installed; then
        if test "$(package_state)" = installed; then # no exchange was interrupted
            delete_release "$1/$NEXT"
            has_programs "$1/$PREVIOUS" || delete_release "$1/$PREVIOUS"
            repair_programs "$1/$PREVIOUS"
        fi
        find_task_markers unpacked | grep -q . || set_marker "$task/$unit/unpacked"
        exchange_programs "$1" "$PREVIOUS" "$NEXT"
        entries=$(cat "$(saved_state)/entries" 2>/dev/null)
        test -z "$entries" || for entry in $PROGRAMS; do # those that only the newer release has
            is_listed "$entry" "$entries" || as_engine test ! -e "$1/$entry" || as_writer "$1" mv -T -- "$1/$entry" "$1/$NEXT/$entry" ||
                fail "cannot move $1/$entry" "check the permissions there, then try again"
        done
        as_writer "$1" sync "$1" || fail "cannot flush $1 to disk" "check that disk, then try again"
        remove_task_markers exchanging
    fi
    as_writer "$1" rmdir -- "$1/$PREVIOUS" 2>/dev/null
    find_task_markers 'unpack*' >/dev/null || return 0
    set_marker "$task/$unit/unpacking" # from here on, NEXT is incomplete
    remove_task_markers unpacked
    delete_release "$1/$NEXT"
}

tidy_archive() { # what an installation of this task has unpacked and not used
    local directory
    test -e "$task/$unit/unpacking" || test -e "$task/$unit/unpacked" || return 0
    describe
    test "$(package_state)" = installed || return 0
    delete_release "$(readlink -f -- "$home")/$NEXT"
    ! root_only "${home%/*}" || for directory in $(set +f && echo "${home%/*}/$product"-*.shardlift-new); do
        delete_release "$directory"
    done
}
