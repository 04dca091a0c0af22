# --- packages

locked() { # OUTPUT: whether another package manager held a lock
    case $1 in
    *'ould not get lock'* | *'locked by another'* | *'nable to lock'*) ;; # apt and dpkg
    *'already locked by '[0-9]* | *'transaction lock'*) ;;                # dnf, dnf5 and rpm
    *) false ;;
    esac
}

patient() { # run a command, set output, and repeat it while another package manager holds a lock
    limit=$(($(date +%s) + LOCK_SECONDS))
    while ! output=$("$@" 2>&1 </dev/null); do
        locked "$output" && test "$(date +%s)" -lt "$limit" || return 1
        sleep 2
    done
}

choose_format() { # deb or rpm: how this host has the package, or would get it
    if rpm -q "$package" >/dev/null 2>&1 || ! command -v apt-get >/dev/null; then format=rpm; else format=deb; fi
    need_dnf
}

need_dnf() {
    test $format = deb || command -v dnf >/dev/null || fail "this host has neither apt nor dnf" \
        "give Shardlift the package: shardlift image add FILE"
}

disabled_sources() { # Elastic's manual adds a source that dnf uses only if a command names it
    set +f
    awk '
        function tell() { if (off && ours && id ~ /^[A-Za-z0-9_.:-]+$/) print id }
        /^[#;]/ { next }
        /^\[/ { tell(); id = substr($0, 2, index($0, "]") - 2); off = ours = 0 }
        tolower($0) ~ /elastic|opensearch/ { ours = 1 }
        tolower($0) ~ /^enabled *= *(0|no|false|off) *$/ { off = 1 }
        END { tell() }' "$SOURCES"/*.repo 2>/dev/null
    set -f
}

is_dnf5() { case $(readlink -f -- "$(command -v dnf)") in */dnf5) ;; *) false ;; esac }

run_dnf() { # it also sees the versions that people have excluded or locked
    if is_dnf5; then
        set -- '--setopt=disable_excludes=*' "$@"
    else
        set -- --setopt=exit_on_lock=True --disableexcludes=all --disableplugin=versionlock "$@"
    fi
    # shellcheck disable=SC2046 # several options
    patient dnf --quiet $(disabled_sources | sed 's/.*/--enablerepo=&/') "$@"
}

run_dnf_anyway() { # without the disabled sources that do not answer: perhaps nobody needs them
    # shellcheck disable=SC2046 # several options
    run_dnf $(disabled_sources | sed 's/.*/--setopt=&.skip_if_unavailable=1/') "$@"
}

refresh() { # fetch the package index, and set output to what the package manager says
    case $format in
    deb) patient apt-get update -o Acquire::Retries=1 -o Acquire::http::Timeout=20 -o Acquire::https::Timeout=20 ;;
    rpm)
        set -- --setopt=timeout=20 --setopt=retries=1 --refresh makecache
        run_dnf "$@" || locked "$output" || { problem=$output && run_dnf_anyway "$@" && output=$problem; }
        ;;
    esac
}

broken_sources() { # OUTPUT of `refresh`: print those of the package that apt could not read; it may know an old index
    test $format = rpm || apt-cache madison "$package" | awk '{ print $5 }' | sort -u | while read -r url; do
        ! source_lines "$1" "$url" >/dev/null || printf '%s ' "$url"
    done
}

source_lines() { # OUTPUT URLS: print what apt says against these sources
    printf '%s\n' "$1" | grep -E '^(W|E|Err)' | grep -F "$2"
}

offered() { # the versions that the host's sources have, the oldest first; without those in `broken`
    case $format in
    deb) apt-cache madison "$package" | awk -v broken=" ${broken-}" '!index(broken, " " $5 " ") { print $3 }' ;;
    rpm)
        run_dnf_anyway --cacheonly repoquery --queryformat '%{version}\n' "$package" &&
            printf '%s\n' "$output" | grep '^[0-9]'
        ;;
    esac | sort -uV
}

explain() { # OUTPUT: end with the cause if another program holds a lock, or a disk is full
    if locked "$1"; then
        pid=$(printf '%s\n' "$1" | sed -nE 's/.*(process|with pid|locked by) ([0-9]+).*/\2/p' | tail -n 1)
        who=$(cat "/proc/${pid:-none}/comm" 2>/dev/null)
        fail "another package manager is running: ${who:-unknown}${pid:+ (process $pid)}" "wait for its end, then retry"
    fi
    case $1 in *'o space left on device'* | *'ot enough free space'* | *' needs '*' more space '*) ;; *) return 0 ;; esac
    full=$(df -Pk / /etc /usr/share /var/lib /var/cache "/usr/share/${package-}" 2>/dev/null | tail -n +2 |
        sort -n -k 4 | awk 'NR == 1 { printf "%s has %d MiB free", $6, $4 / 1024 }')
    fail "a disk is full: $full" "free 2 GiB there, then retry"
}

