volumes:
  - name: main
    address:
      kind: ip
      ip: 10.0.0.50/24
      also: [10.0.0.50/24, 10.1.0.50, {device: eth1}, {ip: 10.1.0.255/24, interface: eth1}, {ip: 10.1.0.51/24, device: a/b}, 10.2.0.50/24]
    exports: []
  - name: other
    address: {kind: ip, ip: 10.2.0.50/24, also: 10.3.0.50/24}
    exports: []
  - name: cloud
    address: {kind: listen, also: [{ip: 10.4.0.50/24, device: eth0}]}
    listen: 10.5.0.50:2049
    exports: []
  - name: last
    address: {kind: ip, ip: 10.6.0.50/24, also: [10.5.0.50/24]}
    exports: []
  - name: deaf
    address: {kind: ip, ip: 10.7.0.50/24, also: ["fd00::50/64"]}
    listen: 0.0.0.0:2050
    exports: []
