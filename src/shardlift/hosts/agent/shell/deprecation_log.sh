# --- the end of a node's deprecation log. engine_logs/deprecations/ interprets it. This part needs only `as_engine`.

DEPRECATION_LOG_BYTES=2000000 # as in engine_logs/deprecations/reading.py

list_open_files() { # of the process IDs on standard input. An open log is current, wherever the configuration puts it.
    local process
    while read -r process; do ls -l "/proc/$process/fd" 2>/dev/null; done | sed -n 's/^[^>]* -> \//\//p'
}

print_deprecation_file() { # FILE: a header with the modification times of its rotated files, and then its end
    test -z "$1" || as_engine sh -c '
        test -f "$1" && test -r "$1" || { echo "shardlift-host: the user of the engine cannot read $1" >&2 && exit 1; }
        printf "\nshardlift-log"
        for rotated in "${1%.*}"-* "$1"[.-]*; do
            test ! -s "$rotated" || printf " %s" "$(date -r "$rotated" +%s)"
        done
        echo
        exec tail -c "$2" -- "$1"' sh "$1" $DEPRECATION_LOG_BYTES
}

print_deprecation_log() { # select its files from the paths on standard input, and print nothing if there are none
    local file json='' text=''
    while IFS= read -r file; do
        case ${file##*/} in
        *.gz | *.jar) ;;
        *deprecation*.json*) json=$file ;;
        *deprecation*.log*) text=$file ;;
        esac
    done
    print_deprecation_file "$json" && print_deprecation_file "$text"
}
