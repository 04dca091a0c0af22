# --- what the unit runs

PROPERTIES=ActiveState,ControlGroup,DropInPaths,Environment,EnvironmentFiles,ExecMainStartTimestamp,ExecStart,FragmentPath,Group,Job
PROPERTIES=$PROPERTIES,LoadState,MainPID,NeedDaemonReload,Result,TimeoutStartUSec,UnitFileState,User
PROPERTIES=$PROPERTIES,ExecMainCode,ExecMainStatus,InactiveExitTimestamp,NRestarts,PrivateTmp

look() { seen=$(systemctl show -p $PROPERTIES -- "$unit") || fail "systemd does not report the state of $unit" "run: systemctl status $unit"; }

show() ( # one of PROPERTIES, as `look` has seen it; it starts no program, because a stopped node waits for many of these
    set -f
    IFS='
'
    for line in ${seen-}; do
        case $line in "$1="*) printf '%s\n' "${line#*=}" ;; esac
    done
)

parse_time() { # TIME in UTC, from systemd or openssl: print the seconds since 1970. Older uutils read neither format.
    date -d "$1" +%s 2>/dev/null || date -d "$(printf '%s\n' "$1" | awk '
        $4 == "UTC" { print $2, $3; next }
        $5 == "GMT" { printf "%s-%02d-%02d %s\n", $4, index("  JanFebMarAprMayJunJulAugSepOctNovDec", $1) / 3, $2, $3; next }
        { print }')" +%s
}

identity() { test "$user" = root || echo "setpriv --reuid $user --regid $group --init-groups --"; }

as_engine() { # run a command as the service user; the time limit is for FIFOs that this user could put there
    # shellcheck disable=SC2046 # several words
    timeout "${patience_s:-300}" $(identity) "$@"
}

environment_files() { show EnvironmentFiles | sed -n 's/^\(\/[^ ]*\).*/\1/p'; }

setting() { # NAME: a variable of the unit; environment files win over Environment=
    {
        show Environment | grep -oE '"[^"]*"|[^ ]+' | sed 's/^"//'
        environment_files | while read -r file; do as_engine cat "$file"; done
    } 2>/dev/null | sed -n "s/^[[:space:]]*$1=//p" | tail -n 1 | sed "s/[\"']//g"
}

describe_folders() { # set load, user, group, home, product, prefix and conf of the unit
    look
    load=$(show LoadState)
    test "$load" != not-found ||
        fail "this host has no unit $unit" "list the units: systemctl list-unit-files '*search*'"
    user=$(show User) group=$(show Group)
    home=$(show ExecStart | sed -n 's/^{ path=\(\/[^ ]*\)\/bin\/.*/\1/p' | head -n 1)
    test "$load" != masked || home=/usr/share/${unit%%[@_.]*} # systemd does not show the unit behind a mask
    for product in opensearch elasticsearch none; do # after a power cut, the programs of an archive can be half exchanged
        test ! -e "$home/bin/$product" && test ! -e "$home/$PREVIOUS/bin/$product" || break
    done
    test "$home" != /usr/share/graylog-datanode || # its unit leaves the engine to a program of Graylog
        fail "$unit is a Graylog Data Node, which installs and starts its own engine" "use --by-hand or --host-command"
    test $product != none ||
        fail "the unit $unit does not specify the location of its engine" "set ExecStart= to the engine's program in HOME/bin"
    user=${user:-$(test "$load" = masked && echo $product || echo root)} group=${group:-$(id -gn -- "$user")} ||
        fail "the user $user of the unit $unit does not exist" "create the user, or correct User= in the unit"
    require_supported_setpriv
    test $product = opensearch && prefix=OPENSEARCH || prefix=ES
    conf=$(setting ${prefix}_PATH_CONF)
    test -n "$conf" || { test "$load" = masked && conf=/etc/$product || conf=$home/config; }
    test -d "$conf" || id -- "$user" >/dev/null 2>&1 || # then nobody could read its environment files
        fail "the user $user of the unit $unit does not exist" "create the user, or correct User= in the unit"
    conf=$(readlink -f -- "$conf") && test -d "$conf" ||
        fail "the configuration directory of $unit does not exist" "correct ${prefix}_PATH_CONF in the unit's environment"
}

