# --- the files that the operator has changed, added or deleted in the engine's home, without configuration, data and logs.
#
# A manifest has a line `DIGEST NAME` for each entry of a release, with `-` as the digest of a link or directory.
# A change is a line `KIND COPY NAME`. KIND is changed, added, linked, deleted, or `plugin` for a file in an added plugin,
# which has no manifest. COPY is `restorable`, `kept` if the agent cannot write to that directory, or `none`. Names are
# relative to the home.
#
# TASK/UNIT/home has `version`, `changes`, and for the change in line N either N and N.mode, or N.link, unless it is a
# deletion. `uncopied-plugins` means that the changes lack a copy of some file in a plugin.
# The same user reads and restores each file, so nobody gains permissions.
COPY_BYTES_MAX=67108864 COPY_FILES_MAX=200 # as in model/home_files.py

inventory=home # the directory in TASK/UNIT that has the copies; see outside_files.sh

real_home() { test -z "$home" || readlink -f -- "$home"; }

relative_manifest() { # of the lines `DIGEST PATH` on standard input
    TOP="$(real_home)/" awk '{ path = substr($0, length($1) + 2) }
        index(path, ENVIRON["TOP"]) == 1 { print $1, substr(path, length(ENVIRON["TOP"]) + 1) }'
}

read_manifest() { test "$(package_state)" = installed && installation manifest 2>/dev/null; }

packaged_digest() { # NAME, in `manifest`
    printf '%s\n' "$manifest" | NAME=$1 awk '$1 != "-" && substr($0, length($1) + 2) == ENVIRON["NAME"] { print $1; exit }'
}

