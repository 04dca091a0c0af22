# --- the node comes to a spare host, and leaves it again if the task is aborted

listed() { sed -n "s/^$1$TAB//p" "$parcel"; } # NAME: print the values of these lines of the answer of `pack`

arrived() { staged_file "$(listed "piece$TAB$1" | cut -f 2)"; } # KIND: print the file of the only piece of this kind

settle() { # on a spare host, which has no such unit yet
    here=$task/$unit parcel=$task/$unit/parcel.new
    room "$STATE" 104857600 "the configuration"
    make_directory "$here" || fail_write "$here"
    cat >"$parcel" && exec </dev/null
    test "$(tail -n 1 "$parcel")" = end || fail "the node's configuration was truncated in transit" "retry"
    ! cmp -s "$parcel" "$here/parcel" || { put settled before && return; }
    choose_format
    product=$package kind="$format $package" conf=$(listed config) user=$(listed account | cut -f 1)
    test -e "$here/settled" || has_package || write_record "$here/installed"
    has_package && test "$(installed_version)" = "$version" || need_staged
    require_whole_pieces
    test -e "$here/before.tar" || { people_files "$conf" >"$here/before.tar.new" && commit_file "$here/before.tar"; } ||
        fail "the agent cannot read all files in $conf" "change their owner to the owner of that directory, then try again"
    require_previous_configuration
    keep_own_certificates
    write_record "$here/settled"
    guard_on
    # shellcheck disable=SC2046 # several words
    add_account $(listed account)
    home=/usr/share/$package && settle_package
    settle_folders
    settle_configuration
    settle_files
    describe
    settle_plugins
    test -z "$(listed held)" || installation is_held || hold_package
    if test ! -s "$here/was-empty"; then # from now on, engine data in these directories is that of our node
        for_each_path "$(configured_data_paths)" require_empty
        write_record "$here/was-empty" "$(configured_data_paths)"
    fi
    flush_system
    write_record "$here/version" "$(installed_version)"
    replace_guard '# complete' || fail_write "$(guard)"
    commit_file "$here/parcel" || fail_write "$here/parcel"
    put settled now
}

people_files() { # FOLDER: print an archive of what is there before the package comes
    if as_visitor "$1" test -d "$1"; then as_visitor "$1" tar -C "$1" -cf - .; else tar -cf - -T /dev/null; fi
}

add_account() { # USER UID GROUP GID HOME SHELL: with the node's ids if they are free, because shared folders know only ids
    # shellcheck disable=SC2046 # an option, or none
    output=$({
        getent group -- "$3" || groupadd --system $(getent group -- "$4" >/dev/null || echo "--gid=$4") -- "$3" || exit
        getent passwd -- "$1" || useradd --system $(getent passwd -- "$2" >/dev/null || echo "--uid=$2") \
            --gid "$3" --no-create-home --home-dir "$5" --shell "$6" -- "$1" || exit
        for one in $(listed member); do ! getent group -- "$one" || usermod -a -G "$one" -- "$1" || exit; done
    } 2>&1 >/dev/null) || fail "the agent cannot create the user $1: $output" "create this user, then try again"
    user=$1 group=$3
}

give() { # MODE USER GROUP FOLDER. A user or group that this host lacks becomes root.
    chown -- "$(id -un -- "$2" 2>/dev/null || echo root):$(getent group -- "$3" | cut -d : -f 1 | grep . || echo root)" "$4" &&
        chmod -- "0$(printf %04d "$1")" "$4" && flush "$4"
}

