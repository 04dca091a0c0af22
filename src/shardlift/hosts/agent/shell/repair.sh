# --- the end of an installation, and the repair of one that a power cut or a full disk has left half-written.
# The job sets `is_repair` if an earlier attempt was incomplete. No file of that attempt is then trusted.

flush_programs() { # DIRECTORY of a release, which may also have the node's data and logs
    local directory="$1" entry
    shift
    for entry in $PROGRAMS; do set -- "$@" "$directory/$entry"; done
    flush_engine_trees "$@"
}

flush_installation() { # as the service user, who owns many of these directories
    {
        flush_programs "$home" && flush_engine_trees "$conf" && installation flush &&
            installation list_files | grep -v "^$home/" | tr '\n' '\0' | as_engine sh -c "$FLUSH_LISTED"
    } || fail "cannot flush the installed files to disk" "check the disks at $home and $conf, then try again"
}

restore_emptied_configuration() { # package scripts do not flush what they write, such as a converted keystore
    local copy="$task/$unit/configuration" emptied entry
    emptied=$(within "$conf" find . -type f -empty -printf '%P\n' 2>/dev/null)
    test -n "$emptied" || return 0
    unpack_saved_configuration "$copy"
    printf '%s\n' "$emptied" | while IFS= read -r entry; do
        if test -f "$copy/$entry" && test -s "$copy/$entry" && is_saved_file "$entry"; then
            restore_entry "$copy" "$entry" </dev/null || fail_write "$conf/$entry"
        fi
    done || exit
    rm -rf "$copy"
}

is_saved_file() { tar -tvf "$task/$unit/config.tar" "./$1" 2>/dev/null | grep -q '^-'; } # NAME: not a link, or behind one

# dpkg does not flush configuration files, and a reinstallation takes an emptied one for the operator's edit.
refill_package_configuration() {
    local file
    installation list_configuration | while read -r file _; do
        { ! is_emptied_by_installation "$file" || refill_package_file "$file"; } </dev/null
    done || exit
}

refill_package_file() { # FILE
    local directory digest content="$task/$unit/packaged"
    installation read_file "$(staged_file "$format")" "$1" >"$content" || fail_write "$content"
    directory=$(readlink -f -- "${1%/*}") digest=$(sha256sum <"$content" | cut -c 1-64)
    as_writer "$directory" sh -c "$REPLACE" sh "$directory" "${1##*/}" "$digest" "$ALIKE" <"$content" || fail_write "$1"
    rm -f "$content"
}

is_emptied_by_installation() { # FILE. The operator's empty files are older, or in the backup.
    as_engine find "$1" -maxdepth 0 -type f -empty -newerct "@$(stat -c %Y "$task/begun")" 2>/dev/null | grep -q . &&
        ! is_saved_file "${1#"$conf"/}"
}

remove_plugin_configuration() { # NAME: the files that an earlier attempt has added, and may have truncated
    local names name
    names=$(saved_state)/names
    test -s "$names" || return 0
    tar -tf "$(staged_file "$1")" | sed -n 's,^config/\(.*[^/]\)$,\1,p' | while IFS= read -r name; do
        if ! grep -qxF -- "./$name" "$names" && as_engine test -f "$conf/$name"; then
            { set_aside_entry && in_configuration rm -f -- "$conf/$name"; } </dev/null || fail_write "$conf/$name"
        fi
    done || exit
}

has_temporary_edits() { test -e "$task/$unit/settings" || as_engine test -e "$conf/$product.keystore.shardlift-original"; }

mark_complete() { append_record "$(guard)" '# complete'; } # appended, because that rarely needs free space

# `unconfigured` exists from the installation of a new release until `finish`. The guard has been on for all that time.
is_unconfigured() { test -e "$(guard)" && find_task_markers unconfigured >/dev/null; }

require_configured() {
    ! is_unconfigured ||
        fail "the configuration of $unit has not been updated for its new version" "retry the task, or abort it to restore the old version"
}

report_unfinished_units() { # those that cannot start, each with the version of its backup
    local unit
    for unit in $(list_names "$task" '*.service'); do
        { test -e "$(guard)" && test -s "$task/$unit/version" && ! has_marker down; } || continue
        ! find_task_markers incomplete | grep -qvxF "$task/$unit/incomplete" || continue # the guard is another task's
        if ! is_complete || test -e "$task/$unit/unconfigured"; then put unfinished "$unit" "$(cat "$task/$unit/version")"; fi
    done
}
