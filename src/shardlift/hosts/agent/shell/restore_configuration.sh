# --- the restore of a configuration directory from TASK/UNIT/config.tar. It needs neither Linux nor GNU tools.
# Each kind of node defines REPLACED and list_installed_files.
#
# Settings belong to a version, so they are restored, and so is every file that the installation changed. All other
# changes are the operator's and stay: certificates, keys and word lists can have any name. A file is copied to
# REPLACED/KEY before it is replaced or removed.

is_rollback() { test -n "${keeping-}"; }

saved_state() { if is_rollback; then echo "$task"; else echo "$task/$unit"; fi; } # print the directory

is_settings_file() { # NAME
    case $1 in
    # A single node must keep the accounts that the other nodes have. A rollback resets all nodes together.
    users | users_roles | roles.yml | role_mapping.yml | operator_users.yml | service_tokens) is_rollback ;;
    *.yml | *.yaml | *.options | *.properties | *.policy | elasticsearch.keystore | opensearch.keystore | .shardlift.json) ;;
    *) false ;;
    esac
}

is_from_installation() { # NAME: whether the file is still as the installation or Shardlift wrote it
    list_installed_files | grep -qxF -- "$(as_engine cat -- "$conf/$1" 2>/dev/null | sha256sum | cut -c 1-64) $1"
}

unpack_saved_configuration() { # DIRECTORY
    { rm -rf "$1" && mkdir "$1" && tar -C "$1" --no-same-owner -pxf "$task/$unit/config.tar" && chmod -R u+rwX "$1"; } ||
        fail "cannot unpack the saved configuration to $1" "check that disk, then try again"
}

is_behind_link() { # NAME: then the file is outside the configuration directory
    local parent="$1"
    while test "${parent%/*}" != "$parent"; do
        parent=${parent%/*}
        as_engine test ! -L "$conf/$parent" || return 0
    done
    false
}

must_restore() { # COPY NAME
    if test -L "$1/$2"; then
        test "$(as_engine readlink -- "$conf/$2")" != "$(readlink -- "$1/$2")" || return 1
    elif test -f "$1/$2"; then
        ! as_engine cmp -s -- "$conf/$2" - <"$1/$2" || return 1
    elif test ! -d "$1/$2" || as_engine test -e "$conf/$2"; then
        return 1
    fi
    ! is_behind_link "$2" || return 1
    as_engine test ! -e "$conf/$2" || { is_settings_file "$2" && ! is_repaired "$2"; } || is_from_installation "$2"
}

is_repaired() { test -n "${keeps_repairs-}" && as_engine test -s "$conf/$1" -a -r "$conf/$1"; } # NAME of a changed file

must_remove() { # COPY NAME
    test ! -e "$1/$2" && test ! -L "$1/$2" || return 1
    if test -e "$(saved_state)/names"; then # it also lists the files that the engine's user could not save
        ! grep -qxF -- "./$2" "$(saved_state)/names" || return 1
    else
        as_engine test -r "$conf/$2" || return 1
    fi
    case $2 in
    jvm.options.d/*.options | elasticsearch.keystore | opensearch.keystore | elasticsearch.yml | opensearch.yml)
        ! is_repaired "$2" || is_from_installation "$2"
        ;;
    *.dpkg-* | *.rpmnew | *.rpmsave | kirk.pem | kirk-key.pem) ;; # the last two are OpenSearch's demo certificates
    *) is_from_installation "$2" ;;
    esac
}

plan_configuration_restore() { # COPY of the saved configuration: print `restore NAME` and `remove NAME`, parents first
    local entry
    (cd "$1" && find . -mindepth 1) | while IFS= read -r entry; do
        ! must_restore "$1" "${entry#./}" </dev/null || printf 'restore %s\n' "${entry#./}"
    done
    within "$conf" find . '(' -type f -o -type l ')' 2>/dev/null | while IFS= read -r entry; do
        case $entry/ in */../* | [!.]*) continue ;; esac # a part of a name with a line break
        ! must_remove "$1" "${entry#./}" </dev/null || printf 'remove %s\n' "${entry#./}"
    done
}

set_aside() { # PATH COMMAND ...: store what the command prints as a copy of this file. Earlier copies stay.
    local target="$REPLACED/$key$1" number=0 name
    shift
    name=$target
    if ! { make_directory "${target%/*}" && "$@" >"$REPLACED/$key.new"; }; then
        rm -f "$REPLACED/$key.new"
        return 1
    fi
    while test -e "$name" && ! cmp -s "$name" "$REPLACED/$key.new"; do name=$target.$((number += 1)); done
    sync "$REPLACED/$key.new" && mv -f "$REPLACED/$key.new" "$name" && flush "$name"
}

in_configuration() { locate && as_writer "$folder" "$@"; } # COMMAND ...: as the user who may write the file `name`

set_aside_entry() { # the file `name`. One that cannot be copied is renamed.
    if as_engine test -L "$conf/$name"; then
        set_aside "$conf/$name.link" as_engine readlink -- "$conf/$name"
    elif as_engine test -e "$conf/$name"; then
        set_aside "$conf/$name" as_engine cat -- "$conf/$name" ||
            in_configuration mv -- "$conf/$name" "$conf/$name.replaced-$(date +%s)"
    fi
}

restore_entry() { # COPY NAME
    local name="$2" is_missing=false
    as_engine test -e "$conf/$name" || is_missing=true
    set_aside_entry || return
    if test -L "$1/$name"; then
        in_configuration ln -sfn -- "$(readlink -- "$1/$name")" "$conf/$name"
        return
    fi
    as_engine test ! -L "$conf/$name" || in_configuration rm -- "$conf/$name" || return
    if test -d "$1/$name"; then
        in_configuration mkdir -m 750 -- "$conf/$name" || return
        in_configuration chgrp --reference="$conf" -- "$conf/$name" 2>/dev/null
    else
        # shellcheck disable=SC2094 # both only read the file
        write_file "$(sha256sum <"$1/$name" | cut -c 1-64)" <"$1/$name"
    fi
    "$is_missing" || return 0
    # Only root can set the owner, and only then is the saved mode sure to let the engine read the file.
    { in_configuration chown "$(saved_owner "$name")" "$conf/$name" &&
        in_configuration chmod "$(stat -c %a -- "$1/$name" | tail -c 4)" "$conf/$name"; } 2>/dev/null
    return 0
}

saved_owner() { tar --numeric-owner -tvf "$task/$unit/config.tar" "./$1" | awk 'NR == 1 { sub("/", ":", $2); print $2 }'; } # NAME

remove_entry() { # COPY NAME
    local name="$2"
    set_aside_entry && in_configuration rm -f -- "$conf/$name" || return
    while test "${name%/*}" != "$name"; do # the directories that came with it
        name=${name%/*}
        test -d "$1/$name" || in_configuration rmdir -- "$conf/$name" 2>/dev/null || break
    done
}

restore_configuration() {
    local copy="$task/$unit/configuration" plan step
    unpack_saved_configuration "$copy"
    plan=$(plan_configuration_restore "$copy")
    test -z "$plan" || printf '%s\n' "$plan" | while IFS= read -r step; do
        "${step%% *}_entry" "$copy" "${step#* }" </dev/null ||
            fail "cannot ${step%% *} $conf/${step#* }" "check the permissions there and the disk at $REPLACED, then try again"
    done || exit
    rm -rf "$copy"
    flush_engine_trees "$conf" || fail "cannot flush $conf to disk" "check that disk, then try again"
}