source_problem() { # OUTPUT of `refresh`: end with the cause if a source of the package does not work
    need_dnf
    explain "$1"
    if test $format = deb; then
        # The sources that have the package. If none does yet, any source could be the broken one.
        sources=$(apt-cache madison "$package" | awk '{ print $5 }' | sort -u)
        lines=$(source_lines "$1" "${sources:-:}")
        update='apt-get update'
    else
        lines=$(printf '%s\n' "$1" | grep -E '^ *- |^Error:|^Failed to download')
        update='dnf makecache'
    fi
    test -n "$lines" || return 0
    key=$(printf '%s\n' "$lines" | grep -m 1 -oE '(NO_PUBKEY|EXPKEYSIG|REVKEYSIG|BADSIG) [0-9A-F]+' ||
        printf '%s\n' "$lines" |
        grep -m 1 -iE "not signed|signatures were invalid|couldn't be verified|GPG|OpenPGP|signing key")
    test -z "$key" || fail "this host does not trust the signature of its package source: $key" \
        "install the vendor's present signing key, then run: $update"
    cause=$(printf '%s\n' "$lines" | grep -m 1 -i fail || printf '%s\n' "$lines" | head -n 1)
    fail "this host cannot reach its package source: ${cause#*: }" "repair the source or the network, then run: $update"
}

is_held() { # whether someone keeps the package at its version
    # shellcheck disable=SC2086 # several files
    case $format in
    deb) test "$(dpkg-query -W -f '${db:Status-Want}' "$package" 2>/dev/null)" = hold ;;
    rpm) grep -qsE "^([0-9]+:)?$package-|^name *= *\"$package\"" $VERSION_LOCKS ;;
    esac
}

hold_again() { # dpkg has removed the hold, and the lock of dnf names the old version
    case $format in
    deb) apt-mark hold "$package" ;;
    rpm)
        for file in $VERSION_LOCKS; do
            old=$(sed 's/\./\\./g' "$task/held")
            test ! -e "$file" || sed -i -E -e "/^([0-9]+:)?$package-/s/$old/$version/" \
                -e "/^name *= *\"$package\"/,/^\[\[packages\]\]/s/$old/$version/" "$file"
        done
        ;;
    esac
}

# --- what Shardlift needs of a release, in a folder of root. Each file appears complete or not at all, also after a
# power cut, so its presence is enough.

kept() { printf '%s/%s-%s.%s' "$PACKAGES" "$package" "$version" "$1"; } # FILE: deb, rpm, tar or a plugin

keep() { sync "$1" && mv "$1" "$(kept "$2")"; } # PATH FILE

is_staged() { test -e "$(kept deb)" || test -e "$(kept rpm)" || test -e "$(kept tar)"; }

staged() {
    for file in $(ls "$PACKAGES" 2>/dev/null | grep -vE '\.part$|^new\.'); do
        case $file in "$package-$version".*) put staged "${file#"$package-$version".}" ;; esac
    done
}

need_staged() {
    is_staged || fail "$package $version is not staged on this host" "run this first: stage $package $version"
}

receive() { # PART: the connection may have been lost in the middle of this part, so it replaces what is there
    mkdir -p "$PACKAGES"
    room "$PACKAGES" $PART_BYTES "a part of $file"
    part=$(kept "$file").part
    truncate -s $(($1 * PART_BYTES)) "$part" && cat >>"$part" || fail "the agent cannot write to $part" "check that disk"
}

received() { # SHA256
    test ! -e "$(kept "$file")" || return 0
    part=$(kept "$file").part
    if test "$(sha256sum <"$part" | cut -c 1-64)" != "$1"; then
        rm -f "$part"
        fail "$file of $package $version arrived damaged" "retry"
    fi
    case $file in
    deb) is=$(dpkg-deb -f "$part" Package Version | sed 's/.*: //' | xargs) ;;
    rpm) is=$(rpm -qp --qf '%{NAME} %{VERSION}' "$part" 2>/dev/null) ;;
    *) is="$package $version" ;;
    esac
    if test "$is" != "$package $version"; then
        rm -f "$part"
        fail "the $file file that Shardlift has for $package $version is: ${is:-no package}" \
            "give Shardlift the vendor's file, under its own name: shardlift image add FILE"
    fi
    keep "$part" "$file"
}

