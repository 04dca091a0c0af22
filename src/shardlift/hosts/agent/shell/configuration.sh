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
