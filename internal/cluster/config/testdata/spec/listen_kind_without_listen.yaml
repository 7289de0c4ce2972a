cluster: office
nodes:
  - name: a
    zone: rack1
  - name: b
volumes:
  - name: main
    copies: 3
    address:
      kind: listen
    size: 100GiB
    prefer: [a, b]
    failback:
      policy: auto
      after: 2m
    exports:
      - path: /data
        clients:
          - match: 10.94.0.0/24
            options: [rw]
