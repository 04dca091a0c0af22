# --- a node without systemd: a folder with a pid file, as `cluster create` makes it (layout.py).
# The folder stands in the place of UNIT. Shardlift runs this part with its own rights, and never installs it for sudo:
# it trusts its arguments. Besides process, stop, kill, log, plugins, backup, read, saved, write and the verbs of
# kept.sh, it has:
#
#     start FOLDER IMAGE NAME=VALUE ... PROGRAM ...   start the engine unless it runs, and answer like `process`
#     last-start FOLDER                               the exit status and the output of the engine's last start
#     deprecation-log FOLDER                          the end of the deprecation log in its log directory
#     remove KEY FOLDER NAME                          delete a configuration file
#     restore KEY FOLDER                              restore the configuration from the backup
#     data-paths FOLDER                               fail if its data cannot be put aside
#     switch KEY FOLDER ENGINE true|false             link the stopped node to an engine; true: and put its data aside
#     take KEY FOLDER OTHER                           give the emptied node the data of another stopped one
#     discard KEY FOLDER                              delete the data that these two have put aside
#     brought ENGINE                                  the plugins in the folder of an engine
BACKUP_BLOCKS=524288 # 256 MiB
CONSOLE_BYTES=8388608 TAIL_BYTES=131072
ALIKE='chmod 640 ".$2.new"'

become() { # FOLDER: if we are root, work as its owner. While a node changes its user, its folders have two.
    user=$(id -u) identity=
    test "$user" = 0 || return 0
    # shellcheck disable=SC2046 # user and group
    set -- $(stat -L -c '%u %g' -- "$1" "$conf" "$node/logs" 2>/dev/null | grep -v '^0 ') 65534 65534
    id "$1" >/dev/null 2>&1 && groups=init || groups=clear
    user=$1 group=$2 identity="setpriv --reuid $1 --regid $2 --$groups-groups --"
}

# shellcheck disable=SC2086 # several words
as_engine() { if test -z "$identity"; then "$@"; else timeout "${patience_s:-30}" $identity "$@"; fi 9>&-; }

as_writer() { shift && as_engine "$@"; }

describe() { become "$conf"; }

describe_folders() { describe; }

unpackaged() { :; }

list_installed_files() { cat "$task/$unit/written" "$node/backups/${key%-*}/$unit/written" 2>/dev/null; } # also for a rollback

is_unchanged() { false; }

locate() { folder=$conf/$name folder=${folder%/*} && as_engine mkdir -p "$folder"; }

save_installation() { # only once, because the node may have its new engine by now
    test ! -e "$task/$unit/plugins" || return 0
    found=$(plugins) || exit
    write_list "$task/$unit/plugins" "$found"
    note backup "\"key\": \"$key\""
}

note() { # EFFECT FACTS: a line of host.log, which proves what Shardlift did here, and how often
    printf '{"time": "%s", "effect": "%s", %s}\n' "$(date +%FT%T+00:00)" "$1" "$2" >>"$node/host.log" ||
        fail_write "$node/host.log"
}

# macOS lacks flock and setsid, and has Perl.
command -v flock >/dev/null || flock() { perl -e 'open(F, ">>&=", pop) && flock(F, @ARGV ? 6 : 2) or exit 1' -- "$@"; }
detached() { if command -v setsid >/dev/null; then exec setsid "$@"; else exec perl -MPOSIX -e 'setsid; exec @ARGV' "$@"; fi; }

take_turn() { # an agent goes on if Shardlift is killed, and the next one waits for it
    test -d "$node/run" || return 0
    exec 9>>"$node/run/turn.lock"
    flock 9
}

# --- its process

mark_of() { # PID: print what no later process with this pid has; fail if it has ended
    if test ! -r /proc/self/stat; then
        # shellcheck disable=SC2046 # several words
        set -- $(unset TZ && ps -o stat=,lstart= -p "$1")
        case ${1-Z} in Z*) return 1 ;; *) shift && echo "$*" && return ;; esac
    fi
    fields=$(cat "/proc/$1/stat" 2>/dev/null) && read -r boot </proc/sys/kernel/random/boot_id || return
    # shellcheck disable=SC2086 # several words
    set -- ${fields##*)}
    case $1-${18} in [ZX]-[01]) return 1 ;; esac # a zombie with threads still has its files open
    echo "$boot:${20}"
}

processes() { # print pid, parent and session of each living process
    test -r /proc/self/stat || { ps -A -o stat= -o pid= -o ppid= -o pgid= | awk '!/^ *Z/ { print $2, $3, $4 }' && return; }
    (set +f && grep -asH '' /proc/[0-9]*/stat) |
        awk '{ split($0, path, "/"); sub(/.*\) /, "") } NF > 40 && ($1 !~ /[ZX]/ || $18 > 1) { print path[3], $2, $4 }'
}

