# All hosts include this file for each node, which keeps them in step. Only that node acts.
- name: Restart one node
  when: inventory_hostname == _holdfast_node
  any_errors_fatal: true # whatever the play says, a failed upgrade must not go on to the next node
  vars:
    _holdfast_admin: "{{ _holdfast_node if _holdfast_node in _holdfast_data_nodes else _holdfast_data_nodes[0] }}"
  block:
    - name: List the nodes
      ansible.builtin.command: holdfast node list --output=json
      register: _holdfast_nodes
      failed_when: false
      changed_when: false

    - name: Report why the nodes were not listed
      ansible.builtin.fail:
        msg: "{{ _holdfast_error }}"
      vars:
        _holdfast_result: "{{ _holdfast_nodes }}"
      when: _holdfast_nodes.rc != 0

    - name: Remember whether the node was already in standby
      ansible.builtin.shell: |
        [ -e {{ _holdfast_unfinished }} ] || echo {{ 'standby' if node.standby | default(false) else 'active' }} >{{ _holdfast_unfinished }}
        cat {{ _holdfast_unfinished }}
      vars:
        node: "{{ _holdfast_nodes.stdout | from_json | selectattr('name', '==', _holdfast_node) | first }}"
      register: _holdfast_before
      changed_when: true

    # The previous node's copies may need a moment before this node can be spared.
    - name: Move everything off node {{ _holdfast_node }}
      ansible.builtin.command: holdfast standby {{ _holdfast_node }} {{ '--force' if holdfast_allow_outage | bool else '' }}
      delegate_to: "{{ _holdfast_admin }}"
      register: _holdfast_standby
      until: _holdfast_standby.rc == 0
      retries: 12
      delay: 5
      changed_when: true

    - name: Install the packages and settings
      ansible.builtin.import_tasks: install.yaml

    - name: Restart the service with its new settings
      ansible.builtin.systemd:
        name: holdfast
        state: restarted
      when: _holdfast_state.stdout_lines | intersect(['settings', 'unfinished']) | length > 0

    # For a node in standby, roll only waits until its copies are in sync.
    - name: Wait for node {{ _holdfast_node }} to catch up
      ansible.builtin.command: holdfast node roll --only {{ _holdfast_node }} --run true
      delegate_to: "{{ _holdfast_admin }}"
      when: not holdfast_allow_outage | bool
      changed_when: false

    - name: End the standby of node {{ _holdfast_node }}
      ansible.builtin.command: holdfast unstandby {{ _holdfast_node }}
      delegate_to: "{{ _holdfast_admin }}"
      when: _holdfast_before.stdout == 'active'
      changed_when: true

    - name: Record that the restart is finished
      ansible.builtin.file:
        path: "{{ _holdfast_unfinished }}"
        state: absent
