# --- the JVMs of a node

report_jvm() { # SOURCE DIRECTORY, unless that is empty
    local release
    test -n "$2" || return 0
    release=$(as_engine "$2/bin/java" -version 2>&1 | sed -n 's/.* version "\(.*\)".*/\1/p' | head -n 1)
    put jvm "$1" "$2/bin/java" "$release"
}

report_jvms() { # all that a start script can choose from, because the choice depends on the engine's version
    local jvms
    jvms=$(
        report_jvm engine_variable "$(setting "${prefix}_JAVA_HOME")"
        report_jvm java_home "$(setting JAVA_HOME)"
        report_jvm bundled "$home/jdk"
    )
    printf '%s\n' "$jvms"
    # Earlier releases of Shardlift read only the first one.
    printf '%s\n' "$jvms" | awk -F '\t' -v OFS='\t' '
        NR == 1 { print "java", $3, $4 }
        NR == 1 && $2 == "java_home" { print "java_variable", "JAVA_HOME" }'
}
