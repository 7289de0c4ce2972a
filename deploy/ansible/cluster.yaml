volumes:
  - name: main
    address: {kind: ip, ip: 10.0.0.50/24}
    exports:
      - path: /data
        mode: "0777"
        clients:
          - {match: 10.0.0.0/24, options: [rw]}
