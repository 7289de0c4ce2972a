# Two data nodes and a witness. roles/holdfast/defaults/main.yaml lists all variables.
holdfast:
  hosts:
    a: {ansible_host: 10.0.0.11, holdfast_zone: rack1}
    b: {ansible_host: 10.0.0.12, holdfast_zone: rack2}
    w: {ansible_host: 10.0.0.19, holdfast_zone: rack3, holdfast_witness: true}
  vars:
    holdfast_cluster: office
    holdfast_packages: [../../dist/holdfast_1.2.0_amd64.deb] # from `./dev package`
    holdfast_cluster_file: cluster.yaml
