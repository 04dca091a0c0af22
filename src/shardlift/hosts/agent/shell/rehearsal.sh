# --- the boot rehearsal

# A copy of the node starts beside the running one, with the staged or the installed version. Its network has the host's
# addresses and no way out, and its data folders have only a copy of the metadata. So it meets the same settings, indices,
# certificates and limits as the node. It has the cluster's identity too, and a lone master elects itself and runs its
# policies. So it must reach nobody, and write to nothing of the host.
# Two systemd units have all of it, and remove it even if this program dies. One runs the copy as the service user. The
# other makes the network and cleans up, as root. The engine's user can change the environment and the folders of the
# node, so nothing may run as root with them. Units that share a network also share their private /tmp.
REHEARSAL=$STATE/rehearsal
REHEARSAL_SECONDS=240 REHEARSAL_MIB=512 # the least heap; the whole copy may use three times as much
# With the name of a unit: the digest of all that its last good rehearsal depended on, the time of its start, and the
# certificates that the copy served. It counts for a day.
REHEARSED=/run/shardlift-rehearsed REHEARSED_MINUTES=1440

rehearsed() { # yes|no|unknown CAUSE: the answer
    put starts "$1"
    put cause "$2"
    test "$1" != yes || is_rollback || tail -n +2 "$REHEARSED-$unit"
    test ! -s "$REHEARSAL/errors" || while read -r one; do put output "$one"; done <"$REHEARSAL/errors"
    exit 0
}

rehearsal_possible() { # FOLDER: on the disk of its files
    for tool in flock ip nsenter openssl setpriv ss; do
        command -v $tool >/dev/null || rehearsed unknown "$tool is not installed on this host"
    done
    for folder in "$home" "$conf" $folders; do
        case $folder in *[!A-Za-z0-9/_.@-]*) rehearsed unknown "the paths of $unit contain unusual characters" ;; esac
    done
    problem=$(check_free_memory) || rehearsed unknown "$problem"
    ! findmnt -no OPTIONS -T "$1" | grep -q noexec || rehearsed unknown "the disk at $STATE does not allow executing programs"
}

rehearse() { # yes|no: whether the copy gets the metadata
    describe
    folders=$(likely_data_paths)
    start_rehearsal "$1" lay_out_copy
}

start_rehearsal() { # yes|no FUNCTION that lays out the copy
    metadata_bytes=0
    data=$(printf '%s\n' "$folders" | head -n 1)
    mkdir -p "$STATE"
    rehearsal_possible "$STATE"
    # One whose caller has left goes on. Its end would remove our files, and its success spares us the work.
    exec 7<"$STATE"
    flock -w $((REHEARSAL_SECONDS + 60)) 7 || fail "another rehearsal is still running on this host" "find it with ps, and stop it"
    systemctl stop 'shardlift-rehearsal-*' 2>/dev/null # of an agent that was killed
    rm -rf "$REHEARSAL"
    mkdir -p "$REHEARSAL"
    trap 'systemctl stop "$copy" 2>/dev/null; rm -rf "$REHEARSAL" "/run/systemd/system/${rights-none}"' EXIT
    trap 'exit 1' HUP INT TERM PIPE
    copy=shardlift-rehearsal-$$.service network=shardlift-rehearsal-$$-network.service
    "$2"
    check_rights
    put start_limit "$(start_limit)"
    make_data_copies || rehearsed unknown "the agent cannot write to $REHEARSAL"
    bind_data_copies
    bind_temporary_directories
    test "$1" = no || fill_data_copies
    heap_mib=$(copied_heap_mib)
    bind_environment_files && bind_hosts_file || rehearsed unknown "the agent cannot write to $REHEARSAL"
    readlink /proc/self/ns/net >"$REHEARSAL/outside"
    ip -o address show scope global >"$REHEARSAL/addresses"
    inputs=$(rehearsal_inputs 2>&1 | sha256sum)
    is_rollback || ! is_rehearsed || { put earlier yes && rehearsed yes ''; }
    rm -f "$REHEARSED-$unit"
    copied_node >"$REHEARSAL/node"
    copied_unit >"/run/systemd/system/$copy"
    network_unit >"/run/systemd/system/$network"
    systemctl start "$copy" 2>/dev/null # what it prints says more
    watch_rehearsal
}