recorded() { # NAME: set value to that of pid.json
    case $record in *"\"$1\": "*) value=${record#*"\"$1\": "} value=${value#\"} value=${value%%[\",\}]*} ;; *) value= ;; esac
}

look() { # set state, pid, mark and started. `session`: that of the last engine that we have started.
    record=$(cat "$node/run/pid.json" 2>/dev/null) state=running
    recorded pid && pid=$value session=$value
    recorded mark && mark=$value
    recorded started_at_s && started=$value
    test -z "$mark" || test "$(mark_of "$pid")" != "$mark" || return 0
    become "$node/data"
    pid=$(holder) || exit
    if test -n "$(orphans)"; then
        pid=${pid:-0} state=stopping
    elif test -n "$pid" && mark=$(mark_of "$pid"); then # a person has started it, perhaps in their own session
        session='' started=$(awk -v ticks="${mark#*:}" '$1 == "btime" { printf "%.2f", $2 + ticks / 100 }' /proc/stat)
    else
        pid=0 state=stopped
    fi
}

in_session() { processes | awk -v session="$session" 'session && $3 == session && $1 != session { print $1 }'; }

orphans() { # Children of a dead engine block its data and ports. Its pid may be in use again, so ask their environment.
    for one in $(in_session); do
        found=$(if test -r /proc/self/stat; then as_engine cat "/proc/$one/environ" | tr '\0' ' '; else ps eww "$one"; fi 2>/dev/null)
        case " $found " in *" SHARDLIFT_NODE=$node "*) echo "$one" ;; esac
    done
}

members() { # print the engine and all that it has started: Elasticsearch 8 serves from a child
    case $state-$session in
    stopping-*) orphans ;;
    running-) processes | awk -v first="$pid" '{ parent[$1] = $2 } END {
        print first
        for (one in parent) for (up = one; up in parent; up = parent[up]) if (parent[up] == first) print one }' ;;
    running-*) echo "$pid" && in_session ;;
    esac
}

# Each engine locks `nodes/0/node.lock` until it ends, and Elasticsearch 8 `node.lock`.
LOCKS='for name in node.lock nodes nodes/[0-9]* nodes/[0-9]*/node.lock; do
    test ! -d "$name" || test -r "$name" -a -x "$name" || exit
    ! found=$(stat -c "%A:%u:%h %d %i" -- "$name" 2>/dev/null) || echo "$found $name"
done'
HAS_OPEN='for one in /proc/"$1"/fd/*; do test ! "$one" -ef "$2" || exit 0; done; exit 1'

unknown() { # CAUSE: a node that runs must never look stopped
    fail "cannot determine whether an engine is running on $node/data: $1" \
        "make sure that no engine is running there. Then remove the file, or make the engine's user its owner, and try again"
}

holder() { # print the process that locks the data. Only Linux says so.
    test -r /proc/locks && test -e "$node/data" || return 0
    cd "$node/data" 2>/dev/null && found=$(as_engine sh -c "$LOCKS") || unknown "the user $user cannot read it"
    printf '%s\n' "$found" | while read -r status device inode name; do
        case $status/$name in
        l*) unknown "${name##*/} is a link" ;;
        -*":$user:1/"*node.lock) holder_of && break ;;
        *node.lock) unknown "$name is not a regular file owned by the engine's user" ;;
        esac || :
    done
}

holder_of() { # the file `name`. On btrfs and overlays, the list of locks names another device than stat does.
    case $device$inode in *[!0-9]*) unknown "$name does not contain a number" ;; esac
    device=$(printf %02x:%02x $((device >> 8 & 4095)) $((device & 255 | device >> 12 & 1048320)))
    for held in $(awk -v end=":$inode\$" '$2 != "FLOCK" && $6 ~ end { print $5 "/" $6 }' /proc/locks); do
        one=${held%/*}
        test "${held#*/}" = "$device:$inode" || as_engine sh -c "$HAS_OPEN" sh "$one" "$name" || continue
        test "$one" -gt 0 || fail "a process that Shardlift cannot see holds the lock $node/data/$name" \
            "stop the engine that is using this data, which may be in a container, then try again"
        runs_as=$(awk '$1 == "Uid:" { print $2 }' "/proc/$one/status" 2>/dev/null)
        test -n "$runs_as" || grep -q " $one ${held#*/} " /proc/locks || continue # it has just ended
        test "$runs_as" = "$user" || fail "process $one has locked the data, but runs as a different user than the node's engine" \
            "check the process with \`ps -fp $one\`, stop it if it is an engine, then try again"
        echo "$one" && return
    done
    return 1
}

