# --- the environment of a sandbox

# In a package, bin/elasticsearch-env sources the environment file again, and so resets the variables that we export.
# OpenSearch does that without OPENSEARCH_PATH_CONF, and its first releases always do.
ENVIRONMENT_DIRECTORIES='/etc/default /etc/sysconfig'

small_java() { # print the commands that put our JVM options last, and only once
    # The copy starts faster if it neither touches its whole heap nor optimizes its code.
    local ours=" -Xms${heap_mib}m -Xmx${heap_mib}m -XX:-AlwaysPreTouch -XX:TieredStopAtLevel=1 -XX:-HeapDumpOnOutOfMemoryError"
    cat <<END
export ${prefix}_JAVA_OPTS="\$(printf %s "\${${prefix}_JAVA_OPTS-}" | sed 's/$ours//g')$ours"
END
}

print_overrides() { # as options of the engine. Shardlift sends none if it cannot parse the settings file.
    local overrides
    if overrides=$(tar -xOf "$REHEARSAL/replacements.tar" .shardlift-overrides 2>/dev/null); then
        printf '%s\n' "$overrides" | sed -nE 's/^[a-z_.]+=[a-z0-9-]+$/-E&/p' | paste -s -d ' '
    else
        small_cache
    fi
}

print_configuration_check() { # FILE. With a different directory, the copy would not read the settings that we prepared.
    cat <<END
if test "\$(readlink -f -- "\${${prefix}_PATH_CONF:-$conf}")" != '$conf'; then
    echo "ERROR: $1 sets ${prefix}_PATH_CONF to \$${prefix}_PATH_CONF, but the unit has $conf; make them agree" >&2
    exit 1
fi
END
}

read_future_file() { # PATH
    local content
    content=$(future "$1")
    if test "$content" = "$1"; then as_engine cat "$1"; else cat "$content"; fi
}

bind_environment_files() { # give the sandbox copies that end with our overrides
    local directory original private
    for directory in $ENVIRONMENT_DIRECTORIES; do
        original=$directory/$product private=$REHEARSAL/environment-${directory##*/}
        as_engine test -f "$original" -a -r "$original" || continue
        rm -f "$private"
        { read_future_file "$original" && echo && print_configuration_check "$original" && small_java; } >"$private" &&
            chmod 400 "$private" && chown "$user:$group" "$private" || return
        binds="$(printf %s "$binds" | sed -E "s# [^ ]+:$original( |\$)#\\1#g") $private:$original"
    done
}

list_variable_values() { # NAME: from the unit, and from the sourced file. systemd ignores a line with `export` there.
    local directory
    setting "$1"
    for directory in $ENVIRONMENT_DIRECTORIES; do as_engine cat "$directory/$product" 2>/dev/null; done |
        sed -nE "s/^[[:space:]]*(export +)?$1=//p" | tr -d "\"'"
    echo
}

print_variable() { # NAME. Only if the settings refer to it, because the environment can also contain passwords.
    { show ExecStart && as_engine cat "$conf/$product.yml"; } | grep -qF -e "\${$1}" -e "\${$1:" || return 0
    put value "$(list_variable_values "$1" | grep . | tail -n 1)"
}
