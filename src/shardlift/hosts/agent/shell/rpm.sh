# --- installation type: rpm, with rpm and dnf or dnf5

rpm_owner() { # FILE. After an interruption, two versions own it.
    local found
    found=$(rpm -qf --qf '%{NAME} ' "$1" 2>/dev/null) && echo "${found%% *}"
}

rpm_version() { rpm -q --qf '%{VERSION}\n' "${kind#* }" | sort -V | tail -n 1; }

rpm_state() { # after an interruption, the database has both versions
    local found
    found=$(rpm -q "${kind#* }" 2>/dev/null) || return
    test "$(printf '%s\n' "$found" | wc -l)" = 1 && echo installed || echo half-installed
}

rpm_list_files() { rpm -ql "${kind#* }"; }

rpm_list_configuration() {
    rpm -q --qf '[%{FILENAMES} %{FILEDIGESTS} %{FILEFLAGS:fflags}\n]' "${kind#* }" | awk '$3 ~ /c/ { print $1, $2 }'
}

rpm_manifest() { rpm -q --qf '[%{FILEDIGESTS} %{FILENAMES}\n]' "${kind#* }" | sed 's/^0* /- /' | relative_manifest; }

rpm_list_replaced_files() { # the flag n is %config(noreplace), and g is %ghost
    rpm -q --qf '[%{FILEFLAGS:fflags}:%{FILEDIGESTS} %{FILENAMES}\n]' "${kind#* }" | sed -nE '/^[^:]*:0* /d; s/^[^ng:]*://p'
}

rpm_unpackaged() {
    local file
    for file; do rpm_owner "$(readlink -f -- "$file")" >/dev/null || printf '%s\n' "$file"; done
}

rpm_keeps_other_files() { :; }

# shellcheck disable=SC2086 # several files
rpm_is_held() { grep -qsE "^([0-9]+:)?$package-[0-9]|^name *= *\"$package\"" $VERSION_LOCKS; }

rpm_read_default() {
    rpm -qpl "$(staged_file rpm)" | grep -qxF "/etc/$package/$1" && rpm_read_file "$(staged_file rpm)" "/etc/$package/$1"
}

rpm_inspect() { inspect_package; }
rpm_default_data_path() { echo "/var/lib/$product"; }
rpm_unpack() { unpack_package "$1"; }
rpm_preflight() { preflight_package; }
rpm_flush() { flush_trees "$(readlink -f -- "$(rpm --eval '%{_dbpath}')")"; }
rpm_find_release() { find_package; }
rpm_save() { save_package; }
rpm_is_intact() { is_package_intact; }

rpm_install() {
    record_unprotected_files
    install_package
    restore_unprotected_files
}

rpm_restore() {
    restore_package
    record_unprotected_files
    restore_unprotected_files
}

# --- OpenSearch before 2.14 does not mark its plugins' configuration as %config, so rpm overwrites the operator's edits

list_unprotected_files() { # print the packaged digest and the name of each
    test "$(readlink -f -- "/etc/$package")" = "$conf" || return 0
    rpm -q --qf '[%{FILEFLAGS:fflags}:%{FILEDIGESTS} %{FILENAMES}\n]' "$package" |
        sed -nE "s,^[^c:]*:([0-9a-f]{64}) /etc/$package/,\1 ,p"
}

record_unprotected_files() { # if the package database describes the saved version
    test "$(installed_version) $(package_state)" = "$(cat "$task/$unit/version" 2>/dev/null) installed" || return 0
    list_unprotected_files | durable "$task/$unit/unprotected" || fail "cannot write to $task" "check that disk, then try again"
}

