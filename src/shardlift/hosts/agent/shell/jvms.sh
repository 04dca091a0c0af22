# --- the JVMs of a node

report_jvm() { # SOURCE DIRECTORY, unless that is empty
    local release
    test -n "$2" || return 0
    release=$(as_engine "$2/bin/java" -version 2>&1 | sed -n 's/.* version "\(.*\)".*/\1/p' | head -n 1)
    put jvm "$1" "$2/bin/java" "$release"
}

report_jvms() { # all that a start script can choose from, because the choice depends on the engine's version
    report_jvm engine_variable "$(setting "${prefix}_JAVA_HOME")"
    report_jvm java_home "$(setting JAVA_HOME)"
    report_jvm bundled "$home/jdk"
}
