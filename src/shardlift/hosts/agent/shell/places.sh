# --- the file systems of snapshot repositories and data paths. Compose runs this file in a node's container.

describe_places() { # KIND PATH ...: print KIND PATH DEVICE BLOCK_SIZE BLOCKS AVAILABLE TYPE REAL_PATH
    # A path that does not exist is described by its nearest parent. A hung mount gives no line.
    as_engine timeout 10 sh -c 'kind=$1 && shift && for path; do
            known=$path rest=
            until test -e "$known"; do rest=/${known##*/}$rest known=$(dirname -- "$known"); done
            real=$(readlink -f -- "$known") || continue
            sizes=$(stat -f -c "%S	%b	%a	%T" "$real") && device=$(stat -c %d "$real") || continue
            printf "%s\t%s\t%s\t%s\t%s\n" "$kind" "$path" "$device" "$sizes" "${real%/}$rest"
        done' sh "$@" 2>/dev/null
    return 0
}

report_places() { # of the absolute paths on standard input, and of the unit's data paths
    local directories
    directories=$(grep '^/')
    describe_folders
    require_engine_commands
    for_each_path "$directories" describe_directory
    for_each_path "$(likely_data_paths)" describe_data_path
    put private_tmp "$(show PrivateTmp)"
}

describe_directory() { describe_places directory "$1" </dev/null; }

describe_data_path() { describe_places data "$1" </dev/null; }
