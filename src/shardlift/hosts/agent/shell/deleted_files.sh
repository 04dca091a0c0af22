# --- the files of a release that the operator has deleted, such as a vulnerable JAR. See home_files.sh.

# For each name on standard input that is missing, print the first missing entry on the way to it. An entry counts as
# missing only in a directory that this user can enter, and that no link leads to.
FIND_MISSING='top=$(pwd -P) || exit
exists() { test -e "$1" || test -L "$1"; }
while IFS= read -r name; do
    entry=./$name
    ! exists "$entry" || continue
    until exists "${entry%/*}"; do entry=${entry%/*}; done
    directory=${entry%/*}
    test "$(cd "$directory" 2>/dev/null && pwd -P)" != "$top${directory#.}" || printf "%s\n" "${entry#./}"
done'

list_deleted_entries() { # in `manifest`. A removed plugin is none: see `removed_plugins`.
    local plugins
    plugins=$(printf '%s\n' "$manifest" | sed -n 's,^[^ ]* plugins/\([^/]*\)/plugin-descriptor.properties$,\1,p')
    printf '%s\n' "$manifest" | grep -vE '^(- |[^ ]* config/)' | cut -d ' ' -f 2- | within "$home" sh -c "$FIND_MISSING" | sort -u |
        grep -vxF -e plugins -e "$(printf '%s\n' "$plugins" | sed 's,^,plugins/,p; s,^plugins/,bin/,')"
}

list_packaged_entries() { # NAME: print it and everything that `manifest` has below it, each directory after its entries
    printf '%s\n' "$manifest" | cut -d ' ' -f 2- | TOP=$1 awk '
        { while (index($0 "/", ENVIRON["TOP"] "/") == 1) { print; if (!sub("/[^/]*$", "")) break } }' | sort -ru
}

delete_packaged_entries() { # NAME: delete what the package has just unpacked there. Any other file stays.
    local entry
    test -n "$manifest" || return
    list_packaged_entries "$1" | while IFS= read -r entry; do
        if test -n "$(packaged_digest "$entry")"; then
            ! is_as_packaged "$entry" || beside "$entry" rm -f -- "$home/$entry" || exit
        elif is_home_link "$entry"; then
            beside "$entry" rm -f -- "$home/$entry" || exit
        else
            beside "$entry" rmdir -- "$home/$entry" 2>/dev/null || true
        fi </dev/null
    done
}
