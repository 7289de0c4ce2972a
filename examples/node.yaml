# The settings of one machine, /etc/holdfast/holdfast.yaml. All keys are optional.
data: /var/lib/holdfast            # the data directory; preferably on a dedicated disk
# More disks, by name. A volume chooses one with `disk`.
# disks: {fast: /srv/nvme, bulk: /srv/hdd}
# An SSD for the logs and metadata of a hard disk. The name data means the data directory.
# fast: {bulk: /srv/nvme}
# Directories on storage that encrypts without dm-crypt, such as an encrypted cloud disk.
# encrypted: [/var/lib/holdfast]
listen: ":7420"                    # for other nodes and remote holdfast commands
health: 127.0.0.1:7421             # plain HTTP for load balancers and monitoring; off by default
metrics: 127.0.0.1:7422            # /metrics for Prometheus, unauthenticated; "none" turns it off
web:                               # the web page of a data node, over HTTPS
  listen: ":7423"                  # by default on the host of `listen`; "none" turns it off
  # Your own certificate, instead of one from the cluster's authority. Renewals need no restart.
  # certificate: /etc/holdfast/web.crt
  # key: /etc/holdfast/web.key
# The addresses or networks of TCP load balancers in front of the node ports. Their connections must
# start with a PROXY header (HAProxy: send-proxy-v2), and client lists then apply to the client in
# the header. Headers from other addresses are refused.
balancers: [10.94.0.5, 10.94.1.0/28]

log:                               # the daemon's messages
  format: text                     # or json
  level: info                      # debug, info, warn or error

limits:
  connections: 10000               # per volume; by default an eighth of memory, at 24 KiB each
  # inflight_bytes: 256MiB         # memory for requests in progress; by default less on a small node

# cache: 96MiB                     # shared by all volumes, excluding file contents; at least 32MiB
log_segment: 64MiB                 # segment size of the replicated logs
