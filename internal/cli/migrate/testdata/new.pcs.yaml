# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Stop the old cluster manager on all machines, so that what it has started goes on, and disable it: for Pacemaker `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.
# 4. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 5. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.

# ! testdata/new.pcs:27: Bundle: web: it is not known what would do this here
volumes: []

groups:
  # ! testdata/new.pcs:34: location reachable: rules are not read; name the nodes that are preferred (prefer), or that may run it (nodes)
  - name: files # testdata/new.pcs:23, without cli-prefer-files
    nodes: [a, b]
    prefer: [b]
    resources:
      # testdata/new.pcs:23: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      - {drbd: r0} # testdata/new.pcs:23
      - {mount: {device: /dev/drbd0, at: "/srv/our files", type: xfs}, every: 20s, timeout: 2m} # testdata/new.pcs:9
      - {systemd: smb.service} # testdata/new.pcs:19
      - {systemd: wsdd.service} # testdata/new.pcs:26

# Left out, as it changes nothing here:
#   cli-prefer-files  what is left of a move by hand
#   cluster-name      a setting of Pacemaker itself
