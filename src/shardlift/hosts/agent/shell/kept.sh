# --- what the old version needs after an upgrade with a downtime, and the return to it. This part needs GNU's programs.
# Each kind of node has its own KEPT, proven_data_paths, engine_mark, need_stopped, recall, keep_engine, keep_down and
# return_engine.
#
# Only root can write to KEPT/KEY:
#     release/          the engine and its configuration, with the digest of each file
#     data/             what each tree has. The trees count only while this folder exists
#     folders           the data folders that may have a tree
#     UNIT.returning    a return has begun, and is not complete; not empty if the data was untouched then
#     returned          the last attempt that is complete
# Each data folder has shardlift-kept-KEY, where only the service user works:
#     tree/             the kept data, which nothing ever changes
#     next/             a tree that is not whole yet, or waits for its place
#     newer.*/          the data that a return has found

FOR_DATA="for name in $DATA_ENTRIES; do"
PRESENT=$FOR_DATA' ! test -e $name && ! test -L $name || set -- "$@" $name; done'
CACHE=shared_snapshot_cache # it can fill its disk, and an engine forgets its content at each start
# The caches of searchable snapshots can fill a disk too, and the engine fetches them again from the repository.
CACHES='(nodes/0/)?(cache|snapshot_cache|indices/[^/]+/[0-9]+/snapshot_cache)'
# Lucene never changes such a file. Engines rewrite others in place, such as translog.ckp.
LINKED='$1 ~ /^(nodes\/0\/)?indices\/[^\/]+\/[0-9]+\/index\/[^\/]+$/ && $1 !~ /\/write\.lock$/'

open_kept() { keeping=$KEPT/$key trees=shardlift-kept-$key task=$KEPT/$key/release patience_s=1800; }

lock_kept() { # a verb goes on if its caller is lost, and the next one waits for it
    trap : HUP PIPE
    exec 6<"$keeping" && flock -w $patience_s 6 ||
        fail "another agent is still working on $keeping" "find it with ps, wait for it to finish, then try again"
}

within() { as_engine sh -c 'umask 027 && cd "$1" && shift && exec "$@"' sh "$@"; } # FOLDER COMMAND ...

each_folder() { # LIST FUNCTION: call it with `data` and its `place` in the list, until it fails
    place=0
    while IFS= read -r data <&5; do
        place=$((place + 1))
        "$2" 5<&- || return
    done 5<"$1"
}

cannot() { # WHAT OUTPUT FOLDER
    case $2 in *'o space left'* | *'uota exceeded'*)
        fail "the disk at $3 is too full to $1" "free up space on it, but do not touch $trees; then try again"
        ;;
    esac
    fail "the agent cannot $1: $(printf '%s\n' "${2:-a write has failed}" | head -n 1)" "check the disk and the permissions at $3, then try again"
}

# --- trees

listing() { # FOLDER: print path, type, size and time of the data in it. After an error, it equals no whole listing.
    skipped=$CACHES
    test ! -d "$keeping/data" || test -e "$keeping/data/without-caches" || skipped=none # protocol 2 kept them
    {
        within "$1" env "SKIPPED=$skipped" sh -c "$PRESENT"'
            test $# = 0 || find "$@" -regextype posix-extended -regex "$SKIPPED" -prune -o -type d -printf "%p\td\n" \
                -o ! -name '$CACHE' -printf "%p\t%y\t%s\t%T@\n"' </dev/null ||
            echo "$1 (unreadable)"
    } | sort
}

named() { awk -F '\t' "$2"' { print $1 }' "$1"; } # LISTING CONDITION

digests() { # FOLDER LISTING: of the copies. To read Lucene's files would take hours, and they have checksums inside.
    named "$2" "\$2 == \"f\" && !($LINKED)" | within "$1" xargs -r -d '\n' sha256sum --
}

shard_files() { awk -F '\t' '{ sub(/^nodes\/0\//, "") } $2 != "d" && $2 != "f" || /^indices\/[^\/]+\/[0-9]+[\/\t]/' | sort; }

