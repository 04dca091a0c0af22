# --- the trust store of the bundled JDK. An upgrade carries the operator's certificates over to the new JDK.
#
# A new JDK drops the CAs that are no longer trustworthy, so none of the old JDK's may follow. Only the original store
# shows which those are: most builds end their aliases with " [jdk]", but Temurin 11 does not.
#
# TASK/UNIT/home has `trust-store` (see `classify_trust_store`), `certificates` if the added ones are known, and
# `carried` once the new JDK has them. A certificate is a line `BASE64 ALIAS`.
TRUST_STORE=jdk/lib/security/cacerts

# keytool reads no store from a pipe, and rewrites a store in place. So it works on a copy of standard input.
KEYTOOL='work=$(mktemp -d) && cd "$work" || exit
trap "rm -rf $work" EXIT
program=$1
run_keytool() {
    LC_ALL=C.UTF-8 timeout 120 "$program" -J-Xmx64m -J-XX:-UsePerfData -J-XX:TieredStopAtLevel=1 -J-Duser.language=en -keystore ./store "$@"
}
cat >store || exit
if test $# = 1; then
    run_keytool -list -rfc -storepass changeit || run_keytool -list -rfc
else
    echo "$2" | base64 -d | run_keytool -importcert -noprompt -storepass changeit -alias "$3" >&2 && cat store
fi'

use_keytool() { # [BASE64 ALIAS]: list the store on standard input, or print it with this certificate added
    local jdk foreign
    jdk=$(real_home)/jdk
    set -- sh -c "$KEYTOOL" sh "$jdk/bin/keytool" "$@"
    # Root runs the JDK only if nobody else can have changed it. A JDK has links only among its licenses.
    if root_only "$jdk" && foreign=$(find "$jdk" -name legal -prune -o '(' ! -uid 0 -o -perm /022 ')' -print -quit) && test -z "$foreign"; then
        "$@"
    else
        as_engine "$@"
    fi
}

list_certificates() { # of the store on standard input; fail if there is none
    use_keytool 2>/dev/null | tr -d '\r' | awk '
        sub(/^Alias name: /, "") { alias = $0 }
        /^Entry type: / { trusted = $3 == "trustedCertEntry" }
        /^-----END / && trusted { print encoded, alias }
        { encoded = /^-----BEGIN / ? "" : encoded $0 }' | grep .
}

has_change() { printf '%s\n' "$changes" | grep -qxE "($1) [a-z]+ ($2)"; } # KINDS NAMES, as patterns

