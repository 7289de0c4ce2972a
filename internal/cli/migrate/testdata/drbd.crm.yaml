# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 2. Stop the old cluster manager on all machines, so that what it has started goes on, and disable it: for Pacemaker `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.
# 3. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 4. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.

# testdata/drbd.crm:1: stonith-enabled=false: nothing kept two machines from using the same storage. Here a watchdog does, and a group starts elsewhere some seconds later. `may_run_twice: true` in a group is what was
# testdata/drbd.crm:1: no-quorum-policy=ignore: two machines alone cannot know which of them is cut off. Here a third one has a vote, a witness on any small machine
volumes: []

groups:
  - name: HA # testdata/drbd.crm:5
    nodes: [a, b]
    prefer: [a]
    failback: {policy: auto}
    resources:
      # testdata/drbd.crm:5: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      - {drbd: r0, every: 15s} # testdata/drbd.crm:5
      - {mount: {device: /dev/drbd0, at: /srv/drbd, type: ext4, options: "noatime,nodiratime"}, timeout: 2m} # testdata/drbd.crm:8
      # testdata/drbd.crm:12: nfs_server_scope is new: without it, clients of NFSv4 lose their locks at each move
      - {ocf: "heartbeat:nfsserver", with: [nfs_init_script=/etc/init.d/nfs-kernel-server, nfs_shared_infodir=/srv/drbd/nfs_shared, nfs_ip=nfs.mydomain.com, nfs_server_scope=HA], every: 5s} # testdata/drbd.crm:12
    # Holdfast's own server can take the place of the kernel's, on the same storage. Then a move has no grace period, and no lock is lost.
    # `holdfast import --own-server` prints the group so, with this list:
    #     {drbd: r0, every: 15s}
    #     {mount: {device: /dev/drbd0, at: /srv/drbd, type: ext4, options: "noatime,nodiratime"}, timeout: 2m}
    #     {volumes: /srv/drbd/holdfast}
    # Let the clients unmount, and stop the kernel's server and its address for good. Then, where the group runs, make a volume of the files:
    #     holdfast adopt /srv/drbd --group HA --name main --address 10.0.0.50/24 --client NETWORK:rw
    # Who may mount what is not known: name /etc/exports, too, when you run `holdfast import`.

# Left out, as it changes nothing here:
#   cluster-infrastructure  a setting of Pacemaker itself
#   cluster-name            a setting of Pacemaker itself
#   dc-version              a setting of Pacemaker itself
#   have-watchdog           a setting of Pacemaker itself