next_tree() { # FOLDER LISTING: make `next` of the present data folder from this one
    next=$data/$trees/next
    as_engine rm -rf -- "$next" && within "$data" mkdir -p "$trees/next" &&
        named "$2" '$2 == "d"' | within "$1" tar --no-recursion -cf - -T - | within "$next" tar -pxf - &&
        named "$2" "\$2 == \"f\" && $LINKED" | within "$1" xargs -r -d '\n' cp -l --parents -t "$next" -- &&
        named "$2" "\$2 == \"f\" && !($LINKED)" |
        within "$1" xargs -r -d '\n' cp --preserve=mode,timestamps --parents -t "$next" -- || return
    listing "$next" | cmp -s - "$2" || { echo "its files changed during the operation" && return 1; }
    flush_engine_trees "$next" && within "$data" sync .
}

UNFIT='test -d _state || test -d nodes/0/_state || { echo empty && exit; }
test ! -e nodes/1 || { echo shared && exit; }
'$PRESENT'
find "$@" ! -type d ! -type f -printf "odd %p\n" -quit -o -type d -printf "%D\n" -o ! -writable ! -user "$(id -u)" \
    -printf "foreign %p\n" -quit 2>/dev/null | grep -vx "$(stat -c %d .)" | head -n 1
probe=.shardlift-probe.$$
touch $probe || exit
ln $probe $probe.link 2>/dev/null || echo unlinked
rm -f $probe $probe.link'

need_fit() { # the data folder: a tree there would have all of it
    require_no_mount_in_entries "$data"
    found=$(within "$data" sh -c "$UNFIT" 2>&1 </dev/null) || cannot "save the data of $data" "$found" "$data"
    case $found in
    '') ;;
    empty) fail "$data contains no node data" "set path.data in the node's configuration to the directories that it uses" ;;
    shared) fail "$data contains the data of several nodes" "give each node its own directory, and remove nodes/1" ;;
    unlinked) fail "the file system of $data does not support hard links" "move the data to one that does, such as ext4 or XFS" ;;
    odd*) fail "$data/$(echo "${found#odd }" | head -n 1) is a link or a special file" "set path.data to the real directory" ;;
    foreign*) fail "$data/$(echo "${found#foreign }" | head -n 1) belongs to a different user" "change its owner to $user" ;;
    *) fail "part of $data is on a different file system, which hard links cannot span" "mount that file system at $data itself" ;;
    esac
}

need_unlocked() { # the data folder: also by an engine that a person has started, or that has outlived its parent
    for found in $(within "$data" stat -c %d:%i node.lock nodes/0/node.lock 2>/dev/null); do
        device=${found%:*}
        device=$(printf %02x:%02x $((device >> 8 & 4095)) $((device & 255 | device >> 12 & 1048320)))
        ! grep -qsF " $device:${found#*:} " /proc/locks ||
            fail "an engine is still running on $data" "find it with: fuser -v $data/node.lock $data/nodes/0/node.lock; stop it, then try again"
    done
}

need_keepable() {
    cp --version 2>/dev/null | grep -q GNU && find --version 2>/dev/null | grep -q GNU ||
        fail "this host does not have GNU cp and find, which are needed to save rollback data" "use a snapshot instead"
    proven_data_paths | while IFS= read -r data; do
        need_fit
        room "$data" $((2 * $(listing "$data" 2>/dev/null | copied_bytes))) "the rollback data" # a rollback copies them again
    done || exit
}

copied_bytes() { awk -F '\t' "!($LINKED)"' { sum += $3 } END { printf "%.0f", sum }'; } # of the listing on standard input

# --- keep

need_old_engine() { # or the files of the new version would replace the only ones of the old
    test ! -e "$keeping/$unit.returning" && test ! -e "$keeping/returned" &&
        { test ! -e "$task/mark" || test "$(engine_mark)" = "$(cat "$task/mark")"; } ||
        fail "the engine has changed since $keeping was saved, so those files cannot be replaced" "roll back or finalize the task"
}

