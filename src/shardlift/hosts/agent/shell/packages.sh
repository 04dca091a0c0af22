# --- what deb and rpm have in common: locks, holds, and the effects of package scripts

find_lock_holder() { # print the process that has locked the package database. This takes no lock itself.
    local file pid
    for file in $(installation lock_files); do
        test -e "$file" || continue
        # On btrfs and overlays, /proc/locks shows a different device than stat does.
        awk -v inode=":$(stat -L -c %i -- "$file")\$" '$6 ~ inode { print $5 }' /proc/locks | while read -r pid; do
            find -L "/proc/$pid/fd" -maxdepth 1 -samefile "$file" | grep -q . && echo "$(cat "/proc/$pid/comm") (process $pid)"
        done
    done 2>/dev/null | grep -m 1 .
}

wait_for_package_lock() {
    local holder checked deadline=$(($(date +%s) + LOCK_SECONDS))
    while checked=$(date +%s) && holder=$(find_lock_holder); do
        test "$checked" -lt "$deadline" ||
            fail "another package manager is running: $holder" "wait until it has finished, then try again"
        sleep 1
    done
}

unpacked_bytes() { # both package managers write the new files beside the old ones
    local size
    size=$(installation size "$(staged_file "$format")")
    if test "${size:-0}" -gt 0; then echo "$size"; else stat -c %s "$(staged_file "$format")"; fi
}

require_installation_space() { room "/usr/share/$package" "$(unpacked_bytes)" "the installation of $package $version"; }

preflight_package() {
    ! is_installed || return 0
    need_staged
    require_installation_space
    wait_for_package_lock
}

inspect_package() {
    local file digest holder problem number
    installation list_configuration | while read -r file digest; do ! is_edited "$file" "$digest" || put edited "$file"; done
    ! installation is_held || put held yes
    installation refresh
    ! holder=$(find_lock_holder) || put locked "$holder"
    problem=$(source_problem "$output" 2>&1 | sed -n 's/^shardlift-host: //p')
    put source "${problem:-answers}"
    for number in $(offered "$output"); do put offered "$number"; done
}

unpack_package() { # ROOT
    need_staged
    room "$STATE" "$(unpacked_bytes)" "the rehearsal"
    (umask 022 && mkdir "$1" && cd "$1" && installation extract "$(staged_file "$format")") ||
        fail "cannot unpack the package $package $version" "check the package and the disk at $STATE, then try again"
}

find_installer_java() { # Elasticsearch 6 bundles no JDK, and its scripts do not find the unit's. They run it as root.
    local java
    test "$package-${version%%.*}" = elasticsearch-6 || return 0
    java=$(setting JAVA_HOME | sed 's,/*$,,' | plain_paths)
    test -z "$java" || ! is_roots "$java/bin" || echo "$java"
}

call_installer() { # [COMMAND ...] with the package as its last argument; set output
    local java
    java=$(find_installer_java)
    # Each file must be on disk before it replaces the old one. rpm does that only on request, and dpkg can be configured not to.
    if test "$format" = rpm; then set -- "$@" --define '_flush_io 1'; else set -- "$@" --refuse-unsafe-io; fi
    # Some packages fail without an admin password, which only the demo configuration uses.
    patient env DEBIAN_FRONTEND=noninteractive DISABLE_INSTALL_DEMO_CONFIG=true ${java:+"JAVA_HOME=$java"} \
        OPENSEARCH_INITIAL_ADMIN_PASSWORD="$(cat /proc/sys/kernel/random/uuid)-Aa1" \
        sh -c 'umask 022 && exec "$@"' sh "$@" "$(staged_file "$format")"
}

install_or_skip_scripts() { # set output. The saved version has run before, so it does not need its scripts.
    ! installation install_with_scripts || return 0
    { is_saved_version && ! locked "$output"; } || return
    printf '%s\n' "$output" "Installing $package $version again, without the package's scripts"
    installation install_without_scripts
}

