# Each host of the group is a node, named as in the inventory. These inventory variables describe it:
#   holdfast_peer     HOST[:PORT] at which other nodes reach it (default: ansible_host, or its name)
#   holdfast_zone     its zone
#   holdfast_witness  true for the witness

# The inventory group with all machines of the cluster.
holdfast_group: holdfast
holdfast_cluster: holdfast

# The package files (.deb or .rpm) on the controller. Another version starts a rolling upgrade.
holdfast_packages: []

# The contents of /etc/holdfast/holdfast.yaml. A change starts a rolling restart.
holdfast_settings: {}

# A cluster file on the controller. It may contain Jinja expressions. Empty means none.
holdfast_cluster_file: ""
# More arguments for `holdfast config apply`, such as --yes to confirm changes that can do harm.
holdfast_apply_flags: []

# More arguments for `holdfast node form`.
holdfast_form_flags: []
# Lost nodes whose machines are blank now. Pass it once: -e '{"holdfast_replace": ["c"]}'
holdfast_replace: []

# Start holdfast-groups.service on the data nodes, for failover groups and cloud addresses.
holdfast_run_groups: false

# The firewalld zones of the other nodes and of the clients. Empty leaves the firewall alone.
holdfast_firewalld_node_zone: ""
holdfast_firewalld_client_zone: ""
# The zone of the web page's users, and of the Kubernetes nodes that run the CSI driver.
holdfast_firewalld_web_zone: ""

# Restart nodes even if volumes cannot continue without them, as in a cluster of one node.
holdfast_allow_outage: false
