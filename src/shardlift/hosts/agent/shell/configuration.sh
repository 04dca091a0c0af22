# --- the configuration folder

root_only() { # PATH, resolved: whether only root can change this folder and the way to it
    at=$1
    while :; do
        case $(stat -c '%u %a' -- "$at") in
        '0 '*[2367]? | '0 '*[2367]) return 1 ;;
        '0 '*) ;;
        *) return 1 ;;
        esac
        test "$at" != / || return 0
        at=${at%/*} at=${at:-/}
    done
}

as_writer() { # FOLDER COMMAND ...: as root if only root can write there, else as the service user
    if root_only "$1"; then shift && "$@"; else shift && as_engine "$@"; fi
}

remember() { # what the way back needs beside a new backup
    rm -f "$task/$unit/reverted" "$task/$unit/refused"
    readlink -f -- "$home" >"$task/$unit/engine"
    installed_version >"$task/$unit/version"
    plugins >"$task/$unit/plugins"
    removed_plugins >"$task/$unit/removed"
    ! systemctl -q is-active $ANALYZER || : >"$task/analyzer"
    for one in $(extra_plugins); do keep_plugin "$one"; done
}

is_unchanged() { # an installation has failed before it could replace the old version
    test "$(cat "$task/$unit/version") $(package_state)" = "$(installed_version) installed"
}

extra_plugins() { awk -F '\t' '$4 == "extra" { print $2 }' "$task/$unit/plugins"; }

removed_plugins() { # those of the package that people have removed; each new package brings them back
    case $kind in
    deb*) dpkg-query -L "${kind#* }" ;;
    rpm*) rpm -ql "${kind#* }" ;;
    esac | sed -n "s,^$home/plugins/\([^/]*\)/plugin-descriptor.properties$,\1,p" | while read -r one; do
        as_engine test -e "$home/plugins/$one" || echo "$one"
    done
}

keep_plugin() { # NAME: for the way back. Each folder is read and written by the same user, so nobody gains rights.
    for part in plugins bin; do
        ! as_engine test -e "$home/$part/$1" ||
            as_writer "$home/$part" tar -C "$home" -cf - "$part/$1" >"$task/$unit/$part.$1" ||
            fail "the agent cannot save the plugin $1" "check the disk at $STATE"
    done
}

# Give the new file owner and mode of the old one.
ALIKE='if test -e "$2"; then
    chown --reference="$2" ".$2.new" 2>/dev/null || chgrp --reference="$2" ".$2.new" 2>/dev/null
    chmod --reference="$2" ".$2.new"
else
    chgrp --reference=. ".$2.new" && chmod 640 ".$2.new"
fi'

locate() { # set folder to that of the file `name`, and allow no link on the way
    case $name in */*) folder=$conf/${name%/*} ;; *) folder=$conf ;; esac
    test "$(readlink -f -- "$folder")" = "$folder" && test -d "$folder" ||
        fail "$folder is not a folder" "create it, or name another file"
}

rewritten() { # say which files someone else has changed since Shardlift wrote them
    find "$STATE/tasks" -path "*/$unit/written" -exec awk '{ last[$2] = $1 } END { for (name in last) print last[name], name }' \
        {} + 2>/dev/null | while read -r digest name; do
        ! is_edited "$conf/$name" "$digest" || echo "another program has changed $conf/$name since Shardlift wrote it"
    done
}

revert() {
    describe
    need_backup
    ! test -e "$task/$unit/refused" || { put refused yes && return; }
    for name in "$product.yml" jvm.options log4j2.properties "$product.keystore"; do
        tar -tf "$task/$unit/config.tar" "./$name" >/dev/null 2>&1 || continue
        sum=$(saved_file | sha256sum | cut -c 1-64)
        saved_file | write_file "$sum" || exit
    done
}

revertible() {
    describe
    test -e "$task/$unit/config.tar" && version=$(cat "$task/$unit/version") ||
        fail "the backup that the upgrade has made of $unit is gone" "put $task back, if you have a copy"
    case $kind in archive*) ;; *) return 0 ;; esac
    test "$(installed_version)" != "$version" && test "$(package_state)" = installed || return 0 # the return has begun
    is_apart && old=$(cat "$task/$unit/engine") || old=$real/$PREVIOUS
    as_engine test -e "$old/lib/$product-$version.jar" ||
        fail "$old does not have the programs of $product $version any more" "put them back there"
}

guard_settings() { # against the demo configuration; the file stays as it is until `restore_settings`
    name=$product.yml settings=$task/$unit/settings
    test $product = opensearch || return 0
    if ! test -e "$settings"; then # or an earlier installation was interrupted
        ! as_engine grep -qE "^[\"']?plugins\.security\.[a-z]" "$conf/$name" || return 0
        as_engine cat "$conf/$name" >"$settings.new" && sync "$settings.new" && mv "$settings.new" "$settings" ||
            fail "the agent cannot save $conf/$name" "let the user $user read the file, and check the disk at $STATE"
    fi
    { cat "$settings" && printf '\n%s\n' "$DEMO_GUARD"; } >"$settings.guarded"
    write_file "$(sha256sum <"$settings.guarded" | cut -c 1-64)" <"$settings.guarded"
}

restore_settings() {
    name=$product.yml settings=$task/$unit/settings
    test -e "$settings" || return 0
    write_file "$(sha256sum <"$settings" | cut -c 1-64)" <"$settings" && rm -f "$settings" "$settings.guarded"
}
