# --- the directories that the settings file lists. This is no full YAML parser, and the engine may have been started
# with other settings. So the result is only a hint, and never decides what is moved or deleted (see data_paths.sh).

read_path_setting() { # data|logs|repo: print the values of path.NAME
    as_engine cat "$conf/$product.yml" 2>/dev/null | awk -v key="$1" '
        function emit(text,    items, count, i) {
            count = split(text, items, ",")
            for (i = 1; i <= count; i++) {
                if (items[i] ~ /^ *[a-z_.]+ *:/) return
                if (items[i] !~ /\$\{[^}]*\}[] ]*$/) sub(/\} *$/, "", items[i])
                gsub(/^[[ ]+|[] ]+$/, "", items[i])
                if (items[i] != "") print items[i]
            }
        }
        { sub(/^\357\273\277/, ""); sub(/(^|[ \t])#.*/, ""); gsub(/["\047\r]/, ""); gsub(/\t/, " ") }
        /^ *$/ { next }
        continued && /^ *(- |[[\/$])/ { sub(/^ *- /, ""); emit($0); next }
        { continued = 0; match($0, /^ */) }
        RLENGTH <= depth { nested = 0 }
        /^ *path *:/ { nested = 1; depth = RLENGTH }
        match($0, "(^|[{,]) *" (nested ? "" : "path\\.") key " *: *") { emit(substr($0, RSTART + RLENGTH)); continued = 1 }'
}

expand_variables() { # TEXT: replace ${NAME} and ${NAME:DEFAULT} from the environment of the unit; fail for an unknown one
    local rest="$1" result='' variable value
    while test "${rest#*\$\{*\}}" != "$rest"; do
        result=$result${rest%%\$\{*}
        rest=${rest#*\$\{}
        variable=${rest%%\}*}
        rest=${rest#*\}}
        case ${variable%%:*} in '' | *[!A-Za-z0-9_]*) return 1 ;; esac
        value=$(setting "${variable%%:*}")
        test -n "$value" || case $variable in
        HOSTNAME | HOSTNAME:*) value=$(uname -n) ;;
        *:*) value=${variable#*:} ;;
        *) return 1 ;;
        esac
        result=$result$value
    done
    printf '%s\n' "$result$rest"
}

paths() { # data|logs|repo: print one absolute path per line; fail if there is none
    local value
    read_path_setting "$1" | while IFS= read -r value; do expand_variables "$value"; done | grep ^/
}

configured_data_paths() { paths data || installation default_data_path; }