packaged_file() {
    describe_folders
    if test -e "$(kept deb)"; then
        dpkg-deb --fsys-tarfile "$(kept deb)" | tar -xOf - --occurrence=1 "./etc/$package/$name" 2>/dev/null && return
    elif test -e "$(kept rpm)"; then
        ! rpm -qpl "$(kept rpm)" 2>/dev/null | grep -qxF "/etc/$package/$name" ||
            { rpm2cpio "$(kept rpm)" | cpio -i --quiet --to-stdout "./etc/$package/$name" 2>/dev/null && return; }
    elif test -e "$(kept tar)"; then
        tar -xOf "$(kept tar)" --occurrence=1 --wildcards "*/config/$name" 2>/dev/null && return
    else # an earlier version, which an archive leaves beside the new one
        set +f
        for jar in "${home%/*}"/*/lib/"$product-$version.jar"; do
            set -f
            test "$(readlink -f -- "${jar%/lib/*}/config")" != "$conf" || continue # people edit this one
            ! as_engine cat "${jar%/lib/*}/config/$name" 2>/dev/null || return 0
        done
        set -f
    fi
    fail "this host has no $name of $package $version" "stage that release first" 3
}

stage() {
    choose_format
    ! is_staged || return 0
    refresh
    index=$output
    if ! offered | grep -qxF "$version"; then
        source_problem "$index"
        versions=$(offered | xargs)
        test -n "$versions" || fail "no package source of this host has $package" \
            "add the vendor's source for $version, or give Shardlift the package: shardlift image add FILE"
        fail "the package source of this host does not have $package $version; it has: $versions" \
            "choose one of these, or give Shardlift the package: shardlift image add FILE"
    fi
    mkdir -p "$PACKAGES"
    work=$(mktemp -d "$PACKAGES/new.XXXXXX") || fail "the agent cannot write to $PACKAGES" "check that disk"
    trap 'rm -rf "$work"' EXIT
    "download_$format" || {
        explain "$output"
        source_problem "$index"
        cause=$(printf '%s\n' "$output" | grep -m 1 -E '^(E|Error|Err):' || printf '%s\n' "$output" | tail -n 1)
        fail "this host cannot download $package $version: $cause" \
            "find the cause on the host with apt-get or dnf, then retry"
    }
    set +f
    set -- "$work"/*."$format"
    set -f
    test $# = 1 || fail "$package $version would also install: $(printf '%s\n' "$@" | grep -v "/$package-$version" |
        sed 's,.*/,,' | xargs)" "install these first"
    keep "$1" "$format" || fail "the agent cannot write to $PACKAGES" "check that disk"
    room "/usr/share/$package" "$(unpacked_bytes)" "the installation of $package $version"
}

download_deb() {
    others=$(apt-get -s -y --allow-change-held-packages --allow-downgrades install "$package=$version" 2>/dev/null |
        awk -v own="$package" '/^(Inst|Remv) / && $2 != own { print $2 ($1 == "Remv" ? "-" : "") }' | sort -u | xargs)
    test -z "$others" || # to apt-get install, a final - means to remove
        fail "$package $version would also install, or with - remove: $others" "run: apt-get install $others"
    size=$(apt-cache show "$package=$version" | sed -n 's/^Size: //p' | head -n 1)
    room "$PACKAGES" "$size" "the package"
    output=$(cd "$work" && apt-get download "$package=$version" 2>&1 </dev/null)
}

download_rpm() { # dnf checks the signature before it stops; it also downloads what the package needs
    room "$PACKAGES" 1073741824 "the package"
    if is_dnf5; then
        download_dnf5
        return
    fi
    for way in install downgrade reinstall; do # for the installed version, the first two succeed and do nothing
        run_dnf_anyway --assumeyes --downloadonly --downloaddir="$work" $way "$package-$version" &&
            ls "$work" | grep -q rpm$ && return
    done
    false
}

download_dnf5() { # it checks signatures only while it installs. rpm also calls a package without any signature OK.
    run_dnf_anyway --assumeyes download --resolve --destdir="$work" "$package-$version" || return
    for one in $(ls "$work" | grep "^$package-$version"); do
        case $(rpmkeys --checksig "$work/$one" 2>&1) in *' signatures OK') continue ;; esac
        fail "$package $version has no signature that this host trusts" \
            "run rpm --import with the vendor's key, or give Shardlift the package: shardlift image add FILE"
    done
}

unpacked_bytes() { # both managers write the new files beside the old ones
    case $format in
    deb) size=$(dpkg-deb -f "$(kept deb)" Installed-Size) size=$((${size:-0} * 1024)) ;;
    rpm) size=$(rpm -qp --qf '%{SIZE}' "$(kept rpm)" 2>/dev/null) ;;
    esac
    test "${size:-0}" -gt 0 && echo "$size" || stat -c %s "$(kept $format)"
}