lay_out_copy() { # its release, its configuration with the files on standard input, and its unit; set binds and service
    mkdir "$REHEARSAL/config"
    cat >"$REHEARSAL/replacements.tar"
    binds="$REHEARSAL/config:$conf"
    if test "$(installed_version)" != "$version" || has_outdated_plugins; then
        installation unpack "$REHEARSAL/new"
        copy_added_files || rehearsed unknown "the agent cannot copy the files that were added to $home"
        copy_compatible_plugins "$REHEARSAL/new$home" || rehearsed unknown "the user $user cannot copy the plugins"
        mkdir "$REHEARSAL/plugin-config"
        problem=$(complete_release "$REHEARSAL/new$home" "$REHEARSAL/plugin-config" 2>&1) ||
            rehearsed no "$(printf '%s\n' "$problem" | sed '/^remedy: /d; s/^shardlift-host: //' | paste -s -d ' ')"
        binds="$binds $REHEARSAL/new$home:$(readlink -f -- "$home")" # systemd mounts outer folders first
    fi
    copy_configuration || rehearsed unknown "the user $user cannot copy $conf"
    service=$(future_service)
    use_future_environment
}

is_hidden_for_real() { # PATH: whether the upgrade itself will remove it from the engine's directory
    case $1 in "$home"/*) ! is_rollback && test -d "$REHEARSAL/new" && ! installation keeps_other_files ;; *) false ;; esac
}

temporary_directories() { # print those that the environment and the JVM options name, if the node will find them
    {
        list_variable_values "${prefix}_TMPDIR"
        { list_variable_values "${prefix}_JAVA_OPTS" && as_engine find -L "$conf" -name '*.options' -type f -exec sed 's/#.*//' {} +; } |
            tr ' ' '\n' | sed -nE 's/^([0-9-]+:)?-D(java\.io|jna)\.tmpdir=//p'
    } 2>/dev/null | sed 's,/*$,,' | grep ^/ | grep -vxE '/tmp|/var/tmp|/dev/shm' | quotable_paths | sort -u |
        while IFS= read -r each; do
            ! as_engine test -d "$each" -a -w "$each" </dev/null || is_hidden_for_real "$each" || echo "$each"
        done
}

bind_temporary_directory() { # DIRECTORY, unless it contains one of the node's other directories
    for_each_path "$(printf '%s\n' "$home" "$conf" "$folders")" is_not_below "$1" || return 0
    own=$REHEARSAL/temporary$((place += 1))
    rm -rf "$own" && mkdir -m 700 "$own" && chown "$user:$group" "$own" && binds="$binds $own:\"$1\""
}

is_not_below() { case $1/ in "$2"/*) return 1 ;; esac } # PATH DIRECTORY

bind_temporary_directories() { # give the copy its own: it can only read the node's, and the new release may hide them
    place=0 && for_each_path "$(temporary_directories)" bind_temporary_directory
}

is_rehearsed() {
    test -n "$(find "$REHEARSED-$unit" -mmin -$REHEARSED_MINUTES 2>/dev/null)" &&
        test "$(head -n 1 "$REHEARSED-$unit")" = "$inputs"
}

rehearsal_inputs() { # print what decides whether the copy starts; a file's time of change covers content and rights
    printf '%s\n' "$package $version $folders" "$service"
    in_data_copies data_copy_content
    sha256sum <"$0" && sha256sum <"$REHEARSAL/replacements.tar"
    find "$PACKAGES" -name "$package-$version.*" -printf '%f %s\n' | sort
    case $kind in rpm*) rpm -qa | sort ;; *) dpkg-query -W || rpm -qa | sort ;; esac
    # shellcheck disable=SC2046 # several names
    as_engine find -L "$conf" "$home/bin" "$home/lib" "$home/modules" "$home/plugins" "$home/jdk/release" \
        $(show EnvironmentFiles | sed -n 's/^\(\/[^ ]*\).*/\1/p') $(setting "${prefix}_KEYSTORE_PASSPHRASE_FILE") \
        $(setting "${prefix}_JAVA_HOME") $(setting JAVA_HOME) -printf '%p %C@\n' | sort
    systemctl show-environment
    awk '{ print $2, $4 }' "$REHEARSAL/addresses"
    cat /proc/sys/vm/max_map_count "$REHEARSAL/readonly" "$REHEARSAL/added" "$REHEARSAL/hosts"
}

