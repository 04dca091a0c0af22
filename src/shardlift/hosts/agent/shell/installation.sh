# --- the installation interface. deb.sh, rpm.sh and archive.sh each define TYPE_OPERATION for these operations:
#
#     version, state          print the installed version; print `installed`, unless the installation needs a repair
#     default_data_path       print where the data is without path.data
#     list_files              print the files that the package manager owns
#     list_configuration      print its configuration files, each with the digest of the packaged content
#     manifest                print the original entries of the engine's home; see home_files.sh
#     list_replaced_files     print the digest and path of each file that the next package replaces, even if it is edited
#     unpackaged FILE ...     print those that the next release does not replace
#     is_held                 whether automatic upgrades leave the engine alone
#     keeps_other_files       whether an upgrade leaves the operator's files in the engine's directory where they are
#     inspect                 report what is specific to the type
#     read_default NAME       print a configuration file as `version` ships it
#     unpack ROOT             extract the staged `version` below this directory, as it would be installed below /
#     preflight               fail if `install` or `restore` could not begin now. The node may be running
#     install                 replace the programs and plugins with the staged `version`
#     flush                   flush what only this type writes: the package database, or the link to the release
#     find_release            report `lacks` if `save` would need a download
#     save                    add the installed programs to the rollback data
#     is_intact               whether the programs are those of `version`, complete and unmodified
#     restore                 return to the saved programs and plugins. It can be repeated after any interruption
#
# `describe` selects the type once, as `format`. For a restore, `version` is the saved one.

installation() { # OPERATION ARGUMENT ...
    local operation="$1"
    shift
    "${format}_$operation" "$@"
}

detect_installation() { # PATH of a program: print the type, and the package that owns it
    local file name
    file=$(readlink -f -- "$1")
    if name=$(deb_owner "$file"); then
        printf 'deb %s' "$name"
    elif name=$(rpm_owner "$file"); then
        printf 'rpm %s' "$name"
    else
        require_package_databases "$file"
        printf 'archive '
    fi
}

require_package_databases() { # FILE. If they were unreadable, a package would be taken for an archive, and overwritten.
    local problem
    problem=$({ dpkg-query -S "$1"; rpm -qf "$1"; } 2>&1 | grep -m 1 -E '^dpkg-query: error|^error: cannot open Packages database in /(var|usr)/') || return 0
    fail "cannot tell whether a package owns $1: $problem" "repair the package database, then try again"
}

require_engine_commands() { # or every file would seem absent. Shardlift itself reports a missing setpriv.
    local problem
    command -v setpriv >/dev/null || return 0
    problem=$(as_engine true 2>&1) ||
        fail "the host agent cannot run commands as the user $user: $problem" "check that user and its group $group, then try again"
}

require_supported_setpriv() { # with an older one, every command of the engine's user fails, and every file seems absent
    test "$user" != root || return 0
    case $(setpriv --help 2>/dev/null) in '' | *--init-groups*) return 0 ;; esac # Shardlift reports a missing program
    fail "the host agent needs setpriv from util-linux 2.31 or later, but this host has $(setpriv --version)" \
        "adopt the cluster without --ssh or --here, and upgrade it manually: shardlift upgrade CLUSTER --by-hand"
}

installed_version() { installation version; }

package_state() { installation state; }

unpackaged() { installation unpackaged "$@"; }

installed_package() { test -n "${kind#* }" && echo "${kind#* }" || echo "$product"; }

is_installed() { test "$(installed_version) $(package_state)" = "$version installed"; }

is_saved_version() {
    ! is_damaged "$task/$unit/version" || require_intact_backup
    test "$version" = "$(cat "$task/$unit/version" 2>/dev/null)"
}

preflight() {
    describe
    installation preflight
}