was_edited() { # COPY of the saved configuration, NAME, packaged DIGEST
    local file="$1/$2"
    test "$(readlink -f -- "${file%/*}")" = "${file%/*}" || return 1
    test -L "$file" || { test -f "$file" && test "$(sha256sum <"$file" | cut -c 1-64)" != "$3"; }
}

restore_unprotected_file() { # COPY NAME
    local name="$2" default
    if as_engine test ! -d "$(above "$conf/$name")"; then # the new release no longer has that plugin
        test -L "$1/$name" || set_aside "$conf/$name" cat -- "$1/$name"
        return
    fi
    # Without the new default in its place, the file gets its saved owner and mode again.
    default=$(list_unprotected_files | awk -v name="$name" '$2 == name { print $1 }')
    test -z "$default" || is_edited "$conf/$name" "$default" || in_configuration rm -f -- "$conf/$name" || return
    ! must_restore "$1" "$name" || restore_entry "$1" "$name"
}

restore_unprotected_files() {
    local copy digest file
    test -s "$task/$unit/unprotected" || return 0
    copy=$(readlink -f -- "$task/$unit")/configuration
    unpack_saved_configuration "$copy"
    while read -r digest file; do
        ! was_edited "$copy" "$file" "$digest" || restore_unprotected_file "$copy" "$file" </dev/null ||
            fail "cannot restore $conf/$file, which the package has overwritten" "check the permissions and the disk there, then try again"
    done <"$task/$unit/unprotected"
    rm -rf "$copy"
    flush_engine_trees "$conf" || fail_write "$conf/"
    remove_record "$task/$unit/unprotected"
}

# --- what packages.sh and sources.sh need of a package manager

rpm_identify() { rpm -qp --qf '%{NAME} %{VERSION}' "$1"; } # FILE

rpm_size() { rpm -qp --qf '%{SIZE}' "$1" 2>/dev/null; } # FILE

rpm_extract() { rpm2cpio "$1" | cpio -idm --quiet; } # FILE

rpm_read_file() { rpm2cpio "$1" | cpio -i --quiet --to-stdout ".$2"; } # FILE PATH

rpm_manager() { echo rpm; }

# The scripts get the number of versions in the database, and Elasticsearch's accept at most 2. A first run without them
# also deletes the files of the version that an interruption has left.
rpm_install_with_scripts() {
    test "$(rpm -q "$package" | wc -l)" -le 1 || rpm_install_without_scripts || return
    call_installer rpm -U --oldpackage --replacepkgs
}

rpm_install_without_scripts() { call_installer rpm -U --oldpackage --replacepkgs --noscripts; }

rpm_restore_scripts() { :; } # the database has them anyway

rpm_verify() { rpm -V --nodeps --noscripts "$package"; }

rpm_remove() { rpm -e --nopostun "${kind#* }"; } # see `deb_remove`

rpm_lock_files() { rpm --eval '%{_rpmlock_path}'; }

version_lock_file() { if is_dnf5; then echo "${VERSION_LOCKS##* }"; else echo "${VERSION_LOCKS%% *}"; fi; }

print_version_lock() {
    local release
    release=$(rpm -q --qf '%{VERSION}-%{RELEASE}' "$package")
    is_dnf5 || { echo "$package-0:$release.*" && return; }
    test -s "$task/$unit/hold" || echo 'version = "1.0"'
    printf '\n[[packages]]\nname = "%s"\n[[packages.conditions]]\nkey = "evr"\ncomparator = "="\nvalue = "%s"\n' \
        "$package" "$release"
}

rpm_hold() { # `hold` gets the previous version locks
    local file
    file=$(version_lock_file)
    test ! -e "$file" || durable "$task/$unit/hold" <"$file" || return
    (umask 022 && make_directory "${file%/*}" && print_version_lock >>"$file") && flush "$file"
}

rpm_move_hold() { # PREVIOUS_VERSION, which the lock still specifies
    local file previous
    previous=$(echo "$1" | sed 's/\./\\./g')
    for file in $VERSION_LOCKS; do
        test -e "$file" || continue
        { cp -p -- "$file" "$file.new" && sed -E -e "/^([0-9]+:)?$package-[0-9]/s/$previous/$version/" \
            -e "/^name *= *\"$package\"/,/^\[\[packages\]\]/s/$previous/$version/" "$file" >"$file.new" && commit_file "$file"; } ||
            { rm -f "$file.new" && return 1; }
    done
}

rpm_unhold() { # unless the operator has edited the locks since
    local file
    file=$(version_lock_file)
    { cat "$task/$unit/hold" && print_version_lock; } | cmp -s - "$file" || return 0
    if test -s "$task/$unit/hold"; then cat "$task/$unit/hold" >"$file" && flush "$file"; else remove_record "$file"; fi
}

rpm_find_cached() { false; } # dnf deletes a package after its installation

rpm_refresh_command() { echo 'dnf makecache'; }

rpm_refresh() {
    local problem
    # With repo_gpgcheck=1, dnf 4 asks before it accepts the repository's key. With dnf5, the operator installs the key.
    set -- --setopt=timeout=20 --setopt=retries=1 --refresh makecache
    is_dnf5 || set -- --assumeyes "$@"
    run_dnf "$@" || locked "$output" || { problem=$output && run_dnf_anyway "$@" && output=$problem; }
}

rpm_source_errors() { printf '%s\n' "$1" | grep -E '^ *- |(^|: )Error:|^Failed to download'; } # OUTPUT of `refresh`

rpm_offered() {
    run_dnf_anyway --cacheonly repoquery --queryformat '%{version}\n' "$package" && printf '%s\n' "$output" | grep '^[0-9]'
}

rpm_download() { # into `work`. dnf checks the signature, and also downloads the dependencies.
    local action
    room "$PACKAGES" 1073741824 "the package"
    if is_dnf5; then
        download_with_dnf5
        return
    fi
    for action in install downgrade reinstall; do # for the installed version, the first two succeed and do nothing
        run_dnf_anyway --assumeyes --downloadonly --downloaddir="$work" "$action" "$package-$version" &&
            find "$work" -name '*.rpm' | grep -q . && return
    done
    false
}

download_with_dnf5() { # It checks signatures only while it installs. rpm also reports an unsigned package as OK.
    local file
    run_dnf_anyway --assumeyes download --resolve --destdir="$work" "$package-$version" || return
    find "$work" -name "$package-$version*" | while read -r file; do
        case $(rpmkeys --checksig "$file" 2>&1) in *' signatures OK') continue ;; esac
        fail "$package $version has no signature that this host trusts" \
            "run rpm --import with the vendor's key, or add the package to Shardlift: shardlift image add FILE"
    done || exit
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
