# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Stop the old cluster manager on all machines, so that what it has started goes on, and disable it: for Pacemaker `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.
# 4. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 5. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.

# ! testdata/shared.cib:41: ping-clone runs on all machines at a time: enable what it consists of there (`systemctl enable`), and the groups do without it
nodes:
  # ! testdata/shared.cib:33: put a program on the machines that prints the password of the device: everybody could read it here
  - name: a # testdata/shared.cib:33
    fence: {agent: fence_ipmilan, with: [ip=10.20.9.1, username=admin, password_script=/etc/holdfast/ipmi-a-password]}

volumes: []

groups:
  # ! testdata/shared.cib:48: location l2: rules are not read; name the nodes that are preferred (prefer), or that may run it (nodes)
  # testdata/shared.cib:15: the address comes last now, so that nobody meets a service that is not there yet
  - name: nfsgrp # testdata/shared.cib:15, without cli-prefer-nfsgrp
    nodes: [a, b]
    prefer: [a]
    resources:
      - {mount: {device: /dev/sharevg/sharelv, at: /nfsshare, type: xfs}, every: 20s} # testdata/shared.cib:15
      - {systemd: nfs-server.service} # testdata/shared.cib:31
      - {address: 10.20.0.62/24} # testdata/shared.cib:25
    # Holdfast's own server can take the place of the kernel's, on the same storage. Then a move has no grace period, and no lock is lost.
    # `holdfast import --own-server` prints the group so, with this list:
    #     {mount: {device: /dev/sharevg/sharelv, at: /nfsshare, type: xfs}, every: 20s}
    #     {volumes: /nfsshare/holdfast}
    # Let the clients unmount, and stop the kernel's server and its address for good. Then, where the group runs, make a volume of the files:
    #     holdfast adopt /nfsshare --group nfsgrp --name main --address 10.20.0.62/24 --client NETWORK:rw
    # Who may mount what is not known: name /etc/exports, too, when you run `holdfast import`.
  # - name: ping # testdata/shared.cib:42
  #   nodes: [a, b]
  #   resources:
      # - {ocf: "pacemaker:ping"} # testdata/shared.cib:42

# Left out, as it changes nothing here:
#   cli-prefer-nfsgrp  what is left of a move by hand
#   cluster-name       a setting of Pacemaker itself
