# --- the drop-in that keeps an engine stopped. It is all that a person finds if Shardlift is lost.

guard() { printf '%s/%s.d/shardlift-installs.conf' "$UNITS" "$unit"; }

guard_on() { # [LAST LINE] From now on, nothing starts the engine: no package script, no Puppet, no reboot.
    # A mask would not work for a unit in /etc, it would be gone after a reboot, and `systemctl start` would fail.
    file=$(guard)
    mkdir -p -m 755 "${file%/*}" && flush "${file%/*}" && replace_guard "$@" && { is_guarded || systemctl daemon-reload; } ||
        fail "the agent cannot write $file" "check the disk at /etc"
}

replace_guard() { # [LAST LINE]
    printf '%s\n' "$(guard_text)" "$@" >"$(guard).new" && chmod 644 "$(guard).new" && commit_file "$(guard)" && return
    rm -f "$(guard).new"
    return 1
}

guard_text() {
    cat <<END
[Unit]
ConditionPathExists=!$(guard)

# Shardlift works on this engine. Afterwards, it removes this file and starts the engine.
# If Shardlift is lost, start it again: it continues the task. Only if you cannot, start the engine yourself:
#     systemctl list-units 'shardlift-install-*'    # wait until no installation runs
#     rm $(guard)
#     systemctl daemon-reload
#     systemctl start $unit
# The package is whole if this file ends with the line "complete". If not, first install the package again.
#
END
    ! has_marker down || printf '# %s\n' "This node is being rolled back. Without that line, part of its data may be" \
        "in the directory shardlift-kept-* in its data directory: do not start it, and let Shardlift retry the rollback." ""
    # The indent keeps each line of a note a comment, and apart from the mark of a complete package.
    newest=$(set +f && ls -t "$STATE"/tasks/*/"$unit/note" 2>/dev/null | head -n 1)
    test -z "$newest" || sed 's/^/#  /' "$newest"
}

note() { # SHA256
    new=$task/$unit/note.new
    make_directory "$task/$unit" && head -c 65536 >"$new" || fail "the agent cannot write to $task" "check that disk"
    test "$(sha256sum <"$new" | cut -c 1-64)" = "$1" || fail "the note is incomplete, or larger than 64 KiB" "retry"
    # An old systemd reads the rest of a long line as a new one, and continues a comment after a backslash.
    test "$(tr -d '\n -~' <"$new" | wc -c)" = 0 && ! grep -qE '\\ *$|^.{2001}' "$new" &&
        test -z "$(tail -c 1 "$new")" ||
        fail "the note is not plain text" "send whole lines of up to 2000 printable ASCII characters, without a last backslash" 2
    commit_file "$task/$unit/note" || fail_write "$task/$unit/note"
    # An installation may add the mark at any moment. So only a file that has the mark changes now.
    ! is_complete || replace_guard '# complete' ||
        fail "the agent cannot write $(guard)" "check the disk at /etc"
}

is_guarded() { case " $(show DropInPaths) " in *" $(guard) "*) ;; *) false ;; esac } # whether systemd has read the file

is_complete() { grep -qsx '# complete' "$(guard)"; }

need_complete() {
    need_whole
    ! test -e "$(guard)" || is_complete ||
        fail "the package of $unit is not completely installed" \
            "wait for the installation to finish, or repeat it to repair the package"
}

guard_off() {
    file=$(guard)
    test -e "$file" && ! has_marker down || return 0
    rm -f "$file" "$file.new"
    sync "${file%/*}" # or the engine would stay down after a power cut
    rmdir "${file%/*}" 2>/dev/null
    systemctl daemon-reload
}