run_installer() { # dpkg or rpm, not apt or dnf: they repair a half-installed package, and run no hooks of other programs
    local map_count cause status=0
    map_count=$(cat "$MAP_COUNT")
    install_or_skip_scripts || status=$?
    # The scripts apply the package's sysctl file, which overrides the operator's numbered ones.
    test "$(cat "$MAP_COUNT")" -ge "$map_count" || echo "$map_count" >"$MAP_COUNT"
    test "$status" != 0 || { printf '%s\n' "$output" && return; }
    printf '%s\n' "$output" | sed '/^Errors were encountered/,$d' >&2
    explain "$output"
    cause=$(printf '%s\n' "$output" | sed -n '/^dpkg: error processing/ { n; s/^ *//p; }' | head -n 1)
    fail "$(installation manager) cannot install $package $version: ${cause:-$(printf '%s\n' "$output" | tail -n 1)}" \
        "fix the cause, then try again"
}

set_aside_security_configuration() { # OpenSearch 1 has it among its programs, so each package replaces or deletes it
    local directory="$home/plugins/opensearch-security/securityconfig"
    as_engine test -d "$directory" || return 0
    set_aside "$directory.tar" as_engine tar -C "$directory" --ignore-failed-read -cf - . ||
        fail "cannot save $directory" "check the disk at $REPLACED, then try again"
}

replace_package() {
    test -e "$task/held" || ! installation is_held || write_record "$task/held" "$(installed_version)"
    set_aside_security_configuration
    unlink_jdk
    guard_settings
    is_saved_version || hide_keystore
    (run_installer && { test -z "${is_repair-}" || refill_package_configuration; }) && return
    finish_package
    exit 1
}

finish_package() { # undo what `replace_package` needed, also after an interruption
    restore_settings
    unhide_keystore
    test -e "$task/held" || return 0
    local version previous
    version=$(installed_version)
    previous=$(read_record "$task/held" "delete it and try again, then check the hold of the package $package") || exit
    if installation move_hold "$previous"; then
        remove_record "$task/held"
    elif find_full_disk >/dev/null; then
        fail "cannot hold the package $package again" "hold it manually"
    fi
}

hold_package() {
    write_record "$task/$unit/hold"
    installation hold || fail "cannot hold the package $package" "hold it manually, then try again"
}

install_package() {
    { test -z "${is_repair-}" && is_installed; } || replace_package # the database can be ahead of the files
    finish_package
    replace_plugins "$home"
    write_list "$task/$unit/proposed" "$(as_engine find "$conf" '(' -name '*.dpkg-dist' -o -name '*.rpmnew' ')' \
        -newerct "@$(stat -c %Y "$task/begun")" -printf '%P\n')"
}

find_local_package() { # print a file on this host with the installed package
    local file
    for file in "$keeping/release/$package-$version.$format" "$(staged_file "$format")"; do
        ! test -f "$file" || { echo "$file" && return; }
    done
    installation find_cached
}

find_package() {
    ! find_local_package >/dev/null || return 0
    installation refresh
    is_listed "$version" "$(offered "$output")" || put lacks "$format" "$package" "$version"
}

save_package() {
    local file target="$task/$package-$version.$format"
    file=$(find_local_package) || { put lacks "$format" "$package" "$version" && exit; }
    output=$(ln -- "$file" "$target" 2>/dev/null || cp -- "$file" "$target" 2>&1) || cannot "save the package" "$output" "$KEPT"
    # The upgrade must find what its rehearsal has found. That had this package only if it was no longer installed.
    test -n "$running_version" || rm -f "$(staged_file "$format")"
}

is_package_intact() { # After a power failure, the package database can be ahead of the files.
    local removed
    is_installed || return
    removed=$(sed 's,.*,/&,' "$task/$unit/removed" 2>/dev/null)
    ! installation verify 2>/dev/null | grep -E '^(missing|..5)' | grep -F " $home/" | without_saved_changes |
        grep -qvF "${removed:-//}"
}

restore_package() {
    outside_home set_aside_later_outside_files
    if ! is_package_intact; then
        set_aside_later_changes
        replace_package >/dev/null
    fi
    installation restore_scripts
    finish_package
    restore_home_files
    test ! -e "$(saved_state)/was-held" || installation is_held || hold_package
    set_aside_added_plugins
    replace_plugins "$home"
}
