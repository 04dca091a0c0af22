# The documented rolling upgrade of OpenSearch, as operators write it. `make bench-hosts` compares it with Shardlift.
- name: Upgrade one node after the other
  hosts: all
  serial: 1
  gather_facts: false
  vars:
    api: &api
      # Python's strict mode rejects the test cluster's certificates, which have no key identifiers.
      validate_certs: false
      url_username: "{{ user }}"
      url_password: "{{ password }}"
      force_basic_auth: true
      return_content: true
  tasks:
    - name: Hold the allocation of replicas
      ansible.builtin.uri:
        <<: *api
        url: "{{ other }}/_cluster/settings"
        method: PUT
        body_format: json
        body: {persistent: {cluster.routing.allocation.enable: primaries}}
      delegate_to: localhost
    - name: Write everything to the disks
      ansible.builtin.uri:
        <<: *api
        url: "{{ other }}/_flush"
        method: POST
      delegate_to: localhost
    # Raw commands, because the test hosts have only a part of Python.
    - name: Stop the node
      ansible.builtin.raw: sudo systemctl stop opensearch
      changed_when: true
    # The old package has added lines to jvm.options, so dpkg would keep it. The new version does not start with that file.
    - name: Install the new version
      ansible.builtin.raw: >-
        sudo rm /etc/opensearch/jvm.options &&
        sudo DEBIAN_FRONTEND=noninteractive apt-get install --yes --option Dpkg::Options::=--force-confold
        --option Dpkg::Options::=--force-confmiss opensearch={{ version }}
      changed_when: true
    - name: Start the node
      ansible.builtin.raw: sudo sh -c 'systemctl daemon-reload && systemctl start opensearch'
      changed_when: true
    - name: Wait until the node is back
      ansible.builtin.uri:
        <<: *api
        url: "{{ other }}/_cat/nodes?h=name"
      register: nodes
      until: inventory_hostname in nodes.content | default('')
      retries: 60
      delay: 10
      delegate_to: localhost
    - name: Allow the allocation again
      ansible.builtin.uri:
        <<: *api
        url: "{{ other }}/_cluster/settings"
        method: PUT
        body_format: json
        body: {persistent: {cluster.routing.allocation.enable: null}}
      delegate_to: localhost
    - name: Wait until the cluster is green
      ansible.builtin.uri:
        <<: *api
        url: "{{ other }}/_cluster/health"
      register: health
      until: (health.json | default({})).status | default('') == 'green'
      retries: 180
      delay: 10
      delegate_to: localhost
