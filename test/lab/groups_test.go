//go:build clients

package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"holdfast/test/lab/work"
)

// The user "busy" is in busyGroups consecutively numbered Unix groups.
const busyUser, busyFirst, busyGroups = 4711, 50000, 200

// TestManyGroups makes a user on a Linux client write to a directory that only the last of the
// user's 200 groups may write to, before and after a failover.
func TestManyGroups(t *testing.T) {
	t.Parallel()
	t.Run("files", func(t *testing.T) {
		lab := ForTest(t)
		writeInGroups(t, lab, groupsInFiles(t, lab))
	})
	t.Run("LDAP by SSSD", func(t *testing.T) {
		needPrograms(t, "slapd", "sssd")
		lab := ForTest(t)
		writeInGroups(t, lab, groupsInLDAP(t, lab))
	})
}

// writeInGroups runs the test on nodes whose name service is set up by the given script.
func writeInGroups(t *testing.T, lab *Lab, nameService string) {
	cluster, guests := startClusterOf(t, lab, ClusterOptions{Roles: DataNodes(3), Prepare: nameService}, 1)
	var groups []int
	for i := range busyGroups {
		groups = append(groups, busyFirst+i)
	}

	outcomes := map[string]string{} // by mount
	for option, outcome := range map[string]string{"manage_gids": "", "no_manage_gids": "EACCES"} {
		export := cluster.Export()
		export.Path = "/" + option
		command(t, cluster.Nodes[0], "export", "add", clusterVolume, export.Path,
			"--client", "10.94.0.0/24:rw,no_root_squash,"+option,
			"--gid", fmt.Sprint(groups[busyGroups-1]), "--mode", "0070")
		for _, version := range []string{"4.2", "3"} {
			mount(t, guests[0], export, version, export.Path+version)
			outcomes[export.Path+version] = outcome
		}
	}

	write := func(name string) {
		for dir, outcome := range outcomes {
			fileStep(t, guests[0],
				work.FileStep{Path: dir + dir + name, Do: "write", Size: 10, User: busyUser, Groups: groups}, outcome)
		}
	}

	write("before")
	if _, err := cluster.Lose(t.Context(), awaitHealthy(t, cluster), LossKill); err != nil {
		t.Fatal(err)
	}
	write("after")
}

// writeLabFiles writes the named files to the lab's directory.
func writeLabFiles(t *testing.T, lab *Lab, files map[string]string) {
	t.Helper()
	var err error
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(lab.Dir, name), []byte(text), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// groupsInFiles returns a script that gives a node the busy user's groups in /etc/group.
func groupsInFiles(t *testing.T, lab *Lab) (script string) {
	group := "root:x:0:\n"
	for i := range busyGroups {
		group += fmt.Sprintf("g%d:x:%d:busy\n", i, busyFirst+i)
	}
	passwd := fmt.Sprintf("root:x:0:0::/:/bin/sh\nbusy:x:%d:%d::/:/bin/sh\n", busyUser, busyFirst)
	writeLabFiles(t, lab, map[string]string{"group": group, "passwd": passwd})
	return "for f in group passwd; do mount --bind " + lab.Dir + "/$f /etc/$f; done"
}

const (
	ldapAddr = "10.94.0.41"

	slapdConfig = `include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
database mdb
suffix o=lab
directory .
`
	sssdConfig = `[sssd]
services = nss
domains = lab
[domain/lab]
id_provider = ldap
auth_provider = none
ldap_uri = ldap://` + ldapAddr + `
ldap_search_base = o=lab
ldap_id_use_start_tls = false
`
	// sssdScript gives each node its own SSSD, and fills its cache because a node gives a lookup
	// only three seconds. A PID namespace ensures that its processes exit with the node.
	sssdScript = `for d in /run /var/lib/sss /var/log/sssd; do mount -t tmpfs none $d; done
for d in db mc pubconf pipes/private; do mkdir -p /var/lib/sss/$d; done
mount --bind %[1]s/nsswitch.conf /etc/nsswitch.conf
unshare --pid --kill-child sssd -i -c %[1]s/sssd.conf &
for i in $(seq 300); do id busy >/dev/null && break; sleep .1; done`
)

// groupsInLDAP starts an LDAP server with the busy user's groups, and returns a script that makes a
// node use it.
func groupsInLDAP(t *testing.T, lab *Lab) (script string) {
	entries := fmt.Sprintf("dn: o=lab\nobjectClass: organization\no: lab\n\n"+
		"dn: uid=busy,o=lab\nobjectClass: account\nobjectClass: posixAccount\nuid: busy\ncn: busy\n"+
		"uidNumber: %d\ngidNumber: %d\nhomeDirectory: /\n\n", busyUser, busyFirst)
	for i := range busyGroups {
		entries += fmt.Sprintf(
			"dn: cn=g%[1]d,o=lab\nobjectClass: posixGroup\ncn: g%[1]d\ngidNumber: %d\nmemberUid: busy\n\n",
			i, busyFirst+i)
	}
	writeLabFiles(t, lab, map[string]string{
		"slapd.conf": slapdConfig, "entries": entries, "sssd.conf": sssdConfig,
		"nsswitch.conf": "passwd: files sss\ngroup: files sss\nhosts: files\n",
	})

	netns, err := lab.Net.AddNode("ldap", ldapAddr)
	if err != nil {
		t.Fatal(err)
	}
	slapd, err := startProcess(lab.spawn, netns, "slapd", filepath.Join(lab.Dir, "slapd.log"),
		"sh",
		"-ec", "cd "+lab.Dir+"; slapadd -q -f slapd.conf -l entries; exec slapd -d 0 -f slapd.conf -h ldap://"+ldapAddr)
	if err != nil {
		t.Fatal(err)
	}
	lab.onClose(slapd.Kill)

	if err := lab.AwaitPort(t.Context(), slapd, ldapAddr+":389"); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf(sssdScript, lab.Dir)
}
