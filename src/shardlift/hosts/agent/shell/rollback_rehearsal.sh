# --- the rehearsal of a rollback: the saved release starts in the sandbox of rehearsal.sh, with the configuration, unit
# files and metadata that the rollback would restore

rehearse_rollback() {
    need_release
    look
    folders=$(cat "$keeping/data/folders") metadata_below=/$trees/tree
    start_rehearsal yes lay_out_rollback
}

lay_out_rollback() { # like `lay_out_copy`
    local saved="$REHEARSAL/saved" step
    mkdir "$REHEARSAL/config" && cat >"$REHEARSAL/replacements.tar"
    installation unpack "$REHEARSAL/new"
    { copy_added_files && { ! has_files_of_version || each_saved_change apply_saved_change; }; } ||
        rehearsed unknown "the agent cannot copy the files that were changed in $home"
    copy_configuration || rehearsed unknown "the user $user cannot copy $conf"
    unpack_saved_configuration "$saved"
    plan_configuration_restore "$saved" | while IFS= read -r step; do
        cd "$REHEARSAL/config" || exit
        case $step in
        restore*) tar -C "$saved" --no-recursion -cf - "./${step#* }" | as_engine tar -xf - ;;
        remove*) as_engine rm -f "./${step#* }" ;;
        esac || exit
    done || rehearsed unknown "the user $user cannot copy the saved configuration"
    (cd "$REHEARSAL/config" && redirect_jvm_logs)
    replace_plugins "$REHEARSAL/new$home"
    cp -a "$task/files" "$REHEARSAL/restored"
    binds="$REHEARSAL/config:$conf $REHEARSAL/new$home:$(readlink -f -- "$home")"
    service=$(future_service)
    use_future_environment
}
