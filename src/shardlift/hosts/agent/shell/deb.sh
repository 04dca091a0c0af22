# --- installation type: deb, with dpkg and apt
APT_CACHE=/var/cache/apt/archives DPKG_DATABASE=/var/lib/dpkg

deb_owner() { # FILE
    local found
    found=$(dpkg-query -S "$1" 2>/dev/null) && echo "${found%%[:,]*}"
}

deb_version() { dpkg-query -W -f '${Version}' "${kind#* }"; }

deb_state() { dpkg-query -W -f '${db:Status-Status}' "${kind#* }" 2>/dev/null; }

deb_list_files() { dpkg-query -L "${kind#* }"; }

deb_list_configuration() { dpkg-query -W -f '${Conffiles}\n' "${kind#* }" | awk 'NF && $3 != "obsolete" { print $1, $2 }'; }

deb_manifest() {
    { deb_list_files | sed 's/^/- /' && dpkg-query --control-show "${kind#* }" md5sums | sed -E 's, +(\.?/)?, /,'; } | relative_manifest
}

deb_list_replaced_files() { # dpkg lists a diversion on the line after its file
    {
        deb_list_configuration | sed 's/^/- /; s/ [^ ]*$//'
        deb_list_files | awk '/^(locally )?diverted / { print "-", previous } { previous = $0 }'
        dpkg-query --control-show "${kind#* }" md5sums | sed -E 's, +(\.?/)?, /,'
    } | awk '{ path = substr($0, length($1) + 2) } $1 == "-" { kept[path] } !(path in kept)'
}

deb_unpackaged() { # one query for all files, because each is slow
    local owned file
    owned=$(readlink -f -- "$@" | xargs -d '\n' dpkg-query -S 2>/dev/null | sed 's/.*: //')
    for file; do is_listed "$(readlink -f -- "$file")" "$owned" || printf '%s\n' "$file"; done
}

deb_keeps_other_files() { :; }
deb_is_held() { test "$(dpkg-query -W -f '${db:Status-Want}' "$package" 2>/dev/null)" = hold; }

deb_inspect() {
    local pin
    pin=$(apt-cache policy "$package" | sed -n 's/^ *Package pin: //p')
    test -z "$pin" || put pinned "$pin"
    inspect_package
}

deb_read_default() { deb_read_file "$(staged_file deb)" "/etc/$package/$1"; }

deb_default_data_path() { echo "/var/lib/$product"; }
deb_unpack() { unpack_package "$1"; }
deb_preflight() { preflight_package; }
deb_install() { install_package; }
deb_flush() { :; } # dpkg flushes its database
deb_find_release() { find_package; }
deb_save() { save_package; }
deb_is_intact() { is_package_intact; }
deb_restore() { restore_package; }

# --- what packages.sh and sources.sh need of a package manager

deb_identify() { dpkg-deb -f "$1" Package Version | sed 's/.*: //' | xargs; } # FILE: print name and version

deb_size() { dpkg-deb -f "$1" Installed-Size | awk '{ printf "%.0f", $1 * 1024 }'; } # FILE: print the installed bytes

deb_extract() { dpkg-deb -x "$1" .; } # FILE

deb_read_file() { dpkg-deb --fsys-tarfile "$1" | tar -xOf - --occurrence=1 ".$2"; } # FILE PATH

deb_manager() { echo dpkg; }

deb_install_with_scripts() { call_installer dpkg --force-confold -i; }

