# --- a node that leaves its host: what it has, and the pieces in which it travels
TAB='	'
PIECE_BYTES=2097152 # of an answer
# Folders of the system in which a file can be there for the engine alone.
DEDICATED='/etc/security/limits.d /etc/sysctl.d /etc/logrotate.d /etc/tmpfiles.d /etc/apt/preferences.d /etc/needrestart/conf.d'
MAP_COUNT=/proc/sys/vm/max_map_count

above() { case $1 in /*/*) echo "${1%/*}" ;; *) echo / ;; esac } # PATH

is_roots() { # FOLDER: like `root_only`, but also behind links such as /lib, if they are in folders of root
    test "$1" = / || is_roots "$(above "$1")" || return
    root_only "$(readlink -f -- "$1")" 2>/dev/null
}

plain_paths() { grep -xE '(/\.?[A-Za-z0-9_@+][A-Za-z0-9_@+.:-]*)+' | sort -u; } # without `..`, spaces and patterns

as_visitor() ( # FOLDER COMMAND ...: as root if only root can write there, else as somebody who can write on the way
    rest=${1#/} way= && shift
    while is_roots "${way:-/}" && test -n "$rest"; do
        way=$way/${rest%%/*}
        case $rest in */*) rest=${rest#*/} ;; *) rest= ;; esac
    done
    ! is_roots "${way:-/}" || exec "$@"
    test -d "$way" && owner=$(stat -L -c %U -- "$way") group=$(stat -L -c %g -- "$way") || exit
    case $owner in root | UNKNOWN) ;; *) user=$owner ;; esac
    test "${user:=root}" != root && id -- "$user" >/dev/null 2>&1 || user=nobody
    as_engine "$@"
)

certificate_in() { # FILE AS ...: print its first certificate in base64, or nothing if that needs a password
    file=$1 && shift
    case $file in
    *.p12 | *.pfx) "$@" openssl pkcs12 -in "$file" -nokeys -clcerts -passin pass: </dev/null | first_certificate ;;
    *) "$@" head -c 1048576 -- "$file" </dev/null | first_certificate ;;
    esac 2>/dev/null
}

first_certificate() { sed -n '/-BEGIN CERTIFICATE-/,/-END CERTIFICATE-/ { /-END/ q; /-BEGIN/ !p; }' | tr -cd 'A-Za-z0-9+/='; }

mount_of() { # PATH AS ...: print mount point and type of its file system
    path=$1 && shift
    "$@" findmnt -rno TARGET,FSTYPE -T "$path" </dev/null 2>/dev/null | tail -n 1
}

# --- on the host of the node

unit_files() {
    show FragmentPath
    show DropInPaths | tr ' ' '\n' | grep ^/etc/ | grep -vF -e /service.d/ -e "$(guard)" # the first: of all services
    environment_files
}

dedicated_files() { # those that have the engine's name, or only lines for it: limits, kernel settings, pins
    ours="@?$user[[:space:]]|vm[./]max_map_count|Package: *$product\$"
    # shellcheck disable=SC2086 # several folders
    find $DEDICATED -maxdepth 1 -type f 2>/dev/null | while read -r file; do
        case ${file##*/} in *"$product"*) echo "$file" && continue ;; esac
        grep -qE "^[[:space:]]*($ours)" "$file" || continue
        grep -qvE "^[[:space:]]*($ours|vm[./]|Pin|Explanation|[#;]|\$)" "$file" || echo "$file"
    done
}

unreadable_files() { as_engine find "$conf" ! -type l ! -readable -prune -print 2>/dev/null; }

roots_files() { # of the paths on standard input, print the files that root may read, without links in their folders
    plain_paths | while read -r file; do
        is_roots "$(above "$file")" && test -f "$file" && is_roots "$(above "$(readlink -f -- "$file")")" || continue
        echo "$(readlink -f -- "$(above "$file")" | sed 's,/$,,')/${file##*/}"
    done
}

system_files() { # print the files of root that belong to the node; they replace those of the new host
    {
        unit_files | grep -v "^$conf/"
        dedicated_files
        unreadable_files | plain_paths | while read -r one; do ! is_roots "$(above "$one")" || find "$one" -type f; done
    } | roots_files
}

linked_files() { # print what the node reads outside its configuration folder
    {
        as_engine find -L "$conf" -type f -readable -exec readlink -f -- {} +
        secret=$(keystore_password)
        test -z "$secret" || ! as_engine test -r "$secret" || echo "$secret"
    } 2>/dev/null | grep -v "^$conf/" | plain_paths
}

other_folders() { # print where the node writes besides data and snapshots
    {
        paths logs
        setting "${prefix}_TMPDIR"
        as_engine find -L "$conf" -name '*.options' -type f -exec sed -nE \
            's,^[^#]*(file=|-Xloggc:|ErrorFile=)(/[^: ]*)/[^/: ]*(:.*)?$,\2,p; s,^[^#]*(HeapDumpPath|java.io.tmpdir)=,,p' {} +
    } 2>/dev/null | sed 's,/*$,,' | plain_paths
}

put_folders() { # for the folders on standard input and all above them: folder MODE USER GROUP PATH, from the top
    while read -r path; do
        while test "$path" != /; do echo "$path" && path=$(above "$path"); done
    done | sort -u | while read -r path; do
        # What the service user says counts only below a folder that is not root's alone.
        if is_roots "$(above "$path")"; then set --; else set -- as_engine; fi
        # shellcheck disable=SC2046 # three words
        set -- $("$@" stat -L -c '%a %U %G %F' -- "$path" </dev/null 2>/dev/null)
        test "${4-}" != directory || put folder "$1" "$2" "$3" "$path"
    done
}

put_place() { # KIND PATH: place KIND PATH MOUNT TYPE writable|readonly
    as_engine test -d "$2" </dev/null || return 0
    mount=$(mount_of "$2" as_engine)
    put place "$1" "$2" "${mount% *}" "${mount#* }" "$(as_engine test -w "$2" </dev/null && echo writable || echo readonly)"
}

put_account() {
    put account "$user" "$(id -u -- "$user")" "$group" "$(getent group "$group" | cut -d : -f 3)" \
        "$(getent passwd "$user" | cut -d : -f 6 | grep . || echo /)" "$(getent passwd "$user" | cut -d : -f 7 | grep . || echo /bin/false)"
    for one in $(id -Gn -- "$user"); do test "$one" = "$group" || put member "$one"; done
}

put_places() { # where the node has its files
    put config "$conf"
    for one in $(configured_data_paths | sed 's,/*$,,' | plain_paths); do put_place data "$one"; done
    for one in $(other_folders); do put_place other "$one"; done
    for one in $(paths repo | sed 's,/*$,,' | plain_paths); do put_place repo "$one"; done
}

footprint() { # standard input asks for more: `certificate FILE ADDRESS:PORT` and `mentions ADDRESS`
    asked=$(head -c 65536) && exec </dev/null
    describe
    put_account
    put_places
    system=$(system_files) linked=$(linked_files)
    as_engine find "$conf" -printf 'user %u\ngroup %g\n' 2>/dev/null | sort -u | while read -r what name; do
        put owner "$what" "$name"
    done
    for one in $(unreadable_files | plain_paths); do is_roots "$(above "$one")" || put stays "$one"; done
    {
        setting "${prefix}_JAVA_HOME" | grep . || setting JAVA_HOME
        systemctl cat -- "$unit" | sed -n 's,^Exec[A-Za-z]*=[-+@!:]*\(/[^ ]*\).*,\1,p'
        for one in $linked; do is_roots "$(above "$one")" || echo "$one"; done
    } 2>/dev/null | grep -vE "^($home|$conf)/" | plain_paths | while read -r one; do put needs "$one"; done
    # shellcheck disable=SC2086 # several files
    grep -qs '^[^#;]*max_map_count' $system /dev/null || put map_count "$(cat $MAP_COUNT)"
    printf '%s\n' "$asked" | while IFS=$TAB read -r what one port; do
        case $what in
        certificate) put_certificate "$one" "$port" ;;
        mentions) # shellcheck disable=SC2086 # several files
            { as_engine grep -rlIwF -e "$one" "$conf"; grep -lIwF -e "$one" $system /dev/null; } </dev/null 2>/dev/null |
                while read -r file; do put mentions "$file"; done
            ;;
        esac
    done
}

