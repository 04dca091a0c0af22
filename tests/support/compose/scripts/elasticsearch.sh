#!/bin/bash
# The entry script of the Elasticsearch stand-ins. tests/vendors.md lists what it reproduces.
set -e
umask 002
release=$(</etc/stand-in-release) # 7.17.29 is 71729
home=/usr/share/elasticsearch

# Before 8, a container starts as root. Before 7.10, group 0 is only a supplementary group of the engine.
unprivileged=()
if ((EUID == 0 && release < 71000)); then
    unprivileged=(chroot --userspec=1000 /)
elif ((EUID == 0 && release < 80000)); then
    unprivileged=(chroot --userspec=1000:0 /)
fi

store_bootstrap_password() {
    local answers=()
    test -f config/elasticsearch.keystore || "${unprivileged[@]}" elasticsearch-keystore create
    test -z "$KEYSTORE_PASSWORD" || answers=("$KEYSTORE_PASSWORD")
    [[ $("${unprivileged[@]}" elasticsearch-keystore list <<<"$KEYSTORE_PASSWORD") != *bootstrap.password* ]] || return 0
    # This step keeps the container's user, so the file can belong to root afterwards.
    printf '%s\n' "${answers[@]}" "$ELASTIC_PASSWORD" | elasticsearch-keystore add --stdin bootstrap.password
}

export LD_PRELOAD=/usr/local/lib/nofile.so
case ${1##*/} in
eswrapper) ;;
elasticsearch) ((release >= 80000)) || exec "${unprivileged[@]}" elasticsearch "${@:2}" ;;
*) exec "$@" ;;
esac
shift
((release >= 80000)) || set --

if ((release < 70600)); then # later releases read the variables themselves
    while IFS= read -r -d '' variable; do
        [[ ! $variable =~ ^([a-z0-9_]+\.[^=]+|processors)=. ]] || set -- "$@" "-E$variable"
    done </proc/$$/environ
    export ES_JAVA_OPTS="-Des.cgroups.hierarchy.override=/ $ES_JAVA_OPTS"
else
    # shellcheck source=/dev/null
    . bin/elasticsearch-env-from-file
fi
test -z "$ELASTIC_PASSWORD" || store_bootstrap_password
if ((${#unprivileged[@]})) && test -n "$TAKE_FILE_OWNERSHIP"; then
    chown -R 1000:0 data logs
fi
if ((release >= 71100)) && test "$ES_LOG_STYLE" = file; then
    cp -f config/log4j2{.file,}.properties
fi
((release < 80000)) || test -z "$ENROLLMENT_TOKEN" || set -- "$@" --enrollment-token "$ENROLLMENT_TOKEN"
exec "${unprivileged[@]}" "$home/bin/elasticsearch" "$@" <<<"$KEYSTORE_PASSWORD"