copy_configuration() { # as the service user, like dpkg: files that nobody has edited come from the new package
    chown "$user:$group" "$REHEARSAL/config" && cd "$REHEARSAL/config" || return
    as_engine tar -C "$conf" --ignore-failed-read -cf - . 2>/dev/null | as_engine tar -xf - || return
    list_changed_directories | detach_directories "$conf" || return
    if test -d "$REHEARSAL/new$conf" && installation list_configuration | grep -q .; then
        installation list_configuration | while read -r file digest; do
            is_edited "$file" "$digest" || as_engine rm -f "./${file#"$conf"/}"
        done
        tar -C "$REHEARSAL/new$conf" -cf - . | as_engine tar --skip-old-files -xf - || return
    fi
    test ! -d "$REHEARSAL/plugin-config" || tar -C "$REHEARSAL/plugin-config" -cf - . | as_engine tar --skip-old-files -xf - || return
    test ! -s "$REHEARSAL/replacements.tar" || as_engine tar -xf - <"$REHEARSAL/replacements.tar" || return
    redirect_jvm_logs
    mirror_unreadable_files "$conf" || return
    as_engine chmod 00700 .
    cd /
}

redirect_jvm_logs() { # in the working directory, or the copy would rotate the running node's GC log
    as_engine find . -name '*.options' -exec sed -i "s|file=[^:, ]*/|file=/tmp/|" {} +
}

future() { # PATH: print where the content is that this file of the host will have after the installation
    new=$REHEARSAL/restored$(readlink -f -- "${1%/*}")/${1##*/} # by a rollback
    test ! -f "$new" || { echo "$new" && return; }
    for new in "$REHEARSAL/new$1" "$REHEARSAL/new/usr$1" "$REHEARSAL/new${1#/usr}"; do # /lib can be a link to /usr/lib
        test -f "$new" || continue
        digest=$(installation list_configuration | awk -v file="$1" '$1 == file { print $2 }')
        test -n "$digest" && is_edited "$1" "$digest" || { echo "$new" && return; }
    done
    echo "$1"
}

future_service() { # print the settings of the service, from its unit and all drop-ins
    instance=${unit%.service}
    case $instance in *@*) instance=${instance#*@} ;; *) instance= ;; esac
    for file in $(show FragmentPath) $(show DropInPaths); do
        test "$file" = "$(guard)" || { cat "$(future "$file")" && echo; }
    done | awk '/^\[/ { on = /^\[Service\]/; next } on' | sed "s/%[iI]/$instance/g"
}

start_limit() { # print how long the future unit waits for the engine; nothing if it does not wait
    case $(printf '%s\n' "$service" | sed -n 's/^Type=//p' | tail -n 1) in notify* | forking) ;; *) return ;; esac
    limit=$(printf '%s\n' "$service" | sed -n 's/^Timeout\(Start\)\{0,1\}Sec=//p' | tail -n 1)
    systemd-analyze timespan "${limit:-$(show TimeoutStartUSec)}" 2>/dev/null | sed -n 's/^ *Human: //p'
}

use_future_environment() { # also for the engine's programs, which read these files again
    for file in $(printf '%s\n' "$service" | sed -n 's/^EnvironmentFile=-\{0,1\}\(\/[^ ]*\)$/\1/p'); do
        new=$(future "$file")
        test "$new" != "$file" || continue
        service=$(printf '%s\n' "$service" | sed "s|^\(EnvironmentFile=-\{0,1\}\)$file\$|\1$new|")
        test ! -e "$file" || {
            chown --reference="$file" "$new" && chmod --reference="$file" "$new"
            binds="$binds $new:$file"
        }
    done
}

