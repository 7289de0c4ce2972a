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
    exports:
      - path: /srv/home # testdata/office.exports:5
        clients:
          - {match: 10.20.0.0/16, options: [rw, root_squash]} # testdata/office.exports:5, without sync, no_subtree_check
          - {match: backup.example.com, options: [ro, no_root_squash]} # testdata/office.exports:5, without sync, no_subtree_check
      - path: /srv/projects # testdata/office.exports:6
        clients:
          - {match: 10.20.4.0/22, options: [rw, root_squash]} # testdata/office.exports:6, without async, no_subtree_check, fsid=31
          - {match: build1, options: [rw, no_root_squash]} # testdata/office.exports:7, without async, no_subtree_check
          - {match: build2, options: [rw, no_root_squash]} # testdata/office.exports:8, without async, no_subtree_check
      - path: /srv/media # testdata/office.exports:11
        clients:
          - {match: "10.20.7.15", options: [rw, all_squash, anonuid=501, anongid=20, insecure]} # testdata/office.exports:11
          - {match: "*.media.example.com", options: [ro, root_squash]} # testdata/office.exports:12
      - path: /srv/boot # testdata/office.exports:14
        clients:
          - {match: "*", options: [ro, no_root_squash]} # testdata/office.exports:14, without no_wdelay, insecure_locks, crossmnt, nohide

# Left out, as it changes nothing here:
#   async             every change is on the disks of most nodes before it is answered
#   crossmnt          an export that lies within another is always seen from there, with its own client list
#   fsid              a volume has a number of its own, the same on all nodes
#   insecure_locks    locks are always checked against the modes of the file
#   no_subtree_check  it is always so
#   no_wdelay         writes that come together are stored together, and none waits for others
#   nohide            an export that lies within another is always seen from there, with its own client list
#   sync              it is always so