keep_release() {
    describe
    need_old_engine
    make_directory "$keeping" || cannot "save the release" "" "$KEPT"
    lock_kept
    task=$keeping/release.new
    rm -rf "$task" && mkdir -p "$task/$unit" || cannot "save the release" "" "$KEPT"
    trap 'rm -rf "$keeping/release.new"; rmdir "$keeping" "$KEPT" 2>/dev/null' EXIT
    saved=$task/$unit/config.tar && save_configuration
    keep_engine
    output=$({
        engine_mark >"$task/mark" && within "$conf" find . >"$task/names" 2>/dev/null
        cd "$task" && test -s mark && test -s names && find . -type f -exec sha256sum {} + >../digests && mv ../digests . &&
            flush_trees "$task" && rm -rf ../release && cd .. && mv -T release.new release && sync .
    } 2>&1) || cannot "save the release" "$output" "$KEPT"
}

need_release() {
    test -e "$task/digests" ||
        fail "this host has no saved release for this node in $keeping" "check that the node is still on this host; if so, it can only be recovered from a snapshot"
    recall
}

keep_data() {
    need_release
    lock_kept
    need_stopped
    need_old_engine
    proven_data_paths | grep -q . || fail "the node's data paths were not recorded before it stopped" "retry"
    new=$keeping/data.new
    rm -rf "$keeping/data" "$new" && sync "$keeping" && remove_trees || cannot "replace the rollback data" "" "$KEPT"
    trap 'rm -rf "$new"; remove_trees' EXIT
    output=$({ mkdir "$new" && : >"$new/without-caches" &&
        proven_data_paths >"$new/folders" && durable "$keeping/folders" <"$new/folders"; } 2>&1) ||
        cannot "save the data" "$output" "$KEPT"
    each_folder "$new/folders" keep_tree
    need_stopped
    output=$({ find "$new" -exec sync {} + && mv -T "$new" "$keeping/data" && sync "$keeping"; } 2>&1) ||
        cannot "save the data" "$output" "$KEPT"
    trap - EXIT
    put bytes "$(find "$keeping/data" -name '*.listing' -exec awk -F '\t' '{ sum += $3 } END { printf "%.0f", sum }' {} +)"
}

keep_tree() {
    need_unlocked
    list=$new/$place.listing
    output=$(listing "$data" 2>&1 >"$list") || cannot "save the data" "$output" "$KEPT"
    odd=$(named "$list" '$2 != "d" && $2 != "f"' | head -n 1)
    if test -n "$odd" || ! grep -qE '^(nodes/0/)?_state	d$' "$list"; then
        need_fit
        cannot "save the data of $data" "${output:-$odd}" "$data"
    fi
    output=$({
        next_tree "$data" "$list" && digests "$next" "$list" >"$new/$place.digests" &&
            within "$data/$trees" sh -c 'mv -T next tree && sync .'
    } 2>&1) || cannot "save the data of $data" "$output" "$data"
}

remove_tree() { require_no_mount "$data/$trees" && as_engine rm -rf -- "$data/$trees" && flush_engine_trees "$data/$trees"; }

remove_trees() { test ! -e "$keeping/folders" || each_folder "$keeping/folders" remove_tree; }

# --- look

damaged() { fail "$1" "restore it to its original state; otherwise the cluster can only be recovered from a snapshot"; } # CAUSE

verify() {
    need_release
    found=$(cd "$task" && sha256sum --quiet -c digests 2>/dev/null) ||
        damaged "the rollback file $task/$(echo "$found" | sed 's,^\./,,; s/: FAILED.*//; q') was changed or removed"
    need_kept_engine
    test -s "$keeping/data/folders" || fail "this host has no rollback data for this node in $keeping" "restore a snapshot instead"
    each_folder "$keeping/data/folders" verify_tree
}

first_difference() { # FILE: print a line that only this file or only standard input has
    awk 'FILENAME != "-" { left[$0]; next } $0 in left { delete left[$0]; next } !other { other = $0 }
        END { if (!other) for (other in left) break; print other }' "$1" -
}

verify_tree() {
    tree=$data/$trees/tree list=$keeping/data/$place.listing
    as_engine test -d "$tree" || damaged "the rollback data $tree is missing, or its disk is not mounted"
    test -s "$list" || damaged "the manifest $list of the rollback data is missing"
    found=$(listing "$tree" 2>/dev/null | first_difference "$list") || found=.
    test -n "$found" || found=$(digests "$tree" "$list" 2>/dev/null | first_difference "${list%.*}.digests") || found=.
    test -z "$found" || damaged "the rollback file $tree/$(echo "$found" | sed 's/	.*//; s/^[0-9a-f]\{64\}  //') was changed, added or removed"
    require_no_mount_in_entries "$data"
    as_engine test -d "$data/$trees/next" || room "$data" "$(copied_bytes <"$list")" "the rollback"
}