# What the copy and the test of its rights leave out: commands, and folders that systemd would remove at the end.
LEFT_OUT='ExecCondition ExecStartPre ExecStart ExecStartPost ExecReload ExecStop ExecStopPost PIDFile
    RuntimeDirectory StateDirectory LogsDirectory CacheDirectory ConfigurationDirectory'

check_rights() { # The copy has folders of its own. So a shell in the very sandbox of the node tries the real ones.
    rights=shardlift-rehearsal-$$-rights.service
    {
        printf '%s\n' "$folders" "$conf" && paths logs
        paths repo
        temporary_directories | grep -vE '^(/var)?/tmp/|^/dev/shm/'
    } | quotable_paths | while IFS= read -r folder; do
        ! as_engine test -w "$folder" || echo "test -w '$folder' || echo '$folder'"
    done >"$REHEARSAL/rights"
    {
        # shellcheck disable=SC2086 # several names
        printf '%s\n' '[Service]' "$service" && printf '%s=\n' $LEFT_OUT
        printf '%s\n' "StandardInput=file:$REHEARSAL/rights" ExecStart=/bin/sh "StandardOutput=append:$REHEARSAL/readonly" \
            StandardError=journal Type=oneshot Restart=no NoNewPrivileges=yes PrivateNetwork=yes TimeoutStartSec=30 \
            TemporaryFileSystem=/dev/shm:mode=1777 \
            '[Unit]' CollectMode=inactive-or-failed
    } >"/run/systemd/system/$rights"
    systemctl start "$rights" 2>/dev/null || journalctl --sync
    rm -f "/run/systemd/system/$rights"
    missing=$(journalctl --no-pager -o cat -u "$rights" | sed -n 's/.*mount namespacing: \(.*unit-root\)*//p' | head -n 1)
    test -z "$missing" || test -e "$REHEARSAL/new${missing%%: *}" || # the package may bring it
        rehearsed no "systemd cannot start the unit of $package $version: $missing"
    closed=$(grep -svxF "$conf" "$REHEARSAL/readonly" | sort -u | sed '/ /s/.*/"&"/' | paste -s -d ' ')
    test -z "$closed" || rehearsed no \
        "its unit has read-only access to $closed; run systemctl edit $unit, and add [Service] ReadWritePaths=$closed"
}

close_configuration() { # print the commands that leave the copy as few rights to its configuration folder as the node has
    if ! grep -sqxF "$conf" "$REHEARSAL/readonly"; then
        # The package brings a keystore without a password to the present format.
        test "$(keystore)" = password && ! as_engine test -w "$conf" || return 0
        ! needs_new_keystore || echo "$home/bin/$product-keystore upgrade <\"\$secret\""
    fi
    echo "chmod a-w $conf"
}

small_cache() { # print the settings that fit a cache of snapshots to the disk of the copy, which is not the node's
    names=$(as_engine sed 's/#.*//' "$conf/$product.yml" | tr -d "[:space:]\"'{" | tr : .)
    cache=xpack.searchable.snapshot.shared_cache.size
    case $product-$names in
    opensearch-*search.cache.size*) echo -Enode.search.cache.size=1gb ;; # it reserves nothing, and only compares
    elasticsearch-*data_frozen* | elasticsearch-*shared_cache*) # it would reserve 90 % of the disk
        test -d "$home/modules/searchable-snapshots" || return 0
        case $names in *size.max_headroom*) printf '%s ' "-E$cache.max_headroom=-1" ;; esac # only for a percentage
        echo "-E$cache=0"
        ;;
    esac
}

quotable_paths() { grep -xE '[A-Za-z0-9/_.@ -]+'; } # those that quotes protect in a script and in a unit

