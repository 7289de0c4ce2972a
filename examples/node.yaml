# A node's own file, /etc/holdfast/holdfast.yaml: what differs from machine to machine. Everything may be left out.
data: /var/lib/holdfast            # everything the node stores; best on a disk of its own
listen: ":7420"                    # the node's one port: for other nodes and for the holdfast command
health: 127.0.0.1:7421             # plain HTTP for load balancers and monitoring; there is none unless given
metrics: 127.0.0.1:7422            # for Prometheus, at /metrics: plain HTTP, for all who reach it; "none" turns it off
# TCP balancers in front of volumes' node ports, addresses or networks. Each of their connections must begin with a PROXY header (haproxy: send-proxy-v2), and what
# it says of the client is believed: client lists count for the client then, not for the balancer. Nobody else's header is taken.
balancers: [10.94.0.5, 10.94.1.0/28]

log:                               # of the daemon's messages
  format: text                     # or json
  level: info                      # debug, info, warn or error

limits:
  connections: 10000               # clients of a volume; by default as many as an eighth of the memory has room for, 24 KiB each
  inflight_bytes: 256MiB           # memory for requests under way

cache: 96MiB                       # of all volumes, for all but file contents; at least 32MiB. More speeds up folders of very many files
log_segment: 64MiB                 # of the replicated logs on disk
