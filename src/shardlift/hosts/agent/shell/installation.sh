# --- the engine

while_true() { # SECONDS COMMAND ...: wait so long at most. That is cheaper and quicker than many questions over SSH.
    left=$(($1 * 20)) && shift
    while test $((left -= 1)) -gt 0 && "$@"; do sleep 0.05; done
    return 0
}

is_alive() { test -e "/proc/${1:-0}"; } # PID

stop() { # nothing else starts the engine again before Shardlift has replaced it
    describe_folders
    test -e "$(guard)" || { guard_on && echo '# complete' >>"$(guard)"; }
    systemctl stop --no-block -- "$unit"
}

kill_engine() { # the stop comes first, or Restart= would start the engine again
    stop
    systemctl kill -s KILL -- "$unit" 2>/dev/null
    return 0
}

start() {
    describe_folders
    test "$load" != masked || fail "$unit is masked" "run: systemctl unmask $unit && systemctl unmask --runtime $unit"
    need_complete
    find "$KEPT" -maxdepth 2 -name "$unit.down" -delete 2>/dev/null
    guard_off
    resume_analyzer
    test "$(show NeedDaemonReload)" != yes || systemctl daemon-reload
    systemctl reset-failed -- "$unit" 2>/dev/null # or a start limit could refuse
    output=$(systemctl start --no-block -- "$unit" 2>&1) ||
        fail "systemd does not start $unit: $output" "run: systemctl status $unit"
}

engines_with() { # ARGUMENTS of grep: print each engine whose command line they find
    # The agent of Performance Analyzer has the engine's options, be it started by its unit or by hand.
    grep -al "$@" $(set +f && echo /proc/[0-9]*/cmdline) 2>/dev/null |
        xargs -r grep -aL 'performanceanalyzer\.PerformanceAnalyzerApp' 2>/dev/null | cut -d / -f 3
}

running_engines() { # print the process and the unit of each engine on this host; rehearsals do not count
    for pid in $(engines_with -E 'D(es|opensearch)\.path\.home='); do
        one=$(sed -n 's/.*\/\([^/]*\.service\).*/\1/p' "/proc/$pid/cgroup" 2>/dev/null | head -n 1)
        case $one in shardlift-*) ;; *) echo "$pid ${one:-none}" ;; esac
    done
}

neighbours() {
    describe
    running_engines | while read -r pid one; do test "$one" = "$unit" || put neighbour "$pid" "$one"; done
}

rebooted() {
    before=$(cat "$task/$unit/boot" 2>/dev/null)
    test -n "$before" && test "$before" != "$(cat /proc/sys/kernel/random/boot_id)" && put rebooted yes || put rebooted no
}

reboot() {
    describe
    now=$(cat /proc/sys/kernel/random/boot_id) before=$task/$unit/boot
    case $(cat "$before" 2>/dev/null)-$(systemctl is-system-running) in
    "$now-stopping") put rebooted no && return ;;
    "$now"-* | -*) ;;
    *) put rebooted yes && return ;;
    esac
    need_stopped
    other=$(running_engines | head -n 1)
    test -z "$other" || fail "another engine runs on this host: process ${other% *} of ${other#* }" \
        "reboot the host yourself when no engine runs there"
    mkdir -p "$task/$unit" && echo "$now" >"$before.new" && sync "$before.new" && mv "$before.new" "$before" ||
        fail "the agent cannot write to $task" "check that disk"
    output=$(systemctl reboot 2>&1) || fail "systemd does not reboot this host: $output" "run: systemctl status reboot.target"
    put rebooted no
}

# --- the installation

resume_analyzer() { # if it ran before the installation; newer packages do not have it
    test -z "$(find "$STATE/tasks" -maxdepth 2 -name analyzer 2>/dev/null)" || systemctl start --no-block $ANALYZER 2>/dev/null
}

finish() {
    need_complete
    guard_off
    resume_analyzer
    # The new version is back after the way back: the old one has refused.
    test ! -e "$task/$unit/reverted" || mv "$task/$unit/reverted" "$task/$unit/refused"
    test ! -e "$task/$unit/proposed" || while read -r one; do put proposed "$one"; done <"$task/$unit/proposed"
}

