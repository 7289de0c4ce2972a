volumes:
  - name: main
    address: {kind: ip, ip: 10.0.0.50/24}
    must_answer: [10.0.0.1, gateway, 10.0.1.1, 10.0.0.50]
    exports:
      - path: /data
        clients: [{match: 10.0.0.0/24, options: [rw]}]
