#!/bin/bash
# The entry script of the Kibana and Dashboards stand-ins. tests/vendors.md lists what it reproduces.
case ${1:--} in
opensearch-dashboards) shift ;;
-*) ;;
*) exec "$@" ;;
esac
umask 002
if test "$DISABLE_SECURITY_DASHBOARDS_PLUGIN" = true && test -d plugins/securityDashboards; then
    rm -r plugins/securityDashboards
    settings=$(grep -v ^opensearch_security config/opensearch_dashboards.yml)
    printf '%s\n' "${settings//https/http}" >config/opensearch_dashboards.yml
fi
exec python3 -B /mock.py "$@"