job_state() { # none, running, interrupted, failed, or `done VERSION`
    case $(systemctl show -p ActiveState -- "shardlift-install-$key.service") in
    *=active | *=activating | *=deactivating) echo running ;;
    *) cat "$task/ended" 2>/dev/null || { test -e "$task/output" && echo interrupted || echo none; } ;;
    esac
}

need_stopped() {
    look
    case $(show ActiveState) in inactive | failed) return ;; esac
    fail "$unit still runs, or another program has started it again" \
        "stop Puppet, Chef or Ansible on this host during the upgrade, then retry"
}

install_package() {
    describe
    need_backup
    need_whole
    format=${kind%% *}
    case $kind in "deb $package" | "rpm $package" | archive*) ;; *)
        fail "$unit does not belong to the package $package, but to: $kind" \
            "upgrade this host by hand: shardlift upgrade CLUSTER --by-hand"
        ;;
    esac
    before=$(installed_version)
    put before "$before" "$(package_state)"
    case $(job_state)-$before in
    running-* | "done $version-$version") return ;;
    esac
    : >"$task/$unit/changed"
    # If the installation cannot begin, anything may start the old version.
    trap 'test "$(package_state)" != installed || guard_off' EXIT
    need_stopped
    # Whole arguments, or /opt/search would also find /opt/search-warm.
    for other in $(engines_with -zxF -e "-Des.path.home=$home" -e "-Dopensearch.path.home=$home"); do
        test "$(cat "/proc/$other/comm" 2>/dev/null)" != java ||
            fail "another engine still runs from $home: process $other" "stop all engines of this package first"
    done
    is_way_back || need_staged
    test "$format" = archive || room "/usr/share/$package" "$(unpacked_bytes)" "the installation of $package $version"
    is_old || for one in $(extra_plugins); do is_part "$one" || need_plugin "$one"; done
    systemctl reset-failed "shardlift-install-$key.service" 2>/dev/null
    rm -f "$task/ended"
    : >"$task/output"
    test -e "$task/begun" || : >"$task/begun"
    guard_on
    need_stopped # another program may have started it since
    # A shutdown waits for the end of the installation.
    output=$(systemd-run --unit="shardlift-install-$key" -p KillMode=mixed -p TimeoutStopSec=600 \
        /bin/sh "$(readlink -f -- "$0")" install-now "$key" "$unit" "$package" "$version" 2>&1) ||
        fail "systemd does not start the installation: $output" "run: systemctl status shardlift-install-$key"
    trap - EXIT
}

install_now() { # runs as the transient unit
    result=failed
    trap '' TERM
    trap end_installation EXIT
    exec >>"$task/output" 2>&1 </dev/null
    describe
    format=${kind%% *}
    test ! -e "$task/analyzer" || systemctl stop $ANALYZER # it runs the programs that change now
    if test "$format" = archive; then switch_archive || exit; else install_files || exit; fi
    ! needs_new_keystore || upgrade_keystore || echo "the keystore stays as it is"
    result="done $version"
}

install_files() { # of the package, and what belongs to it
    test -e "$task/held" || ! is_held || installed_version >"$task/held"
    guard_settings && unpack || return
    replace_plugins
    as_engine find "$conf" '(' -name '*.dpkg-dist' -o -name '*.rpmnew' ')' -newerct "@$(stat -c %Y "$task/begun")" \
        -printf '%P\n' >"$task/$unit/proposed"
}

end_installation() { # the engine may start if its package is complete, be it the old or the new version
    (restore_settings) || result=failed
    test "$(package_state)" != installed || echo '# complete' >>"$(guard)"
    # After the way back, a person may repair the files. Then the next backup must have them.
    test "$result" != "done $(cat "$task/$unit/version")" || { rm -f "$task/$unit/changed" && : >"$task/$unit/reverted"; }
    test ! -e "$task/held" || { hold_again && rm "$task/held"; }
    echo "$result" >"$task/ended"
}

