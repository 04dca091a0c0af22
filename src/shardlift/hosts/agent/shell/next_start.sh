# --- what the next start of the engine would meet. Nothing here asks a package source.

next_start() {
    installed
    put unit_file "$load" "$(show UnitFileState)"
    certificates
    interference
    report_dependents
    put keystore "$(keystore)"
    problem=$(check_data_paths "$(proven_data_paths)" 2>&1) ||
        put unmovable "$(echo "$problem" | sed -n 's/^shardlift-host: //p')" "$(echo "$problem" | sed -n 's/^remedy: //p')"
    password_source
    edited_since_start
}

startable() {
    next_start
    put clock "$(date +%s)" # as the last line, because Shardlift compares it with its own
}

password_source() { # of the keystore: who names it, its file, and whether that is readable and on a disk
    for variable in ${prefix}_KEYSTORE_PASSPHRASE_FILE KEYSTORE_PASSWORD; do # OpenSearch also takes the password itself
        secret=$(setting $variable) by=unit
        test -n "$secret" || secret=$(systemctl show-environment | sed -n "s/^$variable=//p") by=manager
        test -z "$secret" || break
        by=
    done
    # DefaultEnvironment=, or a unit that sets the variable at each boot
    test "$by" != manager || ! grep -rqsF $variable "${UNITS%/*}"/system.conf "${UNITS%/*}"/system.conf.d "$UNITS" || by=unit
    test $variable != KEYSTORE_PASSWORD || secret=
    state=readable
    if test -n "$secret"; then
        case $(as_engine stat -f -c %T -- "$secret" 2>/dev/null) in tmpfs | ramfs) state=volatile ;; esac
        as_engine test -r "$secret" || state=missing
    fi
    put password "$by" "$secret" $state "$(is_plain_start && echo certain)"
}

is_plain_start() { # whether the unit starts as the vendors' do: nothing could bring a password that we do not see
    case $(show ExecStart) in *"path=$home/bin/systemd-entrypoint "*) ;; *) return 1 ;; esac
    case $secret in '' | /*) ;; *) return 1 ;; esac
    case $secret in *[!A-Za-z0-9/_.@-]* | /run/credentials/*) return 1 ;; esac
    test -n "$by" || case $(show Environment) in *KEYSTORE_PASS*) return 1 ;; esac
    for one in $(environment_files); do as_engine test -r "$one" || as_engine test -x "${one%/*}" -a ! -e "$one" || return; done
    ! systemctl show -p BindPaths,BindReadOnlyPaths,ExecCondition,ExecStartPre,Requires,StandardInput,SupplementaryGroups,Wants \
        -- "$unit" | grep -v '/dev/shm/performanceanalyzer' |
        grep -qE '^(Bind|Exec|Supp)[A-Za-z]*=.|^(Requires|Wants)=.*\.service|^StandardInput=[^n]'
}

edited_since_start() { # no start has tried these files yet
    started=$(show ExecMainStartTimestamp)
    test -n "$started" && started=$(parse_time "$started") || return 0
    # The start has only whole seconds. An engine writes its keystore while it starts.
    # shellcheck disable=SC2046 # several files
    as_engine find -L "$conf" $(show FragmentPath) $(show DropInPaths) $(environment_files) -type f \
        -newerct "@$((started + 1))" '(' ! -name "$product.keystore" -o -newerct "@$((started + 120))" ')' \
        ! -path "$(guard)" ! -name '.*' ! -name '*~' ! -name '*.bak' ! -name '*.dpkg-*' ! -name '*.rpm*' 2>/dev/null |
        sort | head -n 50 | while read -r one; do put untried "$one"; done
}
