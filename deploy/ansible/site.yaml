# ansible-playbook -i inventory.yaml site.yaml
- name: Deploy Holdfast
  hosts: holdfast
  become: true
  gather_facts: false
  any_errors_fatal: true           # a failed upgrade must not go on to the next node
  roles: [holdfast]
