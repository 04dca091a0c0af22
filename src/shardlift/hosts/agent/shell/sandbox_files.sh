# --- the node's files in a sandbox. These functions run as the engine's user, and change only the working directory,
# which has the copy.

# Arguments: the original directory, and its unreadable entries. It prints each directory whose files the user can open
# by name, although it cannot list them.
ADD_PLACEHOLDERS='original=$1 && shift
for each; do
    name=./${each#"$original"/}
    chmod u+w "${name%/*}" && rm -rf "$name" || exit
    if test -d "$each"; then mkdir "$name"; else touch "$name"; fi && chmod 0 "$name" || exit
    test ! -d "$each" || test ! -x "$each" || printf "%s\n" "$each"
done'

# An engine ignores an absent keystore, but fails on one that it cannot read. So each unreadable entry becomes an empty
# one without permissions, and the engine decides whether it matters. Nothing opens the original.
mirror_unreadable_files() { # ORIGINAL
    local unlisted
    unlisted=$(as_engine find "$1/" -ignore_readdir_race -mindepth 1 ! -type l '(' ! -readable -o -type d ! -executable ')' \
        -prune -exec sh -c "$ADD_PLACEHOLDERS" sh "$1" {} +) || return
    test -z "$unlisted" ||
        put incomplete "the copy lacks the files in ${unlisted%%[[:cntrl:]]*}, because the user $user cannot list them"
}

ADD_METADATA_PLACEHOLDERS='while IFS="	" read -r name bytes; do
    test -e "$1/$name" && test ! -r "$1/$name" || continue
    mkdir -p "./${name%/*}" && truncate -s "$bytes" "./$name" && chmod 0 "./$name" || exit
done'

mirror_unreadable_metadata() { # DATA_PATH, with the output of `metadata_files` on standard input
    as_engine sh -c "$ADD_METADATA_PLACEHOLDERS" sh "$1"
}

# Argument: the original directory. Nothing can be written through a link that the user cannot enter, so that one stays.
DETACH_DIRECTORIES='while IFS= read -r rest; do
    rest=$rest/ name=.
    while test -n "$rest"; do
        name=$name/${rest%%/*} rest=${rest#*/}
        test -L "$name" && test -d "$1/$name" && test -x "$1/$name" || continue
        target=$(readlink -f -- "$1/$name") && rm "$name" && mkdir "$name" &&
            find "$target" -mindepth 1 -maxdepth 1 -exec ln -s -t "$name" {} + || exit
    done
done'

# A copied link still leads to the live directory. So before a directory of the copy is changed, each link on the way
# becomes a real directory, with a link to each entry. tar, rm and `sed -i` replace such a link instead of following it.
detach_directories() { # ORIGINAL, with the relative names of the directories on standard input
    as_engine sh -c "$DETACH_DIRECTORIES" sh "$1"
}
