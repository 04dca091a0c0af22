# --- the end of a node's deprecation log. hosts/deprecation_log/ interprets it. This part needs only `as_engine`.

DEPRECATION_LOG_BYTES=2097152 # as in hosts/deprecation_log/reading.py

list_open_files() { # of the process IDs on standard input. An open log is current, wherever the configuration puts it.
    local process
    while read -r process; do ls -l "/proc/$process/fd" 2>/dev/null; done | sed -n 's/^[^>]* -> \//\//p'
}

# Select the log from the paths on standard input, and print nothing if there is none. Otherwise, the first line has the
# modification times of its rotated files.
print_deprecation_log() {
    local file selected=''
    while IFS= read -r file; do
        case ${file##*/} in
        *.gz | *.jar) ;;
        *deprecation*.json*) selected=$file ;; # only JSON has the client and the time zone
        *deprecation*.log*) selected=${selected:-$file} ;;
        esac
    done
    test -n "$selected" || return 0
    as_engine sh -c '
        test -f "$1" && test -r "$1" || { echo "shardlift-host: the user of the engine cannot read $1" >&2 && exit 1; }
        printf rotated
        for rotated in "${1%.*}"-* "$1"[.-]*; do
            test ! -s "$rotated" || printf " %s" "$(date -r "$rotated" +%s)"
        done
        echo
        exec tail -c "$2" -- "$1"' sh "$selected" $DEPRECATION_LOG_BYTES
}
