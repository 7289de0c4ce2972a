# A cluster file for "holdfast config apply -f FILE". With --delete, apply deletes any volume not listed.
# "holdfast config diff -f FILE" previews the changes. "holdfast config show" prints the current file.
cluster: holdfast                  # optional; prevents applying the file to another cluster
# tick: 20ms                       # the shortest heartbeat interval; a failover takes about ten ticks

nodes:                             # nodes that have joined; unlisted nodes do not change
  - {name: a, zone: rack1}         # a zone is a failure domain; copies are spread over zones
  - {name: b, zone: rack2}
  - {name: c, zone: rack3}         # also: second_peer, the address on a second network; fence

volumes:
  - name: main
    copies: 3                      # 1, 2, 3 or 5, limited by the number of data nodes
    # nodes: [a, b, c]             # the nodes that hold them; by default the cluster chooses
    address:                       # follows the volume's leader
      kind: ip
      ip: 10.94.0.100/24
      device: eth0                 # optional; by default the interface in that network
      lifetime: 3s                 # the kernel drops the address if the node hangs this long
      # agent: holdfast:aws-route  # with kind agent: publishes the address in a cloud
      # with: [ip=10.94.0.100]     # the agent's parameters
      # also:                      # more addresses, for clients in other networks
      #   - 10.95.0.100/24
      #   - {ip: "fd00:94::100/64", device: eth0}
    listen: 10.94.0.100:2049       # optional; by default the address above, port 2049
    node_port: 12049               # data nodes also serve it on this port; 0 turns this off
    size: 500GiB                   # how much clients may store; 0 means no limit
    reserve: 1GiB                  # free space below which writes cannot grow the volume
    # scrub_rate: 20MiB            # verified per second by each copy; 0 turns the scrub off
    # rebuild_rate: 320MiB         # received per second by a new copy; no limit by default
    # client_state: 512MiB         # memory per node for clients' sessions, opens and locks
    # durability: disk             # or memory: faster, but at risk if most nodes lose power
    # delegations: auto            # for NFSv4 clients: auto, none, old or read
    # nfs4_root: /data             # the export that NFSv4 clients see as /, like fsid=0
    prefer: [a, b]                 # preferred leaders, best first
    failback:
      policy: manual               # or auto: return to a preferred node
      after: 5m                    # ... once it has been healthy for this long
    exports:
      - path: /data
        clients:                   # the most specific match applies
          - {match: 10.94.0.0/24, options: [rw, no_root_squash]}
          - {match: "*.example.com", options: [rw]}
          - {match: "*", options: [ro, all_squash]}
        uid: 0                     # applied when the directory is created
        gid: 0
        mode: "0755"
#       quota: {size: 500GiB, each_user: {size: 20GiB}}
#       snapshots: {hourly: 24, daily: 7, weekly: 4}   # how many to keep

# groups:                          # failover groups
#   - name: web
#     nodes: [a, b]                # by default all data nodes; prefer and failback as above
#     hold_time: 5s                # the longest stall of its node that restarts nothing
#     unmanaged: false             # true leaves the resources as they are, for maintenance
#     resources:                   # started in this order
#       - drbd: r0
#       - mount: {device: /dev/drbd0, at: /srv/web, type: ext4}
#       - systemd: nginx.service
#       - {address: 10.94.0.60/24, device: eth0}

# notify:                          # where alerts are sent; secrets are in files on the data nodes
#   - name: ops
#     mail:
#       to: [ops@example.com]
#       from: nfs@example.com
#       server: smtp.example.com:587
#       tls: starttls              # or implicit, or none
#       user: nfs
#       password_file: /etc/holdfast/notify/smtp-password
#   - name: chat
#     webhook: {url_file: /etc/holdfast/notify/chat-url}
#   - name: pager
#     severity: down               # the least to send: attention, reduced, at risk or down
#     command: /etc/holdfast/notify/page

# time_zone: Europe/Berlin         # of snapshot schedules and backup jobs; at first that of the first node
