# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 4. `holdfast diff -f FILE` shows whether the file is right. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.
# 5. AN OUTAGE BEGINS: Heartbeat stops all that it runs when it is stopped. On all machines, those that run nothing first: `systemctl disable --now heartbeat`.
# 6. At once: `holdfast apply -f FILE`. The outage ends when `holdfast group list` says that the groups run.

volumes: []

groups:
  # - name: apache2 # testdata/several.haresources:1
  #   nodes: [a, b]
  #   prefer: [a]
  #   failback: {policy: auto}
  #   resources:
      # # testdata/several.haresources:1: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      # # ! testdata/several.haresources:1: say what it is: drbd, reservation, lvm, mount, volumes, systemd, address, ocf or exec
      # - {} # testdata/several.haresources:1
      # - {systemd: apache2.service} # testdata/several.haresources:1
  # - name: postfix # testdata/several.haresources:2
  #   nodes: [a, b]
  #   prefer: [a]
  #   failback: {policy: auto}
  #   resources:
      # # testdata/several.haresources:2: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      # # ! testdata/several.haresources:2: say what it is: drbd, reservation, lvm, mount, volumes, systemd, address, ocf or exec
      # - {} # testdata/several.haresources:2
      # - {systemd: postfix.service} # testdata/several.haresources:2
  - name: nginx # testdata/several.haresources:3
    nodes: [a, b]
    prefer: [a]
    failback: {policy: auto}
    resources:
      - {systemd: nginx.service} # testdata/several.haresources:3

# Left out, as it changes nothing here:
#   deadtime   a node counts as lost when it has not answered for 6 s
#   initdead   a node counts as lost when it has not answered for 6 s
#   keepalive  a node counts as lost when it has not answered for 6 s
#   mcast      the nodes talk by TCP, with certificates
#   warntime   a node counts as lost when it has not answered for 6 s
