# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 4. `holdfast diff -f FILE` shows whether the file is right. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.
# 5. AN OUTAGE BEGINS: Heartbeat stops all that it runs when it is stopped. On all machines, those that run nothing first: `systemctl disable --now heartbeat`.
# 6. At once: `holdfast apply -f FILE`. The outage ends when `holdfast group list` says that the groups run.

volumes: []

groups:
  # testdata/zones.haresources:2: the address comes last now, so that nobody meets a service that is not there yet
  - name: nfs-kernel-server # testdata/zones.haresources:2
    nodes: [a, b]
    prefer: [a]
    failback: {policy: auto}
    resources:
      # testdata/zones.haresources:2: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      - {drbd: r0} # testdata/zones.haresources:2
      - {mount: {device: /dev/drbd0, at: /data-nfs, type: ext4}} # testdata/zones.haresources:2
      - {systemd: nfs-kernel-server.service} # testdata/zones.haresources:2
      # ! testdata/zones.haresources:2: the length of the network's prefix is not given: it was found out by itself; /24 is a guess
      - {address: 10.20.0.60/24} # testdata/zones.haresources:2, without eth0
    # Holdfast's own server can take the place of the kernel's, on the same storage. Then a move has no grace period, and no lock is lost.
    # `holdfast import --own-server` prints the group so, with this list:
    #     {drbd: r0}
    #     {mount: {device: /dev/drbd0, at: /data-nfs, type: ext4}}
    #     {volumes: /data-nfs/holdfast}
    # Let the clients unmount, and stop the kernel's server and its address for good. Then, where the group runs, make a volume of the files:
    #     holdfast adopt /data-nfs --group nfs-kernel-server --name main --address 10.20.0.60/24 --client NETWORK:rw
    # Who may mount what is not known: name /etc/exports, too, when you run `holdfast import`.
  # testdata/zones.haresources:3: the address comes last now, so that nobody meets a service that is not there yet
  # - name: backup # testdata/zones.haresources:3, without MailTo
  #   nodes: [a, b]
  #   prefer: [b]
  #   failback: {policy: auto}
  #   resources:
      # - {systemd: apache2.service} # testdata/zones.haresources:3
      # # ! testdata/zones.haresources:3: backup::daily has arguments, which a service of systemd has not: make it a unit of its own, or a program (exec)
      # - {systemd: backup.service} # testdata/zones.haresources:3
      # - {address: 10.20.0.61/24} # testdata/zones.haresources:3

# Left out, as it changes nothing here:
#   deadtime   a node counts as lost when it has not answered for 6 s
#   eth0       the interface is the one with an address in the same network
#   initdead   a node counts as lost when it has not answered for 6 s
#   keepalive  a node counts as lost when it has not answered for 6 s
#   MailTo     `holdfast status --nagios` and the metrics tell of what happens
#   mcast      the nodes talk by TCP, with certificates
#   warntime   a node counts as lost when it has not answered for 6 s