DEB_SCRIPTS='preinst prerm postrm postinst' # the last one marks the end of `deb_restore_scripts`
# dpkg has no option to skip the scripts. It gets those of a new package from dpkg-deb, which it finds in PATH.
HIDE_SCRIPTS='#!/bin/sh
PATH=${PATH#*:} dpkg-deb "$@" || exit
test "$1" != --control || { cd "$3" && rm -f '$DEB_SCRIPTS'; }'

find_deb_script() { dpkg-query --control-path "$package" "$1" | grep .; } # NAME

deb_install_without_scripts() {
    local script file programs="$task/$unit/programs"
    for script in $DEB_SCRIPTS; do ! file=$(find_deb_script "$script") || remove_record "$file"; done
    { make_directory "$programs" && printf '%s\n' "$HIDE_SCRIPTS" >"$programs/dpkg-deb" && chmod 700 "$programs/dpkg-deb"; } ||
        fail_write "$programs/dpkg-deb"
    call_installer env "PATH=$programs:$PATH" dpkg --force-confold -i
}

deb_restore_scripts() { # later upgrades and removals need them
    local script file control="$task/$unit/control"
    { ! find_deb_script postinst >/dev/null && test -e "$(staged_file deb)"; } || return 0
    file=$(find_deb_script md5sums) || return 0
    { rm -rf "$control" && dpkg-deb --control "$(staged_file deb)" "$control"; } || fail_write "$control"
    for script in $DEB_SCRIPTS; do
        test -e "$control/$script" || continue
        { install -m 755 -T -- "$control/$script" "${file%.*}.$script.new" && commit_file "${file%.*}.$script"; } ||
            fail_write "${file%.*}.$script"
    done
    rm -rf "$control"
}

deb_verify() { dpkg --verify "$package"; }

deb_remove() { # Elasticsearch's postrm deletes the account and all logs, even older ones. dpkg has no option to skip it.
    local script
    script=$(dpkg-query --control-path "${kind#* }" postrm) && rm -f -- "$script"
    dpkg -P "${kind#* }"
}

deb_lock_files() { printf '%s\n' "$DPKG_DATABASE/lock-frontend" "$DPKG_DATABASE/lock"; }

deb_hold() { apt-mark hold "$package" >/dev/null; }

# dpkg has removed the hold. If dpkg was killed, apt-mark would read the earlier state, and change nothing.
deb_move_hold() { echo "$package hold" | dpkg --set-selections; }

deb_unhold() { apt-mark unhold "${kind#* }" >/dev/null; }

deb_find_cached() {
    local file
    is_roots "$APT_CACHE" || return
    find "$APT_CACHE" -maxdepth 1 -type f -name "${package}_${version}_*.deb" | while read -r file; do
        test "$(deb_identify "$file" 2>/dev/null)" != "$package $version" || echo "$file"
    done | grep -m 1 .
}

deb_refresh_command() { echo 'apt-get update'; }

deb_refresh() { patient apt-get update -o Acquire::Retries=1 -o Acquire::http::Timeout=20 -o Acquire::https::Timeout=20; }

list_apt_sources() { apt-cache madison "$package" | awk '{ print $5 }' | sort -u; }

# Only apt's closing summary tells which sources failed. It exits with 0 after a network error, prints `Err:` for each
# optional file or compression that a healthy source lacks, and warns about a signing key that still works.
list_apt_errors() { printf '%s\n' "$1" | grep -E '^(E:|W: Failed to fetch)' | grep -F "$2"; } # OUTPUT URLS

deb_source_errors() { # OUTPUT of `refresh`. If no source has the package yet, any source could be the broken one.
    local urls errors
    urls=$(list_apt_sources | grep . || echo :)
    errors=$(list_apt_errors "$1" "$urls") || return
    printf '%s\n' "$1" | grep -E '^W: (GPG error|.*signature verification)' | grep -F "$urls" # has the missing key
    printf '%s\n' "$errors"
}

deb_offered() { # OUTPUT of `refresh`: skip the sources that failed, whose old index apt still has
    local broken='' url
    for url in $(list_apt_sources); do ! list_apt_errors "$1" "$url" >/dev/null || broken="$broken $url "; done
    apt-cache madison "$package" | awk -v broken="$broken" '!index(broken, " " $5 " ") { print $3 }'
}

deb_download() { # into `work`
    local others size
    others=$(apt-get -s -y --allow-change-held-packages --allow-downgrades install "$package=$version" 2>/dev/null |
        awk -v own="$package" '/^(Inst|Remv) / && $2 != own { print $2 ($1 == "Remv" ? "-" : "") }' | sort -u | xargs)
    test -z "$others" || # to apt-get install, a final - means to remove
        fail "$package $version requires changes to other packages (a trailing - means removal): $others" \
            "run: apt-get install $others"
    size=$(apt-cache show "$package=$version" | sed -n 's/^Size: //p' | head -n 1)
    room "$PACKAGES" "$size" "the package"
    output=$(cd "$work" && apt-get download "$package=$version" 2>&1 </dev/null)
}
