# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Stop the old cluster manager on all machines, so that what it has started goes on, and disable it: for Pacemaker `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.
# 4. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 5. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.

# ! testdata/old.pcs:3: node c is in standby: `holdfast standby c`
volumes: []

groups:
  - name: files # testdata/old.pcs:16, without cli-prefer-files
    nodes: [a, b]
    prefer: [b]
    resources:
      # testdata/old.pcs:16: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      - {drbd: r0} # testdata/old.pcs:16
      - {mount: {device: /dev/drbd0, at: "/srv/our files", type: xfs}, every: 20s, timeout: 2m} # testdata/old.pcs:9
      - {systemd: smb.service} # testdata/old.pcs:13
      - {systemd: wsdd.service} # testdata/old.pcs:18

# Left out, as it changes nothing here:
#   cli-prefer-files  what is left of a move by hand
#   cluster-name      a setting of Pacemaker itself
