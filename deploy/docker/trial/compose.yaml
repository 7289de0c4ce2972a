# Three nodes on one Linux machine, for a trial. See docs/how-to/use-with-containers.md.
name: holdfast

x-node: &node
  image: holdfast:dev
  pull_policy: never
  command: node form --serve --initial /cluster.yaml --replace a,b,c a=172.29.20.11 b=172.29.20.12 c=172.29.20.13
  environment:
    HOLDFAST_DATA: /data/node
    HOLDFAST_SECRET: nQ7vXk2LmZp9RtB4wYc8HdJ3sFg6UaE1oKi5TbWx # public, so only for a trial
  # Docker gives capabilities only to root. These move the volume's address.
  user: "0:0"
  cap_drop: [ALL]
  cap_add: [NET_ADMIN, NET_RAW, NET_BIND_SERVICE]
  configs: [{source: cluster, target: /cluster.yaml}]

services:
  a: {<<: *node, volumes: ["data-a:/data"], networks: {default: {ipv4_address: 172.29.20.11}}}
  b: {<<: *node, volumes: ["data-b:/data"], networks: {default: {ipv4_address: 172.29.20.12}}}
  c: {<<: *node, volumes: ["data-c:/data"], networks: {default: {ipv4_address: 172.29.20.13}}}

configs:
  cluster:
    content: |
      volumes:
        - name: main
          address: {kind: ip, ip: 172.29.20.250/24}
          exports:
            - {path: /data, mode: "0777", clients: [{match: 172.29.20.0/24, options: [rw]}]}

networks:
  default:
    ipam: {config: [{subnet: 172.29.20.0/24}]}

volumes: {data-a: {}, data-b: {}, data-c: {}}