answer() { put state "$state" && put pid "$pid" && put started_at_s "$started"; }

end() { # EFFECT SIGNAL. The engine's user sends it, so it can reach no process of others.
    effect=$1 signal=$2
    look
    become "$node/data"
    # shellcheck disable=SC2046 # several numbers
    set -- $(members)
    test $# != 0 || return 0
    facts="\"pid\": $1, \"mark\": \"$mark\""
    test "$signal" = KILL || ! grep -qsF "\"$effect\", $facts" "$node/host.log" || return 0 # once, also after a crash
    as_engine sh -c 'kill -s "$@"' sh "$signal" "$@" 2>/dev/null
    note "$effect" "$facts"
}

launch() { # NAME=VALUE ... PROGRAM ...: print its pid, then wait, and record its exit status
    exec 4>"$node/run/exit-status" 2>/dev/null </dev/null 9>&-
    umask 027 && ulimit -n "$(ulimit -Hn)"
    # The output ends when the process closes descriptor 3: then it has its session and its user.
    # shellcheck disable=SC2086 # several words
    detached $identity sh -c 'exec env -i "$@" 3>&-' sh "$@" 3>&1 >>"$console" 2>&1 4>&- &
    echo $!
    exec >&4 8>&-
    cd / && wait $!
    echo $?
}

start() { # IMAGE NAME=VALUE ... PROGRAM ...
    image=$1 console=$node/console.log && shift
    look
    test "$pid" = 0 || return 0
    need_whole
    exec 8>>"$node/run/lock" # the engine inherits it, so it never starts twice, whatever has happened to pid.json
    flock -n 8 || fail "a leftover child process of its engine still holds $node/run/lock" \
        "find the process with fuser, stop it, then try again"
    test ! -e "$console" || test "$(wc -c <"$console")" -le $CONSOLE_BYTES || mv "$console" "$node/console.1.log"
    echo "--- start of $image at $(date +%FT%T+00:00)" >>"$console" && cd "$node/run/tmp" ||
        fail "the agent cannot write to $node" "check the free disk space, owner and permissions, then try again"
    rm -f "$node/run/exit-status"
    pid=$(launch "$@" &)
    state=running started=$(date +%s) file=$node/run/pid.json
    facts="\"pid\": $pid, \"started_at_s\": $started, \"mark\": \"$(mark_of "$pid")\", \"image\": \"$image\""
    echo "{$facts}" >"$file.tmp" && mv "$file.tmp" "$file" || fail "the agent cannot write $file" "check that disk, then try again"
    note start "$facts"
}

log() { # LINES. Engines also print their log, so the console has both.
    cluster=${node%/*}
    file=$node/logs/${cluster##*/}.log
    if test -s "$node/console.log"; then
        tail -c $TAIL_BYTES "$node/console.log"
    elif become "$node/logs" && as_engine test -f "$file"; then
        as_engine tail -c $TAIL_BYTES "$file"
    fi | tail -n "$1"
}

