# The packages restart a running node.
- name: Install the packages
  ansible.builtin.command:
    argv: >-
      {{ (['rpm', '--upgrade', '--oldpackage', '--replacepkgs'] if _holdfast_files[0].endswith('.rpm')
          else ['dpkg', '--install', '--force-confold']) + _holdfast_files }}
  when: "'outdated' in _holdfast_state.stdout_lines"
  changed_when: true

- name: Write the machine's settings
  ansible.builtin.template:
    src: holdfast.yaml.j2
    dest: /etc/holdfast/holdfast.yaml
    mode: "0644"
    validate: holdfast serve --check --config %s
