# For `holdfast apply`: what another cluster manager runs, by `holdfast import`. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #.
# 2. Make a cluster of these machines and a third one, which can be a small witness (`holdfast init`, `holdfast join`). Its nodes need the names that are here.
# 3. Start the second service on all machines: `systemctl enable --now holdfast-groups`.
# 4. `holdfast diff -f FILE` shows whether the file is right. In a cluster that has volumes, add the groups to the file that `holdfast export-config` prints.
# 5. AN OUTAGE BEGINS: on all machines, first `systemctl disable --now drbd-reactor`, then `systemctl stop drbd-services@RESOURCE.target` for each resource. What it has added to the services has to go, too: `rm /run/systemd/system/*.d/reactor*.conf; systemctl daemon-reload`.
# 6. At once: `holdfast apply -f FILE`. The outage ends when `holdfast group list` says that the groups run.

# ! testdata/reactor.toml:1: the files in /etc/drbd-reactor.d are read only if you name them
# ! testdata/reactor.toml:30: prometheus.enums: only the promoter's lists are read; drbd-reactor can go on without them for the rest
volumes: []

groups:
  # ! testdata/reactor.toml:10: the file does not say which machines have web: name the two with its disks (nodes)
  - name: web # testdata/reactor.toml:10, without on-drbd-demote-failure
    prefer: [b, a]
    failback: {policy: auto}
    resources:
      # testdata/reactor.toml:10: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      - {drbd: web} # testdata/reactor.toml:10
      - {mount: {device: /dev/drbd1000, at: "/srv/our site", type: ext4}} # testdata/reactor.toml:10
      - {address: 10.20.0.62/24} # testdata/reactor.toml:12
      - {systemd: nginx.service} # testdata/reactor.toml:14
  # ! testdata/reactor.toml:21: the file does not say which machines have db: name the two with its disks (nodes)
  # ! testdata/reactor.toml:24: on-quorum-loss: a machine that is cut off stops its groups, and does not freeze them
  - name: db # testdata/reactor.toml:21
    prefer: [a]
    resources:
      # testdata/reactor.toml:21: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      - {drbd: db} # testdata/reactor.toml:21
      - {systemd: var-lib-db.mount} # testdata/reactor.toml:23
      - {systemd: db.service} # testdata/reactor.toml:23
  # ! testdata/reactor.toml:27: the file does not say which machines have job: name the two with its disks (nodes)
  # - name: job # testdata/reactor.toml:27
  #   resources:
      # # testdata/reactor.toml:27: DRBD has to ask the cluster before it goes on alone: `holdfast group fence-peer --help` says what its configuration needs
      # - {drbd: job} # testdata/reactor.toml:27
      # # ! testdata/reactor.toml:27: this is neither a unit nor an agent: add the commands that stop and check it (stop, check)
      # - {exec: {start: "/opt/job start"}} # testdata/reactor.toml:27

# Left out, as it changes nothing here:
#   log.level               a setting of drbd-reactor itself
#   on-drbd-demote-failure  what cannot be stopped starts nowhere else, unless its machine is reset
#   promoter.id             a setting of drbd-reactor itself
