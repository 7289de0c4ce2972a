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
      # testdata/office.conf:15: Ganesha has its files in /srv/home
      - path: /home # testdata/office.conf:15, without Export_Id, Transports, FSAL
        clients:
          - {match: "*", options: [rw, root_squash, insecure]} # testdata/office.conf:15
      # testdata/office.conf:24: Ganesha has its files in /srv/render out
      - path: "/render out" # testdata/office.conf:24, without Export_ID, Transports, FSAL
        clients:
          - {match: 10.40.0.0/16, options: [rw, no_root_squash]} # testdata/office.conf:29
          - {match: "farm?.example.com", options: [rw, no_root_squash]} # testdata/office.conf:29
          - {match: "*", options: [ro, all_squash, anonuid=900, anongid=4294967294]} # testdata/office.conf:30
      # testdata/included/one.conf:1: Ganesha has its files in /srv/scratch
      - path: /scratch # testdata/included/one.conf:1, without Export_Id, Transports, FSAL
        clients:
          - {match: 10.40.1.0/24, options: [rw, root_squash, insecure]} # testdata/included/one.conf:6

# Left out, as it changes nothing here:
#   Export_Id       exports have numbers of their own
#   FSAL            the files are in the volume
#   LOG             it is about Ganesha itself
#   NFS_CORE_PARAM  it is about Ganesha itself
#   NFSV4           it is about Ganesha itself
#   Transports      TCP is served
