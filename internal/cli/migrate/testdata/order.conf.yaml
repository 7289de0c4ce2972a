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
      # testdata/order.conf:2: Ganesha has its files in /srv/a
      # testdata/order.conf:2: NFSv3 clients mounted /srv/a. Here all mount /a
      # testdata/order.conf:2: NFSv3 clients may have mounted it as a. Here all mount /a
      - path: /a # testdata/order.conf:2, without Export_Id, Clients 10.1.2.3, Clients 10.1.4.0/24
        clients:
          - {match: 10.1.0.0/16, options: [rw, root_squash, insecure]} # testdata/order.conf:5
          # ! testdata/order.conf:7: for a client that 10.1.0.0/16 matches too, this entry counts here, being more specific, and to Ganesha that one
          - {match: desk.example.com, options: [ro, root_squash, insecure]} # testdata/order.conf:7
          - {match: 10.2.0.0/16, options: [ro, root_squash, insecure]} # testdata/order.conf:7
          - {match: "*", options: [ro, root_squash, insecure]} # testdata/order.conf:2
      # testdata/order.conf:9: Ganesha has its files in /srv/b
      # testdata/order.conf:9: NFSv3 clients mounted /srv/b. Here all mount /b
      - path: /b # testdata/order.conf:9, without Export_Id
        clients:
          # ! testdata/order.conf:12: Access_Type = None keeps these clients out, for which there is no entry here: leave it out if no other entry lets them in
          # - {match: "10.1.9.9", options: [ro, root_squash, insecure]} # testdata/order.conf:12
          # ! testdata/order.conf:13: this lets in 10.1.9.9, whom testdata/order.conf:12 keeps out. There is no entry for that here: name those who may instead
          # - {match: 10.1.0.0/16, options: [rw, root_squash, insecure]} # testdata/order.conf:13
          - {match: 10.2.0.0/16, options: [rw, root_squash, insecure]} # testdata/order.conf:13
          # ! testdata/order.conf:9: this lets in 10.1.9.9, whom testdata/order.conf:12 keeps out. There is no entry for that here: name those who may instead
          # - {match: "*", options: [rw, root_squash, insecure]} # testdata/order.conf:9

# Left out, as it changes nothing here:
#   Clients 10.1.2.3     an entry before it counts for them
#   Clients 10.1.4.0/24  an entry before it counts for them
#   Export_Id            exports have numbers of their own
