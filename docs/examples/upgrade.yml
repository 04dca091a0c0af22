# Stops, installs or starts one node for Shardlift:
#   shardlift upgrade prod --to elasticsearch:9.2 --host-command "ansible-playbook -i /srv/hosts.yml /srv/upgrade.yml"
#
# List each node in the inventory under its node name. Shardlift may run an action twice, so every action must be
# idempotent. The default commands differ from the script that `--by-hand` prints:
# - They support only Debian packages. For other installations, set `commands` in the inventory.
# - They do not manage plugins. An added plugin keeps its old version, which prevents the node from starting, and the
#   package installs any bundled plugin that you have removed.
# - They edit the files in /etc/opensearch as the user opensearch, who must own that directory.
- name: Run a Shardlift action on one node
  hosts: "{{ lookup('env', 'SHARDLIFT_NODE') }}"
  gather_facts: false
  become: "{{ as_root | default(true) }}"
  vars:
    engine: "{{ lookup('env', 'SHARDLIFT_ENGINE') }}"
    version: "{{ lookup('env', 'SHARDLIFT_VERSION') }}"
    get: "apt-get install --yes --allow-change-held-packages"
    usual:
      # Download before stopping the node, in case the package repository is unreachable or lacks the release.
      stop: |
        # The package would overwrite the target of a linked JDK.
        for link in /usr/share/{{ engine }}/jdk /usr/share/{{ engine }}/jdk/lib /usr/share/{{ engine }}/jdk/lib/security; do
            test -L $link || continue
            packaged=$(dpkg-query -L {{ engine }})
            [[ $packaged != *"$link/"* ]] || { echo "remove the link $link first" >&2; exit 1; }
        done
        dpkg --set-selections </dev/null  # if dpkg was interrupted, this updates its database
        apt-get update || true
        {{ get }} --download-only {{ engine }}={{ version }}
        systemctl stop {{ engine }}
      install: |
        cd /
        as_engine() { runuser -u {{ engine }} -- "$@"; }
        guard=/run/systemd/system/{{ engine }}.service.d/installing.conf
        progress=/var/cache/{{ engine }}-{{ version }}.installing
        yml=/etc/opensearch/opensearch.yml
        line='plugins.security.shardlift: true'
        clean_up() {
            rm -f $guard
            systemctl daemon-reload
            ! as_engine grep -qs "^$line" $yml || as_engine sed -i --follow-symlinks "/^$line/d" $yml
        }
        trap clean_up EXIT

        # Prevent the package from starting the node. A mask has no effect on a unit in /etc/systemd/system.
        mkdir -p ${guard%/*}
        printf '[Unit]\nConditionPathExists=!/\n' >$guard
        systemctl daemon-reload

        if test {{ engine }} = opensearch; then
            # The package needs this directory. Without a security setting, it adds its demo users.
            mkdir -p /var/run/opensearch
            as_engine grep -q '^plugins[.]security[.]' $yml || as_engine sed -i --follow-symlinks "\$a $line" $yml
        fi

        # The package removes a hold, and can add a demo certificate. Record both, in case it is interrupted.
        mkdir -p $progress
        kirk=/etc/{{ engine }}/kirk
        as_engine test -e $kirk.pem -o -e $kirk-key.pem || touch $progress/no-kirk
        dpkg --set-selections </dev/null
        apt-mark showhold {{ engine }} >>$progress/held
        {{ get }} --option Dpkg::Options::=--force-confold {{ engine }}={{ version }}
        test ! -s $progress/held || apt-mark hold {{ engine }}
        test ! -e $progress/no-kirk || as_engine rm -f $kirk.pem $kirk-key.pem
        rm -r $progress

        # OpenSearch does not start with the JVM options of an older major version.
        file=/etc/opensearch/jvm.options
        case {{ engine }}-{{ version }} in
        opensearch-2.*)
            as_engine grep -q '^[^#]*security.manager=allow' $file || as_engine sed -E -i.before-{{ version }} \
                -e '$a 18-:-Djava.security.manager=allow' -e '/^-XX:.*(CMS|ConcMark)/d' $file ;;
        opensearch-3.*)
            as_engine grep -q '^[^#]*opensearch-agent' $file || as_engine sed -E -i.before-{{ version }} \
                -e '$a 21-:-javaagent:agent/opensearch-agent.jar' \
                -e '$a 21-:--add-opens=java.base/java.nio=org.apache.arrow.memory.core,ALL-UNNAMED' \
                -e '/^[^#]*(security.manager=allow|SecuredForkJoin)|^-XX:.*(CMS|ConcMark)/d' $file ;;
        esac
      start: "systemctl start {{ engine }}"
  tasks:
    - name: "Run the requested action"
      ansible.builtin.command:
        argv: [bash, -ec, "{{ (commands | default(usual))[lookup('env', 'SHARDLIFT_ACTION')] }}"]
      environment:
        DEBIAN_FRONTEND: noninteractive
        DISABLE_INSTALL_DEMO_CONFIG: "true"
      changed_when: true