untouched() { # No engine starts in the middle of a return, so what held at its beginning still holds.
    if test -e "$keeping/$unit.returning"; then
        test -s "$keeping/$unit.returning"
    else
        test -e "$task/digests" && test -s "$keeping/data/folders" && recall && has_kept_data
    fi && put untouched yes || put untouched no
}

has_kept_data() { each_folder "$keeping/data/folders" has_kept_shards; } # An engine writes a new translog into each copy.

has_kept_shards() {
    list=$keeping/data/$place.listing
    test -s "$list" && test "$(listing "$data" 2>/dev/null | shard_files | sha256sum)" = "$(shard_files <"$list" | sha256sum)"
}

# --- return. Each run does all of it again, and deletes no data. So it does not matter where an earlier one has ended.

need_whole() { # or an engine would start on a part of its data, and `free` would delete the rest
    ! has_marker returning ||
        fail "the node's rollback has started, but is not complete" "retry the rollback to complete it"
}

has_marker() { test -n "$(find "$KEPT" -maxdepth 2 -name "$unit.$1" 2>/dev/null)"; } # NAME

return_to_kept() { # ATTEMPT
    need_release
    lock_kept
    require_undamaged "$keeping/returned" "delete it, then try again: the rollback moves the node's current data aside"
    test -e "$keeping/$unit.returning" || test "$(cat "$keeping/returned" 2>/dev/null)" != "$1" || return 0
    need_stopped
    verify
    trap 'each_folder "$keeping/data/folders" remove_next' EXIT
    each_folder "$keeping/data/folders" prepare_tree
    keep_down
    test -e "$keeping/$unit.returning" || output=$(durable "$keeping/$unit.returning" </dev/null 2>&1) ||
        cannot "start the rollback" "$output" "$KEPT"
    need_stopped # another program may have started it since
    ! has_kept_data || output=$(echo untouched | durable "$keeping/$unit.returning" 2>&1) ||
        cannot "start the rollback" "$output" "$KEPT"
    return_engine
    each_folder "$keeping/data/folders" place_tree
    output=$({ echo "$1" | durable "$keeping/returned" && rm "$keeping/$unit.returning" && sync "$keeping"; } 2>&1) ||
        cannot "finish the rollback" "$output" "$KEPT"
    put changed yes
}

remove_next() { as_engine rm -rf -- "$data/$trees/next"; }

prepare_tree() {
    need_unlocked
    output=$(next_tree "$data/$trees/tree" "$keeping/data/$place.listing" 2>&1) ||
        cannot "restore the data of $data" "$output" "$data"
}

SWAP='newer=$(mktemp -d "$1/newer.XXXXXX") || exit
'$FOR_DATA' ! test -e $name && ! test -L $name || mv -T $name "$newer/$name" || exit; done
'$FOR_DATA' ! test -e "$1/next/$name" || mv -T "$1/next/$name" $name || exit; done
rm -f "$newer/'$CACHE'" "$newer/nodes/0/'$CACHE'" && sync . "$1" "$1/next" "$newer"'

place_tree() {
    output=$(within "$data" sh -c "$SWAP" sh "$trees" 2>&1) && listing "$data" | cmp -s - "$keeping/data/$place.listing" ||
        cannot "restore the data of $data" "$output" "$data"
}

# --- free

free_kept() {
    test -d "$keeping" || return 0
    lock_kept
    test ! -e "$keeping/$unit.returning" || need_whole
    rm -rf "$keeping/data" && sync "$keeping"
    if test -e "$keeping/folders"; then
        recall
        output=$(remove_trees 2>&1) || cannot "delete the rollback data" "$output" "the node's data folders"
        rm "$keeping/folders"
    fi
    output=$(rm -rf "$keeping" 2>&1) || cannot "delete $keeping" "$output" "$KEPT"
    flush_removal "$keeping"
    ! rmdir "$KEPT" 2>/dev/null || flush_removal "$KEPT"
}