is_outside_of() { case $2/ in "$(as_engine readlink -m -- "$1")"/*) return 1 ;; esac } # DIRECTORY REAL_PATH

repositories() { # print those that the copy would see: its own folders hide the others
    paths repo | quotable_paths | while IFS= read -r repository; do
        real=$(as_engine readlink -m -- "$repository")
        ! for_each_path "$(printf '%s\n' "$folders" /tmp /var/tmp /dev/shm)" is_outside_of "$real" || echo "$repository"
    done
}

# Where systemd cannot give a unit a part of its sandbox, it starts the unit without. So the copy looks for itself.
check_sandbox() { # print the commands for that
    cat <<END
    refuse() { echo "no sandbox: \$1" && echo "node ended with 1" && sleep 60; exit 1; }
    case \$(readlink /proc/self/ns/net) in '' | '$(cat "$REHEARSAL/outside")') refuse "a network of its own" ;; esac
END
    printf '%s\n' "$folders" | sed "s,.*,    test -e '&/$COPY_MARK' || refuse 'a directory in place of &',"
    repositories | sed "s,.*,    test ! -w '&' || refuse 'a read-only view of &',"
}

copied_node() { # print the script that the service user runs in the sandbox
    cat <<END
{
$(check_sandbox)
    secret=\${${prefix}_KEYSTORE_PASSPHRASE_FILE:-/dev/null}
    $(small_java)
    set -- '-Epath.data=$(printf %s "$folders" | tr '\n' ,)' '-Epath.logs=$data/logs' -Ecluster.name=rehearsal \\
        -Enode.name=rehearsal -Ediscovery.initial_state_timeout=3s
    first=cluster.initial_master_nodes
    ! grep -q '^[^#]*initial_cluster_manager_nodes' $conf/$product.yml || first=cluster.initial_cluster_manager_nodes
    grep -q '^[^#]*single-node' $conf/$product.yml || set -- "\$@" "-E\$first=rehearsal"
    # Or Elasticsearch would make its own certificates in an empty data folder, and hide that the node has none.
    test ! -d $home/lib/cli-launcher || set -- "\$@" -Expack.security.autoconfiguration.enabled=false
    set -- "\$@" $(print_overrides)
    $(print_tool_trial)
    $(close_configuration)
    $home/bin/$product "\$@" <"\$secret"
    echo "node ended with \$?"
    sleep 60 # until the agent has read this
    exit 1
}
END
}

copied_unit() { # print the node's unit, without what it does to others
    # shellcheck disable=SC2086 # several names
    printf '%s\n' '[Service]' "$service" && printf '%s=\n' $LEFT_OUT ReadWritePaths NetworkNamespacePath
    # ProtectSystem= leaves out the homes, and what a drop-in binds.
    { printf '%s\n' /home /root /run/user && repositories; } | sed 's/.*/ReadOnlyPaths="-&"/'
    printf '%s\n' "StandardInput=file:$REHEARSAL/node" "ExecStart=/bin/sh" "StandardOutput=append:$REHEARSAL/out" \
        StandardError=inherit NoNewPrivileges=yes Type=exec Restart=no WatchdogSec=0 \
        KillMode=control-group KillSignal=SIGKILL SuccessExitStatus=SIGKILL \
        TimeoutStopSec=10 "TimeoutStartSec=$REHEARSAL_SECONDS" "RuntimeMaxSec=$((REHEARSAL_SECONDS + 30))" \
        PrivateNetwork=yes PrivateTmp=yes ProtectSystem=strict "BindPaths=$binds" \
        TemporaryFileSystem=/dev/shm:mode=1777 OOMPolicy=continue OOMScoreAdjust=1000 \
        "MemoryMax=$((heap_mib * 3))M" MemorySwapMax=0 Nice=19 CPUWeight=1 IOSchedulingClass=idle \
        '[Unit]' CollectMode=inactive-or-failed "BindsTo=$network" "After=$network" "JoinsNamespaceOf=$network"
}

network_unit() { # print the unit that lives as long as the copy
    printf '%s\n' '[Unit]' CollectMode=inactive-or-failed "BindsTo=$copy" \
        '[Service]' Type=oneshot RemainAfterExit=yes PrivateNetwork=yes PrivateTmp=yes TimeoutStartSec=30 \
        "ExecStart=/bin/sh $(readlink -f -- "$0") rehearse-network" \
        "ExecStopPost=/bin/rm -rf $REHEARSAL /run/systemd/system/$copy /run/systemd/system/$network"
}

is_outside() { test "$(readlink "/proc/$1/ns/net")" = "$(cat "$REHEARSAL/outside")"; } # PID: on the host's network

