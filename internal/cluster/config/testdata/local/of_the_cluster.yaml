data: /srv
node: a
nodes: []
volumes: []
cluster: office
timing: {tick: 20ms}
log: {segment: 64MiB}
