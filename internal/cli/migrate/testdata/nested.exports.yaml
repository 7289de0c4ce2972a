# For `holdfast apply`: what another server exports, by `holdfast import`. No data is moved by this. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #;
#    meanwhile broader entries count for these clients, if there are any.
# 2. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add this one to the file
#    that `holdfast export-config` prints.
# 3. For each export, let the old server in as root, mount it there, and copy the files with `rsync -aHSX --numeric-ids`
#    or `cp -a`: `holdfast export set main PATH --add-client 'OLDSERVER:rw,no_root_squash'`.
#    ACLs are lost, which can widen access: `getfacl -R -s -p PATH` on the old server lists them.
# 4. Let the clients mount the new address.

volumes:
  - name: main
    address: {kind: ip, ip: 10.0.0.50/24}
    exports:
      # ! testdata/nested.exports:2: with fsid=0, NFSv4 clients mounted /srv/nfs as /. For these mounts to go on, export / instead, and the others by their paths below it
      - path: /srv/nfs # testdata/nested.exports:2
        clients:
          - {match: 10.50.0.0/16, options: [ro, root_squash]} # testdata/nested.exports:2, without crossmnt, no_subtree_check
      - path: /srv/nfs/team # testdata/nested.exports:3
        clients:
          - {match: 10.50.0.0/16, options: [rw, root_squash]} # testdata/nested.exports:3, without nohide, no_subtree_check, mountpoint
      # ! testdata/nested.exports:4: clients of the exports around this folder lose access to it, unless another entry here is for them: 10.50.0.0/16. The kernel's server let them in from there, if all is one file system; here only this list counts. Add them, if they need it
      - path: /srv/nfs/team/mail # testdata/nested.exports:4
        clients:
          - {match: 10.50.1.0/24, options: [rw, root_squash]} # testdata/nested.exports:4, without nohide, no_subtree_check
      - path: /srv/nfs2 # testdata/nested.exports:5
        clients:
          - {match: 10.50.0.0/16, options: [rw, root_squash]} # testdata/nested.exports:5

# Left out, as it changes nothing here:
#   crossmnt          an export that lies within another is always seen from there, with its own client list
#   mountpoint        a volume is served only where its files are
#   no_subtree_check  it is always so
#   nohide            an export that lies within another is always seen from there, with its own client list