is_old() { test "$version" = "$(cat "$task/$unit/version")"; } # whether this is the version from before

is_part() { # NAME: whether this plugin has become a part of the engine, and has no file any more
    test "$package" = elasticsearch && test "${version%%.*}" -ge 8 &&
        case $1 in ingest-attachment | repository-azure | repository-gcs | repository-s3) : ;; *) false ;; esac
}

need_plugin() { # NAME
    test -e "$(kept "$1")" || fail "$package $version comes without the plugin $1, which this node has" \
        "download the plugin for $version, and give it to Shardlift: shardlift image add FILE"
}

add_plugins() { # FOLDER NAME ...: unpack these staged plugins to the engine in this folder
    to=$(readlink -f -- "$1") && shift
    for one; do
        ! is_part "$one" || continue
        need_plugin "$one"
        for part in $(tar -tf "$(kept "$one")" | cut -d / -f 1 | sort -u); do
            case $part in
            plugins | bin)
                test -d "$to/$part" || as_writer "$to" mkdir -m 755 "$to/$part"
                (umask 022 && as_writer "$to/$part" tar -C "$to" --no-same-owner -xf - "$part")
                ;;
            # Files that are there already belong to people.
            config) as_writer "$conf" tar -C "$conf" --no-same-owner --skip-old-files --strip-components=1 -xf - config ;;
            esac <"$(kept "$one")" || fail "the plugin $one cannot be unpacked to $to" "check the disk there"
        done
    done
}

remove_plugin() { # NAME
    as_writer "$home/plugins" rm -rf -- "$home/plugins/$1"
    as_writer "$home/bin" rm -rf -- "$home/bin/$1"
}

replace_plugins() { # those that do not come with the package must have exactly its version
    for one in $(cat "$task/$unit/removed" 2>/dev/null); do remove_plugin "$one"; done
    for one in $(extra_plugins); do
        remove_plugin "$one"
        if is_old; then restore_plugin "$one"; else add_plugins "$home" "$one"; fi
    done
}

restore_plugin() { # NAME, from the backup
    for part in plugins bin; do
        test ! -e "$task/$unit/$part.$1" ||
            (umask 022 && as_writer "$home/$part" tar -C "$home" --no-same-owner -xf - "$part/$1") \
                <"$task/$unit/$part.$1" || fail "the plugin $1 cannot be unpacked to $home" "check the disk there"
    done
}

unpack_archive() { # FOLDER: all users can read it, and only who can write beside it can change it, except for the logs
    case $(od -An -tx1 -N 2 "$(kept tar)") in ' 1f 8b') gzip=--gzip ;; *) gzip= ;; esac # tar detects none on standard input
    (umask 022 && as_writer "${1%/*}" mkdir -p "$1" &&
        as_writer "$1" tar $gzip -xf - --no-same-owner --strip-components=1 -C "$1" <"$(kept tar)" &&
        as_writer "$1" mkdir -p "$1/logs" "$1/plugins" && as_writer "$1" chown "$user:$group" "$1/logs") || {
        output=$(df -P "${1%/*}")
        fail "the archive of $package $version cannot be unpacked to $1" "free 3 GiB there, then retry"
    }
    test ! -e "$home/modules/x-pack-security" || test -e "$1/modules/x-pack-security" ||
        fail "the archive of $package $version lacks x-pack-security, which this node has" \
            "add the vendor's complete archive: shardlift image add FILE"
    # shellcheck disable=SC2046 # several names
    add_plugins "$1" $(for one in $(ls "$home/plugins"); do test -e "$1/plugins/$one" || echo "$one"; done)
}

is_way_back() { # whether this is the version of an archive that the unit ran before, which is still there
    case $kind in archive*) ;; *) return 1 ;; esac
    is_old && { ! is_apart || test -e "$(cat "$task/$unit/engine")/lib/$product-$version.jar"; }
}

