# --- what a rehearsal takes from the host: the configuration, the operator's files in the engine's home, and the
# addresses of the node's own host names

# --- the configuration

list_changed_directories() { # print those in which `copy_configuration` adds, replaces or deletes a file
    {
        echo jvm.options.d
        find "$REHEARSAL/new$conf" "$REHEARSAL/plugin-config" -mindepth 1 -type d -printf '%P\n'
        test ! -d "$REHEARSAL/new$conf" || installation list_configuration | while read -r file _; do
            dirname -- "./${file#"$conf"/}"
        done
        tar -tf "$REHEARSAL/replacements.tar" | sed -n 's,/[^/]*$,,p'
    } 2>/dev/null | sort -u
}

# --- added files

will_stay() { # NAME of an added file: whether the installation leaves it in the engine's home
    installation keeps_other_files && ! is_in_added_plugin "$1" || return
    test "$format" != archive || ! printf '%s\n' "$PROGRAMS" | grep -qwF -e "${1%%/*}"
}

is_in_added_plugin() { # NAME, with `packaged`
    local plugin="${1#*/}"
    case $1 in plugins/*/* | bin/*/*) plugin=${plugin%%/*} ;; *) return 1 ;; esac
    as_engine test -d "$home/plugins/$plugin" && ! is_listed "- plugins/$plugin/plugin-descriptor.properties" "$packaged"
}

list_packaged_names() { installation list_files | sed 's/^/- /' | relative_manifest; }

list_unpackaged_files() { # print `TYPE BYTES NAME` for those that `packaged` lacks, the smallest first
    local files
    test "$format" = archive || test -n "$packaged" || return
    files=$(list_home) && is_listed end "$files" || return
    printf '%s\n' "$packaged" "$files" | awk '
        $1 == "-" { listed[substr($0, 3)]; next }
        $1 ~ /^[fl]$/ && !(substr($0, length($1 $2) + 3) in listed)' | grep -E '^. (0|[1-9][0-9]*) ' | sort -k 2,2n
}

select_added_files() { # filter `list_unpackaged_files`. Beyond the limits, only the engine's class path is worth the time.
    awk -v count=$COPY_FILES_MAX -v bytes=$COPY_BYTES_MAX -v programs="$(printf %s "$PROGRAMS" | xargs)" -v format="$format" '
        { name = substr($0, length($1 $2) + 3); split(name, parts, "/") }
        format == "archive" && index(" " programs " ", " " parts[1] " ") { next }
        name ~ /^(lib|modules|plugins)\/.*\.jar$/ || (--count >= 0 && (bytes -= $2) >= 0) { print $1, name }'
}

is_safe_in_copy() { # NAME: whether no link leads out of the unpacked release. Only root can reach its directories.
    local parent
    parent=$(readlink -f -- "$REHEARSAL/new$home")/$1
    case /$1/ in */../* | */./* | *//*) return 1 ;; esac
    test "$(readlink -m -- "${parent%/*}")" = "${parent%/*}"
}

copy_added_file() { # TYPE NAME. A file of the new release replaces it.
    local target="$REHEARSAL/new$home/$2" mode=644
    is_safe_in_copy "$2" && test ! -e "$target" && test ! -L "$target" && ! is_in_added_plugin "$2" || return 0
    (umask 022 && mkdir -p -- "${target%/*}") || return
    if test "$1" = l; then
        ln -sT -- "$(as_engine readlink -- "$home/$2")" "$target"
        return
    fi
    as_engine test ! -x "$home/$2" || mode=755
    if as_engine test -r "$home/$2"; then as_engine cat -- "$home/$2"; else mode=600; fi >"$target" && chmod $mode "$target"
}

copy_added_files() { # into the unpacked release, so that the copy finds a second version of a JAR as the node would
    local packaged files entry
    installation keeps_other_files || return 0
    packaged=$(list_packaged_names)
    files=$(list_unpackaged_files) || return
    printf '%s\n' "$files" | grep . | select_added_files | tee "$REHEARSAL/added" | while IFS= read -r entry; do
        copy_added_file "${entry%% *}" "${entry#* }" </dev/null || exit
    done
}

apply_saved_change() { # COPY_PATH NAME KIND COPY: do to the unpacked release what `restore_home_file` does to the home
    local target="$REHEARSAL/new$home/$2"
    test "$4" = restorable && test "$3" != plugin && is_safe_in_copy "$2" || return 0
    test "$3" != added || test ! -e "$target" || return 0
    rm -rf --one-file-system -- "$target" && (umask 022 && mkdir -p -- "${target%/*}") || return
    if test -e "$1.link"; then
        ln -sT -- "$(cat "$1.link")" "$target"
    elif test "$3" != deleted; then
        install -m 755 -T -- "$1" "$target"
    fi
}

find_hidden_file() { # print a path in the errors that the node will have, but the copy does not
    local packaged each
    test -d "$REHEARSAL/new" || return 0
    packaged=$(list_packaged_names)
    grep -aoE "$home/[A-Za-z0-9/_.@-]*[A-Za-z0-9_]" "$REHEARSAL/errors" | while IFS= read -r each; do
        test ! -e "$REHEARSAL/new$each" || continue
        ! is_listed "- ${each#"$home"/}" "$packaged" || continue
        as_engine test -e "$each" </dev/null && { is_rollback || will_stay "${each#"$home"/}" </dev/null; } && echo "$each"
    done | head -n 1
}

# --- host names

resolve_name() { timeout 20 getent ahosts "$1" </dev/null; } # NAME. Status 2 means that it does not exist.

list_own_names() { # the host's, and those that Shardlift has found in the node's network settings
    local value
    {
        uname -n
        tar -xOf "$REHEARSAL/replacements.tar" .shardlift-host-names 2>/dev/null | head -n 20 |
            while IFS= read -r value; do expand_variables "$value" </dev/null; done
    } | tr ', ' '[\n*]' | grep -xE '[A-Za-z0-9][A-Za-z0-9._-]*' | grep -vxE '[0-9.]*' | sort -u
}

bind_hosts_file() { # The sandbox has no DNS.
    local each
    test -f /etc/hosts || return 0
    {
        cat /etc/hosts && echo
        for each in $(list_own_names); do resolve_name "$each" | awk -v name="$each" '{ print $1, name }' | sort -u; done
    } >"$REHEARSAL/hosts" && chmod 644 "$REHEARSAL/hosts" && binds="$binds $REHEARSAL/hosts:/etc/hosts"
}

find_network_error() { # print the cause of the copy's exit, if the node itself would have the network that it needs
    local fatal name status=0
    fatal=$(sed -En '/fatal exception while|uncaught exception|^Exception in thread/,$p' "$REHEARSAL/out" | grep -av '^[[:space:]]')
    name=$(printf '%s\n' "$fatal" | sed -nE 's/.*UnknownHostException: ([A-Za-z0-9][A-Za-z0-9._-]*).*/\1/p' | tail -n 1)
    if test -n "$name"; then
        resolve_name "$name" >/dev/null 2>&1 || status=$?
        test "$status" = 2 || echo "cannot resolve $name"
    else
        printf '%s\n' "$fatal" | grep -aoE '(ConnectException|NoRouteToHostException|Network is unreachable).{0,200}' | tail -n 1
    fi
}
