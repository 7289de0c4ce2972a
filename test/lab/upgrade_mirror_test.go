//go:build faults

package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// mirrorAddr is the address of the volume at the second site.
const mirrorAddr = "10.94.0.101"

// mirrorSite is one of two clusters that mirror /data to each other.
type mirrorSite struct {
	*Cluster
	name string
	dir  string // where the client has mounted it
}

// TestUpgradeWithMirror takes two clusters that mirror an export from release 1.1 to this tree,
// back, and forward again until both are final. With every combination of releases, changes must
// arrive in both directions.
func TestUpgradeWithMirror(t *testing.T) {
	t.Parallel()
	old := previousRelease(t)
	next := holdfastBinary(t)
	lab := ForTest(t)
	booted := startGuests(t, lab, 1)

	// The nodes look for certificates beside their configuration files.
	secrets := filepath.Join(lab.Dir, "secrets")
	mustAll(t, os.Mkdir(secrets, 0o700))

	options := ClusterOptions{Binary: old, Roles: DataNodes(3)}
	first, err := lab.FormCluster(t.Context(), options)
	mustAll(t, err)
	checkLogs(t, first)
	options.MachinesBefore = len(first.Nodes)
	second, err := lab.FormNodes(t.Context(), options)
	mustAll(t, err)
	command(t, second.Nodes[0], "volume", "create", clusterVolume, "--address", mirrorAddr+"/24", "--reserve", "64MiB",
		"--export", "/data", "--client", "10.94.0.0/24:rw,no_root_squash")
	awaitHealthy(t, second)

	paris := mirrorSite{Cluster: first, name: "paris", dir: "/tmp/paris"}
	lyon := mirrorSite{Cluster: second, name: "lyon", dir: "/tmp/lyon"}
	lyon.connect(t, paris, secrets)
	lyon.mirror(t, "demote")
	paris.connect(t, lyon, secrets)

	client := booted()[0]
	sh(t, client, fmt.Sprintf(`mkdir /tmp/expected %[1]s %[3]s
		mount -t nfs -o vers=4.2,noac,lookupcache=none %[2]s:/data %[1]s
		mount -t nfs -o vers=4.2,noac,lookupcache=none %[4]s:/data %[3]s`,
		paris.dir, clusterAddr, lyon.dir, mirrorAddr))

	changes := 0
	exchange := func(when string) {
		t.Helper()
		t.Log(when)
		for _, sites := range [][2]mirrorSite{{paris, lyon}, {lyon, paris}} {
			from, to := sites[0], sites[1]
			changes++
			sh(t, client, fmt.Sprintf(mirroredChange, changes, from.dir))
			from.mirror(t, "sync")
			sh(t, client, "echo 3 >/proc/sys/vm/drop_caches; diff -r /tmp/expected "+to.dir)
			from.mirror(t, "demote")
			to.mirror(t, "promote")
		}
		checkEqual(t, first)
		checkEqual(t, second)
	}

	exchange("both run the old release")
	lyon.install(t, next, "d")
	command(t, lyon.Nodes[0], "move", clusterVolume, "--to", "d")
	exchange("one leader is upgraded")
	lyon.install(t, next, "")
	exchange("one cluster is upgraded")
	paris.install(t, next, "")
	exchange("both are upgraded")
	lyon.install(t, old, "")
	exchange("one has gone back")
	paris.install(t, old, "")
	exchange("both have gone back")

	// Only the receiving side may be ahead, so the direction cannot change until both are final.
	lyon.install(t, next, "")
	command(t, lyon.Nodes[0], "node", "finalize-upgrade", "--yes")
	changes++
	sh(t, client, fmt.Sprintf(mirroredChange, changes, paris.dir))
	paris.mirror(t, "sync")
	sh(t, client, "echo 3 >/proc/sys/vm/drop_caches; diff -r /tmp/expected "+lyon.dir)

	paris.install(t, next, "")
	command(t, paris.Nodes[0], "node", "finalize-upgrade", "--yes")
	exchange("both are final")
}

// mirroredChange creates, overwrites, links, renames and removes files, both in the directory %[2]s
// and in /tmp/expected. %[1]d counts the changes.
const mirroredChange = `head -c 1500000 /dev/urandom >/tmp/new
for dir in /tmp/expected %[2]s; do
	cd $dir
	rm -rf older; [ ! -e newer ] || mv newer older
	mkdir newer; cp /tmp/new newer/large; echo %[1]d >newer/small; ln newer/small link%[1]d
	dd if=/tmp/new of=growing bs=100k count=2 seek=%[1]d conv=notrunc,fsync status=none
done`

// connect sets up this site's half of the mirror, as release 1.0's manual does.
func (s mirrorSite) connect(t *testing.T, other mirrorSite, secrets string) {
	t.Helper()
	file := "to-" + other.name + ".pem"
	command(t, other.Nodes[0], "cert", "create", s.name, "--mirror", "--out", filepath.Join(secrets, file))

	var peers []string
	for _, node := range other.Nodes {
		peers = append(peers, node.peer())
	}
	s.mirror(t, "set", "--accept", other.name, "--to", strings.Join(peers, ","), "--certificate-file", file,
		"--every", "1m")
}

func (s mirrorSite) mirror(t *testing.T, verb string, flags ...string) {
	t.Helper()
	command(t, s.Nodes[0], append([]string{"mirror", verb, clusterVolume, "/data"}, flags...)...)
}

// install rolls a binary out to one node or, if only is "", to all.
func (s mirrorSite) install(t *testing.T, binary, only string) {
	t.Helper()
	from := s.options.Binary
	s.options.Binary = binary
	rollAll(t, s.Cluster, s.Nodes[0], from, only)
	awaitHealthy(t, s.Cluster)
}
