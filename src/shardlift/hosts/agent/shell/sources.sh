# --- downloads from the package sources of the host

locked() { # OUTPUT: whether another package manager held a lock
    case $1 in
    *'o space left'* | *'uota exceeded'*) false ;;                        # it could not create the lock file
    *'ould not get lock'* | *'locked by another'* | *'nable to lock'*) ;; # apt and dpkg
    *'already locked by '[0-9]* | *'transaction lock'*) ;;                # dnf, dnf5 and rpm
    *) false ;;
    esac
}

patient() { # run a command, set output, and repeat it while another package manager holds a lock
    tried=$(date +%s)
    limit=$((tried + LOCK_SECONDS))
    while ! output=$("$@" 2>&1 </dev/null); do
        locked "$output" && test "$tried" -lt "$limit" || return 1
        sleep 2
        tried=$(date +%s)
    done
}

choose_format() { # deb or rpm: how this host has the package, or would get it
    if rpm -q "$package" >/dev/null 2>&1 || ! command -v apt-get >/dev/null; then format=rpm; else format=deb; fi
    need_dnf
}

need_dnf() {
    test "$format" = deb || command -v dnf >/dev/null || fail "this host has neither apt nor dnf" \
        "add the package to Shardlift: shardlift image add FILE"
}

offered() { installation offered "${1-}" | sort -uV; } # [OUTPUT of `refresh`]: print the versions, the oldest first

explain() { # OUTPUT: end with the cause if another program holds a lock, or a disk is full
    if locked "$1"; then
        pid=$(printf '%s\n' "$1" | sed -nE 's/.*(process|with pid|locked by) ([0-9]+).*/\2/p' | tail -n 1)
        who=$(cat "/proc/${pid:-none}/comm" 2>/dev/null)
        fail "another package manager is running: ${who:-unknown}${pid:+ (process $pid)}" "wait for it to finish, then try again"
    fi
    case $1 in *'o space left on device'* | *'ot enough free space'* | *' needs '*' more space '*) ;; *) return 0 ;; esac
    full=$(df -Pk / /etc /usr/share /var/lib /var/cache "/usr/share/${package-}" 2>/dev/null | tail -n +2 |
        sort -n -k 4 | awk 'NR == 1 { printf "%s has %d MiB free", $6, $4 / 1024 }')
    fail "a disk is full: $full" "free 2 GiB there, then try again"
}

signing_key_location() {
    local keys=https://artifacts.opensearch.org/publickeys
    case ${package-} in
    elasticsearch*) echo "; the vendor's key is at https://artifacts.elastic.co/GPG-KEY-elasticsearch" ;;
    opensearch) echo "; the vendor's key is at $keys/opensearch-release.pgp for 3.x, and at $keys/opensearch.pgp for earlier versions" ;;
    esac
}

source_problem() { # OUTPUT of `refresh`: end with the cause if a source of the package does not work
    need_dnf
    explain "$1"
    lines=$(installation source_errors "$1") update=$(installation refresh_command)
    test -n "$lines" || return 0
    key=$(printf '%s\n' "$lines" | grep -m 1 -oE '(NO_PUBKEY|EXPKEYSIG|REVKEYSIG|BADSIG) [0-9A-F]+' ||
        printf '%s\n' "$lines" |
        grep -m 1 -iE "not signed|signatures were invalid|couldn't be verified|GPG|OpenPGP|signing key")
    test -z "$key" || fail "this host does not trust the signature of its package repository: $key$(signing_key_location)" \
        "install the vendor's current signing key where the repository's signed-by= or gpgkey= points, then run: $update"
    cause=$(printf '%s\n' "$lines" | grep -m 1 -i fail || printf '%s\n' "$lines" | head -n 1)
    fail "this host cannot reach its package repository: ${cause#*: }" "repair the repository or the network, then run: $update"
}

stage_cached() { # the package manager may still have a version that its repositories have dropped
    local file copy
    file=$(installation find_cached) copy=$(staged_file "$format").part
    test -n "$file" && make_directory "$PACKAGES" && cp -- "$file" "$copy" && stage_file "$copy" "$format"
}

stage() {
    choose_format
    ! is_staged || return 0
    installation refresh
    index=$output
    if ! offered | grep -qxF "$version"; then
        ! stage_cached || return 0
        source_problem "$index"
        versions=$(offered | xargs)
        test -n "$versions" || fail "no package repository of this host provides $package" \
            "add the vendor's repository for $version, or add the package to Shardlift: shardlift image add FILE"
        fail "this host's package repository does not provide $package $version; available versions: $versions" \
            "choose one of these, or add the package to Shardlift: shardlift image add FILE"
    fi
    make_directory "$PACKAGES"
    work=$(mktemp -d "$PACKAGES/new.XXXXXX") || fail "the agent cannot write to $PACKAGES" "check that disk"
    trap 'rm -rf "$work"' EXIT
    installation download || {
        explain "$output"
        source_problem "$index"
        cause=$(printf '%s\n' "$output" | grep -m 1 -E '^(E|Error|Err):' || printf '%s\n' "$output" | tail -n 1)
        fail "this host cannot download $package $version: $cause" \
            "find the cause on the host with apt-get or dnf, then try again"
    }
    set +f
    set -- "$work"/*."$format"
    set -f
    test $# = 1 || fail "$package $version would also install: $(printf '%s\n' "$@" | grep -v "/$package-$version" |
        sed 's,.*/,,' | xargs)" "install these first"
    stage_file "$1" "$format" || fail "the agent cannot write to $PACKAGES" "check that disk"
    require_installation_space
}