digest_program() { if test ${#1} = 32; then echo md5sum; else echo sha256sum; fi; } # DIGEST

has_digest() { test "$("$(digest_program "$1")" | cut -d ' ' -f 1)" = "$1"; } # DIGEST, of standard input

beside() { # NAME COMMAND ...: run it as the user who may write this file. Fail if a link leads to its directory.
    local directory
    directory=$(above "$(real_home)/$1")
    shift
    test "$(readlink -e -- "$directory")" = "$directory" && as_writer "$directory" "$@"
}

is_home_link() { beside "$1" test -L "$home/$1"; } # NAME

read_home_file() { ! is_home_link "$1" && beside "$1" head -c $COPY_BYTES_MAX -- "$home/$1" 2>/dev/null; } # NAME

is_as_packaged() { read_home_file "$1" | has_digest "$(packaged_digest "$1")"; } # NAME

can_replace() { beside "$1" test -w "$(above "$home/$1")"; } # NAME

# --- find

list_ignored_paths() { # print patterns for `find -path`
    local top path
    top=$(real_home)
    printf './%s\n' config data logs .cache pid '*.pid' '*.log' '*.hprof' "$NEXT*" "$PREVIOUS*"
    echo ./securityadmin_demo.sh # from OpenSearch's earlier demo installer
    { echo "$conf" && likely_data_paths; paths logs; paths repo; setting "${prefix}_TMPDIR"; } 2>/dev/null | while IFS= read -r path; do
        path=$(readlink -f -- "$path") && printf './%s\n' "${path#"$top"/}"
    done | sed 's/[][*?\\]/\\&/g'
}

list_home() { # print `TYPE BYTES NAME` for each file, link and unreadable directory, and then `end`
    local pattern
    while IFS= read -r pattern; do set -- "$@" -path "$pattern" -prune -o; done <<END
$(list_ignored_paths)
END
    { within "$home" find . -xdev -ignore_readdir_race "$@" '(' -type f -o -type l -o -type d ! '(' -readable -executable ')' ')' \
        -prune -printf '%y %s %P\0' && printf 'end\0'; } | tr '\n\0' '?\n'
}

digest_home() { # print `DIGEST  NAME` for the files in `manifest`
    local files
    files=$(printf '%s\n' "$manifest" | grep -vE '^(- |[^ ]* config/)')
    printf '%s\n' "$files" | cut -d ' ' -f 2- | within "$home" xargs -d '\n' "$(digest_program "${files%% *}")" -- 2>/dev/null
}

compare_home() { # print `RANK BYTES KIND NAME`. The lowest ranks get a copy first.
    {
        printf '%s\n' "$manifest" | sed 's/^/was /'
        digest_home | sed 's/  / /; s/^/is /'
        as_engine ls "$home/plugins" 2>/dev/null | sed 's/^/plugin - /'
        list_edited_programs | tr '\n\0' '?\n' | sed 's/^/edited - /'
        list_home
    } |
        PLUGIN_PROGRAM=$PLUGIN_PROGRAM awk -v store="$TRUST_STORE" '
            { name = substr($0, length($1 $2) + 3) }
            $1 == "was" { listed[name]; if ($2 != "-") was[name] = $2 ""; next }
            $1 == "is" { is[name] = $2 ""; next }
            $1 == "plugin" { if (!(("plugins/" name "/plugin-descriptor.properties") in was)) added[name]; next }
            $1 == "edited" { edited[name]; next }
            $1 == "end" { complete = 1; next }
            split(name, parts, "/") > 2 && (parts[1] == "plugins" || parts[1] == "bin") && parts[2] in added {
                if (name in edited || parts[1] == "plugins" && name !~ ENVIRON["PLUGIN_PROGRAM"]) print 1, $2, "plugin", name
                next
            }
            { leads_to_store = index(store "/", name "/") == 1 }
            $1 == "l" && (name in was || leads_to_store && (store in was || !(name in listed))) { print 0, 0, "linked", name; next }
            !(name in listed) { print 2, $2, "added", name; next }
            name in was && is[name] != was[name] { print (name != store), $2, (is[name] == "" ? "unread" : "changed"), name }
            END { exit !complete }'
}

choose_copy() { # NAME
    is_home_link "$1" || beside "$1" test -f "$home/$1" -a -r "$home/$1" || { echo none && return; }
    if can_replace "$1"; then echo restorable; else echo kept; fi
}

list_changes() { # fail if they are unknown
    local found bytes change entry copy count=0 total=0
    printf '%s\n' "$manifest" | grep -q '^[0-9a-f]' && found=$(compare_home) || return
    list_deleted_entries | while IFS= read -r entry; do
        if can_replace "$entry"; then copy=restorable; else copy=kept; fi
        printf 'deleted %s %s\n' "$copy" "$entry"
    done
    printf '%s\n' "$found" | grep -xE '[012] (0|[1-9][0-9]*) .*' | sort -k 1,1n -k 2,2n | while IFS= read -r entry; do
        entry=${entry#* } && bytes=${entry%% *} entry=${entry#* } && change=${entry%% *} entry=${entry#* } copy=none
        if test "$change" = unread; then # perhaps root can read it
            ! is_as_packaged "$entry" || continue
            change=changed
        fi
        test $((count += 1)) -gt $COPY_FILES_MAX || test $((total + bytes)) -gt $COPY_BYTES_MAX || copy=$(choose_copy "$entry")
        test "$copy" = none || total=$((total + bytes))
        printf '%s %s %s\n' "$change" "$copy" "$entry"
    done
}

report_changed_files() { # standard input has the manifest of an archive
    local manifest changes change copy entry
    describe
    package=$(installed_package) version=$(installed_version)
    if test "$format" = archive; then manifest=$(head -c $PART_BYTES); else manifest=$(read_manifest); fi
    changes=$(list_changes) || fail "cannot compare $home with the files of $package $version" \
        "check that it is completely installed, and that the user $user can read it"
    put total "$(printf %s "$changes" | grep -c '')"
    printf '%s\n' "$changes" | grep -m $COPY_FILES_MAX . | while read -r change copy entry; do put file "$entry" "$change" "$copy"; done
    outside_home report_outside_files
    put trust_store "$(classify_trust_store)"
    if find_original_store >/dev/null; then
        put original yes
    elif test -e "$(staged_file cacerts)"; then # the available package is a different build
        put original no
    elif find_original_package >/dev/null; then
        put original yes
    fi
}

# --- save

each_saved_change() { # FUNCTION: call it with COPY_PATH NAME KIND COPY, until it fails
    local line change copy number=0 copies="$task/$unit/$inventory"
    test -e "$copies/changes" || return 0 # a backup by an earlier agent
    while IFS= read -r line; do
        change=${line%% *} line=${line#* } && copy=${line%% *} number=$((number + 1))
        test ! -e "$copies/$number.deleted" || continue
        "$1" "$copies/$number" "${line#* }" "$change" "$copy" </dev/null || return
    done <"$copies/changes"
}

save_home_file() { # COPY_PATH NAME KIND
    test "$3" != deleted || return 0
    if is_home_link "$2"; then
        beside "$2" readlink -- "$home/$2" >"$1.link"
    else
        read_home_file "$2" >"$1" && beside "$2" stat -c '%u:%g %a' -- "$home/$2" >"$1.mode"
    fi || { ! beside "$2" test -e "$home/$2" && touch "$1.deleted"; } # a temporary file of the running node
}

save_home_files() {
    local version manifest changes
    copy_home_files
    save_added_certificates "$task/$unit/home" || fail "cannot list the certificates in $home/$TRUST_STORE" \
        "check that $home/jdk/bin/keytool runs, and the disks at /tmp and $task, then try again"
    { outside_home save_outside_files && flush_trees "$task/$unit/home" "$task/$unit/outside"; } ||
        fail "cannot save the changed files of $home" "check the disk at $task, then try again"
}

copy_home_files() { # set version, manifest and changes
    local directory="$task/$unit/home" uncopied
    version=$(installed_version)
    manifest=$(read_manifest)
    if changes=$(list_changes); then
        uncopied=$(printf '%s\n' "$changes" | grep -m 1 -E '^plugin none |^[a-z]* none plugins/')
    else
        uncopied=unknown
        test "$(choose_copy "$TRUST_STORE")" = none || changes="changed kept $TRUST_STORE" # it may have been
    fi
    {
        rm -rf "$directory" && mkdir "$directory" && echo "$version" >"$directory/version" &&
            printf '%s\n' "$changes" | awk 'NF && $2 != "none"' >"$directory/changes" &&
            { test -z "$uncopied" || touch "$directory/uncopied-plugins"; } && each_saved_change save_home_file
    } || fail "cannot save the changed files of $home" "check the disk at $task, then try again"
}

set_aside_saved_file() { # COPY_PATH NAME KIND, if it is in a plugin or NAME starts with `scope`
    case $3/$2 in deleted/*) return 0 ;; plugin/* | "$3/$scope"*) ;; *) return 0 ;; esac
    if test -e "$1.link"; then set_aside "$home/$2.link" cat "$1.link"; else set_aside "$home/$2" cat "$1"; fi
}

set_aside_home_files() { # [DIRECTORY/ in the home]. These copies outlive the task and the rollback data.
    local scope="${1-}"
    each_saved_change set_aside_saved_file || fail "cannot copy the changed files of $home" "check the disk at $REPLACED, then try again"
    test ! -e "$task/$unit/home/uncopied-plugins" || set_aside_plugin_files
    test -n "$scope" || set_aside_outside_files ||
        fail "cannot copy the changed files outside $home" "check the disk at $REPLACED, then try again"
}

# --- restore. Only packages need this, because an archive gets its old directories back.

set_aside_later_changes() { # those since the backup. A recovery does not depend on it.
    local task="$task/later"
    mkdir -p "$task/$unit" && (copy_home_files && set_aside_home_files)
    rm -rf "$task"
}

is_as_saved() { # COPY_PATH NAME
    if test -e "$1.link"; then beside "$2" readlink -- "$home/$2" | cmp -s - "$1.link"; else read_home_file "$2" | cmp -s - "$1"; fi
}

print_if_as_saved() { # COPY_PATH NAME KIND
    case $3 in
    added | plugin) return 0 ;;
    deleted) as_engine test ! -e "$home/$2" ;;
    *) is_as_saved "$1" "$2" ;;
    esac || return 0
    printf '%s\n' "$home/$2"
}

without_saved_changes() { # filter the output of `verify`: the operator's changes are not damage
    SAVED=$(each_saved_change print_if_as_saved) awk 'BEGIN { split(ENVIRON["SAVED"], paths, "\n") }
        { for (each in paths) if (index($0 "/", " " paths[each] "/")) next; print }'
}

write_home_file() { # SOURCE NAME COMMAND that gives the new file its owner and mode
    local digest
    digest=$(sha256sum <"$1" | cut -c 1-64)
    beside "$2" sh -c "$REPLACE" sh "$(above "$home/$2")" "${2##*/}" "$digest" "$3" <"$1"
}

restore_home_link() { # COPY_PATH NAME
    if ! is_home_link "$2" && as_engine test -d "$home/$2"; then # the package has just unpacked it in place of the link
        require_no_mount "$(real_home)/$2"
        if is_roots "$(above "$home/$2")"; then delete_root_only_tree "$home/$2"; else beside "$2" rm -rf -- "$home/$2"; fi || return
    fi
    beside "$2" ln -sfT -- "$(cat "$1.link")" "$home/$2"
}

create_home_directory() { # NAME
    as_engine test -d "$home/$1" || { create_home_directory "$(dirname -- "$1")" && beside "$1" mkdir -m 755 -- "$home/$1"; }
}

restore_home_file() { # COPY_PATH NAME KIND COPY
    local owner mode
    test "$4" = restorable && test "$3" != plugin || return 0 # `replace_plugins` restores an added plugin as a whole
    if test "$3" = deleted; then
        delete_packaged_entries "$2"
        return
    fi
    ! is_as_saved "$1" "$2" || return 0
    if test "$3" = added; then # it is lost only if the newer package had a program file with the same name
        case $2 in agent/* | bin/* | jdk | jdk/* | lib/* | modules/* | plugins/*/*) ;; *) return 0 ;; esac
        ! beside "$2" test -e "$home/$2" -o -L "$home/$2" || return 0
    fi
    create_home_directory "$(dirname -- "$2")" || return
    if test -e "$1.link"; then
        restore_home_link "$1" "$2"
        return
    fi
    owner=$(cut -d ' ' -f 1 "$1.mode" | tr -cd 0-9:) mode=$(cut -d ' ' -f 2 "$1.mode" | tr -cd 0-7 | tail -c 3)
    write_home_file "$1" "$2" "chown $owner \".\$2.new\" 2>/dev/null; chmod $mode \".\$2.new\""
}

has_files_of_version() { test "$version" = "$(cat "$task/$unit/home/version" 2>/dev/null)"; }

restore_home_files() {
    local manifest=''
    if has_files_of_version; then
        ! grep -qs '^deleted ' "$task/$unit/home/changes" || manifest=$(read_manifest)
        each_saved_change restore_home_file ||
            fail "cannot restore the changed files of $home" "check the permissions and the disk there, then try again"
    else # they belong to a package that was installed while the node kept running
        carry_trust_store
    fi
    restore_outside_files
}
