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

is_unchanged() { # an installation has failed before it could replace the old version
    test ! -e "$task/$unit/incomplete" && test "$(cat "$task/$unit/version") $(package_state)" = "$(installed_version) installed"
}

# Give the new file owner and mode of the old one, or of its target if it is a link.
ALIKE='if test -e "$2"; then
    chown --reference="$2" ".$2.new" 2>/dev/null || chgrp --reference="$2" ".$2.new" 2>/dev/null
    chmod --reference="$2" ".$2.new" && chmod a-s ".$2.new"
else
    chgrp --reference=. ".$2.new" && chmod 640 ".$2.new"
fi'

locate() { # set folder to that of the file `name`, and allow no link on the way
    case $name in */*) folder=$conf/${name%/*} ;; *) folder=$conf ;; esac
    test "$(readlink -f -- "$folder")" = "$folder" && test -d "$folder" ||
        fail "$folder is not a directory" "create it, or specify a different file"
}

rewritten() { # say which files someone else has changed since Shardlift wrote them
    find "$STATE/tasks" -path "*/$unit/written" -exec awk '{ last[$2] = $1 } END { for (name in last) print last[name], name }' \
        {} + 2>/dev/null | while read -r digest name; do
        ! is_edited "$conf/$name" "$digest" || echo "another program has changed $conf/$name since Shardlift wrote it"
    done
}

guard_settings() { # against the demo configuration; the file stays as it is until `restore_settings`
    name=$product.yml settings=$task/$unit/settings
    test $product = opensearch || return 0
    if ! test -e "$settings"; then # or an earlier installation was interrupted
        ! as_engine grep -qE "^[\"']?plugins\.security\.[a-z]" "$conf/$name" || return 0
        write_list "$settings.link" "$(as_engine readlink -- "$conf/$name")"
        as_engine cat "$conf/$name" >"$settings.new" && commit_file "$settings" ||
            fail "the agent cannot save $conf/$name" "make the file readable by the user $user, and check the disk at $STATE"
    fi
    { cat "$settings" && printf '\n%s\n' "$DEMO_GUARD"; } >"$settings.guarded" || fail_write "$settings.guarded"
    write_file "$(sha256sum <"$settings.guarded" | cut -c 1-64)" <"$settings.guarded"
}

restore_settings() {
    name=$product.yml settings=$task/$unit/settings
    test -e "$settings" || return 0
    if test -s "$settings.link"; then
        in_configuration ln -sfn -- "$(cat "$settings.link")" "$conf/$name" && in_configuration sync "$conf" ||
            fail "cannot link $conf/$name again" "retry"
    else
        write_file "$(sha256sum <"$settings" | cut -c 1-64)" <"$settings"
    fi && remove_record "$settings" && rm -f "$settings.guarded" "$settings.link"
}
