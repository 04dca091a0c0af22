# --- what `diagnose` reads from a node's files. This script runs as the engine's user, also in the vendors' images,
# which have neither find nor tar. It writes nothing. Its arguments are one of:
#
#     installation HOME CONFIG PRODUCT    version, plugins, settings, and the header of the keystore
#     data DIRECTORY ...                  the layout, size and node metadata of each data path
#     indices SKIP DIRECTORY ...          index metadata, without the first SKIP indices; `next` is the next value of SKIP
#     backups PREFIX                      the backups of earlier recoveries. This runs as the user who owns them
#
# Names and contents are in Base64. The first line keeps the output out of Shardlift's command log.
READ_EVIDENCE='
FILE_BYTES=262144 PAGE_BYTES=3000000
row() { (IFS="	" && printf "%s\n" "$*"); }
encode() { printf %s "$1" | base64 -w 0; }
content() { test ! -f "$1" || head -c "${2:-$FILE_BYTES}" -- "$1" 2>/dev/null | base64 -w 0; }
modified() { date -r "$1" +%s.%N; }

installation() {
    for jar in "$1/lib/$3"-[0-9]*.jar; do test ! -f "$jar" || row jar "$(encode "${jar##*/}")"; done
    test ! -d "$1/modules/x-pack-security" || row x_pack yes
    for file in "$1"/plugins/*/plugin-descriptor.properties; do
        test ! -f "$file" || row descriptor "$(encode "$file")" "$(content "$file" 16384)"
    done
    for name in "$3.yml" jvm.options; do test ! -r "$2/$name" || row config_file "$name" "$(content "$2/$name")"; done
    test ! -e "$2/$3.keystore" || row keystore "$(content "$2/$3.keystore" $((${#3} + 19)))"
    for file in "$2/$3.keystore" "$2/$3.keystore".[0-9]*; do
        test ! -f "$file" ||
            row keystore_file "$(encode "${file##*/}")" "$(stat -L -c %s "$file")" "$(content "$file" $((${#3} + 19)))"
    done
    for name in "$3.yml" "$3.keystore" jvm.options; do test ! -e "$2/$name" || test -r "$2/$name" || row unreadable "$name"; done
    for file in "$2/$3.yml" "$2/jvm.options" "$1/plugins" "$1"/plugins/*/; do
        test ! -e "$file" || row edited_at_s "$(modified "$file")"
    done
    for file in /var/cache/*-[0-9]*.zip "/var/cache/$3"-*.installing; do
        test ! -e "$file" || row cached "$(encode "${file##*/}")" "$(modified "$file")"
    done
    test -w "$1" || test -w "$1/lib" || test -w "$1/plugins" || row read_only_home yes
    test -L "$1" && real=$(readlink -f "$1") || return 0
    row linked_home "$(encode "$real")"
    for jar in "${real%/*}"/*/"lib/$3"-[0-9]*.jar; do
        test ! -f "$jar" || test -L "${jar%/lib/*}" || row other_jar "$(encode "$jar")"
    done
}

backups() {
    for directory in "$1"-[0-9]*; do
        for file in "$directory"/complete "$directory"/secrets "$directory"/*.tar; do
            test ! -e "$file" || row backup "$(encode "${file#"$1"-}")" "$(modified "$file")"
        done
        test ! -s "$directory/complete" || row saved_data "$(encode "${directory#"$1"-}")" "$(content "$directory/complete" 64)"
    done
}

describe_data_path() {
    cd -- "$2" 2>/dev/null && test -r . || {
        test ! -e "$2" || row denied "$1" "$(stat -L -c %u -- "$2")"
        return
    }
    row readable "$1"
    for name in . nodes nodes/0 nodes/0/* nodes/0/_state/* _state _state/* indices node.lock; do
        test ! -e "$name" || { test -r "$name" && test "$(stat -L -c %u "$name")" = "$uid" -o -w "$name"; } ||
            row denied "$1" "$(stat -L -c %u "$name")"
    done
    for name in @DATA_ENTRIES@ nodes.restoring; do
        test ! -e "$name" || row entry "$1" "$name" "$(du -skL "$name" 2>/dev/null | cut -f 1)"
    done
    for name in nodes/[1-9]* nodes.restoring; do test ! -e "$name" || row unexpected "$1" "$(encode "$name")"; done
    for state in _state nodes/0/_state nodes.restoring/0/_state; do
        for file in "$state"/segments_* "$state"/node-*.st "$state"/manifest-*.st; do
            test ! -f "$file" || row metadata "$1" "$(encode "$file")" "$(content "$file")"
            test ! -f "$file" || row written_at_s "$1" "$(modified "$file")"
        done
    done
    for name in indices/*/[0-9]* nodes/0/indices/*/[0-9]*; do test ! -d "$name" || { row has_shards "$1" && break; }; done
    for file in node.lock nodes/0/node.lock; do
        test -f "$file" && device=$(stat -L -c %d "$file") || continue
        device=$(printf %02x:%02x $((device >> 8 & 4095)) $((device & 255 | device >> 12 & 1048320)))
        ! grep -qsF " $device:$(stat -L -c %i "$file") " /proc/locks || row locked "$1"
    done
}

data() {
    number=0 uid=$(id -u)
    for directory; do
        (describe_data_path $number "$directory")
        number=$((number + 1))
    done
}

indices() {
    skip=$1 number=0 size=0
    shift
    for directory; do
        for index in "$directory"/indices/*/ "$directory"/nodes/0/indices/*/ "$directory"/nodes.restoring/0/indices/*/; do
            test -d "$index" && number=$((number + 1)) && test $number -gt "$skip" || continue
            # A write deletes the previous file, so there is rarely more than one.
            for file in "$index"_state/state-*.st; do :; done
            encoded=$(content "$file")
            row index "$encoded"
            size=$((size + ${#encoded} + 1000))
            test $size -lt $PAGE_BYTES || { row next $number && return; }
        done
    done
}

echo "# evidence"
"$@"
'

read_evidence() { as_engine sh -c "$READ_EVIDENCE" sh "$@"; }
