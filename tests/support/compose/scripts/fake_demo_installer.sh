#!/bin/bash
# The demo installer of the fake engine. It writes the files that the real one writes, but does not enable TLS.
# Without a password it does nothing, so that most tests need no variable.
cd "${0%/*}/../../../config" || exit
test -n "$OPENSEARCH_INITIAL_ADMIN_PASSWORD" && ! grep -q plugins.security opensearch.yml || exit 0
cp ../plugins/opensearch-security/tools/ca.pem root-ca.pem
echo demo | tee {esnode,kirk}{,-key}.pem >securityadmin_demo.sh
cat >>opensearch.yml <<END

######## Start OpenSearch Security Demo Configuration ########
plugins.security.ssl.transport.pemtrustedcas_filepath: root-ca.pem
plugins.security.allow_unsafe_democertificates: true
######## End OpenSearch Security Demo Configuration ########
END