describe() { # also set kind and format; for that, dpkg reads the lists of all files of the host
    describe_folders
    require_engine_commands
    kind=$(detect_installation "$home/bin/$product") || exit
    format=${kind%% *}
}

is_edited() { # FILE DIGEST: whether someone has edited or deleted this file of the package
    test ${#2} = 32 && digest=md5sum || digest=sha256sum
    now=$(as_engine $digest "$1" 2>/dev/null)
    test "${now%% *}" != "$2"
}

engine_jar() { # set product and number from a jar; archive names can mislead, and the open jar cannot
    number=${1##*/} number=${number%.jar}
    product=${number%%-*} number=${number#*-}
}

# --- verbs that look

find_engine() {
    pid=$1
    jar=$(ls -l "/proc/$pid/fd" 2>/dev/null |
        sed -n 's/.* -> \(\/.*\/lib\/\(opensearch\|elasticsearch\)-[0-9][^/]*\.jar\).*/\1/p' | head -n 1)
    if test -z "$jar"; then # a container counts its processes from 1
        inner=$(find /proc -maxdepth 2 -path '/proc/[0-9]*/status' -exec \
            awk -v pid="$pid" '/^NSpid:/ && NF > 2 && $NF == pid { print FILENAME }' {} + 2>/dev/null | head -n 1)
        test -n "$inner" || fail "no engine is running as process $pid on this host" "check that the node is running on this host"
        put kind container
        return
    fi
    engine_jar "$jar"
    unit=$(sed -n 's/.*\/\([^/]*\.service\)$/\1/p' "/proc/$pid/cgroup" | head -n 1)
    home=${jar%/lib/*}
    test $product = opensearch && prefix=OPENSEARCH || prefix=ES
    conf=$(tr '\0' '\n' <"/proc/$pid/environ" | sed -n "s/^${prefix}_PATH_CONF=//p" | head -n 1)
    kind=$(detect_installation "$jar") || exit
    ! grep -qE 'docker|libpod|containerd|kubepods|/lxc' "/proc/$pid/cgroup" || kind='container '
    put kind "${kind%% *}"
    put package "${kind#* }"
    put product $product
    put version "$number"
    put unit "$unit"
    put home "$home"
    put config "$(readlink -f -- "${conf:-$home/config}")"
    put user "$(stat -c %U "/proc/$pid")"
}

process() {
    look
    test "$(show LoadState)" != not-found || describe # which says that the unit does not exist
    active=$(show ActiveState) job=$(show Job)
    case $active-${job:-0} in # a job that waits has not changed the state yet
    active-0 | reloading-*) state=running ;;
    active-* | deactivating-*) state=stopping ;;
    activating-*) state=starting ;;
    failed-0) state=failed ;;
    *-0) state=stopped ;;
    *) state=starting ;;
    esac
    case $state in stopped | failed) test -z "$(list_leftover_engines)" || state=stopping ;; esac
    put state $state
    put pid "$(show MainPID)"
    started=$(show ExecMainStartTimestamp)
    put started_at_s "$(test -z "$started" || parse_time "$started")"
    put result "$(show Result)"
}

installed() {
    describe
    put kind "${kind%% *}"
    put package "$(installed_package)"
    put version "$(installed_version)"
    put state "$(package_state)"
    put engine_version "$(engine_version)"
    put account "$user"
    put home "$home"
    put config "$conf"
    configured_data_paths | while IFS= read -r folder; do put data "$folder"; done
}

certificates() { # those that the configuration names; an end date that we cannot read is unknown
    yml=$(as_engine cat "$conf/$product.yml")
    {
        printf '%s\n' "$yml" | grep -v '^ *#' | grep -oE "/[^] ,\"'}]+\.(pem|crt|cer|p12|pfx|jks)"
        as_engine find -L "$conf" -type f \
            \( -name '*.pem' -o -name '*.crt' -o -name '*.cer' -o -name '*.p12' -o -name '*.pfx' -o -name '*.jks' \)
    } 2>/dev/null | sort -u | while read -r file; do
        case $yml in *"${file#"$conf"/}"*) ;; *) continue ;; esac
        as_engine test -f "$file" || continue
        ! as_engine grep -q 'PRIVATE KEY' "$file" || as_engine grep -q 'BEGIN CERT' "$file" || continue
        end=$(as_engine openssl x509 -noout -enddate -in "$file" </dev/null 2>/dev/null) # PKCS#12 would read a password
        test -z "$end" || end=$(parse_time "${end#*=}")
        put certificate "$file" "${end:-unknown}"
    done
}

keystore() { # none, plain or password: the byte after the header of the file
    file=$conf/$product.keystore title=$product.keystore
    as_engine test -f "$file" || { echo none && return; }
    case $(as_engine od -An -tu1 -j $((9 + ${#title})) -N 1 "$file" | tr -d ' ') in
    0) echo plain ;;
    1) echo password ;;
    *) echo unknown ;;
    esac
}

# What Puppet, Chef, Salt and ansible-pull keep of their work on a host.
CONFIGURED='/opt/puppetlabs/puppet/cache/state/resources.txt /var/cache/puppet/state/resources.txt
    /var/lib/puppet/state/resources.txt /var/chef/cache/cookbooks /var/cache/salt/minion/files /root/.ansible/pull'
CRON='/etc/crontab /etc/cron.d /etc/cron.hourly /etc/cron.daily /etc/cron.weekly /etc/cron.monthly /var/spool/cron'

interference() { # name what restarts the engine, upgrades its package or rewrites its configuration, and nothing else
    package=${kind#* } format=${kind%% *}
    name="($product|${unit%.service})"
    changes="systemctl [^|;&]*(start|stop|kill|mask|disable)[^|;&]* $name(\.service)?([^A-Za-z0-9@_.-]|\$)"
    changes="$changes|(service |/etc/init\.d/|invoke-rc\.d )$name [a-z-]*(start|stop)"
    installation is_held ||
        changes="$changes|(apt|apt-get|aptitude) [^|;&]*upgrade|(dnf|yum) ([^|;&]* )?(update|upgrade)( |\$)"
    # shellcheck disable=SC2086 # several folders
    if timeout 20 grep -rqsF "$product" $CONFIGURED; then
        changes="$changes|(^|[ /])(puppet|chef-client|salt-call|ansible-pull)( |\$)"
        for one in $(active_units 'puppet*.service' 'chef-client*.service' 'salt-minion*.service'); do
            put interferes "$one"
        done
    fi
    for one in $(active_units '*.timer'); do
        case $one in
        apt-daily* | dnf-automatic* | dnf5-automatic*) upgrades_alone "$one" ;;
        *) systemctl cat -- "$(systemctl show -p Unit --value -- "$one")" 2>/dev/null | changes_engine ;;
        esac && put interferes "$one"
        test "$one" != apt-daily-upgrade.timer || ! needrestart_restarts || put interferes "needrestart after $one"
    done
    # shellcheck disable=SC2086 # several folders
    find $CRON -type f 2>/dev/null | while read -r one; do ! changes_engine <"$one" || put interferes "$one"; done
}

active_units() { systemctl list-units --no-legend --plain --state=active,activating "$@" 2>/dev/null | cut -d ' ' -f 1; }

changes_engine() { # whether the commands on standard input do that, also by a script that only root can change
    commands=$(grep -Iv '^ *#')
    for script in $(printf '%s\n' "$commands" | grep -oE '/[A-Za-z0-9_./-]+' | sort -u); do
        folder=$(readlink -f -- "${script%/*}/") && root_only "$folder" 2>/dev/null || continue
        script=$folder/${script##*/}
        test ! -f "$script" || test -L "$script" || test ! -x "$script" ||
            commands="$commands
$(head -c 65536 "$script" | grep -Iv '^ *#')"
    done
    printf '%s\n' "$commands" | grep -vE ' (-s|-d|--simulate|--dry-run|--download-only|--assumeno) ' | grep -qE "$changes"
}

upgrades_alone() { # TIMER of the system: whether it upgrades the package of the engine
    ! installation is_held || return 1
    case $1 in
    apt-daily-upgrade.timer)
        is_unattended && printf '%s\n' "$settings" | grep -E '^Unattended-Upgrade::(Allowed-Origins|Origins-Pattern)' |
            grep -qiE 'elastic|opensearch|[:="]\*'
        ;;
    dnf-automatic.timer | dnf5-automatic.timer | dnf-automatic-install.timer)
        test -z "$(disabled_sources)" && ! grep -qsE '^upgrade_type *= *security' /etc/dnf/automatic.conf &&
            { test "$1" = dnf-automatic-install.timer || grep -qsE '^apply_updates *= *(yes|true|1)' /etc/dnf/automatic.conf; }
        ;;
    *) false ;;
    esac
}