last_start() {
    record=$(cat "$node/run/pid.json" 2>/dev/null)
    recorded pid
    put status "$(cat "$node/run/exit-status" 2>/dev/null)"
    put kernel "$(dmesg 2>/dev/null | grep -F "Killed process $value (" | tail -n 1)"
    tail -c $TAIL_BYTES "$node/console.log" 2>/dev/null |
        awk '/^--- start of / { count = 0; next } { lines[++count] = $0 } END { for (at = 1; at <= count; at++) print "console\t" lines[at] }'
}

# --- its engine and its disk. Only Shardlift's user can write to the folder that has their names.

need_stopped() {
    look
    test "$pid" = 0 || fail "${node##*/} is still running as process $pid" "stop it, then try again"
}

must() { output=$("$@" 2>&1) || fail "$output" "check the free disk space, owner and permissions, then try again"; }

is_done() { test -e "$task.$1" || grep -qsF "\"$1\": \"$key\"" "$node/node.json"; } # WHAT; earlier releases used node.json

set_done() { must flush "$node/data" && must make_directory "$node/backups" && write_record "$task.$1"; }

new_data() { # FOLDER of a node
    become "$1/config"
    must mkdir -p -m 750 "$1/data"
    test -z "$identity" || must chown "$user:$group" "$1/data"
    must flush "$1/data"
}

require_no_mount_in_data() { require_no_mount "$1/data"; } # FOLDER of a node: its data directory moves as a whole

move_back_foreign() { become "$node/data" && move_back_entries "$1" "$node/data" "$DATA_ENTRIES"; } # DIRECTORY put aside

link_engine() { # ENGINE: by one rename, so that there always is one
    must ln -sfn "$1" "$node/run/engine" && must mv -f "$node/run/engine" "$node/" && must sync "$node"
}

switch() { # ENGINE true|false
    need_stopped
    changed=
    if "$2" && ! is_done fresh_data_for; then # a node that lost its disk has no data
        require_no_mount_in_data "$node"
        test -e "$node/data.$key" || test ! -e "$node/data" || must mv "$node/data" "$node/data.$key"
        new_data "$node" && move_back_foreign "$node/data.$key" && set_done fresh_data_for
        changed=yes
    fi
    if test "$(readlink "$home")" != "$1"; then
        link_engine "$1"
        changed=yes
    fi
    test -z "$changed" || note switch "\"key\": \"$key\", \"image\": \"${1##*/}\", \"fresh_data\": $2"
    put changed $changed
}

take() { # OTHER. After a crash behind the rename, the other node has no data folder.
    need_stopped
    (node=$1 conf=$1/config && need_stopped) || exit
    if ! is_done data_taken_for; then
        if test -e "$1/data"; then
            require_no_mount_in_data "$1" && require_no_mount_in_data "$node"
            if test -e "$node/data" && ! rmdir "$node/data" 2>/dev/null; then # someone has started the node since
                is_done fresh_data_for && test ! -e "$node/data.$key.again" ||
                    fail "the directory $node/data is not empty" "find out whose data this is, and move it elsewhere; then try again"
                must mv "$node/data" "$node/data.$key.again"
            fi
            must mv "$1/data" "$node/" && must sync "$1"
        fi
        test -e "$node/data" || fail "the node ${1##*/} has no data at $1/data" "restore the data to that directory, then try again"
        move_back_foreign "$node/data.$key.again"
        set_done data_taken_for
        note 'hand over' "\"key\": \"$key\", \"source\": \"${1##*/}\""
        put changed yes
    fi
    new_data "$1"
}

discard() { # rm follows no link, whatever the engine's user does meanwhile
    test -e "$node/data.$key" || test -e "$node/data.$key.again" || return 0
    for old in "$node/data.$key" "$node/data.$key.again"; do move_back_foreign "$old" && require_no_mount "$old"; done
    must rm -rf "$node/data.$key" "$node/data.$key.again"
    note discard "\"key\": \"$key\""
}

# --- what it keeps for its return. Its engine stays among the images, where nothing deletes one.

proven_data_paths() { printf '%s\n' "$node/data"; }

engine_mark() { readlink "$home"; }

recall() { become "$node/data"; }

keep_engine() { need_keepable; }

need_kept_engine() {
    require_undamaged "$task/mark"
    test -d "$(cat "$task/mark")/bin" ||
        fail "the old engine $(cat "$task/mark") is missing" "unpack it again with: shardlift image pull; then try again"
}

keep_down() { :; } # only `start` starts it

return_engine() {
    restore_configuration
    link_engine "$(cat "$task/mark")"
    note return "\"key\": \"$key\""
}

main() {
    verb=$1 key= && shift
    case $verb in backup | saved | write | remove | restore | switch | take | discard | keep | verify | untouched | return | free)
        key=$1 && shift
        ;;
    esac
    node=$1 name=${2-} && shift
    home=$node/engine conf=$node/config kind=archive task=$node/backups/$key unit=node KEPT=$node/kept
    REPLACED=$node/replaced
    cd / || exit
    case $verb in start | stop | kill | backup | write | remove | restore | switch | take | keep | return) take_turn ;; esac
    case $verb in
    process) look && answer ;;
    start) start "$@" && answer ;;
    stop) end stop TERM ;;
    kill) end kill KILL ;;
    last-start) last_start ;;
    deprecation-log) become "$node/logs" && as_engine find "$node/logs/" -maxdepth 1 | print_deprecation_log ;;
    log | switch | take | discard) "$verb" "$@" ;;
    brought) home=$node identity= && plugins ;;
    plugins) describe && plugins ;;
    backup) trap '' XFSZ && ulimit -f $BACKUP_BLOCKS && backup ;;
    keepable) open_kept && recall && need_keepable ;;
    keep) open_kept && "keep_$1" ;;
    verify | untouched) open_kept && "$verb" ;;
    return) open_kept && return_to_kept "$1" ;;
    free) open_kept && free_kept ;;
    restore) describe && need_backup && restore_configuration ;;
    data-paths) require_no_mount_in_data "$node" ;;
    read) read_file ;;
    saved) saved_file ;;
    write) describe && write_file "$2" ;;
    remove) describe && need_backup && must as_engine rm -f "$conf/$name" && must flush_engine_trees "$conf/$name" ;;
    *) fail "the command $verb is not supported for a local node" "report this error" 2 ;;
    esac
}

main "$@"