has_external_store() { # whether the link will still work after the upgrade
    case $(as_engine readlink -e -- "$home/$TRUST_STORE") in '' | "$(real_home)"/*) false ;; esac
}

classify_trust_store() { # print a TrustStoreState of model/home_files.py, for `changes`
    if has_change linked 'jdk|jdk/lib|jdk/lib/security' || has_change 'changed|added' jdk/release; then
        echo other-jdk
    elif ! has_change 'changed|added|linked' $TRUST_STORE; then
        echo unchanged
    elif ! can_replace $TRUST_STORE; then
        echo inaccessible
    elif is_home_link $TRUST_STORE && has_external_store; then
        echo linked
    elif is_home_link $TRUST_STORE || test "$(choose_copy $TRUST_STORE)" = none || ! as_engine test -e "$home/jdk/bin/keytool"; then
        echo inaccessible
    else
        classify_listing
    fi
}

classify_listing() { # only keytool's own verdict is a fact about the store. Any other failure leaves its state unknown.
    local listing
    if listing=$(read_home_file $TRUST_STORE | use_keytool 2>&1); then
        case $listing in *'Entry type: trustedCertEntry'*) echo changed ;; *) echo inaccessible ;; esac
    else
        case $listing in *'keytool error: '*) echo inaccessible ;; *) echo unknown ;; esac
    fi
}

# --- the original store

kept_original_store() { echo "$REPLACED/originals/$package-$version.cacerts"; }

find_original_store() {
    local file
    for file in "$(staged_file cacerts)" "$(kept_original_store)"; do
        test -e "$file" && has_digest "$(packaged_digest $TRUST_STORE)" <"$file" && echo "$file" && return
    done
    false
}

find_original_package() {
    test "$format" != archive || return
    if test -e "$(staged_file "$format")"; then staged_file "$format"; else installation find_cached; fi
}

stage_original_store() { # of an installed package, if the operator has changed the store
    local manifest file part
    describe
    package=$(installed_package) version=$(installed_version)
    manifest=$(read_manifest) part=$(staged_file cacerts).part
    test -n "$(packaged_digest $TRUST_STORE)" && read_home_file $TRUST_STORE >/dev/null || return 0
    ! is_as_packaged $TRUST_STORE && ! find_original_store >/dev/null || return 0
    file=$(find_original_package) || { put lacks "$format" "$package" "$version" && return; }
    { make_directory "$PACKAGES" && installation read_file "$file" "$(real_home)/$TRUST_STORE" >"$part" && stage_file "$part" cacerts; } ||
        fail "cannot read the original trust store from $file" "check that file and the disk at $STATE, then try again"
    rm -f "$(staged_file "$format")" # see `save_package`
}

save_added_certificates() { # DIRECTORY
    local original
    classify_trust_store >"$1/trust-store" || return
    ! grep -qx unknown "$1/trust-store" || return
    grep -qx changed "$1/trust-store" && original=$(find_original_store) || return 0
    list_certificates <"$original" >"$1/original" && read_home_file $TRUST_STORE | list_certificates >"$1/current" || return
    # The alias identifies the CAs of an even older JDK, whose store the operator has copied.
    awk 'NR == FNR { seen[$1] = 1; next } !/ \[jdk\]$/ && !seen[$1]++' "$1/original" "$1/current" >"$1/certificates"
}

# --- the installation

unlink_jdk() { # dpkg and rpm would unpack the new JDK into the link's target
    local entry files
    for entry in jdk jdk/lib jdk/lib/security; do
        is_home_link $entry || continue
        files=$(installation list_files)
        ! is_listed "$home/$entry" "$files" || is_listed "$home/$TRUST_STORE" "$files" || continue # the package's own link
        { set_aside "$home/$entry.link" beside $entry readlink -- "$home/$entry" && beside $entry rm -- "$home/$entry"; } ||
            fail "cannot remove the link $home/$entry" "remove it, then try again"
    done
}

relink_missing_jdk() { test "$2 $3" != 'jdk linked' || as_engine test -e "$home/jdk" || restore_home_link "$@"; } # COPY_PATH NAME KIND

relink_trust_store() { test "$2" != $TRUST_STORE || restore_home_link "$@"; } # COPY_PATH NAME

import_certificates() { # FILE. The store changes in one step, and a repetition adds nothing.
    local store="$1.store" present encoded label
    read_home_file $TRUST_STORE >"$store" && present=$(list_certificates <"$store") || return
    # The next upgrade needs this store, and the repository may have dropped the package by then.
    test -e "$(kept_original_store)" || { make_directory "$REPLACED/originals" && durable "$(kept_original_store)" <"$store"; } || return
    while read -r encoded label; do
        case $present in *"$encoded "*) continue ;; esac
        while printf '%s\n' "$present" | cut -d ' ' -f 2- | grep -qxF -- "$label"; do label=$label-added; done
        use_keytool "$encoded" "$label" <"$store" >"$store.new" && mv "$store.new" "$store" || return
        present=$(printf '%s\n' "$present" "$encoded $label")
    done <"$1"
    write_home_file "$store" $TRUST_STORE "$ALIKE"
}

carry_trust_store() {
    local directory="$task/$unit/home"
    each_saved_change relink_missing_jdk || fail "cannot link $home/jdk again" "check the permissions there, then try again"
    can_replace $TRUST_STORE || return 0
    if grep -qsx linked "$directory/trust-store"; then
        each_saved_change relink_trust_store
    elif test -e "$directory/certificates" && ! is_home_link $TRUST_STORE; then
        import_certificates "$directory/certificates"
    else
        return 0
    fi || fail "cannot carry your certificates over to $home/$TRUST_STORE" "check that disk and /tmp, then try again"
    beside $TRUST_STORE sync -- "$home/${TRUST_STORE%/*}"
    set_marker "$directory/carried"
}

report_carried_files() {
    local directory="$task/$unit/home" label
    { test -s "$directory/changes" || test -s "$task/$unit/outside/changes"; } && test -d "$REPLACED/$key" || return 0
    put copies "$REPLACED/$key"
    if test ! -e "$directory/carried"; then
        grep -qx unchanged "$directory/trust-store" || put uncarried yes
    elif test -e "$directory/certificates"; then
        while read -r _ label; do put carried "$label"; done <"$directory/certificates"
    fi
}
