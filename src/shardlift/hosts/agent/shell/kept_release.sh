# --- the release that a unit keeps for its return: package or programs, plugins, and the files of the unit

KEPT=/var/lib/shardlift-kept # not in STATE, which ends with the last task
APT_CACHE=/var/cache/apt/archives
# Of an archive. Its folder can also have configuration, data and logs, under any name.
PROGRAMS='bin lib modules plugins jdk agent extensions performance-analyzer-rca LICENSE.txt NOTICE.txt manifest.yml'

engine_mark() { as_engine ls "$home/lib" | grep "^$product-[0-9].*jar$"; }

recall() { # what `describe` has found before the upgrade: a half installed package may not say it
    {
        read -r user && read -r group && read -r home && read -r conf && read -r product && read -r format && read -r version
    } <"$task/facts" || damaged "the kept file $task/facts is gone"
    package=$product kind="$format $product"
    test $product = opensearch && prefix=OPENSEARCH || prefix=ES
}

present_release() { # set format, package and version
    format=${kind%% *} package=$product version=$(installed_version)
    test "$format" = archive || test "${kind#* }" = "$product" ||
        fail "$unit comes from the package ${kind#* }, and Shardlift keeps only the package $product" "rely on a snapshot"
    test "$(package_state)" = installed || fail "$package $version is not completely installed" "install it again"
}

need_known_data() { # All that the node stores must be in the folders that get a tree.
    ! as_engine grep -qsE '^[^#]*(shared_data|remote_store)' "$conf/$product.yml" ||
        fail "$unit also stores indices outside its data folders: it has path.shared_data or a remote store" "rely on a snapshot"
    open_data_paths >/dev/null || fail "the data paths of $unit are unknown, because it has no node.lock open" "start the node"
    for_each_path "$(configured_data_paths)" require_no_linked_entry
    need_keepable
}

package_at_hand() { # print a file of this host with the installed package
    for file in "$keeping/release/$package-$version.$format" "$(kept "$format")"; do
        ! test -f "$file" || { echo "$file" && return; }
    done
    test "$format" = deb && is_roots "$APT_CACHE" || return
    for file in $(find "$APT_CACHE" -maxdepth 1 -type f -name "${package}_${version}_*.deb"); do
        test "$(dpkg-deb -f "$file" Package Version 2>/dev/null | sed 's/.*: //' | xargs)" != "$package $version" ||
            { echo "$file" && return; }
    done
    false
}

keepable() {
    key=none && open_kept
    describe
    present_release
    need_known_data
    test "$format" != archive && ! package_at_hand >/dev/null || return 0
    refresh
    broken=$(broken_sources "$output")
    offered | grep -qxF "$version" || put lacks "$format" "$package" "$version"
}

keep_engine() {
    present_release
    need_known_data
    if test "$format" = archive; then keep_programs; else keep_package; fi
    remember
    store_open_data_paths
    output=$({
        printf '%s\n' "$user" "$group" "$home" "$conf" "$product" "$format" "$version" >"$task/facts" &&
            as_engine ls -A "$home/plugins" >"$task/plugins" && mkdir "$task/files" &&
            unit_files | grep -v "^$conf/" | roots_files | while read -r file; do
            mkdir -p "$task/files${file%/*}" && cp -pLT -- "$file" "$task/files$file" || exit
        done
    } 2>&1) || cannot "keep the files of $unit" "$output" "$KEPT"
}

keep_package() {
    file=$(package_at_hand) || { put lacks "$format" "$package" "$version" && exit; }
    output=$(ln -- "$file" "$task/$package-$version.$format" 2>/dev/null || cp -- "$file" "$task/$package-$version.$format" 2>&1) ||
        cannot "keep the package" "$output" "$KEPT"
    rm -f "$(kept "$format")" # the upgrade must find what its rehearsal has found
    ! is_held || : >"$task/was-held"
}

keep_programs() {
    # shellcheck disable=SC2046,SC2086 # several names
    output=$(within "$home" tar -cf - $(within "$home" ls -d $PROGRAMS 2>/dev/null) 2>&1 >"$task/programs.tar") ||
        cannot "keep the programs of $home" "$output" "$KEPT"
    ! is_apart || : >"$task/apart"
}

need_kept_engine() { :; } # all of it has a digest

