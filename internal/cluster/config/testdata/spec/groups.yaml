volumes: []
nodes:
  - {name: a, fence: {agent: ipmilan}}
  - {name: b, fence: {agent: fence_ipmilan, with: [ip, action=off, password=secret, password_script=/bin/true]}}
  - {name: c, fence: {with: [ip=10.0.0.9]}}
groups:
  - name: files
    storage: exclusiv
    prefer: [a]
    nodes: [b]
    resources:
      - {}
      - {lvm: data, systemd: minio.service}
      - ocf: Filesystem
      - ocf: heartbeat:../../bin/sh
      - {ocf: heartbeat:Dummy, with: [state, "a b=c"]}
      - {systemd: minio, with: [a=b]}
      - {drbd: a/b, promotable: true}
      - exec: {start: /bin/true}
      - mount: {device: /dev/sdb1, at: srv}
      - address: 10.0.0.5
      - {address: 127.0.0.1/8, every: 1ms, timeout: 2000h}
  - name: files
    resources: []
  - name: other
