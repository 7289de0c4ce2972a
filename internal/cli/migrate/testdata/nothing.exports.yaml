# For `holdfast apply`: what another server exports, by `holdfast import`. No data is moved by this. What to do now:
# 1. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add this one to the file
#    that `holdfast export-config` prints.
# 2. For each export, let the old server in as root, mount it there, and copy the files with `rsync -aHSX --numeric-ids`
#    or `cp -a`: `holdfast export set main PATH --add-client 'OLDSERVER:rw,no_root_squash'`.
#    ACLs are lost, which can widen access: `getfacl -R -s -p PATH` on the old server lists them.
# 3. Let the clients mount the new address.

volumes:
  - name: main
    address: {kind: ip, ip: 10.0.0.50/24}
    exports: []