is_unattended() { # whether apt upgrades anything by itself; set settings to those of apt
    settings=$(apt-config dump)
    printf '%s\n' "$settings" | grep -q '^APT::Periodic::Unattended-Upgrade "[^0"]'
}

NEEDRESTART=/etc/needrestart

needrestart_restarts() { # whether it restarts the engine once apt has replaced a library by itself
    is_unattended && hook=$(printf '%s\n' "$settings" | grep '^DPkg::Post-Invoke.*needrestart/apt-pinvoke') || return
    rules=$(set +f && grep -shv '^[[:space:]]*#' "$NEEDRESTART/needrestart.conf" "$NEEDRESTART"/conf.d/*.conf)
    mode=$(printf '%s\n' "$rules" | sed -n "s/.*nrconf{restart} *= *[\"']\(.\).*/\1/p" | tail -n 1)
    case $mode/$hook in a/* | /*'-m u'*) ;; *) return 1 ;; esac # `-m u` is Ubuntu's default since 24.04
    for exempt in $(printf '%s\n' "$rules" | sed -nE 's/.*qr[(/](.*)[)/][ }]*=>? *0.*/\1/p'); do
        ! printf '%s\n' "$unit" | grep -qE -- "$exempt" 2>/dev/null || return 1
    done
}

inspect() {
    next_start
    put start_timeout "$(show TimeoutStartUSec)"
    for file in $(show DropInPaths); do put drop_in "$file"; done
    report_jvms
    for_each_path "$(printf '%s\n' / "$home" /var/lib /var/cache && likely_data_paths)" free |
        sort -u | while read -r bytes path; do put free "$path" "$bytes"; done
    plugins
    for name in "$product.yml" jvm.options log4j2.properties; do as_engine test ! -L "$conf/$name" || put linked "$name"; done
    installation inspect
    put clock "$(date +%s)" # as the last line, because Shardlift compares it with its own
}

log() {
    describe
    folder=$(paths logs | head -n 1)
    test -n "$folder" || folder=$home/logs
    as_engine sh -c 'cd "$1" && file=$(ls -t -- *.log | grep -vE "gc|slowlog|deprecation|audit|install_demo" | head -n 1) &&
        tail -n "$2" -- "$file"' sh "$folder" "$1" 2>/dev/null
    journalctl --no-pager -o cat -n "$1" -u "$unit" 2>/dev/null
    rewritten
}
