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
    prefer: [a, b]
    failback:
      policy: auto
      after: 2m
    exports:
      - path: /data
        clients:
          - match: 10.94.0.0/33
            options: [rw, no_rootsquash, fsid=0, sec=krb4, anonuid=x]
