# --- the verbs of `diagnose`. They need no running engine, and change nothing.

ENGINE_PROGRAM='/bin/(opensearch|elasticsearch|systemd-entrypoint)( |$)'

list_engine_units() { # systemd unloads a unit that is disabled and stopped, so this also reads the unit files
    {
        systemctl show -p Id,ExecStart '*.service' | awk -v RS= -v program="path=[^ ]*$ENGINE_PROGRAM" '$0 ~ program' |
            sed -n 's/^Id=//p'
        grep -rlsE --include='*.service' "^ExecStart=[^ ]*$ENGINE_PROGRAM" "$UNITS" /usr/lib/systemd/system /lib/systemd/system |
            sed 's,.*/,,'
    } | grep -v '@\.service$' | sort -u | label_lines unit
}

list_listening_ports() { # in hexadecimal
    local pid sockets
    for pid in $(list_unit_processes); do
        sockets=$(find "/proc/$pid/fd" -lname 'socket:*' -printf '%l')
        awk -v sockets="$sockets" '$4 == "0A" && index(sockets, "[" $10 "]") { sub(/.*:/, "", $2); print $2 }' \
            "/proc/$pid/net/tcp" "/proc/$pid/net/tcp6"
    done 2>/dev/null | sort -u
}

list_command_line_settings() { show ExecStart | grep -oE -- ' -E ?[^ ]+' | sed 's/^ -E *//'; }

list_diagnosed_data_paths() {
    open_data_paths || list_command_line_settings | sed -n 's/^path\.data=//p' | tr , '\n' | grep . || configured_data_paths
}

read_data_evidence() { # ARGUMENT ...: call `read_evidence` with these arguments and the data paths
    local path
    while IFS= read -r path; do set -- "$@" "$path"; done <<END
$(list_diagnosed_data_paths)
END
    read_evidence "$@"
}

list_installation_times() { # the birth times of a link to the home directory, and of each engine JAR file
    as_engine sh -c 'test ! -L "$1" || stat -c %W -- "$1"; stat -L -c %W -- "$1/lib/$2"-[0-9]*.jar' \
        sh "$home" "$product" 2>/dev/null
}

diagnose() {
    process
    installed | sed 's/^state/package_state/'
    describe
    put product "$product"
    put config_writer "$(root_only "$conf" && echo root || echo "$user")"
    put unit_file "$load" "$(show UnitFileState)"
    put installed_at_s "$(list_installation_times | sort -n | tail -n 1)"
    put restarts "$(show NRestarts)"
    test ! -e "$(guard)" || put guarded yes
    { uname -n && hostname -I; } 2>/dev/null | tr " " "\n" | grep . | label_lines alias
    list_listening_ports | label_lines port
    list_command_line_settings | label_lines option
    list_diagnosed_data_paths | label_lines data_path
    plugins
    installation list_files | sed -n "s,^$home/plugins/\([^/]*\)/plugin-descriptor.properties$,\1,p" | label_lines packaged_plugin
    find "$STATE/tasks" -maxdepth 3 -path "*/$unit/refused" -printf '%T@\n' 2>/dev/null | label_lines failed_revert_at_s
    removed_plugins | label_lines removed_plugin
    as_engine test ! -L "$home/jdk" -a ! -L "$home/jdk/lib" -a ! -L "$home/jdk/lib/security" || put linked_jdk yes
    ! root_only "$(above "$home")" || put root_owns_link yes
    sh -c "$READ_EVIDENCE" sh backups "/var/backups/${unit%.service}"
    if ! read_evidence installation "$home" "$conf" "$product" || ! read_data_evidence data; then
        fail "cannot read the files of $unit as the user $user" "check that this user exists, and that the disks respond"
    fi
}
