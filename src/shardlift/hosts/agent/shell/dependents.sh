# --- the units that stop together with the engine, and that systemd does not start again

list_dependents() { # print those that run. A stop spreads along these properties, but only through units that run.
    local found="$unit" next="$unit" each names
    while test -n "$next"; do
        # shellcheck disable=SC2086 # several units
        names=$(systemctl show -p RequiredBy,RequisiteOf,BoundBy,ConsistsOf,PropagatesStopTo --value -- $next) ||
            fail "systemd does not report what depends on $unit" "run: systemctl status $unit"
        next=''
        # systemd quotes a name that has an escape sequence.
        for each in $(printf '%s\n' "$names" | sed 's/"//g; s/\\\\/\\/g'); do
            if ! is_listed "$each" "$found" && is_unit_running "$each"; then
                found=$(printf '%s\n' "$found" "$each") next="$next $each"
            fi
        done
    done
    printf '%s\n' "$found" | grep -vxF -e "$unit" -e "$ANALYZER" | sort # see `resume_analyzer`
}

is_unit_running() { case $(systemctl is-active -- "$1") in active | activating | reloading) ;; *) false ;; esac } # UNIT

report_dependents() {
    local names
    names=$(list_dependents) || exit
    printf '%s\n' "$names" | sed '/^$/d' | label_lines dependent
}

start_dependents() { # the units on standard input
    local names each
    names=$(grep -xE '[A-Za-z0-9][A-Za-z0-9:_.@\\-]*') || return 0
    is_unit_running "$unit" || fail "$unit is not running" "start it first" # they would start it
    # shellcheck disable=SC2086 # several units
    timeout 10 systemctl start -- $names 2>/dev/null # a slow start continues
    for each in $names; do
        is_unit_running "$each" || test -n "$(systemctl show -p Job --value -- "$each")" || put failed "$each"
    done
}
