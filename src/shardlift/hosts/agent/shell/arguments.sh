# --- arguments

wrong() { fail "invalid argument $1: '$(printf %.80s "$2" | tr '[:cntrl:]' '?')'" "$3" 2; }

valid_unit() {
    unit=$1
    case $unit in
    *[!A-Za-z0-9@_.-]* | [!A-Za-z0-9]* | .service | '') ;;
    *.service) return ;;
    esac
    wrong UNIT "$unit" "specify a systemd service, such as opensearch.service"
}

valid_package() {
    package=$1 version=$2
    case $package in opensearch | elasticsearch) ;; *) wrong PACKAGE "$1" "specify opensearch or elasticsearch" ;; esac
    case $version in '' | *[!0-9.]*) wrong VERSION "$2" "specify a version such as 2.19.4" ;; esac
}

valid_key() {
    key=$1 task=$STATE/tasks/$1
    case $key in
    *[!A-Za-z0-9-]* | -* | '') ;;
    *) test ${#key} -gt 64 || return 0 ;;
    esac
    wrong KEY "$key" "use 1 to 64 letters, digits and hyphens, starting with a letter or digit"
}

valid_name() { # a file of the configuration folder, or of a folder in it
    name=$1
    case $name in
    '' | *[!A-Za-z0-9_./-]* | */*/* | */ | [!A-Za-z0-9_]* | */[!A-Za-z0-9_]*) ;;
    *) return ;;
    esac
    wrong NAME "$name" "specify a file such as opensearch.yml or jvm.options.d/heap.options"
}

valid_file() { # the name of a staged file
    file=$1
    case $file in
    '' | *[!A-Za-z0-9_-]*) ;;
    *) test ${#file} -gt 64 || return 0 ;;
    esac
    wrong FILE "$file" "specify deb, rpm, tar or a plugin"
}

valid_digest() {
    case $1 in
    *[!0-9a-f]*) ;;
    *) test ${#1} != 64 || return 0 ;;
    esac
    wrong SHA256 "$1" "specify the SHA-256 of the content, in hexadecimal digits"
}

valid_address() {
    case $1 in '' | *[!0-9A-Fa-f.:]*) wrong PEER "$1" "give an IP address" ;; esac
}

valid_folder() {
    case $1 in /*) ;; *) wrong FOLDER "$1" "specify an absolute path" ;; esac
    case $1 in *[!A-Za-z0-9/_.@-]* | */../* | */..) wrong FOLDER "$1" "use letters, digits and /_.@-" ;; esac
}

valid_variable() { case $1 in '' | *[!A-Za-z0-9_]*) wrong NAME "$1" "use letters, digits and underscores" ;; esac }

valid_part() { case $1 in release | data) ;; *) wrong WHAT "$1" "specify release or data" ;; esac }

valid_choice() { case $1 in yes | no) ;; *) wrong CHOICE "$1" "specify yes or no" ;; esac }

valid_count() { # NAME VALUE
    case $2 in '' | *[!0-9]* | ??????????*) wrong "$1" "$2" "name a number" ;; esac
}
