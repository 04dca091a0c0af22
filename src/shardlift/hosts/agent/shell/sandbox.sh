# --- the sandbox of a comparison

# A new single node without security gets a copy of the cluster's data, first with the installed version and then with a
# staged one. It is made like the copy of a rehearsal, but has none of the node's metadata, settings and secrets, and its
# network has only a loopback. So only `ask` reaches it.
# A second unit keeps network and files between the two starts, and deletes them when it ends. It ends by itself if
# Shardlift stays silent, or the disk runs short. After a power cut, the next boot deletes them.
SANDBOX=$STATE/sandbox SANDBOX_AT_BOOT=/etc/tmpfiles.d/shardlift-sandbox.conf
SANDBOX_NODE=shardlift-sandbox-node.service SANDBOX_KEEPER=shardlift-sandbox.service
SANDBOX_PORT=19200 SANDBOX_START_SECONDS=600

use_sandbox() { # from now on, the functions of the rehearsal work on the sandbox
    REHEARSAL=$SANDBOX REHEARSAL_SECONDS=$SANDBOX_START_SECONDS copy=$SANDBOX_NODE network=$SANDBOX_KEEPER
}

sandbox_room() {
    describe
    folders=$(likely_data_paths)
    put installed "$(installed_package):$(installed_version)"
    put kind "${kind%% *}"
    put memory_kib "$(available_kib)"
    test -d "$STATE" && disk=$STATE || disk=${STATE%/*}
    # shellcheck disable=SC2046 # two numbers
    put disk_kib $(df -Pk "$disk" | awk 'NR == 2 { print $2, $4 }')
    printf '%s\n' "$folders" | while IFS= read -r folder; do
        test "$(as_engine stat -L -c %d -- "$folder")" != "$(stat -L -c %d "$disk")" || put beside_data yes
    done
    repositories | while IFS= read -r folder; do put repository "$folder"; done
    installation list_configuration | while read -r file digest; do
        ! is_edited "$file" "$digest" || put edited "${file#"$conf"/}"
    done
    command -v bash >/dev/null || rehearsed unknown "bash is not installed on this host"
    REHEARSAL_MIB=0 # Shardlift chooses the heap
    rehearsal_possible "$disk"
}

has_sandbox() { # whether that of this key runs, with a network of its own; set pid
    pid=$(systemctl show -p MainPID --value $SANDBOX_KEEPER)
    test "${pid:-0}" != 0 && test "$(cat "$SANDBOX/key")" = "$key" && ! is_outside "$pid"
}

keeper_script() { # SECONDS FREE: print the script that ends the sandbox after so long a silence, or with fewer MiB of disk
    cat <<END
while test \$((\$(date +%s) - \$(stat -c %Y $SANDBOX/heard))) -lt $1 &&
    test \$((\$(stat -f -c '%a * %S' $SANDBOX) >> 20)) -ge $2; do sleep 2; done
systemctl stop --no-block $SANDBOX_KEEPER
sleep 60
END
}

keeper_unit() {
    printf '%s\n' '[Unit]' CollectMode=inactive-or-failed 'Description=Sandbox of a comparison by Shardlift' \
        '[Service]' Type=exec PrivateNetwork=yes PrivateTmp=yes "ExecStart=/bin/sh $SANDBOX/keeper" TimeoutStopSec=600 \
        "ExecStopPost=/bin/rm -rf $SANDBOX $SANDBOX_AT_BOOT /run/systemd/system/$copy /run/systemd/system/$network"
}

make_sandbox() { # SECONDS FREE
    remove_sandbox
    mkdir -p "$SANDBOX" "${SANDBOX_AT_BOOT%/*}" && printf 'R! %s\n' "$SANDBOX" $SANDBOX_AT_BOOT >$SANDBOX_AT_BOOT &&
        sync $SANDBOX_AT_BOOT || fail "the agent cannot write to $SANDBOX" "check that disk"
    echo "$key" >"$SANDBOX/key"
    identity >"$SANDBOX/identity"
    readlink /proc/self/ns/net >"$SANDBOX/outside"
    : >"$SANDBOX/heard"
    keeper_script "$1" "$2" >"$SANDBOX/keeper"
    keeper_unit >"/run/systemd/system/$network"
    systemctl start "$network" 2>/dev/null
    has_sandbox || rehearsed unknown "systemd did not give the sandbox a private network"
    make_data_copies || rehearsed unknown "the agent cannot write to $SANDBOX"
    chmod "$(as_engine stat -L -c %a -- "$data")" "$SANDBOX/data1"
}

sandbox_node() { # print the script that the service user runs in the sandbox
    cat <<END
{
$(check_sandbox)
    $(small_java)
    set -- '-Epath.data=$data' '-Epath.logs=$data/logs' -Ecluster.name=sandbox -Enode.name=sandbox \\
        -Ediscovery.type=single-node -Enetwork.host=127.0.0.1 -Ehttp.port=$SANDBOX_PORT \\
        -Ecluster.routing.allocation.disk.threshold_enabled=false $(repositories | paste -s -d , | sed "s/..*/'-Epath.repo=&'/")
    test ! -d $home/plugins/opensearch-security || set -- "\$@" -Eplugins.security.disabled=true
    test ! -d $home/plugins/opendistro_security || set -- "\$@" -Eopendistro_security.disabled=true
    test ! -d $home/modules/x-pack-security || set -- "\$@" -Expack.security.enabled=false
    test ! -d $home/modules/x-pack-ml || set -- "\$@" -Expack.ml.enabled=false
    $home/bin/$product "\$@" </dev/null
    echo "node ended with \$?"
    sleep 60 # until the agent has read this
    exit 1
}
END
}

