# --- what Shardlift needs of a release, in a folder of root. Each file appears complete or not at all, also after a
# power cut, so its presence is enough.

staged_file() { printf '%s/%s-%s.%s' "$PACKAGES" "$package" "$version" "$1"; } # FILE: deb, rpm, tar or a plugin

stage_file() { sync "$1" && mv "$1" "$(staged_file "$2")" && sync "$PACKAGES"; } # PATH FILE

is_staged() { test -e "$(staged_file deb)" || test -e "$(staged_file rpm)" || test -e "$(staged_file tar)"; }

staged() {
    for file in $(list_names "$PACKAGES" '*' | grep -vE '\.part$|^new\.'); do
        case $file in "$package-$version".*) put staged "${file#"$package-$version".}" ;; esac
    done
}

need_staged() {
    is_staged || fail "$package $version is not staged on this host" "run this first: stage $package $version"
}

receive() { # PART: the connection may have been lost in the middle of this part, so it replaces what is there
    make_directory "$PACKAGES"
    room "$PACKAGES" $PART_BYTES "a part of $file"
    part=$(staged_file "$file").part
    { truncate -s $(($1 * PART_BYTES)) "$part" && cat >>"$part"; } || fail "the agent cannot write to $part" "check that disk"
}

received() { # SHA256
    test ! -e "$(staged_file "$file")" || return 0
    part=$(staged_file "$file").part
    if test "$(sha256sum <"$part" | cut -c 1-64)" != "$1"; then
        rm -f "$part"
        fail "$file of $package $version was corrupted in transit" "retry"
    fi
    case $file in
    deb | rpm) is=$("${file}_identify" "$part") ;;
    *) is="$package $version" ;;
    esac
    if test "$is" != "$package $version"; then
        rm -f "$part"
        fail "the $file file that Shardlift has for $package $version is: ${is:-no package}" \
            "add the vendor's file to Shardlift under its original name: shardlift image add FILE"
    fi
    stage_file "$part" "$file" || fail_write "$(staged_file "$file")"
}

staged_jar() { # the first bytes have the manifest; see releases/build_dates.py
    local jar="lib/$package-$version.jar"
    if test -e "$(staged_file deb)"; then
        dpkg-deb --fsys-tarfile "$(staged_file deb)" | tar -xOf - --occurrence=1 "./usr/share/$package/$jar"
    elif test -e "$(staged_file rpm)"; then
        rpm2cpio "$(staged_file rpm)" | cpio -i --quiet --to-stdout "./usr/share/$package/$jar"
    elif test -e "$(staged_file tar)"; then
        tar -xOf "$(staged_file tar)" --occurrence=1 --wildcards "*/$jar"
    fi 2>/dev/null | head -c 4096
}

packaged_file() { # The staged file shows the type, which spares a stopped node the search through dpkg's lists.
    describe_folders
    ! cat "$(staged_default)" 2>/dev/null || return 0
    for format in deb rpm archive; do test ! -e "$(staged_file "$format")" || break; done
    installation read_default "$name" 2>/dev/null || fail "this host has no $name of $package $version" "stage that release first" 3
}

staged_default() { staged_file "default-$(printf %s "$name" | tr / -)"; }

stage_default_file() { # of the installed package, if the operator has edited the file
    local original file part
    describe
    package=$(installed_package) version=$(installed_version)
    original=$(installation list_configuration | awk -v file="$conf/$name" '$1 == file { print $2 }')
    test -n "$original" && is_edited "$conf/$name" "$original" && test ! -e "$(staged_default)" || return 0
    file=$(find_original_package) || { put lacks "$format" "$package" "$version" && return; }
    part=$(staged_default).part
    { make_directory "$PACKAGES" && installation read_file "$file" "$conf/$name" >"$part" && sync "$part"; } ||
        fail "cannot read the original $name from $file" "check that file and the disk at $STATE, then try again"
    ! has_digest "$original" <"$part" || { mv "$part" "$(staged_default)" && sync "$PACKAGES"; } || fail_write "$(staged_default)"
    rm -f "$part" "$(staged_file "$format")" # see `save_package`
}
