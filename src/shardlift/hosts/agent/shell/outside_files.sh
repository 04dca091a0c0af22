# --- the files of a package outside the engine's home, such as its unit, that the operator has changed, linked or deleted.
#
# This covers what the next package replaces. The package manager keeps an edited configuration file, the backup has the
# configuration directory, and /var has only the engine's own state.
# home_files.sh does the work, with the root directory as the home. TASK/UNIT/outside is like TASK/UNIT/home.
UNIT_BYTES_MAX=65536

outside_home() { # COMMAND ...: run it with names that are relative to the root directory, and with their `manifest`
    local manifest
    manifest=$(read_outside_manifest)
    local home='' inventory=outside
    "$@"
}

list_covered_directories() {
    printf '%s\n' "$home" "$(real_home)" "$conf" /var
    test "$(readlink -f -- "/etc/$product")" != "$conf" || echo "/etc/$product"
}

read_outside_manifest() {
    local digest path
    test "$(package_state)" = installed || return 0
    installation list_replaced_files 2>/dev/null | COVERED=$(list_covered_directories) awk '
        BEGIN { split(ENVIRON["COVERED"], directories, "\n") }
        { for (each in directories) if (index($0, $1 " " directories[each] "/") == 1) next; print }' |
        while read -r digest path; do
            # /lib can be a link to /usr/lib.
            ! is_roots "$(above "$path")" || path=$(readlink -f -- "$(above "$path")")/${path##*/}
            printf '%s %s\n' "$digest" "${path#/}"
        done
}

# --- find

classify_outside_file() { # NAME: print the kind of its change, or fail if it has none
    if is_home_link "$1"; then
        echo linked
    elif beside "$1" test -e "/$1"; then
        ! is_as_packaged "$1" && echo changed
    else # a minimal system installs no documentation
        test "${1#usr/share/}" = "$1" && as_engine test ! -e "/$1" && echo deleted
    fi
}

choose_outside_copy() { # NAME KIND
    if test "$2" = deleted; then
        if can_replace "$1"; then echo restorable; else echo kept; fi
    elif test -n "$(beside "$1" find "/$1" -prune -size +${COPY_BYTES_MAX}c)"; then
        echo none
    else
        choose_copy "$1"
    fi
}

list_outside_changes() {
    local entry change
    printf '%s\n' "$manifest" | cut -s -d ' ' -f 2- | while IFS= read -r entry; do
        change=$(classify_outside_file "$entry" </dev/null) || continue
        printf '%s %s %s\n' "$change" "$(choose_outside_copy "$entry" "$change" </dev/null)" "$entry"
    done
}

report_outside_files() { # with `package` and `version`
    local change copy entry
    list_outside_changes | while read -r change copy entry; do
        put outside_file "/$entry" "$change" "$copy"
        is_edited_unit "$entry" "$change" || continue
        put unit_texts "/$entry" "$(read_home_file "$entry" | encode_unit)" "$(read_original_unit "$entry" | encode_unit)" \
            "$(read_drop_ins "${entry##*/}" | encode_unit)"
    done
}

# --- units. Shardlift compares an edited one with its original, and prints a drop-in.

encode_unit() { head -c $UNIT_BYTES_MAX | base64 -w 0; }

is_edited_unit() { # NAME KIND. An edit has no effect if the operator has a unit of the same name.
    case $2/$1 in changed/*/systemd/system/*.service) ;; *) return 1 ;; esac
    test ! -e "$UNITS/${1##*/}" || test "$(readlink -f -- "$UNITS/${1##*/}")" = "/$1"
}

read_drop_ins() { # UNIT
    local file
    find "$UNITS/$1.d/" -maxdepth 1 -name '*.conf' 2>/dev/null | sort | roots_files | while read -r file; do
        cat -- "$file" && echo
    done
}

kept_original_unit() { echo "$REPLACED/originals/$package-$version.${1##*/}"; } # NAME. Later checks need no download.

read_original_unit() { # NAME: print it as the installed package ships it, or fail
    local file path original
    file=$(kept_original_unit "$1")
    if test -e "$file" && has_digest "$(packaged_digest "$1")" <"$file"; then
        cat "$file"
        return
    fi
    file=$(find_original_package) || return
    for path in "/$1" "/${1#usr/}"; do
        original=$(installation read_file "$file" "$path" 2>/dev/null </dev/null && echo .) # the dot keeps the last newline
        printf %s "${original%.}" | has_digest "$(packaged_digest "$1")" && printf %s "${original%.}" && return
    done
    false
}

extract_original_units() {
    local change entry file
    list_outside_changes | while read -r change _ entry; do
        is_edited_unit "$entry" "$change" || continue
        file=$(kept_original_unit "$entry")
        make_directory "${file%/*}" || fail_write "$file"
        read_original_unit "$entry" >"$file.new" || { rm -f "$file.new" && continue; } # a different build
        commit_file "$file" || fail_write "$file"
    done
}

stage_original_units() { # from the installed package, which must be staged
    describe
    package=$(installed_package) version=$(installed_version)
    need_staged
    outside_home extract_original_units || exit
    rm -f "$(staged_file "$format")" # see `save_package`
}

# --- save and restore

save_outside_files() {
    local directory="$task/$unit/outside"
    rm -rf "$directory" && mkdir "$directory" && list_outside_changes | awk '$2 != "none"' >"$directory/changes" &&
        each_saved_change save_home_file
}

set_aside_outside_files() { # these copies outlive the task and the rollback data
    local scope='' home='' inventory=outside
    each_saved_change set_aside_saved_file
}

set_aside_later_outside_files() { # those that differ now. `restore_unit_files` has already done this for its files.
    local change copy entry
    list_outside_changes | while read -r change copy entry; do
        case $change/$copy in deleted/* | */none) continue ;; esac
        test ! -e "$(saved_state)/files/$entry" || continue
        if test "$change" = linked; then
            set_aside "/$entry.link" beside "$entry" readlink -- "/$entry"
        else
            set_aside "/$entry" read_home_file "$entry"
        fi
    done
}

restore_outside_file() { # COPY_PATH NAME KIND COPY
    restore_home_file "$@" || return
    test "$4" != restorable || beside "$2" sync -- "$(above "/$2")"
}

restore_outside_files() {
    has_files_of_version && test -s "$task/$unit/outside/changes" || return 0
    outside_home each_saved_change restore_outside_file ||
        fail "cannot restore the changed files of $package outside $home" "check the permissions and the disks, then try again"
}
