# Stops, installs or starts one node for Shardlift:
#   shardlift upgrade prod --to elasticsearch:9.2 --host-command "ansible-playbook -i /srv/hosts.yml /srv/upgrade.yml"
#
# List each node in the inventory under its node name. The default commands are for Debian packages without additional
# plugins. For other installations, set `commands` in the inventory. Shardlift may run an action twice, so every action
# must be idempotent.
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
        apt-get update || true
        {{ get }} --download-only {{ engine }}={{ version }}
        systemctl stop {{ engine }}
      # Prevent the package from starting the node, and preserve any package hold. OpenSearch does not start with the
      # jvm.options of an older major version, so take the lines that match `different` from the packaged file. Verify
      # its checksum, because an earlier upgrade may have left that file.
      install: |
        held=$(apt-mark showhold {{ engine }})
        trap 'systemctl unmask --runtime {{ engine }}' EXIT
        systemctl mask --runtime {{ engine }}
        {{ get }} --option Dpkg::Options::=--force-confold {{ engine }}={{ version }}
        file=/etc/opensearch/jvm.options
        different='opensearch-agent\|arrow.memory\|java.security.manager\|SecuredForkJoin\|-XX:.*CMS\|-XX:.*ConcMark'
        if test {{ engine }} = opensearch && test -e $file.dpkg-dist &&
            dpkg-query --status opensearch | grep -q "$(md5sum <$file.dpkg-dist | cut -c-32)"; then
            test -e $file.before-{{ version }} || cp -p $file $file.before-{{ version }}
            grep "$different" $file.dpkg-dist | sed -i -e '$r /dev/stdin' -e "/$different/d" $file
        fi
        test -z "$held" || apt-mark hold {{ engine }}
      start: "systemctl start {{ engine }}"
  tasks:
    - name: "Run the requested action"
      ansible.builtin.command:
        argv: [bash, -ec, "{{ (commands | default(usual))[lookup('env', 'SHARDLIFT_ACTION')] }}"]
      environment:
        DEBIAN_FRONTEND: noninteractive
        DISABLE_INSTALL_DEMO_CONFIG: "true"
      changed_when: true
