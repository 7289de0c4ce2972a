# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Stop the old cluster manager on all machines, so that what it has started goes on, and disable it: for Pacemaker `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.
# 4. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 5. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.

# ! testdata/office.pcs:80: order o2: only two resources are read; put the list into the right order
nodes:
  - name: a # testdata/office.pcs:57
    fence: {agent: fence_ipmilan, with: [ip=10.20.9.1]}

volumes: []

groups:
  # testdata/office.pcs:8: the address comes last now, so that nobody meets a service that is not there yet
  - name: site # testdata/office.pcs:8, without migration-threshold
    nodes: [a, b]
    prefer: [a, b]
    failback: {policy: auto}
    resources:
      # testdata/office.pcs:42: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      - {drbd: r0, every: 15s, timeout: 4m} # testdata/office.pcs:42
      - {mount: {device: /dev/drbd0, at: /srv/nfs, type: xfs}, every: 20s, timeout: 1m30s} # testdata/office.pcs:20
      - {ocf: "heartbeat:apache", with: [configfile=/etc/httpd.conf, "options=-D A=1 -D B"], timeout: 1m30s} # testdata/office.pcs:30
      - {address: 10.20.0.62/24, timeout: 1m30s} # testdata/office.pcs:8
  # ! testdata/office.pcs:13: imap is stopped, and so is all of the group here: take it out if the rest should run
  # ! testdata/office.pcs:67: location l3: rules are not read; name the nodes that are preferred (prefer), or that may run it (nodes)
  - name: mail # testdata/office.pcs:12
    nodes: [b]
    stopped: true
    resources:
      - {systemd: postfix.service, timeout: 1m30s} # testdata/office.pcs:12
      - {systemd: dovecot.service, timeout: 1m30s} # testdata/office.pcs:13
      - {systemd: rspamd.service, timeout: 1m30s} # testdata/office.pcs:16

# Left out, as it changes nothing here:
#   cluster-name         a setting of Pacemaker itself
#   migration-threshold  a resource that fails is started anew twice in ten minutes, then the group moves
#   Quorum               a setting of Corosync
