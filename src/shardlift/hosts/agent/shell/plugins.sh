# --- plugins that a release does not include, and included ones that the operator has removed

# The files that a plugin's maker supplies. Any other file in a plugin may be the operator's, such as a dictionary.
PLUGIN_PROGRAM='[.](jar|so|so[.][0-9.]+)$|^plugins/[^/]*/(tools/[^/]*[.](sh|bat|md)|(LICENSE|NOTICE|README)[^/]*)$'
PLUGIN_PROGRAM=$PLUGIN_PROGRAM'|/((stable-)?plugin-descriptor[.]properties|plugin-security[.]policy|entitlement-policy[.]yaml|named_components[.]json)$'

# An installation writes all files of a plugin together. So a program that is newer than the descriptor is the operator's.
FIND_EDITED_PROGRAMS='for descriptor in plugins/*/plugin-descriptor.properties; do
    times=$(stat -c "%Y %Z" -- "$descriptor") || continue
    plugin=${descriptor%/*}
    find "$plugin" "bin/${plugin#*/}" ! -type d "(" -newermt "@$((${times% *} + 60))" -o -newerct "@$((${times#* } + 60))" ")" -print0
done'

list_edited_programs() { within "$home" sh -c "$FIND_EDITED_PROGRAMS" 2>/dev/null; }

list_plugin_files() {
    { within "$home" find plugins/ ! -type d -print0 2>/dev/null | grep -zvE "$PLUGIN_PROGRAM"; list_edited_programs; } | sort -zu
}

pack_plugin_files() { list_plugin_files | within "$home" tar --ignore-failed-read --null -T - -cf -; }

set_aside_plugin_files() { # without a size limit, because the next step deletes them
    test "$(list_plugin_files | wc -c)" != 0 || return 0
    set_aside "$home/plugins.tar" pack_plugin_files ||
        fail "cannot copy the files in $home/plugins" "check the disk at $REPLACED, then try again"
}

extra_plugins() { awk -F '\t' '$4 == "extra" { print $2 }' "$task/$unit/plugins"; }

find_saved_plugin_name() { # DIRECTORY in plugins: print the name under which its new version is staged and installed
    awk -F '\t' -v name="$1" '$1 == "descriptor" && $2 == name { declared = $3 } END { print declared ? declared : name }' \
        "$task/$unit/plugins"
}

find_plugin_name() { as_engine cat "$home/plugins/$1/plugin-descriptor.properties" 2>/dev/null | read_plugin_name || echo "$1"; }

removed_plugins() { # each new package would install them again
    local plugin
    installation list_files | sed -n "s,^$home/plugins/\([^/]*\)/plugin-descriptor.properties$,\1,p" | while read -r plugin; do
        ! as_engine test -x "$home" -a ! -e "$home/plugins/$plugin" || echo "$plugin"
    done
}

is_built_in() { # NAME: whether this plugin has become a module of the engine
    test "$package" = elasticsearch && test "${version%%.*}" -ge 8 &&
        case $1 in ingest-attachment | repository-azure | repository-gcs | repository-s3) : ;; *) false ;; esac
}

require_plugin() { # NAME
    is_built_in "$1" || test -e "$(staged_file "$1")" ||
        fail "$package $version does not include the plugin $1, which this node has" \
            "download the plugin for $version, and add it to Shardlift: shardlift image add FILE"
}

add_plugin() { # HOME CONFIGURATION NAME: unpack a staged plugin into these directories
    local target part
    ! is_built_in "$3" || return 0
    require_plugin "$3"
    test -z "${is_repair-}" || remove_plugin_configuration "$3"
    target=$(readlink -f -- "$1")
    for part in $(tar -tf "$(staged_file "$3")" | cut -d / -f 1 | sort -u); do
        case $part in
        plugins | bin)
            test -d "$target/$part" || as_writer "$target" mkdir -m 755 "$target/$part"
            (umask 022 && as_writer "$target/$part" tar -C "$target" --no-same-owner -xf - "$part")
            ;;
        # Existing files belong to the operator.
        config) as_writer "$2" tar -C "$2" --no-same-owner --skip-old-files --strip-components=1 -xf - config ;;
        esac <"$(staged_file "$3")" || fail "cannot unpack the plugin $3 to $target" "check the disk there"
    done
}

