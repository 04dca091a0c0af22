# --- the files that the analyzers of an index read whenever one of its shards opens

report_missing_files() { # of those on standard input, which are absolute or relative to the configuration directory
    describe_folders
    require_engine_commands
    within "$conf" sh -c 'while IFS= read -r name; do test -r "$name" || printf "missing\t%s\n" "$name"; done'
}
