cluster: office
nodes:
  - name: a
    zone: rack1
  - name: b
volumes:
  - name: main
    copies: 3
    address:
      kind: ip
      ip: 10.94.0.100/24
      device: eth0
    size: 100GiB
    prefer: *everywhere
    failback:
      policy: auto
      after: 2m
    exports:
      - path: /data
        clients:
          - match: 10.94.0.0/24
            options: [rw]
