# --- the format of the keystore, which follows the version of the engine

needs_new_keystore() { # An engine brings its keystore to the present format itself, if it may write to the folder.
    case $(keystore)-$kind in
    none-*) return 1 ;;
    plain-*elasticsearch) return 1 ;; # the package has done it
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
