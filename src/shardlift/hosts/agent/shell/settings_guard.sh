# --- the temporary edit of the settings file, which the package's scripts need. TASK/UNIT/settings has the original.

# OpenSearch's packages add a demo configuration, unless the file has a security setting. No engine starts with this one.
DEMO_GUARD='plugins.security.shardlift: true # Shardlift is installing a package, and removes this line afterwards'
# Elasticsearch's scripts run its keystore tool, which needs no setting, but fails on a variable that only the unit sets.
# So each variable gets a default. Root must not get the variables themselves: the engine's user may choose their names.
ADD_DEFAULTS='s/(\$\{[^{}:]+)\}/\1:shardlift-unset}/g' REMOVE_DEFAULTS='s/:shardlift-unset\}/}/g'

needs_settings_guard() {
    if test "$product" = opensearch; then
        ! as_engine grep -qE "^[\"']?plugins\.security\.[a-z]" "$conf/$product.yml"
    else
        as_engine grep -qsE '^[^#]*\$\{' "$conf/$product.yml"
    fi
}

add_settings_guard() { # filter
    if test "$product" = opensearch; then cat && printf '\n%s\n' "$DEMO_GUARD"; else sed -E "$ADD_DEFAULTS"; fi
}

guard_settings() { # until `restore_settings`
    local name="$product.yml" settings="$task/$unit/settings"
    keep_edited_settings # after an interrupted installation
    if ! test -e "$settings"; then
        needs_settings_guard || return 0
        write_list "$settings.link" "$(as_engine readlink -- "$conf/$name")"
        { as_engine cat "$conf/$name" >"$settings.new" && commit_file "$settings"; } ||
            fail "the agent cannot save $conf/$name" "make the file readable by the user $user, and check the disk at $STATE"
    fi
    add_settings_guard <"$settings" >"$settings.guarded" || fail_write "$settings.guarded"
    write_file "$(sha256sum <"$settings.guarded" | cut -c 1-64)" <"$settings.guarded"
}

keep_edited_settings() { # if the operator has edited the guarded file, that becomes the original
    local name="$product.yml" settings="$task/$unit/settings"
    { test -e "$settings" && as_engine test -s "$conf/$name"; } || return 0
    ! add_settings_guard <"$settings" | as_engine cmp -s -- "$conf/$name" - || return 0
    ! as_engine cmp -s -- "$conf/$name" - <"$settings" || return 0
    as_engine sed -E -e "$REMOVE_DEFAULTS" -e "/^$DEMO_GUARD\$/d" -- "$conf/$name" >"$settings.new" || fail_write "$settings"
    write_list "$settings.link" "$(as_engine readlink -- "$conf/$name")"
    commit_file "$settings" || fail_write "$settings"
}

restore_settings() {
    local name="$product.yml" settings="$task/$unit/settings"
    test -e "$settings" || return 0
    if test -s "$settings.link"; then
        { in_configuration ln -sfn -- "$(cat "$settings.link")" "$conf/$name" && in_configuration sync "$conf"; } ||
            fail "cannot link $conf/$name again" "retry"
    else
        write_file "$(sha256sum <"$settings" | cut -c 1-64)" <"$settings"
    fi && remove_record "$settings" && rm -f "$settings.guarded" "$settings.link"
}

remove_settings_guard() { # that an earlier agent has left
    test -e "$task/$unit/settings" || return 0
    describe_folders
    as_engine grep -qF -e "$DEMO_GUARD" -e ':shardlift-unset}' "$conf/$product.yml" || return 0
    keep_edited_settings
    restore_settings
}