put_certificate() { # FILE ADDRESS:PORT: what the file has, or else what the node serves from it
    case $1 in /*) real=$1 ;; *) real=$conf/$1 ;; esac
    real=$(as_engine readlink -f -- "$real" </dev/null) || return 0
    found=$(certificate_in "$real" as_engine)
    test -n "$found" || found=$(as_engine timeout 9 openssl s_client -connect "$2" </dev/null 2>/dev/null | first_certificate)
    put certificate "$1" "$real" "$found"
}

piece() { # KIND NAME COMMAND ...: keep the archive that the command prints; equal files give an equal archive
    what=$1 name=$2 && shift 2
    "$@" >"$pieces/new" || {
        room "$pieces" 104857600 "a copy of $name"
        fail "the agent cannot read $name" "make it readable by the user $user, then try again"
    }
    sum=$(sha256sum <"$pieces/new" | cut -c 1-64)
    mv "$pieces/new" "$pieces/$sum"
    put piece "$what" "$name" "$sum" "$(stat -c %s "$pieces/$sum")"
}

files_archive() { printf '%s\n' "$1" | sed -n 's,^/,,p' | tar -C / --format=gnu -h --hard-dereference -cf - -T -; } # PATHS

pack() { # The answer is what `settle` needs to know.
    describe
    pieces=$task/$unit/pieces package=${kind#* }
    rm -rf "$pieces" && mkdir -p "$pieces" || fail "the agent cannot write to $task" "check that disk"
    put_account
    places=$(put_places) system=$(system_files) linked=$(linked_files | roots_files)
    printf '%s\n' "$places"
    {
        printf '%s\n' "$conf" "$places" | awk -F '\t' 'NR == 1 { print } $1 == "place" && ($2 != "repo" || $4 == "/") { print $3 }'
        for one in $system $linked; do above "$one"; done
    } | put_folders
    ! installation is_held || put held yes
    ! systemctl -q is-enabled $ANALYZER 2>/dev/null || put analyzer yes
    for one in $(removed_plugins); do put removed "$one"; done
    set -- --format=gnu --sort=name --hard-dereference -cf - .
    piece config "$conf" as_engine tar -C "$conf" --ignore-failed-read "$@"
    for one in $(plugins | awk -F '\t' '$4 == "extra" { print $2 }'); do
        for part in plugins bin; do
            ! as_engine test -d "$home/$part/$one" ||
                piece $part "$one" as_writer "$home/$part/$one" tar -C "$home/$part/$one" "$@"
        done
    done
    piece system "the files of $unit" files_archive "$system"
    piece linked "the files that $conf links to" files_archive "$linked"
}

packed() { # SHA256 PART
    dd if="$task/$unit/pieces/$1" bs=$PIECE_BYTES skip="$2" count=1 status=none ||
        fail "this host has no piece $1 of $unit" "retry"
}
