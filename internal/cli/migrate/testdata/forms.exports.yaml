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
      - path: "/srv/two words" # testdata/forms.exports:1
        clients:
          - {match: alpha, options: [rw, root_squash]} # testdata/forms.exports:1, without sync, no_subtree_check
          - {match: beta, options: [ro, root_squash]} # testdata/forms.exports:1, without sync, no_subtree_check
          - {match: 10.1.0.0/16, options: [rw, root_squash, anonuid=4294967294]} # testdata/forms.exports:1, without sync, no_subtree_check
      - path: "/srv/café noir" # testdata/forms.exports:2
        clients:
          - {match: 10.30.0.0/16, options: [rw, root_squash]} # testdata/forms.exports:2
          - {match: 10.31.5.0/24, options: [rw, root_squash]} # testdata/forms.exports:2, without sync
      - path: /srv/six # testdata/forms.exports:3
        clients:
          - {match: "fd00:30::/64", options: [rw, root_squash]} # testdata/forms.exports:3
          - {match: "fd00:31::7", options: [rw, root_squash]} # testdata/forms.exports:3
          - {match: 192.168.30.7/32, options: [rw, root_squash]} # testdata/forms.exports:3
      - path: /srv/squash # testdata/forms.exports:4
        clients:
          - {match: a, options: [ro, all_squash]} # testdata/forms.exports:4
          - {match: b, options: [ro, root_squash]} # testdata/forms.exports:4
          - {match: c, options: [ro, root_squash]} # testdata/forms.exports:4
      # ! testdata/forms.exports:5: there is no Kerberos here: clients that mount with sec=krb5 have to mount with sec=sys
      - path: /srv/flavors # testdata/forms.exports:5
        clients:
          - {match: a, options: [rw, root_squash]} # testdata/forms.exports:5
          - {match: b, options: [rw, root_squash]} # testdata/forms.exports:5
          - {match: c, options: [ro, root_squash]} # testdata/forms.exports:5
          - {match: d, options: [rw, root_squash, sec=none]} # testdata/forms.exports:5
      # ! testdata/forms.exports:6: with fsid=0, NFSv4 clients mounted /srv/root as /. For these mounts to go on, export / instead, and the others by their paths below it
      - path: /srv/root # testdata/forms.exports:6
        clients:
          - {match: 10.1.0.0/16, options: [ro, root_squash]} # testdata/forms.exports:6, without crossmnt
          - {match: 10.2.0.0/16, options: [ro, root_squash]} # testdata/forms.exports:6, without crossmnt
      - path: /srv/world # testdata/forms.exports:7
        clients:
          - {match: "*", options: [ro, all_squash]} # testdata/forms.exports:7
      - path: /srv/everybody # testdata/forms.exports:8
        clients:
          - {match: 0.0.0.0/0, options: [ro, root_squash]} # testdata/forms.exports:8
          - {match: "::/0", options: [ro, root_squash]} # testdata/forms.exports:8
      - path: /srv/plain # testdata/forms.exports:9
        clients:
          - {match: alpha, options: [ro, root_squash]} # testdata/forms.exports:9
      - path: /srv/dos # testdata/forms.exports:10
        clients:
          - {match: alpha, options: [rw, root_squash]} # testdata/forms.exports:10

# Left out, as it changes nothing here:
#   crossmnt          an export that lies within another is always seen from there, with its own client list
#   no_subtree_check  it is always so
#   sync              it is always so