rehearse_network() { # runs in its unit: give the private network the host's interfaces and addresses, without a link
    ! is_outside self || return 0 # the copy will refuse to start
    while read -r _ card _ address _; do
        card=${card%%@*}
        ip link show "$card" || ip link add "$card" type dummy || {
            ip link add "$card" type veth peer name "r-$card" && ip link set "r-$card" up
        } || card=lo
        ip address add "$address" dev "$card" && ip link set "$card" up || exit
    done <"$REHEARSAL/addresses" >/dev/null 2>&1
}

in_copy() { nsenter -t "$pid" -n timeout 9 "$@" 2>/dev/null; }

http_answer() { # ADDRESS: print the first line of the answer, with TLS or without
    printf 'GET / HTTP/1.0\r\n\r\n' | in_copy openssl s_client -quiet -connect "$1" | head -n 1 | grep -a ^HTTP ||
        in_copy bash -c 'exec 3<>"/dev/tcp/${1%:*}/${1##*:}"; printf "GET / HTTP/1.0\r\n\r\n" >&3; head -n 1 <&3' \
            bash "$1" | grep -a ^HTTP
}

has_ended() { grep -aq '^node ended with' "$REHEARSAL/out" 2>/dev/null; }

is_starting() { grep -aq '\] starting \.\.\.' "$REHEARSAL/out" && ! grep -aq '\] started' "$REHEARSAL/out"; }

watch_rehearsal() { # until two ports listen and one answers; the transport port opens before the engine reads metadata
    begun=$(date +%s) up='' answer='' seconds=0
    while test "$seconds" -lt $REHEARSAL_SECONDS && test -z "$answer" && ! has_ended; do
        sleep 1
        seconds=$(($(date +%s) - begun))
        case $(systemctl show -p ActiveState --value "$copy") in activating) continue ;; active) ;; *) break ;; esac
        pid=$(systemctl show -p MainPID --value "$copy")
        ! is_outside "$pid" || continue # it is about to refuse, and the ports are those of the node itself
        ports=$(in_copy ss -Hltn | awk '{ print $4 }' |
            sed 's/\[::ffff:\(.*\)\]/\1/; s/^\(\*\|0.0.0.0\|\[::\]\):/127.0.0.1:/' | sort -u)
        test "$(printf '%s\n' "$ports" | sed 's/.*://' | sort -u | wc -l)" -gt 1 || continue
        for port in $ports; do answer=${answer:-$(http_answer "$port")}; done
        test -n "$answer" || ! is_starting || continue # a node can have several transport ports
        up=${up:-$seconds}
        test $((seconds - up)) -lt 15 || break # perhaps it requires a client's certificate
    done
    collect_errors
    test -n "$answer" || { test -n "$up" && ! has_ended; } || explain_rehearsal
    case $answer in *' 500 '*) rehearsed no "the node responds to every request with $answer" ;; esac
    check_package_tools
    check_copied_heap
    { printf '%s\n' "$inputs" && put seconds "$up"; } >"$REHEARSAL/result"
    check_copied_certificates
    is_rollback || cat "$REHEARSAL/result" >"$REHEARSED-$unit"
    rehearsed yes ''
}

collect_errors() { # from what the copy has printed
    grep -avE '^[[:space:]]+(at |\.\.\. |<<<)|\]\[(INFO|WARN|DEBUG) *\]|^For complete|^ERROR: .*(did not exit|died while)|^warning:|^WARNING:|^node ended|^package tool: |^ *$|<clinit>' \
        "$REHEARSAL/out" 2>/dev/null | cut -c 1-2000 | tail -n 15 >"$REHEARSAL/errors"
}

