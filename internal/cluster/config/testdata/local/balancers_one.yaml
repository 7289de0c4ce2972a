balancers: 10.94.0.5
proxy_protocol: true