complete_release() { # HOME CONFIGURATION: give an unpacked release the node's set of plugins
    local plugin packaged declared
    test ! -e "$home/modules/x-pack-security" || test -e "$1/modules/x-pack-security" ||
        fail "the archive of $package $version does not include x-pack-security, which this node has" \
            "add the vendor's complete archive: shardlift image add FILE"
    for plugin in $(removed_plugins); do remove_plugin "$1" "$plugin"; done
    packaged=$(installation list_files)
    for plugin in $(as_engine ls "$home/plugins"); do
        test ! -e "$1/plugins/$plugin" || continue
        ! is_listed "$home/plugins/$plugin/plugin-descriptor.properties" "$packaged" || continue
        declared=$(find_plugin_name "$plugin")
        test -e "$1/plugins/$declared" || add_plugin "$1" "$2" "$declared"
    done
}

while_owned_by_root() { # DIRECTORY COMMAND ...: nobody else can change the directory's entries while the command runs
    local directory="$1" owner status=0
    shift
    root_only "$(above "$directory")" && test -d "$directory" && test ! -L "$directory" || return
    owner=$(stat -c %u -- "$directory") && chown 0 -- "$directory" || return
    root_only "$directory" && "$@" || status=$?
    chown "$owner" -- "$directory"
    return "$status"
}

delete_root_only_tree() { # DIRECTORY. find stops before it enters a directory that another user can change.
    local writable
    writable=$(find "$1" -type d '(' ! -uid 0 -o -perm /022 ')' -print -quit) && test -z "$writable" &&
        rm -rf --one-file-system -- "$1"
}

remove_plugin() { # HOME NAME
    local part
    case $2 in '' | . | .. | */*) return 0 ;; esac
    for part in plugins bin; do
        test -d "$1/$part/$2" || continue # a file in bin is a program of the engine
        require_no_mount "$1/$part/$2"
        # OpenSearch's packages before 2.13 give these directories to the engine's user, who cannot delete a plugin of root.
        as_writer "$1/$part" rm -rf --one-file-system -- "$1/$part/$2" 2>/dev/null ||
            while_owned_by_root "$1" while_owned_by_root "$1/$part" delete_root_only_tree "$1/$part/$2" ||
            echo "cannot delete $1/$part/$2" >&2
    done
}

save_plugin() { # NAME. The same user reads and writes each directory, so nobody gains permissions.
    local part
    for part in plugins bin; do
        ! as_engine test -e "$home/$part/$1" ||
            { as_writer "$home/$part" tar -C "$home" -cf - "$part/$1" >"$task/$unit/$part.$1" && flush "$task/$unit/$part.$1"; } ||
            fail "cannot save the plugin $1" "check the disk at $STATE"
    done
}

restore_plugin() { # HOME NAME
    local part
    for part in plugins bin; do
        require_undamaged "$task/$unit/$part.$2" "delete it and try again, then install the plugin $2 manually"
        test ! -e "$task/$unit/$part.$2" ||
            (umask 022 && as_writer "$1/$part" tar -C "$1" --no-same-owner -xf - "$part/$2") <"$task/$unit/$part.$2" ||
            fail "cannot unpack the plugin $2 to $1" "check the disk there"
    done
}

replace_plugins() { # HOME: after a package has been installed there. A plugin must have exactly the engine's version.
    local plugin removed
    removed=$(cat "$task/$unit/removed" 2>/dev/null)
    for plugin in $removed; do remove_plugin "$1" "$plugin"; done
    for plugin in $(extra_plugins); do
        remove_plugin "$1" "$plugin"
        if is_saved_version; then restore_plugin "$1" "$plugin"; else add_plugin "$1" "$conf" "$(find_saved_plugin_name "$plugin")"; fi
    done
}

set_aside_added_plugins() { # those installed since the backup: the old version would refuse them
    local plugin known
    known=$(cut -f 2 "$task/$unit/plugins" && cat "$task/$unit/removed" 2>/dev/null)
    for plugin in $(as_engine ls "$home/plugins"); do
        ! is_listed "$plugin" "$known" || continue
        # The backup does not list the old package's own plugins if a newer package was already installed.
        test -n "$(unpackaged "$home/plugins/$plugin/plugin-descriptor.properties")" || continue
        set_aside "$home/plugins/$plugin.tar" as_engine tar -C "$home" --ignore-failed-read -cf - "plugins/$plugin" "bin/$plugin" ||
            fail "cannot set the plugin $plugin aside" "check the disk at $REPLACED, then try again"
        remove_plugin "$home" "$plugin"
    done
}
