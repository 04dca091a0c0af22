# --- a rehearsal of what the package's scripts run. They have neither the unit's variables nor its JVM.

print_tool_trial() { # print the commands that try Elasticsearch's keystore tool in the sandbox, as these scripts call it
    local java settings="$conf/$product.yml"
    { test "$product" = elasticsearch && test "$format" != archive && test -d "$REHEARSAL/new" && ! is_rollback; } || return 0
    java=$(find_installer_java)
    cat <<END
if test -f $conf/$product.keystore && mv $settings $settings.own; then
    sed -E '$ADD_DEFAULTS' $settings.own >$settings
    problem=\$(env -i PATH=$PATH ES_PATH_CONF=$conf ${java:+JAVA_HOME=$java} $home/bin/$product-keystore list 2>&1 <"\$secret") ||
        printf '%s\n' "\$problem" | sed 's/^/package tool: /'
    mv -f $settings.own $settings
fi
END
}

check_package_tools() { # after the copy has started. If it does not, its own error is the better explanation.
    grep -aq '^package tool: ' "$REHEARSAL/out" || return 0
    put starts no
    put tool "$product-keystore"
    sed -n 's/^package tool: //p' "$REHEARSAL/out" | head -c "$LOG_BYTES" | label_lines console
    exit 0
}