settle_folders() { # Root makes all that are missing first, and gives them away from the bottom: so it is never in another's.
    extend_list "$here/created"
    listed folder | while IFS=$TAB read -r mode owner crowd path; do
        data=$path # for `find_full_disk`
        if is_roots "$(above "$path")"; then
            test -e "$path" || { extend_list "$here/created" "$path" && mkdir -- "$path"; }
        else
            as_engine sh -c 'test -e "$2" || { mkdir -m "$1" -- "$2" && sync "${2%/*}/"; }' sh "$mode" "$path" </dev/null 2>/dev/null
        fi || fail "the user $user cannot create $path" "create it for this user, then try again"
    done || exit
    listed folder | sort -r -t "$TAB" -k 4 | while IFS=$TAB read -r mode owner crowd path; do
        is_roots "$(above "$path")" && test ! -L "$path" || continue
        if ! grep -qxF -- "$path" "$here/created"; then # the package's own, or a new disk
            listed place | cut -f 1,2 | grep -qxF -e "data$TAB$path" -e "other$TAB$path" || continue
            test "$owner" = "$user" || continue
            grep -qs "$TAB$path\$" "$here/adopted" || extend_list "$here/adopted" "$(stat --printf '%a\t%U\t%G\t%n' -- "$path")"
        fi
        give "$mode" "$owner" "$crowd" "$path" || fail "the agent cannot change the owner of $path to $owner" "change it manually, then try again"
    done || exit
}

own_copy() { echo "$here/own-$(printf %s "$1" | sha256sum | cut -c 1-16)"; } # NAME of a certificate or key

certificate_names() { # in the configuration folder of the node
    { tar -tf "$(arrived config)" | sed -n 's,^\./,,p' | grep -E '\.(pem|crt|cer|key|p12|pfx|jks)$'; listed own; } | sort -u
}

keep_own_certificates() { # those that people have made for this host: before the package came, or after a failed attempt
    # After an interruption, the folder may have those of the package.
    test ! -e "$here/settled" || test -e "$here/brought" || test -e "$here/parcel" || return 0
    certificate_names | while read -r name; do
        file=$conf/$name own=$(own_copy "$name")
        set -- as_visitor "$(above "$file")"
        "$@" test -e "$file" </dev/null || continue
        rm -f "$own.new"
        if target=$("$@" readlink -- "$file" </dev/null); then
            ln -s -- "$target" "$own.new" || fail_write "$own"
        else
            "$@" head -c $PART_BYTES -- "$file" </dev/null >"$own.new" 2>/dev/null ||
                fail "the owner of $(above "$file") cannot read $file" "make this user the owner of the file, then try again"
        fi
        grep -qsxF -- "$(content_of "$own.new") $name" "$here/brought" ||
            { flush_trees "$own.new" && mv -T "$own.new" "$own" && flush "$here"; } || fail_write "$own"
    done || exit
}

content_of() { readlink -- "$1" || sha256sum <"$1" | cut -c 1-64; } # FILE or link

open_piece() { # ARCHIVE TARGET: unpack it as $work/new, with its owners, where nobody but root can reach it
    if can_exchange "$2"; then work=$(above "$2")/.shardlift-$key; else work=$here/work; fi
    rm -rf -- "$work" && mkdir -m 700 -- "$work" "$work/new" && tar -C "$work/new" --same-owner -pxf "$1" ||
        fail "the agent cannot unpack the files for $2" "check the disks at $work and $STATE, then try again"
}

can_exchange() { root_only "$(above "$1")" && ! mountpoint -q -- "$1" && test ! -L "$1"; } # FOLDER

exchange() { # TARGET: make this folder what `open_piece` has unpacked. Where root may not work, the service user owns it.
    for_each_path "$(real=$(readlink -m -- "$1") && list_mounts "$real" | grep -vxF -- "$real")" require_no_mount
    if can_exchange "$1"; then
        flush_trees "$work/new" && { test ! -e "$1" || mv -T -- "$1" "$work/old"; } && mv -T -- "$work/new" "$1" && flush "$1"
    else
        as_writer "$(above "$1")" mkdir -p -- "$1" && as_writer "$1" find -H "$1" -mindepth 1 -delete &&
            tar -C "$work/new" -cf - . | as_writer "$1" tar -C "$1" -pxf - && as_writer "$1" sh -c "$FLUSH_TREES" sh "$1/"
    fi || fail "the agent cannot write to $1" "check the permissions and the disk, then try again"
    rm -rf -- "$work"
}

