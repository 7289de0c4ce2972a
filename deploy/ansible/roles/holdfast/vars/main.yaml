# The list comes from the inventory, not from the play, so that it is complete under --limit.
_holdfast_machines: >-
  {% for name in groups[holdfast_group] %}{% set host = hostvars[name] %}
  {{ name }}={{ host.holdfast_peer | default(host.ansible_host) | default(name) -}}
  {{ ',zone=' ~ host.holdfast_zone if host.holdfast_zone | default('') else '' -}}
  {{ ',witness' if host.holdfast_witness | default(false) | bool else '' }}
  {% endfor %}

# The data nodes in this play. A witness cannot change the cluster.
_holdfast_data_nodes: >-
  {{ ansible_play_hosts | difference(ansible_play_hosts | map('extract', hostvars)
     | selectattr('holdfast_witness', 'defined') | selectattr('holdfast_witness', 'truthy', true)
     | map(attribute='inventory_hostname') | list) | sort }}

_holdfast_cache: /var/cache/holdfast
_holdfast_files: "{{ holdfast_packages | map('basename') | map('regex_replace', '^', _holdfast_cache ~ '/') | list }}"
# This file exists while a node's restart is unfinished, so that the next run finishes it.
_holdfast_unfinished: "{{ _holdfast_cache }}/restart"

# Why the command whose result is _holdfast_result has failed. With --output=json, the last line of
# standard error is JSON, except in release 1.0.
_holdfast_error: >-
  {% set lines = _holdfast_result.stderr_lines | default([]) or [_holdfast_result.msg] -%}
  {{ (lines[-1] | from_json).error if lines[-1].startswith('{"') else lines | join(' ') }}
