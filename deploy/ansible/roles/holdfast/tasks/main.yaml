- name: Check the play
  ansible.builtin.assert:
    that: item.holds
    fail_msg: "{{ item.remedy }}"
    quiet: true
  loop:
    - holds: "{{ holdfast_packages | length > 0 }}"
      remedy: List the package files in holdfast_packages.
    - holds: "{{ ansible_forks >= ansible_play_hosts | length and ansible_play_batch == ansible_play_hosts }}"
      remedy: The machines wait for each other. Raise --forks, and do not use serial.
    - holds: "{{ _holdfast_data_nodes | length > 0 }}"
      remedy: The play needs at least one data node.
    - holds: "{{ 'data' not in holdfast_settings }}"
      remedy: The service needs its data in /var/lib/holdfast. Mount the disk there.
    - holds: "{{ not ansible_check_mode }}"
      remedy: This role has no check mode. Preview a cluster file with `holdfast config diff`.
  loop_control:
    label: "{{ item.remedy }}"

- name: Create the directory for packages
  ansible.builtin.file:
    path: "{{ _holdfast_cache }}"
    state: directory
    mode: "0700"

- name: Copy the packages
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: "{{ _holdfast_cache }}/"
    mode: "0644"
  loop: "{{ holdfast_packages }}"

- name: Inspect the machine
  ansible.builtin.shell: |
    [ ! -e /var/lib/holdfast/identity/node.json ] || echo node
    [ ! -e {{ _holdfast_unfinished }} ] || echo unfinished
    [ ! -e {{ _holdfast_unfinished }} ] || holdfast node list >/dev/null 2>&1 || echo down
    for file in {{ _holdfast_files | map('quote') | join(' ') }}; do
      case $file in
      *.rpm) rpm --quiet --query "$(rpm --query --package "$file")" ;;
      *) [ "$(dpkg-query --show --showformat='${Status} ${Version}' "$(dpkg-deb --field "$file" Package)")" = \
           "install ok installed $(dpkg-deb --field "$file" Version)" ] ;;
      esac || echo outdated
    done
    [ "$(cat /etc/holdfast/holdfast.yaml)" = {{ lookup('template', 'holdfast.yaml.j2') | trim | quote }} ] || echo settings
  register: _holdfast_state
  changed_when: false

# A node refuses to start with such a release, so it would be down before the play stops.
- name: Refuse a release that is too old for the cluster
  ansible.builtin.script: check-release {{ _holdfast_files | map('quote') | join(' ') }}
  when: "'node' in _holdfast_state.stdout_lines and 'outdated' in _holdfast_state.stdout_lines"
  any_errors_fatal: true
  changed_when: false

- name: Install Holdfast on a new machine
  ansible.builtin.include_tasks: install.yaml
  when: "'node' not in _holdfast_state.stdout_lines"

# All later steps need the node to answer.
- name: Repair a node that an earlier run left down
  when: "'down' in _holdfast_state.stdout_lines"
  any_errors_fatal: true
  block:
    - name: Install the packages and settings
      ansible.builtin.import_tasks: install.yaml

    - name: Start the service again
      ansible.builtin.systemd:
        name: holdfast
        state: restarted

- name: Open the firewall
  ansible.builtin.shell: |
    set -e
    for scope in --permanent ""; do
      if ! firewall-cmd --quiet $scope --zone={{ item.zone | quote }} --query-service={{ item.service }}; then
        firewall-cmd --quiet --info-service={{ item.service }} >/dev/null || firewall-cmd --quiet --reload
        firewall-cmd --quiet $scope --zone={{ item.zone | quote }} --add-service={{ item.service }}
        echo opened
      fi
    done
  loop:
    - {service: holdfast, zone: "{{ holdfast_firewalld_node_zone }}"}
    - {service: holdfast-nfs, zone: "{{ holdfast_firewalld_client_zone }}"}
    - {service: holdfast-web, zone: "{{ holdfast_firewalld_web_zone }}"}
  when: item.zone | length > 0
  register: _holdfast_firewall
  changed_when: "'opened' in _holdfast_firewall.stdout_lines"

# The cluster does not store the secret, so each run makes its own.
- name: Generate a secret
  ansible.builtin.set_fact:
    _holdfast_secret: "{{ lookup('password', '/dev/null', length=48, chars=['ascii_letters', 'digits']) }}"
  run_once: true
  no_log: true

- name: Form the cluster
  ansible.builtin.command:
    argv: >-
      {{ ['holdfast', 'node', 'form', '--output=json', '--secret-file=-', '--cluster', holdfast_cluster, '--name', inventory_hostname]
         + holdfast_replace | map('regex_replace', '^', '--replace=') | list + holdfast_form_flags + _holdfast_machines.split() }}
    stdin: "{{ _holdfast_secret }}"
  register: _holdfast_form
  no_log: true
  failed_when: false
  changed_when: _holdfast_form.rc == 0 and (_holdfast_form.stdout | from_json).changed

- name: Report why the cluster was not formed
  ansible.builtin.fail:
    msg: "{{ _holdfast_error }}"
  vars:
    _holdfast_result: "{{ _holdfast_form }}"
  when: _holdfast_form.rc != 0

- name: Start the failover groups' service
  ansible.builtin.systemd:
    name: holdfast-groups
    enabled: true
    state: started
  when: holdfast_run_groups | bool and inventory_hostname in _holdfast_data_nodes

- name: Upgrade and restart the nodes, one at a time
  ansible.builtin.include_tasks: roll.yaml
  # A node that an earlier run left in standby comes first, because no other can be spared until then.
  loop: >-
    {{ (ansible_play_hosts | map('extract', hostvars) | selectattr('_holdfast_state.stdout_lines', 'contains', 'unfinished')
        | map(attribute='inventory_hostname') | list + ansible_play_hosts) | unique }}
  loop_control:
    loop_var: _holdfast_node
  when:
    - "'node' in hostvars[_holdfast_node]._holdfast_state.stdout_lines"
    - hostvars[_holdfast_node]._holdfast_state.stdout_lines | length > 1

- name: Apply the cluster file
  ansible.builtin.command:
    argv: "{{ ['holdfast', 'config', 'apply', '--output=json', '--file=-'] + holdfast_apply_flags }}"
    stdin: "{{ lookup('template', holdfast_cluster_file, convert_data=false) }}"
  when: holdfast_cluster_file | length > 0 and inventory_hostname == _holdfast_data_nodes[0]
  register: _holdfast_apply
  failed_when: false
  changed_when: _holdfast_apply.rc == 0 and (_holdfast_apply.stdout | from_json).changes | length > 0

- name: Report why the cluster file was not applied
  ansible.builtin.fail:
    msg: "{{ _holdfast_error }}"
  vars:
    _holdfast_result: "{{ _holdfast_apply }}"
  when: _holdfast_apply is not skipped and _holdfast_apply.rc | default(1) != 0
