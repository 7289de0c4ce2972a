# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Stop the old cluster manager on all machines, so that what it has started goes on, and disable it: for Pacemaker `crm configure property maintenance-mode=true` or `pcs property set maintenance-mode=true`, then `systemctl disable --now pacemaker corosync`.
# 4. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 5. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.

volumes: []

groups:
  [] # take this line away with the first # below
  # ! testdata/nameless.crm:2: "": a name has 1 to 63 characters
  # - name: web # testdata/nameless.crm:2
  #   nodes: [""]
  #   resources:
      # - {systemd: nginx.service} # testdata/nameless.crm:2