is_apart() { # whether the unit starts the engine by a link of root, and nothing of the node is in the engine's folder
    real=$(readlink -f -- "$home")
    test -L "$home" && root_only "${home%/*}" || return
    { printf '%s\n' "$conf" && likely_data_paths && paths repo; } | while IFS= read -r folder; do
        case $(readlink -f -- "$folder")/ in "$real"/*) exit 1 ;; esac
    done
}

# Without a link, or with the node's files in the engine's folder, only the programs in this folder change. The present
# ones go to one of these folders in it, and come from the other.
NEXT=next-version PREVIOUS=previous-version
EXCHANGE='cd "$1" && mkdir -p "$3" || exit
for part in $(ls -A "$2"); do
    case $part in config | data | logs) continue ;; esac
    test -e "$3/$part" || ! test -e "$part" || mv -T "$part" "$3/$part" || exit
    mv -T "$2/$part" "$part" || exit
done'

exchange_programs() { # may run again after a crash at any point, also in the other direction
    real=$(readlink -f -- "$home")
    if is_old; then
        set -- $PREVIOUS $NEXT
    else
        if ! test -e "$task/$unit/unpacked"; then
            as_writer "$real" rm -rf -- "$real/$NEXT" "$real/$PREVIOUS"
            unpack_archive "$real/$NEXT"
            sync -f "$real" && : >"$task/$unit/unpacked"
        fi
        set -- $NEXT $PREVIOUS
    fi
    : >"$task/$unit/exchanging"
    as_writer "$real" test ! -d "$real/$1" || as_writer "$real" sh -c "$EXCHANGE" sh "$real" "$1" "$2" ||
        fail "the programs in $real cannot be replaced" "check the rights and the disk there, then retry"
    sync -f "$real" && rm "$task/$unit/exchanging"
}

switch_archive() { # the new version gets a folder beside the old one, and then the link changes at once
    is_apart || { exchange_programs && return; }
    new=${home%/*}/$product-$version
    if is_way_back; then
        new=$(cat "$task/$unit/engine")
        leave=$(cat "$task/$unit/unpacked" 2>/dev/null)
    elif ! test -e "$new" || ! test -e "$task/$unit/unpacked"; then
        test ! -e "$new" || fail "$new exists already" "remove it, then retry"
        rm -rf "$new.new"
        unpack_archive "$new.new"
        sync -f "$new.new"
        echo "$new" >"$task/$unit/unpacked"
        mv -T "$new.new" "$new"
    fi
    ln -sfn "$new" "$home.new" && mv -T "$home.new" "$home" || exit
    test -z "${leave-}" || {
        as_engine find "$leave/logs" -mindepth 1 -delete
        rm -rf "$leave" "$task/$unit/unpacked"
    }
}

needs_new_keystore() { # An engine brings its keystore to the present format itself, if it may write to the folder.
    case $(keystore)-$kind in
    none-*) return 1 ;;
    plain-*elasticsearch) return 1 ;; # the package has done it
    esac
    # Root must find this very folder below, and not a link.
    ! as_engine test -w "$conf" && root_only "${conf%/*}"
}

keystore_password() { # print the file with it, which the unit or all units know
    file=$(setting ${prefix}_KEYSTORE_PASSPHRASE_FILE)
    echo "${file:-$(systemctl show-environment | sed -n "s/^${prefix}_KEYSTORE_PASSPHRASE_FILE=//p")}"
}

upgrade_keystore() { # Root runs no program of the engine. So the engine's user does it, and sees a copy of the folder.
    name=$product.keystore copy=$task/$unit/keystore secret=$(keystore_password)
    mkdir -p "$copy" && chown "$user:$group" "$copy" && cd "$copy" || return
    as_engine cat "$conf/$name" | as_engine tee "./$name" >/dev/null &&
        as_engine cat "${secret:-/dev/null}" | unshare --mount sh -c 'mount --bind . "$1" && cd / && shift && exec "$@"' \
            sh "$conf" timeout 300 $(identity) env "${prefix}_PATH_CONF=$conf" \
            "${prefix}_JAVA_HOME=$(setting ${prefix}_JAVA_HOME)" "$home/bin/$product-keystore" upgrade &&
        as_engine cat "./$name" | write_file "$(as_engine sha256sum "./$name" | cut -c 1-64)"
    code=$?
    as_engine find . -mindepth 1 -delete
    cd / && rmdir "$copy"
    return $code
}

unpack() { test "$(installed_version) $(package_state)" = "$version installed" || run_installer; }

run_installer() { # not apt and dnf: these repair a half installed package, and run no hooks of other programs
    case $format in
    deb) set -- dpkg --force-confold -i ;;
    rpm) set -- rpm -U --oldpackage --replacepkgs ;;
    esac
    # Some packages refuse without an admin password, which only the demo configuration uses. Nobody knows this one.
    patient env DEBIAN_FRONTEND=noninteractive DISABLE_INSTALL_DEMO_CONFIG=true \
        OPENSEARCH_INITIAL_ADMIN_PASSWORD="$(cat /proc/sys/kernel/random/uuid)-Aa1" \
        sh -c 'umask 022 && exec "$@"' sh "$@" "$(kept "$format")" && printf '%s\n' "$output" && return
    printf '%s\n' "$output"
    explain "$output"
    cause=$(printf '%s\n' "$output" | sed -n '/^dpkg: error processing/ { n; s/^ *//p; }' | head -n 1)
    fail "$1 cannot install $package $version: ${cause:-$(printf '%s\n' "$output" | tail -n 1)}" \
        "read what it printed before, remove the cause, then retry"
}

