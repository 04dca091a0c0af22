# --- one save and one restore of a unit's installation: programs, plugins, configuration and unit files.
# Reverting a failed node, rejecting a canary and rolling back all use them, and differ only in the data: a revert
# leaves it, a rejection empties it (data_paths.sh), and a rollback restores it (kept.sh).
#
# TASK/UNIT has config.tar, version, engine, plugins, removed, installed-files, home/, and an archive of each extra plugin.
# `saved_state` has names, entries, link, files/ and was-held. A backup by an earlier agent can lack any of these five,
# and installed-files. `preinstalled` has the directory of a newer archive that the operator had already linked.
REPLACED=/var/lib/shardlift-replaced # only the operator deletes it

save_installation() { # everything but config.tar and the programs, which only rollback data includes
    local state plugin file package found
    state=$(saved_state) package=$(installed_package)
    set_marker "$task/$unit/saving"
    (cd "$task/$unit" && rm -rf reverted restored refused metadata installed-files before-installation "$state/files" "$state/was-held" "$state/preinstalled")
    write_record "$task/$unit/engine" "$(readlink -f -- "$home")"
    found=$(installed_version | grep .) || fail "cannot tell which version is installed in $home" "repair the installation, then try again"
    write_record "$task/$unit/version" "$found"
    found=$(plugins) || exit
    write_list "$task/$unit/plugins" "$found"
    write_list "$task/$unit/removed" "$(removed_plugins)"
    ! systemctl -q is-active "$ANALYZER" || set_marker "$task/analyzer"
    ! installation is_held || set_marker "$state/was-held"
    write_list "$state/link" "$(readlink -- "$home")"
    write_list "$state/entries" "$(as_engine ls -A "$home/")"
    write_list "$state/names" "$(within "$conf" find . 2>/dev/null)"
    for plugin in $(extra_plugins); do save_plugin "$plugin"; done
    save_home_files
    mkdir "$state/files" || fail_write "$state/files"
    unit_files | grep -v "^$conf/" | roots_files | while read -r file; do
        mkdir -p "$state/files${file%/*}" && cp -pLT -- "$file" "$state/files$file" || exit
    done || fail "cannot save the files of $unit" "check the disk at $state, then try again"
    save_running_release
    flush_trees "$state/files" || fail_write "$state/files"
    remove_record "$task/$unit/saving"
}

restore_installation() { # the node is stopped, and `version` is the saved one
    local keeps_repairs=''
    installation preflight
    systemctl stop "$ANALYZER" 2>/dev/null
    ! has_restored_files || keeps_repairs=yes
    record_installed_files
    unhide_keystore                      # of an interrupted installation, or it would later replace the saved one
    restore_configuration                # the scripts of the old package must find the old keystore
    remove_record "$task/$unit/settings" # of an interrupted installation; the saved file has replaced it
    restore_unit_files
    write_list "$task/$unit/restored" "$(installed_version)"
    watch_configuration
    (installation restore) || { record_installed_files; exit 1; }
    write_list "$task/$unit/restored" "$version"
    record_installed_files
    restore_configuration # these scripts also edit and add files
    restore_unit_files
    rm -f "$task/$unit/proposed" "$task/$unit/metadata"
    systemctl daemon-reload
    flush_installation
    remove_task_markers unconfigured
}

# Then every edit since is a repair of the saved version's files. The record has the version that was installed at that time.
has_restored_files() { # by an earlier attempt, and nobody has installed another release since
    test -e "$task/$unit/restored" && is_listed "$(installed_version)" "$(printf '%s\n' "$version" | cat - "$task/$unit/restored")"
}

