# --- on a spare host, before anything is installed

survey() { # PEER FOLDER; standard input asks for more
    asked=$(head -c 65536) && exec </dev/null
    put address "$(ip -o route get "$1" 2>/dev/null | sed -n 's/.* src \([^ ]*\).*/\1/p')"
    put name "$(hostname 2>/dev/null)" "$(hostname -f 2>/dev/null)"
    running_engines | while read -r pid one; do put engine "$pid" "$one"; done
    for package in opensearch elasticsearch; do
        for kind in "deb $package" "rpm $package"; do ! has_package || put package "$package" "$(installed_version)"; done
    done
    folder=$2
    until test -d "$folder"; do folder=$(above "$folder"); done
    put free "$(free "$folder")"
    put map_count "$(cat $MAP_COUNT)"
    user=nobody future='65534 65534 clear'
    printf '%s\n' "$asked" | while IFS=$TAB read -r what one uid group gid _; do
        case $what in
        account) user=$one future=$(future_ids "$uid" "$group" "$gid") ;;
        path) survey_path "$one" ;;
        certificate)
            ! as_visitor "$(above "$one")" test -e "$one" ||
                put certificate "$one" "$(certificate_in "$one" as_visitor "$(above "$one")")"
            ;;
        user) getent passwd -- "$one" >/dev/null || put lacks user "$one" ;;
        group) getent group -- "$one" >/dev/null || put lacks group "$one" ;;
        name) for found in $(timeout 5 getent ahosts -- "$one" | cut -d ' ' -f 1 | sort -u); do put resolves "$one" "$found"; done ;;
        esac </dev/null
    done
}

future_ids() { # UID GROUP GID: print those that the service user will have here, as `add_account` chooses them
    gid=$(getent group -- "$2" | cut -d : -f 3 | grep . || { getent group -- "$3" >/dev/null && echo 65534 || echo "$3"; })
    uid=$(id -u -- "$user" 2>/dev/null) && echo "$uid $gid init" && return
    getent passwd -- "$1" >/dev/null && echo "65534 $gid clear" || echo "$1 $gid clear"
}

as_future() { # COMMAND ...
    # shellcheck disable=SC2086 # three words
    set -- $future "$@"
    ids="--reuid $1 --regid $2 --$3-groups" && shift 3
    # shellcheck disable=SC2086 # several words
    timeout 30 setpriv $ids -- "$@"
}

WALK='at= IFS=/
set -f
for part in ${1#/}; do
    test -x "${at:-/}" || { echo "closed $at" && exit; }
    test -e "$at/$part" || { echo "missing ${at:-/}" && exit; }
    at=$at/$part
done
test -w "$at" && test -x "$at" && echo "writable $at" || echo "readonly $at"'

survey_path() { # PATH: path PATH STATE FOLDER MOUNT TYPE empty|filled. FOLDER: the last one that the service user reaches
    found=$(as_future sh -c "$WALK" sh "$1") || found="unknown $1"
    state=${found%% *} last=${found#* }
    case $state in
    missing) is_roots "$last" || as_future test -w "$last" || state=locked ;; # nobody may create it
    readonly) ! is_roots "$(above "$last")" || test -L "$last" || state=adoptable ;;
    esac
    mount=$(mount_of "$last" as_future)
    put path "$1" "$state" "$last" "${mount% *}" "${mount#* }" "$(has_files "$1" && echo filled || echo empty)"
}

# OpenSearch's packages and its Performance Analyzer put these switches into the default data path. They are not data.
ANALYZER_FILES='.*/(performance_analyzer|rca|logging|batch_metrics|thread_contention_monitoring)_enabled\.conf(\.rpm[a-z]+)?'

has_files() { # DIRECTORY
    test -n "$(as_visitor "$1" find -H "$1" -regextype posix-extended -name lost+found -prune \
        -o ! -type d ! -regex "$ANALYZER_FILES" -print -quit 2>/dev/null)"
}

has_package() { format=${kind%% *} && test "$(package_state 2>/dev/null)" = installed; } # that of `kind`, completely
