# For `holdfast apply`: what another server exports, by `holdfast import`. No data is moved by this. What to do now:
# 1. Decide what has a "!" below: it was not understood, or is not as it was. What waits for that is behind a #;
#    meanwhile broader entries count for these clients, if there are any.
# 2. `holdfast diff -f FILE`, then `holdfast apply -f FILE`. In a cluster that has volumes, add this one to the file
#    that `holdfast export-config` prints.
# 3. For each export, let the old server in as root, mount it there, and copy the files with `rsync -aHSX --numeric-ids`
#    or `cp -a`: `holdfast export set main PATH --add-client 'OLDSERVER:rw,no_root_squash'`.
#    ACLs are lost, which can widen access: `getfacl -R -s -p PATH` on the old server lists them.
# 4. Let the clients mount the new address.

# ! testdata/refused.conf:9: what is in testdata/included/none.conf is missing here: open testdata/included/none.conf: no such file or directory
# ! testdata/refused.conf:10: testdata/refused.conf is included more than once
# ! testdata/refused.conf:11: %url rados://pool/exports is not read: if there are exports in it, save it as a file and name that as well
# ! testdata/refused.conf:12: Access_Type = RW does not end with a semicolon
# ! testdata/refused.conf:14: "Export_Id" was not understood, nor what follows it: want NAME = VALUE;
# ! testdata/refused.conf:6: an EXPORT without a path that begins with a slash is left out
# ! testdata/refused.conf:8: a CLIENT outside of an EXPORT counts for none
# ! testdata/refused.conf:1: clients mount with port=12049: let them mount without, or add listen: IP:12049 to the volume
volumes:
  - name: main
    address: {kind: ip, ip: 10.0.0.50/24}
    exports:
      # testdata/refused.conf:2: Ganesha has its files in /srv/a
      # testdata/refused.conf:2: NFSv3 clients mounted /srv/a. Here all mount /a
      # ! testdata/refused.conf:2: SecType = krb5, krb5p: there is no Kerberos here. With sec=sys a client is believed who its users are: if that will do, let it in
      # - path: /a # testdata/refused.conf:2, without Export_Id
      #   clients:
      #     - {match: "*", options: [rw, root_squash, insecure]} # testdata/refused.conf:2
      # testdata/refused.conf:3: Ganesha has its files in /srv/b
      # testdata/refused.conf:3: NFSv3 clients mounted /srv/b. Here all mount /b
      # ! testdata/refused.conf:3: Access_Type = MDONLY: clients may read and write here, or only read
      # - path: /b # testdata/refused.conf:3, without Export_Id
      #   clients:
      #     - {match: "*", options: [ro, root_squash, insecure]} # testdata/refused.conf:3
      # testdata/refused.conf:4: Ganesha has its files in /srv/c
      # testdata/refused.conf:4: NFSv3 clients mounted /srv/c. Here all mount /c
      # ! testdata/refused.conf:4: Squash = Some was not understood
      # ! testdata/refused.conf:4: Anonymous_Uid = nobody was not understood
      # - path: /c # testdata/refused.conf:4, without Export_Id
      #   clients:
      #     - {match: "*", options: [rw, root_squash, insecure]} # testdata/refused.conf:4
      # ! testdata/refused.conf:5: Wonder was not understood
      # ! testdata/refused.conf:5: QUOTA was not understood
      # ! testdata/refused.conf:5: there is no Kerberos here: clients that mount with sec=krb5 have to mount with sec=sys
      - path: /srv/d # testdata/refused.conf:5, without Export_Id, Protocols
        clients:
          - {match: "*", options: [rw, root_squash, insecure]} # testdata/refused.conf:5
      - path: /srv/e # testdata/refused.conf:7, without Export_Id
        clients:
          # ! testdata/refused.conf:7: @desks: there are no netgroups here; write an entry for each host that `getent netgroup desks` lists
          # - {match: "@desks", options: [rw, root_squash, sec=none, insecure]} # testdata/refused.conf:7
          # ! testdata/refused.conf:7: "10.1.0.0/99" is not a network such as 10.0.0.0/24
          # - {match: "10.1.0.0/99", options: [rw, root_squash, sec=none, insecure]} # testdata/refused.conf:7
          - {match: "*", options: [rw, root_squash, sec=none, insecure]} # testdata/refused.conf:7
      - path: /srv/f # testdata/refused.conf:12, without Export_Id
        clients:
          - {match: "*", options: [rw, no_root_squash, insecure]} # testdata/refused.conf:12
      # testdata/refused.conf:14: Ganesha has its files in /srv/g
      # testdata/refused.conf:14: NFSv3 clients mounted /srv/g. Here all mount /g
      # ! testdata/refused.conf:14: not all that is said of it was understood
      # - path: /g # testdata/refused.conf:14
      #   clients:
      #     - {match: "*", options: [rw, root_squash, insecure]} # testdata/refused.conf:14

# Left out, as it changes nothing here:
#   Export_Id       exports have numbers of their own
#   NFS_CORE_PARAM  it is about Ganesha itself
#   Protocols       NFS 3, 4.1 and 4.2 are served