restore_unit_files() {
    local saved file
    saved=$(saved_state)/files
    test -d "$saved" || return 0
    find "$saved" -type f -printf '/%P\n' | while read -r file; do
        case ${keeps_repairs-}$file in yes/etc/*) test ! -s "$file" || continue ;; esac
        cmp -s "$saved$file" "$file" || restore_unit_file "$saved$file" "$file" ||
            fail "cannot restore $file" "check that only root can write to its directory, then try again"
    done || exit
}

restore_unit_file() { # SAVED PATH
    local real
    real=$(readlink -m -- "$2")
    test -e "${real%/*}" || { is_roots "$(above "${real%/*}")" && mkdir -m 755 -- "${real%/*}" && flush "${real%/*}"; }
    is_roots "$(above "$2")" && is_roots "$(above "$real")" || return
    if test -e "$real"; then
        test -f "$real" || return 0 # the operator has masked it with a link to /dev/null
        set_aside "$2" cat -- "$real" || return
    fi
    cp -pT -- "$1" "$real.shardlift-new" && sync "$real.shardlift-new" && mv -T -- "$real.shardlift-new" "$real" &&
        flush "$real"
}

# --- what an installation does to the configuration directory. No package lists the files that its scripts write.

digest_configuration() { within "$conf" find . -type f -readable -exec sha256sum {} + 2>/dev/null | sed 's,  \./, ,' | sort; }

watch_configuration() { test -e "$task/$unit/before-installation" || write_list "$task/$unit/before-installation" "$(digest_configuration)"; }

record_installed_files() { # since `watch_configuration`; also in the rollback data, which outlives the task
    local before="$task/$unit/before-installation" release
    test -e "$before" || return 0
    write_list "$task/$unit/installed-files" "$(list_installed_files; digest_configuration | comm -13 "$before" -)"
    for release in $(set +f && echo "$KEPT/$key"-*/release/"$unit"); do
        test ! -d "$release" || write_list "$release/installed-files" "$(list_installed_files)"
    done
    remove_record "$before"
}

list_installed_files() { cat "$task/$unit/installed-files" 2>/dev/null; }

# OpenSearch's demo installer writes its certificates again if the node's own have the demo's names. The node then
# refuses to start. The rehearsal cannot find that, because it runs no package script. A file that the engine's user cannot
# read has no recorded digest, so only its name identifies it.
remove_demo_certificates() {
    local copy="$task/$unit/configuration" added file
    added=$(
        for file in kirk.pem kirk-key.pem esnode.pem esnode-key.pem root-ca.pem securityadmin_demo.sh; do
            as_engine test -e "$conf/$file" || continue
            if as_engine test -r "$conf/$file"; then is_from_installation "$file"; else test -z "${file##kirk*}"; fi && echo "$file"
        done
    )
    test -n "$added" || return 0
    unpack_saved_configuration "$copy"
    for file in $added; do
        if test -e "$copy/$file" || test -L "$copy/$file"; then
            restore_entry "$copy" "$file"
        elif must_remove "$copy" "$file"; then
            remove_entry "$copy" "$file"
        fi || fail "cannot remove the demo certificate $conf/$file" "move it elsewhere, then try again"
    done
    rm -rf "$copy"
}

# --- whether a new release has opened the data. Each engine rewrites the node's metadata when it does.

list_metadata_files() { # DATA_PATH
    as_engine find "$1/_state" "$1/nodes/0/_state" -maxdepth 1 -type f ! -name write.lock -printf '%p %T@\n' 2>/dev/null | sort
}

digest_metadata() { for_each_path "$(likely_data_paths)" list_metadata_files | sha256sum; }

record_metadata() { test -e "$task/$unit/metadata" || write_record "$task/$unit/metadata" "$(digest_metadata)"; }

# --- verbs

revert() {
    need_backup
    test ! -e "$task/$unit/refused" || put refused yes
    test -s "$task/$unit/metadata" || return 0
    describe
    test "$(digest_metadata)" = "$(cat "$task/$unit/metadata")" || put opened yes
}

revertible() {
    test -e "$task/$unit/config.tar" ||
        fail "the pre-upgrade backup of $unit is missing" "restore $task, if you have a copy"
    require_intact_backup
    describe
    check_data_paths "$(proven_data_paths)"
}
