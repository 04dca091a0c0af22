# --- a node whose release was replaced while it kept running: by a package upgrade, or by switching its link.
# `running_version` is then the version that the node reports, and a backup or rollback data must restore that one.

engine_version() { # print the version that the next start would run. Some packages have their own version numbers.
    engine_mark 2>/dev/null | sed -n "s/^$product-\([0-9.]*[0-9]\).*/\1/p" | sort -V | tail -n 1
}

plugin_engine_version() { # NAME: print the only engine version that loads this plugin, if it specifies one
    as_engine sed -n "s/^$product\.version=\([0-9.]*[0-9]\).*/\1/p" "$home/plugins/$1/plugin-descriptor.properties" 2>/dev/null
}

list_incompatible_plugins() { # VERSION
    local plugin
    for plugin in $(as_engine ls "$home/plugins"); do
        case $(plugin_engine_version "$plugin") in '' | "$1") ;; *) echo "$plugin" ;; esac
    done
}

find_running_directory() { # print the directory beside the link that has the running version, if there is exactly one
    local directory found=''
    is_side_by_side || return
    for directory in $(set +f && echo "${home%/*}"/*); do
        test ! -L "$directory" || continue
        as_engine test -e "$directory/lib/$product-$running_version.jar" || continue
        test -z "$found" || return
        found=$directory
    done
    test -n "$found" && readlink -f -- "$found"
}

require_running_release() { # fail if a part of it is lost that no package repository has
    local plugin
    test -n "$running_version" || return 0
    if test "$format" = archive; then
        find_running_directory >/dev/null ||
            fail "the running version $running_version is no longer installed, or its directory is ambiguous" \
                "make $home contain $product $running_version again"
        return
    fi
    for plugin in $(list_incompatible_plugins "$running_version"); do
        test -z "$(unpackaged "$home/plugins/$plugin/plugin-descriptor.properties")" ||
            fail "the plugin $plugin of the running version $running_version has been replaced" \
                "reinstall $product $running_version and that plugin"
    done
}

restorable() {
    describe
    require_running_release
}

list_package_defaults() { # print the unit and configuration files that are still as the installed package ships them
    local file digest listed
    listed=$(installation list_configuration)
    printf '%s\n' "$listed" | while read -r file digest; do
        test -z "$file" || is_edited "$file" "$digest" || echo "$file"
    done
    file=$(readlink -f -- "$(show FragmentPath)") # systemd can show /lib for /usr/lib, which has the saved file
    case $listed in *"$file "*) ;; *) test -n "$(unpackaged "$file")" || echo "$file" ;; esac
}

save_running_release() { # replace what `save_installation` has saved of the installed release
    local file names
    test -n "$running_version" || return 0
    write_record "$task/$unit/version" "$running_version"
    if test "$format" = archive; then
        file=$(find_running_directory) || return 0
        write_record "$(saved_state)/preinstalled" "$(cat "$task/$unit/engine")"
        write_record "$task/$unit/engine" "$file"
        return
    fi
    # These files belong to the other version, and the old package brings its own.
    names=$(tar -tf "$task/$unit/config.tar")
    list_package_defaults | while IFS= read -r file; do
        rm -f "$(saved_state)/files$file"
        ! is_listed "./${file#"$conf"/}" "$names" || tar --delete -f "$task/$unit/config.tar" "./${file#"$conf"/}" || exit
    done && sync "$task/$unit/config.tar" && return
    rm -f "$task/$unit/config.tar"
    fail "cannot save the configuration of $unit" "check the disk at $task, then try again"
}

has_outdated_plugins() { # whether the installed package has the target version, but the upgrade will replace plugins
    test "$format" != archive && is_staged && list_incompatible_plugins "$version" | grep -q .
}

copy_compatible_plugins() { # HOME of an unpacked release: add the node's own plugins that were built for it
    local plugin
    for plugin in $(as_engine ls "$home/plugins"); do
        test ! -e "$1/plugins/$plugin" || continue
        test "$(plugin_engine_version "$plugin")" = "$version" || continue
        install -d -o "$user" -g "$group" "$1/plugins/$plugin" &&
            (cd "$1/plugins/$plugin" && as_engine cp -R "$home/plugins/$plugin/." .) || return
    done
}