keep_down() { # until `start`, whatever else would remove the guard
    left=900
    while test -n "$(active_units 'shardlift-install-*')"; do # of the upgrade, whose caller is lost
        test $((left -= 1)) -gt 0 || fail "an installation still runs" "wait for its end: systemctl list-units 'shardlift-install-*'"
        sleep 1
    done
    output=$(durable "$keeping/$unit.down" </dev/null 2>&1) || cannot "begin the return" "$output" "$KEPT"
    guard_on
    sync "$(dirname "$(guard)")" "$UNITS"
}

return_engine() { # The scripts of the old package must find the old keystore, and they edit the configuration.
    systemctl stop $ANALYZER 2>/dev/null
    return_files
    if test "$format" = archive; then return_programs; else return_package && return_files; fi
    systemctl daemon-reload
    sync -f /etc /var/lib && as_engine sync -f "$home" "$conf" || cannot "bring back the release" "" "$home" # rpm does not sync
    test ! -e "$task/analyzer" || systemctl start --no-block $ANALYZER 2>/dev/null
}

return_files() {
    return_configuration
    find "$task/files" -type f -printf '/%P\n' | while read -r file; do
        ! cmp -s "$task/files$file" "$file" || continue
        real=$(readlink -m -- "$file")
        (umask 022 && test -e "${real%/*}" || { is_roots "$(above "${real%/*}")" && mkdir -- "${real%/*}"; })
        is_roots "$(above "$file")" && is_roots "$(above "$real")" && cp -pT -- "$task/files$file" "$real.new" &&
            sync "$real.new" && mv -T -- "$real.new" "$real" || cannot "bring back $file" "" "${file%/*}"
    done || exit
}

return_package() { # also if the host seems to have it: after a power cut, its database can be ahead of its files
    here=$task PACKAGES=$task
    test -e "$task/held" || ! is_held || installed_version | durable "$task/held"
    guard_settings
    run_installer >/dev/null
    rm -f "$task/$unit/settings" "$task/$unit/settings.guarded"
    test ! -e "$task/held" || { hold_again >/dev/null && rm "$task/held"; }
    test ! -e "$task/was-held" || is_held || hold
    as_engine ls -A "$home/plugins" | grep -vxFf "$task/plugins" | while read -r one; do remove_plugin "$one"; done
    replace_plugins
    return 0
}

return_programs() {
    real=$(cat "$task/$unit/engine")
    output=$({
        umask 022 && as_writer "${real%/*}" mkdir -p -- "$real" && as_writer "$real" rm -rf -- "$real/$NEXT" &&
            as_writer "$real" mkdir -- "$real/$NEXT" &&
            as_writer "$real" tar -C "$real/$NEXT" --no-same-owner -xf - <"$task/programs.tar" &&
            as_writer "$real" rm -rf -- "$real/$PREVIOUS" && as_writer "$real" sh -c "$EXCHANGE" sh "$real" $NEXT $PREVIOUS &&
            as_writer "$real" rm -rf -- "$real/$NEXT" "$real/$PREVIOUS"
    } 2>&1) || cannot "bring back the programs of $real" "$output" "$real"
    test ! -e "$task/apart" || return_link
    find "$STATE/tasks" '(' -path "*/$unit/exchanging" -o -path "*/$unit/unpacked" ')' -delete 2>/dev/null
    return 0
}

return_link() { # The folder of the new version goes, or the next upgrade would find its place taken.
    { readlink -f -- "$home" && find "$STATE/tasks" -path "*/$unit/unpacked" -exec cat {} + 2>/dev/null; } >>"$keeping/left"
    # If someone has deleted the old folder, the JVM misses the place of its own log.
    ! as_writer "$real" mkdir -- "$real/logs" 2>/dev/null || as_writer "$real" chown -h "$user:$group" "$real/logs" 2>/dev/null
    root_only "${home%/*}" && ln -sfn "$real" "$home.new" && mv -T "$home.new" "$home" ||
        cannot "link $home to $real" "" "${home%/*}"
    while read -r one; do
        case ${one#"${home%/*}/$product-"} in '' | *[!0-9.]*) continue ;; esac
        test "$one" != "$real" && test -d "$one" && test ! -L "$one" || continue
        as_engine find "$one/logs" -mindepth 1 -delete 2>/dev/null
        rm -rf -- "$one"
    done <"$keeping/left"
}

return_unit() { # ATTEMPT
    return_to_kept "$1"
    ! test -e "$(guard)" || is_complete || ! test -e "$keeping/$unit.down" || echo '# complete' >>"$(guard)"
}

free_unit() {
    free_kept
    test -e "$STATE" || rm -rf "$UPLOADED" # no task will tidy
}