settle_configuration() { # exactly that of the node, but with the content of this host's own certificates and keys
    open_piece "$(arrived config)" "$conf"
    certificate_names | while read -r name; do
        file=$work/new/$name own=$(own_copy "$name")
        test "$(readlink -f -- "${file%/*}")" = "${file%/*}" && { test -L "$file" || test -f "$file"; } || continue
        echo "$(content_of "$file") $name" || fail_write "$here/brought"
        if test -L "$own"; then
            cp -PT --remove-destination -- "$own" "$file"
        elif test -e "$own"; then
            test ! -L "$file" || { rm -- "$file" && : >"$file" && chown -- "$user:$group" "$file"; }
            cat -- "$own" >"$file"
        fi || fail "the agent cannot save $conf/$name" "check the disk there, then try again"
    done >"$here/bringing" || exit
    exchange "$conf"
    extend_list "$here/brought" "$(cat "$here/bringing")"
}

settle_files() { # outside the configuration folder. What the node only links to stays as this host has it.
    restore_files
    for what in system linked; do
        tar -tf "$(arrived $what)" | while read -r file; do
            is_roots "$(above "/$file")" || fail "users other than root can write to $(above "/$file"), so the agent does not install files there" \
                "correct its permissions, then try again"
            if test ! -e "/$file" && test ! -L "/$file"; then
                extend_list "$here/added-$what" "/$file"
            elif test $what = system; then
                save_system_file "$file"
            else
                continue
            fi
            extract_system_file "$(arrived $what)" "$file"
            test $what = system || extend_list "$here/brought" "$(content_of "/$file") /$file"
            case $file in etc/sysctl.d/*) sysctl -q -p "/$file" >/dev/null 2>&1 || : ;; esac # else from the next boot on
        done || exit
    done
    systemctl daemon-reload
}

remove_listed() { # FILE with paths
    test ! -e "$1" || while read -r file; do ! is_roots "$(above "$file")" || remove_record "$file"; done <"$1"
    remove_record "$1"
}

restore_files() { # undo what `settle_files` has done with the files of the system
    remove_listed "$here/added-system"
    test ! -d "$here/replaced" || find "$here/replaced" ! -type d -printf '%P\n' | while read -r file; do
        ! is_roots "$(above "/$file")" ||
            { cp -aT --remove-destination -- "$here/replaced/$file" "/$file" && flush_trees "/$file"; } || fail_write "/$file"
    done || exit
    rm -rf "$here/replaced"
}

settle_plugins() {
    for one in $(listed removed) $(cat "$here/added-plugins" 2>/dev/null); do remove_plugin "$home" "$one"; done
    listed piece | while IFS=$TAB read -r part one file; do
        case $part in plugins | bin) ;; *) continue ;; esac
        as_engine test -e "$home/plugins/$one" </dev/null || extend_list "$here/added-plugins" "$one"
        open_piece "$(staged_file "$file")" "$home/$part/$one"
        exchange "$home/$part/$one"
    done || exit
}

has_shards() { # FOLDER; kept data count too
    test -n "$(as_engine find -H "$1" '(' -path '*/indices/*/[0-9]*' -o -name 'shardlift-kept-*' ')' -print -quit 2>/dev/null)"
}

has_no_shards() { ! has_shards "$1"; } # DIRECTORY

require_empty() { # DIRECTORY
    ! has_files "$1" || fail "the data directory $1 is not empty" "find out whose data this is, and move it elsewhere; then try again"
}

clear_data_path() { data=$1 && need_unlocked && { ! has_data_entries "$1" || delete_data_entries "$1"; }; } # DIRECTORY

clear_logs() { as_engine find "$1" -maxdepth 1 -type f -user "$user" -delete; } # DIRECTORY that `settle` has created

clear_analyzer_files() { # those that were written since `settle` installed the package, whose link leads to them
    as_engine find "$home/data/" -maxdepth 1 -regextype posix-extended -regex "$ANALYZER_FILES" -type f \
        -newermt "@$(stat -c %Y "$here/installed")" -delete 2>/dev/null
}

undo_move() { # The node has not stayed on this host: leave it as it was. But a shard copy could be the only one.
    here=$task/$unit
    look
    test "$(show MainPID)" = 0 || return 0
    if test -e "$here/cleared"; then # An earlier attempt may have removed the unit, or the settings that locate its directories.
        require_undamaged "$here/cleared" "delete that file, then try again"
        IFS=$TAB read -r user group home conf kind <"$here/cleared"
        format=${kind%% *}
        ! has_other_package || return 0
        require_previous_configuration
    else
        test "$(show LoadState)" != not-found || return 0 # the package has never come, or someone has removed it
        describe
        test -e "$here/package" && test ! -e "$task/begun" || record_package # the task may have upgraded it
        ! has_other_package || return 0
        if test -e "$here/was-empty"; then
            for_each_path "$(cat "$here/was-empty" && configured_data_paths)" has_no_shards || return 0
            for_each_path "$(cat "$here/was-empty")" clear_data_path
            for_each_path "$(paths logs | grep -xFf "$here/created" 2>/dev/null)" clear_logs
        fi
        require_previous_configuration
        for one in $(cat "$here/added-plugins" 2>/dev/null); do remove_plugin "$home" "$one"; done
        set_aside_later_certificates
        clear_configuration || fail_write "$conf"
        write_record "$here/cleared" "$(put "$user" "$group" "$home" "$conf" "$kind")"
    fi
    restore_files
    remove_listed "$here/added-linked"
    if test -z "$(list_present_files)"; then # or these steps are done, and someone may have installed the package again
        # The release 3e474f9c kept only this list.
        test ! -e "$here/system.tar" || { tar -tf "$here/system.tar" | sed 's,^,/,' >"$here/added" && remove_listed "$here/added"; }
        test ! -e "$here/hold" || { package=$(installed_package) && installation unhold; }
        test ! -e "$here/adopted" || while IFS=$TAB read -r mode owner crowd path; do
            ! is_roots "$(above "$path")" || test -L "$path" || give "$mode" "$owner" "$crowd" "$path"
        done <"$here/adopted"
        if test -e "$here/installed"; then
            remove_settled_package
            as_writer "$(above "$conf")" rmdir -- "$conf" 2>/dev/null
            if test -n "$(tar -tf "$here/before.tar")"; then # people had created the folder
                as_writer "$(above "$conf")" mkdir -p -m 755 -- "$conf"
            fi
        fi
    fi
    restore_previous_configuration
    test ! -e "$here/created" || sort -r "$here/created" | while read -r path; do
        as_visitor "$(above "$path")" rmdir -- "$path" 2>/dev/null
    done
    systemctl daemon-reload
}

clear_configuration() { # the empty folder keeps owner and mode
    tar -C "$conf" --no-recursion -cf "$here/empty.tar" . && open_piece "$here/empty.tar" "$conf" && exchange "$conf"
}

enabled() { # yes|no
    describe
    case $1 in yes) verb=enable ;; *) verb=disable ;; esac
    output=$(systemctl $verb "$unit" 2>&1) || fail "systemd failed to $verb $unit: $output" "run: systemctl $verb $unit"
    ! grep -qsx "analyzer${TAB}yes" "$task/$unit/parcel" || systemctl -q $verb --now --no-block $ANALYZER 2>/dev/null
    # shellcheck disable=SC2046 # several directories
    flush "$UNITS" $(find "$UNITS" -maxdepth 1 -type d '(' -name '*.wants' -o -name '*.requires' ')') || fail_write "$UNITS/$unit"
    # If the node returns to its old host, `tidy` leaves this one as it was.
    if test "$1" = no && test -e "$task/$unit/parcel"; then write_record "$task/$unit/settled"; else remove_record "$task/$unit/settled"; fi
}