sandbox_listens() { nsenter -t "$pid" -n bash -c ": </dev/tcp/127.0.0.1/$SANDBOX_PORT" 2>/dev/null; }

sandbox_start() { # MIB SECONDS yes|no FREE; yes: the node keeps the data of its last start
    use_sandbox
    describe
    folders=$(likely_data_paths) heap_mib=$1
    data=$(printf '%s\n' "$folders" | head -n 1)
    trap 'exit 1' HUP INT TERM PIPE # after the program that runs, so that none writes to a deleted sandbox
    test "$3" = yes || make_sandbox "$2" "$4"
    has_sandbox || no_sandbox
    systemctl stop "$copy" 2>/dev/null
    rm -rf "$SANDBOX/config" "$SANDBOX/new" "$SANDBOX/plugin-config" "$SANDBOX/out" "$SANDBOX/errors"
    lay_out_copy
    (cd "$SANDBOX/config" && as_engine rm -f "./$product.keystore")
    bind_data_copies
    bind_temporary_directories
    bind_environment_files || rehearsed unknown "the agent cannot write to $SANDBOX"
    sandbox_node >"$SANDBOX/node"
    { copied_unit && printf '%s\n' '[Service]' RuntimeMaxSec=infinity; } >"/run/systemd/system/$copy"
    # systemd has forgotten the unit of the last start, unless something still refers to it.
    test "$(systemctl show -p NeedDaemonReload --value "$copy")" != yes || systemctl daemon-reload
    systemctl start "$copy" 2>/dev/null
    begun=$(date +%s) seconds=0
    until sandbox_listens; do
        test "$seconds" -lt $SANDBOX_START_SECONDS && ! has_ended && systemctl -q is-active "$copy" ||
            { collect_errors && explain_rehearsal; }
        sleep 0.3
        seconds=$(($(date +%s) - begun))
    done
    put starts yes
}

no_sandbox() {
    fail "the sandbox is gone: its disk ran out of space, it timed out, or the host rebooted" \
        "run the comparison again, possibly with fewer --indices"
}

ask() { # SECONDS for each request
    use_sandbox
    has_sandbox || no_sandbox
    : >"$SANDBOX/heard"
    file=$(mktemp "$SANDBOX/asked.XXXXXX") && cat >"$file" || fail "the agent cannot write to $SANDBOX" "check that disk"
    exec <"$file" # bash reads a pipe byte by byte
    rm -f "$file"
    # shellcheck disable=SC2046 # several words
    nsenter -t "$pid" -n $(cat "$SANDBOX/identity") bash -c "$ASK" bash "$1" $ANSWERS_BYTES $SANDBOX_PORT
}

remove_sandbox() {
    test -e "$SANDBOX" || test -e $SANDBOX_AT_BOOT || return 0
    systemctl stop $SANDBOX_NODE 2>/dev/null
    systemctl stop $SANDBOX_KEEPER 2>/dev/null
    rm -rf "$SANDBOX" $SANDBOX_AT_BOOT /run/systemd/system/$SANDBOX_NODE /run/systemd/system/$SANDBOX_KEEPER
}

sandbox_end() {
    end_verb sandbox-start
    remove_sandbox
}
