#!/bin/bash
# The entry script of the OpenSearch stand-ins. tests/vendors.md lists what it reproduces.
release=$(</etc/stand-in-release) # 2.19.1 is 21901
export OPENSEARCH_HOME=/usr/share/opensearch OPENSEARCH_PATH_CONF=/usr/share/opensearch/config
export OPENSEARCH_JAVA_OPTS="-Dopensearch.cgroups.hierarchy.override=/ $OPENSEARCH_JAVA_OPTS"
security=$OPENSEARCH_HOME/plugins/opensearch-security

install_demo_security() {
    test "$DISABLE_INSTALL_DEMO_CONFIG" != true || return 0
    ((release < 21200)) || test "$DISABLE_SECURITY_PLUGIN" != true || return 0
    echo "Running the demo installer"
    bash "$security/tools/install_demo_configuration.sh" -y -i -s || ((release < 21200))
}

# The agent of Performance Analyzer is a second JVM with the engine's paths on its command line.
imitate_performance_analyzer() {
    python3 -IS -c 'import signal; signal.pause()' "-Dopensearch.path.home=$OPENSEARCH_HOME" \
        "-Dopensearch.path.conf=$OPENSEARCH_PATH_CONF" org.opensearch.performanceanalyzer.PerformanceAnalyzerApp
}

case ${1:--} in
opensearch) ;;
-*) set -- opensearch "$@" ;;
*) exec "$@" ;;
esac
umask 002
((EUID)) || { echo "This image cannot run the engine as root" && exit 1; }
while IFS= read -r -d '' variable; do
    [[ ! $variable =~ ^([a-z0-9_]+\.[^=]+|processors)=. ]] || set -- "$@" "-E$variable"
done </proc/$$/environ
if test -d "$security"; then
    install_demo_security || exit 1
    test "$DISABLE_SECURITY_PLUGIN" != true || set -- "$@" -Eplugins.security.disabled=true
fi
if ((release < 30000)) && test "$DISABLE_PERFORMANCE_ANALYZER_AGENT_CLI" != true; then
    imitate_performance_analyzer >logs/PerformanceAnalyzer.log 2>&1 &
fi

export LD_PRELOAD=/usr/local/lib/nofile.so
if ((release >= 21500 || release >= 10317 && release < 20000)); then
    exec "$@"
elif ((release >= 20500 || release >= 10307 && release < 20000)); then
    "$@" # the shell remains process 1, and forwards no signal
    exit
fi
analyzer=$!
"$@" &
trap 'kill $! && wait $!' TERM INT
wait $!
printf '%s\n' "Killing performance analyzer process $analyzer" "OpenSearch exited with code $?"
echo "Performance analyzer exited with code 143" # the container's own exit code is always 0
