"""The maintainer scripts of the test packages. tests/vendors.md lists the vendor behavior that they reproduce.

Scripts have their deb names; `posttrans` exists only in an rpm. NAME and ENVIRONMENT are placeholders.
"""

Release = tuple[int, ...]

ROOT_OWNS_HOME = (2, 13)  # in earlier OpenSearch packages, the service user owns the binaries

# `old` is empty in a first installation.
_DETECT_UPGRADE = {"deb": "old=$2\n", "rpm": 'old=$(test "$1" = 1 || echo yes)\n'}
# The arguments that Elasticsearch's scripts accept. OpenSearch's accept any.
_ARGUMENTS = {
    "preinst": "install | upgrade | abort-* | 1 | 2",
    "postinst": "configure | abort-* | 1 | 2",
    "prerm": "remove | upgrade | deconfigure | failed-upgrade | 0 | 1",
    "postrm": "remove | purge | upgrade | disappear | failed-upgrade | abort-* | 0 | 1",
    "posttrans": "*",
}
_CHECK_ARGUMENT = 'case $1 in {}) ;; *) echo "unexpected argument for {}: $1" >&2 && exit 1 ;; esac\n'
_ADD_USER = """\
getent group NAME >/dev/null || groupadd --system NAME
getent passwd NAME >/dev/null || useradd --system --gid NAME --no-create-home --shell /usr/sbin/nologin NAME
"""
_APPLY_SYSCTL = "systemctl restart systemd-sysctl || true\n"

_STOP_OPENSEARCH = """\
for unit in opensearch opensearch-performance-analyzer; do
    ! systemctl --quiet is-active $unit || systemctl --no-reload stop $unit
done
"""
_CONFIGURE_OPENSEARCH = """\
tools=/usr/share/opensearch/plugins/opensearch-security/tools log=/var/log/opensearch/install_demo_configuration.log
test ! -d $tools ||
    bash $tools/install_demo_configuration.sh -y -i -s >$log 2>&1 || exit 1
chmod a+rw /tmp
grep -q 'OpenSearch Performance Analyzer' /etc/opensearch/jvm.options || cat >>/etc/opensearch/jvm.options <<END

## OpenSearch Performance Analyzer
-Dclk.tck=$(getconf CLK_TCK)
-Djdk.attach.allowAttachSelf=true
-Djava.security.policy=file:///etc/opensearch/opensearch-performance-analyzer/opensearch_security.policy
--add-opens=jdk.attach/sun.tools.attach=ALL-UNNAMED
END
chown -R opensearch:opensearch /etc/opensearch /var/log/opensearch
"""
# This fails if systemd has removed the runtime directory since dpkg unpacked it.
_CHOWN_STATE = "chown -R opensearch:opensearch /var/lib/opensearch /var/run/opensearch\n"
_CHOWN_HOME = "chown -R opensearch:opensearch /usr/share/opensearch\n"
_RESTRICT_ACCESS = """\
chgrp -R adm /var/log/opensearch
chmod -R u=rwX,g=rX,o= /etc/opensearch
chmod 750 /var/lib/opensearch /var/log/opensearch
"""
_RELOAD = f"systemctl daemon-reload\n{_APPLY_SYSCTL}systemd-tmpfiles --create opensearch.conf\n"
_START_OPENSEARCH = """\
for unit in opensearch opensearch-performance-analyzer; do
    if test -n "$old" && systemctl --quiet is-enabled $unit; then systemctl start $unit; fi
done
"""

