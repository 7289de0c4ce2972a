cluster: office
nodes:
  - name: a
    zone: rack1
  - zone: rack2
volumes:
  - name: main
    copies: 3
    size: 100GiB
    prefer: [a, b]
    failback:
      policy: auto
      after: 2m
    exports:
      - clients:
          - match: 10.94.0.0/24
            options: [rw]
