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
      - path: /srv/home # testdata/within.exports:2
        clients:
          - {match: 10.0.0.0/24, options: [rw, root_squash]} # testdata/within.exports:2
          - {match: desk.example.com, options: [ro, root_squash]} # testdata/within.exports:2
      # ! testdata/within.exports:3: clients of the exports around this folder lose access to it, unless another entry here is for them: 10.0.0.0/24, desk.example.com. The kernel's server let them in from there, if all is one file system; here only this list counts. Add them, if they need it
      - path: /srv/home/admin # testdata/within.exports:3
        clients:
          - {match: "10.0.0.5", options: [rw, root_squash]} # testdata/within.exports:3
      # ! testdata/within.exports:4: clients of the exports around this folder may do less in it, unless another entry here is for them: 10.0.0.0/24. The kernel's server let them in from there, if all is one file system; here only this list counts. Add them, if they need it
      - path: /srv/home/iso # testdata/within.exports:4
        clients:
          - {match: "*", options: [ro, root_squash]} # testdata/within.exports:4
      - path: /srv/home/all # testdata/within.exports:5
        clients:
          - {match: "*", options: [rw, root_squash]} # testdata/within.exports:5
      - path: /srv/homes # testdata/within.exports:6
        clients:
          - {match: "10.0.0.5", options: [rw, root_squash]} # testdata/within.exports:6
      - path: /srv/blank # testdata/within.exports:7
        clients:
          - {match: "10.0.0.1", options: [ro, root_squash]} # testdata/within.exports:7
          # ! testdata/within.exports:7: the blank before "(" lets everybody in, and gives 10.0.0.1 the defaults; was 10.0.0.1(rw,no_root_squash) meant?
          # - {match: "*", options: [rw, no_root_squash]} # testdata/within.exports:7