_READ_ENVIRONMENT = """\
test ! -f ENVIRONMENT || . ENVIRONMENT
export ES_PATH_CONF="${ES_PATH_CONF:-/etc/elasticsearch}"
home=/usr/share/elasticsearch keystore=$ES_PATH_CONF/elasticsearch.keystore
checksum=$ES_PATH_CONF/.elasticsearch.keystore.initial_md5sum
"""
# The vendor's deb has these owners and modes in its payload.
_SET_PERMISSIONS = """\
if test -z "$old"; then
    chown -R root:elasticsearch /etc/elasticsearch ENVIRONMENT
    chown elasticsearch: /var/lib/elasticsearch /var/log/elasticsearch
    chmod -R u=rwX,g=rwX,o= /etc/elasticsearch ENVIRONMENT
    find /etc/elasticsearch /var/lib/elasticsearch /var/log/elasticsearch -type d -exec chmod 2750 {} +
fi
"""
_CONFIGURE_SECURITY = """\
run_tool() {
    echo | CLI_NAME=$1 CLI_LIBS=modules/x-pack-core,modules/x-pack-security,lib/tools/security-cli \\
        $home/bin/elasticsearch-cli
}
if test -z "$old" && run_tool auto-configure-node; then
    chown -R root:elasticsearch "$ES_PATH_CONF/certs"
    echo "password of elastic: $(run_tool auto-config-gen-passwd)"
fi
"""
# Only a new keystore gets its owner from the script. A converted one relies on the directory's setgid bit.
_PREPARE_KEYSTORE = """\
if ! test -f "$keystore"; then
    $home/bin/elasticsearch-keystore create
    chown root:elasticsearch "$keystore"
    chmod 660 "$keystore"
    {after_creation}
elif $home/bin/elasticsearch-keystore has-passwd --silent; then
    echo "this package cannot convert a keystore with a password" >&2
else
    $home/bin/elasticsearch-keystore upgrade
fi
"""
_RECORD_KEYSTORE = 'md5sum "$keystore" >"$checksum"'
_DELETE_UNCHANGED_KEYSTORE = '! md5sum --status --check "$checksum" 2>/dev/null || rm "$keystore" "$checksum"\n'
_RESTART_ELASTICSEARCH = """\
if test -n "$old" && test "${RESTART_ON_UPGRADE-}" = true; then
    systemctl daemon-reload
    systemctl restart elasticsearch || true
fi
"""
_STOP_ELASTICSEARCH = """\
case $1/${RESTART_ON_UPGRADE-} in remove/* | 0/* | upgrade/true) systemctl --no-reload stop elasticsearch ;; esac
case $1 in remove | 0) systemctl --quiet disable elasticsearch || true ;; esac
"""
_CLEAN_UP_ELASTICSEARCH = """\
case $1 in remove | purge | 0) ;; *) exit 0 ;; esac
rm -rf /var/log/elasticsearch /var/run/elasticsearch $home/plugins $home/bin
test "$1" != purge || rm -rf "$ES_PATH_CONF/jvm.options.d" "$keystore"
rmdir /var/lib/elasticsearch "$ES_PATH_CONF/jvm.options.d" "$ES_PATH_CONF" 2>/dev/null || true
test "$1" != remove || exit 0
! getent passwd elasticsearch >/dev/null || userdel elasticsearch
! getent group elasticsearch >/dev/null || groupdel elasticsearch
"""


def build_opensearch_scripts(release: Release, kind: str) -> dict[str, str]:
    if kind == "rpm":
        finish = _RELOAD
    elif release < ROOT_OWNS_HOME:
        finish = _CHOWN_STATE + _CHOWN_HOME + _RELOAD
    else:
        finish = _CHOWN_STATE + _RESTRICT_ACCESS + _RELOAD + _START_OPENSEARCH
    return {
        "preinst": _STOP_OPENSEARCH + _ADD_USER,
        "postinst": _DETECT_UPGRADE[kind] + _CONFIGURE_OPENSEARCH + finish,
        "prerm": _STOP_OPENSEARCH,
    }


def build_elasticsearch_scripts(release: Release, kind: str) -> dict[str, str]:
    is_before_8 = release < (8,)
    configure = _APPLY_SYSCTL + ("" if is_before_8 else _CONFIGURE_SECURITY)
    finish = _PREPARE_KEYSTORE.format(after_creation=_RECORD_KEYSTORE if is_before_8 else "") + _RESTART_ELASTICSEARCH
    scripts = {
        "preinst": _ADD_USER,
        "prerm": _STOP_ELASTICSEARCH + (_DELETE_UNCHANGED_KEYSTORE if is_before_8 else ""),
        "postrm": _CLEAN_UP_ELASTICSEARCH,
    }
    if kind == "deb":
        scripts["postinst"] = _DETECT_UPGRADE[kind] + _SET_PERMISSIONS + configure + finish
    else:  # the old release's libraries are not removed until the end of the transaction
        scripts |= {"postinst": _DETECT_UPGRADE[kind] + configure, "posttrans": "old=yes\n" + finish}
    return {
        name: _READ_ENVIRONMENT + _CHECK_ARGUMENT.format(_ARGUMENTS[name], name) + text
        for name, text in scripts.items()
    }
