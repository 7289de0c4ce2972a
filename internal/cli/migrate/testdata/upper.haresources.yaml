# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 4. `holdfast diff -f FILE` shows whether the file is right. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.
# 5. AN OUTAGE BEGINS: Heartbeat stops all that it runs when it is stopped. On all machines, those that run nothing first: `systemctl disable --now heartbeat`.
# 6. At once: `holdfast apply -f FILE`. The outage ends when `holdfast group list` says that the groups run.

volumes: []

groups:
  [] # take this line away with the first # below
  # - name: apache2 # testdata/upper.haresources:2
  #   nodes: [a, b]
  #   prefer: [a]
  #   failback: {policy: auto}
  #   resources:
      # # ! testdata/upper.haresources:2: drbdupper::r0 has arguments, which a service of systemd has not: make it a unit of its own, or a program (exec)
      # - {systemd: drbdupper.service} # testdata/upper.haresources:2
      # - {mount: {device: /dev/drbd0, at: /srv/web, type: ext4}} # testdata/upper.haresources:2
      # - {systemd: apache2.service} # testdata/upper.haresources:2
      # - {address: 10.20.0.62/24} # testdata/upper.haresources:2
  # - name: postfix # testdata/upper.haresources:3
  #   nodes: [a, b]
  #   prefer: [b]
  #   failback: {policy: auto}
  #   resources:
      # # testdata/upper.haresources:3: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      # # ! testdata/upper.haresources:3: say what it is: drbd, reservation, lvm, mount, volumes, systemd, address, ocf or exec
      # - {} # testdata/upper.haresources:3
      # - {mount: {device: /dev/drbd1, at: /srv/mail, type: ext4}} # testdata/upper.haresources:3
      # - {systemd: postfix.service} # testdata/upper.haresources:3
      # - {address: 10.20.0.63/24} # testdata/upper.haresources:3

# Left out, as it changes nothing here:
#   deadtime   a node counts as lost when it has not answered for 6 s
#   initdead   a node counts as lost when it has not answered for 6 s
#   keepalive  a node counts as lost when it has not answered for 6 s
#   mcast      the nodes talk by TCP, with certificates
#   warntime   a node counts as lost when it has not answered for 6 s
