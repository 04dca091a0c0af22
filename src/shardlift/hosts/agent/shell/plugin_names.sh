# --- the name of a plugin, which can differ from its directory if the operator has unpacked it manually

read_plugin_name() { # of the descriptor on standard input, as in images/archive.py
    tr -d ' \r' | awk -F = '$1 == "name" { name = $2 } $1 == "custom.foldername" { folder = $2 } END { print folder ? folder : name }' |
        grep -xE '[A-Za-z0-9][A-Za-z0-9_-]*'
}
