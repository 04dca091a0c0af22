# --- the release that a unit keeps for its return: package or programs, plugins, and the files of the unit

KEPT=/var/lib/shardlift-kept # not in STATE, which ends with the last task

engine_mark() { as_engine ls "$home/lib" | grep "^$product-[0-9].*jar$"; }

recall() { # what `describe` has found before the upgrade: a half installed package may not say it
    {
        read -r user && read -r group && read -r home && read -r conf && read -r product && read -r format && read -r version
    } <"$task/facts" || damaged "the rollback file $task/facts is missing"
    package=$product kind="$format $product" PACKAGES=$task
    test $product = opensearch && prefix=OPENSEARCH || prefix=ES
}

present_release() { # set package and version
    package=$product version=${running_version:-$(installed_version)}
    test "$(installed_package)" = "$product" ||
        fail "$unit is installed from the package ${kind#* }, and Shardlift can only save the package $product" "use a snapshot instead"
    test "$(package_state)" = installed || fail "$package $(installed_version) is not completely installed" "reinstall it"
    require_running_release
}

need_known_data() { # All that the node stores must be in the folders that get a tree.
    proven_data_paths | grep -q . || fail "the data paths of $unit are unknown, because it has no node.lock open" "start the node"
    for_each_path "$(configured_data_paths)" require_no_linked_entry
    need_keepable
}

keepable() {
    key=none && open_kept
    describe
    present_release
    need_known_data
    installation find_release
}

keep_engine() {
    present_release
    need_known_data
    installation save
    save_installation
    store_data_paths "$(proven_data_paths)" # a retry can find the node stopped
    output=$({ printf '%s\n' "$user" "$group" "$home" "$conf" "$product" "$format" "$version" >"$task/facts"; } 2>&1) ||
        cannot "save the files of $unit" "$output" "$KEPT"
}

need_kept_engine() { :; } # all of it has a digest

keep_down() { # until `start`, whatever else would remove the guard
    left=900
    while test -n "$(active_units 'shardlift-install-*')"; do # of the upgrade, whose caller is lost
        test $((left -= 1)) -gt 0 || fail "an installation is still running" "wait for it to finish: systemctl list-units 'shardlift-install-*'"
        sleep 1
    done
    output=$(durable "$keeping/$unit.down" </dev/null 2>&1) || cannot "start the rollback" "$output" "$KEPT"
    guard_on
}

verify_unit() { # A running node must not stop for a rollback that cannot begin. A stopped one has nothing to lose.
    verify
    put version "$version"
    look
    test "$(show ActiveState)" != active || installation preflight
}

return_engine() {
    restore_installation
    remove_task_markers incomplete
    test ! -e "$task/analyzer" || systemctl start --no-block $ANALYZER 2>/dev/null
}

return_unit() { # ATTEMPT
    return_to_kept "$1"
    ! test -e "$(guard)" || is_complete || ! test -e "$keeping/$unit.down" || mark_complete
}

free_unit() {
    free_kept
    test -e "$STATE" || rm -rf "$UPLOADED" # no task will tidy
}
