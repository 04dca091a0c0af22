# --- the format of the keystore, which follows the version of the engine

# Elasticsearch's packages convert a keystore as root. The tool refuses a file of another owner, and the new file gets
# its group from the directory. With any other permissions than the package's, the script fails or locks the engine out.
can_package_convert_keystore() {
    as_engine test -g "$conf" &&
        test "$(as_engine stat -L -c %u:%g -- "$conf/$product.keystore")" = "0:$(as_engine stat -c %g -- "$conf")"
}

rename_keystore() { as_writer "$conf" mv -fT -- "$1" "$2" && as_writer "$conf" sync "$conf"; } # FROM TO

hide_keystore() { # from the package, which then creates an empty one. `unhide_keystore` replaces that.
    local file="$conf/$product.keystore"
    test "$product" = elasticsearch && test "$(keystore)" = plain && ! can_package_convert_keystore || return 0
    as_engine test -e "$file.shardlift-original" || rename_keystore "$file" "$file.shardlift-original" ||
        fail "cannot rename $file" "make $conf writable by the user $user or only by root, then try again"
}

unhide_keystore() {
    local file="$conf/$product.keystore"
    as_engine test ! -e "$file.shardlift-original" || rename_keystore "$file.shardlift-original" "$file" ||
        fail "cannot rename $file.shardlift-original" "rename it to $file, then try again"
}

needs_new_keystore() { # An engine brings its keystore to the present format itself, if it may write to the folder.
    case $(keystore)-$kind in
    none-*) return 1 ;;
    # The package does not know a directory that only the unit specifies.
    plain-*elasticsearch) test "$conf" != /etc/elasticsearch || ! can_package_convert_keystore || return 1 ;;
    esac
    # Root must find this very folder below, and not a link.
    ! as_engine test -w "$conf" && root_only "${conf%/*}"
}

keystore_password() { # print the file with it, which the unit or all units know
    file=$(setting "${prefix}_KEYSTORE_PASSPHRASE_FILE")
    echo "${file:-$(systemctl show-environment | sed -n "s/^${prefix}_KEYSTORE_PASSPHRASE_FILE=//p")}"
}

upgrade_keystore() { # Root runs no program of the engine. So the engine's user does it, and sees a copy of the folder.
    name=$product.keystore copy=$task/$unit/keystore secret=$(keystore_password)
    mkdir -p "$copy" && chown "$user:$group" "$copy" && cd "$copy" || return
    # shellcheck disable=SC2046 # `identity` prints several words
    as_engine cat "$conf/$name" | as_engine tee "./$name" >/dev/null &&
        as_engine cat "${secret:-/dev/null}" | unshare --mount sh -c 'mount --bind . "$1" && cd / && shift && exec "$@"' \
            sh "$conf" timeout 300 $(identity) env "${prefix}_PATH_CONF=$conf" \
            "${prefix}_JAVA_HOME=$(setting "${prefix}_JAVA_HOME")" "$home/bin/$product-keystore" upgrade &&
        as_engine cat "./$name" | write_file "$(as_engine sha256sum "./$name" | cut -c 1-64)"
    code=$?
    as_engine find . -mindepth 1 -delete
    cd / && rmdir "$copy"
    return $code
}
