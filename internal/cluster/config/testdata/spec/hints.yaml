cluster: office
data: /srv
timing: {tick: 5ms}
node: a
nodes:
  - name: a
    peer: 10.94.0.11:7420
  - name: b
volumes:
  - name: main
    replicas: 3
    id: 1
    address:
      kind: ip
      ip: 10.94.0.100/24
      interface: eth0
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