is_running() { test "$(job_state)" = running; }

installing() {
    ! is_running || { while_true 3 test ! -e "$task/ended" && test -e "$task/ended" && while_true 1 is_running; }
    # shellcheck disable=SC2046 # `done VERSION` is two words
    put state $(job_state)
    test -e "$task/output" || return 0
    sed -n 's/^shardlift-host: /failure	/p; s/^remedy: /remedy	/p' "$task/output" | tail -n 2
    tail -n 20 "$task/output" | while read -r one; do put output "$one"; done
}

end_verb() { # VERB: it goes on when its request has been cancelled, and would leave new files
    for pid in $(grep -alzxF -- "$0" $(set +f && echo /proc/[0-9]*/cmdline) 2>/dev/null | cut -d / -f 3); do
        test -O "/proc/$pid" && test "$(cut -d '' -f 2,3 "/proc/$pid/cmdline" | tr '\0' ' ')" = "$0 $1" || continue
        kill "$pid" && set -- "$@" "$pid"
    done 2>/dev/null
    shift
    for pid; do while_true 30 is_alive "$pid"; done
}

tidy() {
    ! is_running || fail "the installation $key still runs" "wait for its end: installing $key"
    for unit in $(ls "$task" 2>/dev/null | grep '\.service$'); do
        test -e "$task/$unit/settled" || need_complete # on a spare host, no node needs the package
        guard_off
        rm -f "$REHEARSED-$unit"
        test ! -e "$task/$unit/settled" || { unsettle && continue; }
        test -s "$task/$unit/proposed" || test -e "$task/$unit/unpacked" || continue
        describe
        is_apart || as_writer "$(readlink -f -- "$home")" rm -rf -- "$home/$NEXT"
        test -s "$task/$unit/proposed" || continue
        while read -r one; do (valid_name "$one" && locate && as_writer "$folder" rm -f -- "$conf/$name"); done \
            <"$task/$unit/proposed"
    done
    systemctl reset-failed "shardlift-install-$key.service" 2>/dev/null
    rm -rf "$task"
    end_verb rehearse
    systemctl stop 'shardlift-rehearsal-*' 2>/dev/null # which removes its files
    rm -rf "$REHEARSAL"
    sandbox_end
    test ! -d "$STATE/tasks" || rmdir "$STATE/tasks" 2>/dev/null || return 0 # another task needs the rest
    for unit in $(ls "$UNITS" | sed -n 's/\.service\.d$/.service/p'); do guard_off; done
    end_verb stage
    rm -rf "$PACKAGES" "$UPLOADED"
    test ! -d "$STATE" || rmdir "$STATE"
}
