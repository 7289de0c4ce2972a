# What a cluster serves, for "holdfast apply -f FILE". It says all of it: a volume that is not here is deleted, if apply has --delete.
# "holdfast diff -f FILE" shows what would change, "holdfast export-config" prints what there is.
cluster: holdfast                  # its name, so that the file is not applied to another cluster; may be left out

nodes:                             # of nodes that have joined; those that are not named stay as they are
  - {name: a, zone: rack1}         # a zone is what fails together; copies are spread over zones
  - {name: b, zone: rack2}
  - {name: c, zone: rack3}

volumes:
  - name: main
    copies: 3                      # how many data nodes hold it: 1, 2, 3 or 5, as far as there are so many
    # nodes: [a, b, c]             # pins which ones; otherwise the cluster chooses
    address:                       # moves to whichever node leads the volume
      kind: ip
      ip: 10.94.0.100/24
      device: eth0                 # may be left out: the one in that network
      lifetime: 3s                 # the kernel drops the address of a node that hangs for so long
      # also:                      # further addresses that move with it, for other networks of clients
      #   - 10.95.0.100/24
      #   - {ip: "fd00:94::100/64", device: eth0}
    listen: 10.94.0.100:2049       # may be left out: the address above, port 2049
    node_port: 12049               # every node serves the volume at its own addresses too, on this port; 0 is none
    size: 500GiB                   # how much clients may store; 0 is as much as the disks hold
    reserve: 1GiB                  # what every node keeps free; below it, growing writes are refused
    # client_state: 512MiB         # memory on every node for the sessions, opens and locks of NFSv4 clients
    # delegations: none            # which ones NFSv4 clients get: none, read or all
    prefer: [a, b]                 # which nodes should lead the volume, best first
    failback:
      policy: manual               # or auto: return to a preferred node
      after: 5m                    # ... once that was stable for so long
    exports:
      - path: /data
        clients:                   # the most specific that matches counts
          - {match: 10.94.0.0/24, options: [rw, no_root_squash]}
          - {match: "*.example.com", options: [rw]}
          - {match: "*", options: [ro, all_squash]}
        owner: 0                   # of the folder when it is first made
        group: 0
        mode: "0755"
