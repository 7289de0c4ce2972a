# For `holdfast apply`: what another server exports, by `holdfast import`. No data is moved by this. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #;
#    meanwhile broader entries count for these clients, if there are any.
# 2. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add this one to the file
#    that `holdfast export-config` prints.
# 3. For each export, let the old server in as root, mount it there, and copy the files with `rsync -aHSX --numeric-ids`
#    or `cp -a`: `holdfast export set main PATH --add-client 'OLDSERVER:rw,no_root_squash'`.
#    ACLs are lost, which can widen access: `getfacl -R -s -p PATH` on the old server lists them.
# 4. Let the clients mount the new address.

# ! testdata/refused.exports:16: "alpha(rw,sync)" is not a path: if the line goes on with the one above, that has to end with a backslash
volumes:
  - name: main
    address: {kind: ip, ip: 10.0.0.50/24}
    exports:
      - path: /srv/safe # testdata/refused.exports:1
        clients:
          # ! testdata/refused.exports:1: gss/krb5i: there is no Kerberos here; let clients in by their addresses
          # - {match: "*", options: [rw, root_squash]} # testdata/refused.exports:1, without sync
          - {match: 10.1.0.0/16, options: [ro, root_squash]} # testdata/refused.exports:1
      # ! testdata/refused.exports:2: sec=krb5p: there is no Kerberos here. With sec=sys a client is believed who its users are: if that will do, let it in
      # - path: /srv/private # testdata/refused.exports:2
      #   clients:
      #     - {match: "*", options: [rw, root_squash]} # testdata/refused.exports:2
      # ! testdata/refused.exports:3: @desks: there are no netgroups here; write an entry for each host that `getent netgroup desks` lists
      # ! testdata/refused.exports:3: @servers: there are no netgroups here; write an entry for each host that `getent netgroup servers` lists
      # - path: /srv/groups # testdata/refused.exports:3
      #   clients:
      #     - {match: "@desks", options: [rw, root_squash]} # testdata/refused.exports:3
      #     - {match: "@servers", options: [rw, no_root_squash]} # testdata/refused.exports:3
      - path: /srv/blank # testdata/refused.exports:4
        clients:
          - {match: "10.1.2.3", options: [ro, root_squash]} # testdata/refused.exports:4
          # ! testdata/refused.exports:4: the blank before "(" lets everybody in, and gives 10.1.2.3 the defaults; was 10.1.2.3(rw,sync) meant?
          # - {match: "*", options: [rw, root_squash]} # testdata/refused.exports:4, without sync
      # ! testdata/refused.exports:5: blanks between options, for which exportfs refuses the line
      # - path: /srv/blanks # testdata/refused.exports:5
      #   clients:
      #     - {match: "*", options: [rw, root_squash]} # testdata/refused.exports:5, without sync
      - path: /srv/comma # testdata/refused.exports:6
        clients:
          # ! testdata/refused.exports:6: "alpha(rw)," is not CLIENT(OPTIONS), and exportfs refuses the line
          # - {match: alpha, options: [rw, root_squash]} # testdata/refused.exports:6
          - {match: beta, options: [rw, root_squash]} # testdata/refused.exports:6
      # ! testdata/refused.exports:7: "alpha(rw" is not CLIENT(OPTIONS), and exportfs refuses the line
      # - path: /srv/open # testdata/refused.exports:7
      #   clients:
      #     - {match: alpha, options: [rw, root_squash]} # testdata/refused.exports:7
      # ! testdata/refused.exports:8: node[1-4].example.com: there are no lists of characters here; write an entry for each name, or ? for any character
      # - path: /srv/lists # testdata/refused.exports:8
      #   clients:
      #     - {match: "node[1-4].example.com", options: [rw, root_squash]} # testdata/refused.exports:8
      # ! testdata/refused.exports:9: refer=/srv/moved@10.1.0.9: nothing refers clients to other servers: let them mount the other one
      # - path: /srv/moved # testdata/refused.exports:9
      #   clients:
      #     - {match: "*", options: [ro, root_squash]} # testdata/refused.exports:9
      - path: /srv/disk # testdata/refused.exports:10
        clients:
          - {match: 10.1.0.0/16, options: [rw, root_squash]} # testdata/refused.exports:10, without mountpoint
          - {match: 10.2.0.0/16, options: [rw, root_squash]} # testdata/refused.exports:10, without mountpoint
      # ! testdata/refused.exports:11: security_label: labels of SELinux are not stored: leave it out, and mount with context=
      # - path: /srv/labels # testdata/refused.exports:11
      #   clients:
      #     - {match: 10.1.0.0/16, options: [rw, root_squash]} # testdata/refused.exports:11
      - path: /srv/some # testdata/refused.exports:12
        clients:
          # ! testdata/refused.exports:12: squash_uids=0-99 was not understood
          # - {match: alpha, options: [rw, root_squash]} # testdata/refused.exports:12
          # ! testdata/refused.exports:12: xprtsec=mtls: what clients send is not encrypted; let them come through a VPN, and leave the option out
          # - {match: beta, options: [rw, root_squash]} # testdata/refused.exports:12
          - {match: gamma, options: [rw, root_squash]} # testdata/refused.exports:12, without xprtsec=none
          # ! testdata/refused.exports:12: sec=lipkey was not understood
          # - {match: delta, options: [rw, root_squash]} # testdata/refused.exports:12
      # ! testdata/refused.exports:13: no_rot_squash was not understood
      # ! testdata/refused.exports:13: anonuid=nobody: want a number from 0 to 4294967295 after the equals sign
      # ! testdata/refused.exports:13: ro=1 was not understood
      # - path: /srv/typo # testdata/refused.exports:13
      #   clients:
      #     - {match: alpha, options: [rw, root_squash]} # testdata/refused.exports:13
      #     - {match: beta, options: [rw, root_squash]} # testdata/refused.exports:13
      #     - {match: gamma, options: [rw, root_squash]} # testdata/refused.exports:13
      # ! testdata/refused.exports:14: "10.1.0.0/255.0.255.0": 255.0.255.0 is no netmask
      # ! testdata/refused.exports:14: "10.1.0.0/40" is not a network such as 10.0.0.0/24
      # ! testdata/refused.exports:14: "10.1.0.300" is neither an address nor a host name
      # ! testdata/refused.exports:14: "fd00::/ffff::" is not a network such as 10.0.0.0/24
      # - path: /srv/mask # testdata/refused.exports:14
      #   clients:
      #     - {match: "10.1.0.0/255.0.255.0", options: [rw, root_squash]} # testdata/refused.exports:14
      #     - {match: "10.1.0.0/40", options: [rw, root_squash]} # testdata/refused.exports:14
      #     - {match: "10.1.0.300", options: [rw, root_squash]} # testdata/refused.exports:14
      #     - {match: "fd00::/ffff::", options: [rw, root_squash]} # testdata/refused.exports:14
      # ! testdata/refused.exports:15: no client is named, which lets everybody in
      # - path: /srv/nobody # testdata/refused.exports:15
      #   clients:
      #     - {match: "*", options: [ro, root_squash]} # testdata/refused.exports:15
      # ! testdata/refused.exports:17: export path "/srv/a\npath" must be valid UTF-8 without control characters
      # - path: "/srv/a\x0apath" # testdata/refused.exports:17
      #   clients:
      #     - {match: alpha, options: [rw, root_squash]} # testdata/refused.exports:17
      # ! testdata/refused.exports:18: export path "/srv/�" must be valid UTF-8 without control characters
      # - path: "/srv/�" # testdata/refused.exports:18
      #   clients:
      #     - {match: alpha, options: [rw, root_squash]} # testdata/refused.exports:18
      # ! testdata/refused.exports:19: "al\x1bpha" is neither an address nor a host name: '\x1b' cannot be in one
      # ! testdata/refused.exports:19: rw? was not understood
      # - path: /srv/hidden # testdata/refused.exports:19
      #   clients:
      #     - {match: "al\x1bpha", options: [ro, root_squash]} # testdata/refused.exports:19

# Left out, as it changes nothing here:
#   mountpoint  a volume is served only where its files are
#   sync        it is always so
#   xprtsec     it is always so