refused_index() { # print the exception that names an index, with its causes: the last one alone would name none
    awk '/fatal exception while|uncaught exception/ { fatal = 1 }
        (fatal && !said && /Exception: .*[Ii]ndex \[/) || (said && /^Caused by/) {
            sub(/^.*Exception: /, "")
            if (!index(said, $0)) said = said (said ? ": " : "") $0
        }
        END { print said }' "$REHEARSAL/errors"
}

report_exit() { # GUESS of the cause, which Shardlift uses if it finds none in the output
    (rehearsed no "$1")
    put status "$(sed -n 's/^node ended with //p' "$REHEARSAL/out" | tail -n 1)"
    tail -c $LOG_BYTES "$REHEARSAL/out" | grep -avE '^(node ended with|package tool: )' | label_lines console
    exit 0
}

explain_rehearsal() { # the copy did not open its ports: find the cause in what it printed
    ! grep -aqE 'ended with 137$' "$REHEARSAL/out" || rehearsed unknown "the kernel killed the copy of the node because it ran out of memory"
    ! grep -aqE 'java\.lang\.OutOfMemoryError' "$REHEARSAL/out" ||
        rehearsed unknown "the copy of the node ran out of memory, with a heap of $heap_mib MiB"
    lacks=$(sed -n 's/^no sandbox: //p' "$REHEARSAL/out")
    test -z "$lacks" || rehearsed unknown "systemd did not give the copy of the node $lacks, so it was not started"
    test "$seconds" -lt $REHEARSAL_SECONDS || rehearsed unknown "the copy of the node did not start within $seconds s"
    cause=$(grep -am1 'Read-only file system' "$REHEARSAL/errors")
    test -z "$cause" || rehearsed unknown "the sandbox does not let the copy of the node write to the host: $cause"
    cause=$(find_hidden_file)
    test -z "$cause" || rehearsed unknown "the sandbox hides $cause from the copy of the node; the upgrade keeps it"
    cause=$(find_network_error)
    test -z "$cause" || rehearsed unknown "the copy of the node needs the network, which the sandbox withholds: $cause"
    ! grep -aq CertificateExpiredException "$REHEARSAL/errors" || put tls failed
    cause=$(refused_index)
    test -z "$cause" || rehearsed no "$cause"
    for words in 'Likely root cause' '^\[1\]: |^bootstrap check failure' '^Caused by' 'fatal exception while' \
        'unrecognized|unsupported|invalid|conflicting|failed:' 'exception|error' .; do
        cause=$(grep -aiE "$words" "$REHEARSAL/errors" | tail -n 1)
        test -z "$cause" ||
            report_exit "$(printf %s "$cause" | sed -E 's/^(Caused by|Likely root cause): *//; s/^([a-z_]+\.)+//')"
    done
    cause=$(journalctl --no-pager -o cat -p warning "UNIT=$copy" 2>/dev/null | sed -n "1s/^$copy: //p")
    rehearsed unknown "the copy of the node did not start, and printed no error${cause:+; systemd: $cause}"
}

check_copied_heap() { # the copy has a small heap, but logs the node's own
    own=$(grep -am1 'JVM arguments' "$REHEARSAL/out" | tr ', ' '\n\n' | grep ^-Xmx | tail -n 2 | head -n 1 |
        sed 's,^-Xmx,,; s,[^0-9kmgKMG].*,,' | tr kmg KMG)
    test "$(numfmt --from=iec "${own:-0}")" -lt $(($(awk '/^MemTotal/ { print $2 }' /proc/meminfo) * 1024)) ||
        rehearsed no "the node's configured heap, $own, is larger than this host's memory"
}

report_tls_failure() { put tls failed && rehearsed no "$1"; } # CAUSE

check_copied_certificates() { # an engine can start with an expired certificate, or with the key of another one
    for port in $ports; do
        nsenter -t "$pid" -n timeout 9 openssl s_client -connect "$port" </dev/null >"$REHEARSAL/tls" 2>&1
        openssl x509 -in "$REHEARSAL/tls" -out "$REHEARSAL/certificate" 2>/dev/null || continue
        openssl x509 -in "$REHEARSAL/certificate" -noout -checkend 0 >/dev/null ||
            report_tls_failure "the certificate at $port has expired, so other nodes will reject it"
        wrong=$(grep -a :error: "$REHEARSAL/tls" | grep -avi 'certificate required\|bad certificate\|unexpected eof')
        test -z "$wrong" || report_tls_failure "TLS fails at $port: $wrong"
        put served "$port" "$(first_certificate <"$REHEARSAL/certificate")" >>"$REHEARSAL/result"
    done
}
