cluster: office
nodes:
  a: rack1
volumes:
  - name: main
    copies: [3]
    address:
      kind: ip
      ip: 10.94.0.100/24
      device: eth0
    size: 100GiB
    prefer: a
    failback:
      policy: auto
      after: 2m
    exports:
      - path: /data
        clients:
          - match: 10.94.0.0/24
            options: [rw]
