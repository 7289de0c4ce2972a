//go:build faults

package lab

import (
	"context"
	"crypto"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/login"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/network/link"
	"holdfast/test/lab/work"
	"holdfast/test/seed"
)

// TestReplaceEverything upgrades a cluster from release 1.0, and then replaces every disk, node,
// address and key with the manual's commands. The leader is killed in the middle of each step.
// Meanwhile clients of NFSv4.2 and NFSv3 run PostgreSQL and hold locks.
//
// It logs the longest wait of each step beside that of a plain failover. The bounds are asserted in
// virtual time, by TestMoveToAnotherDisk and TestRotationWithoutPause among others.
func TestReplaceEverything(t *testing.T) {
	needPrograms(t, "mount.nfs", "rpcbind", "rpc.statd", "flock", "setpriv")
	old := firstRelease(t)
	next := holdfastBinary(t)
	lab := ForTest(t)
	booted := startGuests(t, lab, 2)

	// A node of the lab sees only the file systems that were mounted before its start.
	var spares []string
	for i := range 7 {
		disk, err := lab.AddDisk(fmt.Sprint("spare", i), 4<<30)
		mustAll(t, err)
		spares = append(spares, disk.Dir)
	}

	servers, err := lab.FormCluster(t.Context(), ClusterOptions{Binary: old, Roles: DataNodes(3)})
	mustAll(t, err)
	checkLogs(t, servers)

	site := &decade{T: t, lab: lab, servers: servers, guests: booted(), spares: spares}
	site.protect()
	site.startClients()

	servers.options.Binary = next
	rollAll(t, servers, servers.Nodes[0], old, "")
	site.admin("node", "finalize-upgrade", "--yes")
	t.Logf("a plain failover: longest wait %v", loseLeader(t, servers, site.probes, LossKill))

	site.replaceDisks()
	site.replaceNodes()
	site.replaceAddresses()
	site.replaceKeys()

	site.stopClients()
	site.checkProtection()
	checkEqual(t, servers)
}

// decade is a cluster in use, which goes through the changes of ten years.
type decade struct {
	*testing.T
	lab     *Lab
	servers *Cluster
	guests  []*Guest
	probes  []*Load
	// spares has the directories of the unused disks.
	spares []string
	// steps counts the steps so far. Each leaves a snapshot and an audit record.
	steps int
	// leaving is the node that the current step removes, or nil.
	leaving *Node
	// degraded is set while a disk is dead. A killed leader is then the second failure of three
	// copies, so the clients may have to wait for its restart.
	degraded bool
}

// decadeVersions has the NFS version of each guest.
var decadeVersions = []string{"4.2", "3"}

func (d *decade) admin(args ...string) string {
	d.Helper()
	return command(d.T, d.servers.adminNode(), args...)
}

// protect gives the volume an audit log and an encrypted backup job.
func (d *decade) protect() {
	mustAll(d.T, os.Mkdir(d.secret(""), 0o700), os.Mkdir(d.repository(), 0o700))
	for _, name := range []string{"old.key", "new.key"} {
		key := hex.AppendEncode(nil, seed.Bytes(d, 32))
		mustAll(d.T, os.WriteFile(d.secret(name), key, 0o600))
	}

	d.admin("export", "set", clusterVolume, "/data", "--audit", "changes")
	d.admin("backup", "set", clusterVolume, "job", "--repository", d.repository(), "--key-file", "old.key")
}

func (d *decade) repository() string { return filepath.Join(d.lab.Dir, "backups") }

func (d *decade) secret(name string) string { return filepath.Join(d.lab.Dir, "secrets", name) }

// postgres runs a script in a guest. In it, `pg PROGRAM` runs a program of PostgreSQL.
func (d *decade) postgres(guest int, script string) string {
	d.Helper()
	programs, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(programs) == 0 {
		d.Fatal("needs the package postgresql")
	}

	const prelude = `cd /tmp; export PGDATA=/mnt/pg%d PGHOST=/tmp PGDATABASE=postgres
		pg() { program=$1; shift; setpriv --reuid 65534 --regid 65534 --clear-groups %s/$program "$@"; }
		`
	return sh(d.T, d.guests[guest], fmt.Sprintf(prelude, guest, programs[0])+script)
}

func lockedBy(guest int) string { return fmt.Sprintf("/mnt/locked%d", guest) }

func (d *decade) startClients() {
	for i, guest := range d.guests {
		sh(d.T, guest, "rpcbind -w; mount -t nfs -o vers="+decadeVersions[i]+" "+clusterAddr+":/data /mnt")
		lockStep(d.T, guest, work.HostDir+lockedBy(i), "fcntl")
		d.postgres(i, `chmod 1777 /tmp; mkdir $PGDATA; chown 65534 $PGDATA
			pg initdb --no-sync --data-checksums -A trust
			pg pg_ctl -w -l /tmp/log -o "-k /tmp -c listen_addresses= -c shared_buffers=2MB \
				-c dynamic_shared_memory_type=sysv" start
			pg pgbench -i -q`)
	}
	if d.Failed() {
		d.FailNow()
	}

	d.leaveMarks()
	d.admin("snapshot", "clone", clusterVolume, "/data", "step0", "/clone", "--client", "10.94.0.0/24:ro")
	d.admin("backup", "run", clusterVolume)

	for i, guest := range d.guests {
		// The runs are not limited by time, which a slow guest could spend on connecting.
		d.postgres(i, `(until [ -e stop ]; do pg pgbench -n -t 25 -c 2 -R 20 || echo FAILED; done; touch stopped) \
			>bench 2>&1 &`)
		args := work.LoadArgs{Dir: work.HostDir + "/mnt", Name: "v" + decadeVersions[i], ProbeOnly: true}
		probe, err := guest.StartLoad(d.Context(), args)
		mustAll(d.T, err)
		d.probes = append(d.probes, probe)
	}
}

// leaveMarks writes a file, takes a snapshot of it, and deletes it.
func (d *decade) leaveMarks() {
	name := fmt.Sprint("step", d.steps)
	d.steps++
	sh(d.T, d.guests[0], "yes "+name+" | head -c 100000 >/mnt/"+name)
	d.admin("snapshot", "create", clusterVolume, "/data", name)
	sh(d.T, d.guests[0], "rm /mnt/"+name)
}

// step runs change, and kills the leader as soon as midway reports true. If change fails because of
// that, it is repeated, as the manual says.
func (d *decade) step(what string, midway func() bool, change func() error) {
	d.Helper()
	if !d.degraded {
		runFreely(d.T, d.servers, d.probes)
	}

	start := time.Now()
	done := make(chan error, 1)
	go func() { done <- change() }()

	poll := time.NewTicker(time.Millisecond)
	defer poll.Stop()
	for !midway() && len(done) == 0 {
		<-poll.C
	}

	// The change itself may have moved the leadership.
	leader, err := d.servers.AwaitLeader(d.Context(), nil /* except */)
	mustAll(d.T, err)
	when := "during"
	if len(done) > 0 {
		when = "right after"
	}
	mustAll(d.T, leader.Process.Kill())
	if !d.degraded {
		awaitProgress(d.T, d.probes, start, what)
	}
	mustAll(d.T, leader.Start())

	if err := <-done; err != nil {
		d.Logf("%s was interrupted: %v", what, err)
		if d.leaving == nil {
			awaitHealthy(d.T, d.servers)
		}
		mustAll(d.T, change())
	}
	if d.leaving != nil {
		d.servers.drop(d.leaving)
		mustAll(d.T, d.leaving.Process.Kill())
		d.leaving = nil
	}

	awaitHealthy(d.T, d.servers)
	gap := awaitProgress(d.T, d.probes, start, what)
	d.Logf("%s: node %s was killed %s the command; done after %v, longest wait %v",
		what, leader.Name, when, round(time.Since(start)), gap)

	for i, guest := range d.guests {
		lockStep(d.T, guest, work.HostDir+lockedBy(i), "write")
		sh(d.T, guest, "flock -n -E 42 "+lockedBy(1-i)+" false || test $? = 42")
	}
	d.leaveMarks()
}

// runs returns a change that runs a command on a node. Exit code 3 counts as success, because it
// only says that a node has yet to catch up, or that an earlier attempt has succeeded.
func (d *decade) runs(node *Node, args ...string) func() error {
	return func() error {
		ctx, cancel := context.WithTimeout(d.Context(), formTimeout)
		defer cancel()

		_, err := node.Holdfast(ctx, args...)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 3 {
			return nil
		}
		return err
	}
}

// appears returns a function that reports whether a file matches a pattern.
func appears(pattern ...string) func() bool {
	return func() bool {
		found, _ := filepath.Glob(filepath.Join(pattern...))
		return len(found) > 0
	}
}

// plugDisk gives a node the disk big, and returns its directory. action is add or replace.
func (d *decade) plugDisk(node *Node, action string) (dir string, use func() error) {
	dir = d.spares[0]
	d.spares = d.spares[1:]
	return dir, d.runs(node, "node", "disk", action, "big", dir, "--config", node.config)
}

func (d *decade) replaceDisks() {
	awaitHealthy(d.T, d.servers)
	dirs := map[*Node]string{}
	for _, node := range d.servers.Nodes {
		dir, add := d.plugDisk(node, "add")
		mustAll(d.T, add())
		dirs[node] = dir
	}

	// The first node moves first, and is killed while it copies.
	first := d.servers.Nodes[0]
	awaitHealthy(d.T, d.servers)
	d.admin("move", clusterVolume, "--to", first.Name)
	copying := appears(dirs[first], "restore/*/store/objects/*/*")
	d.step("the move to new disks", copying, d.runs(first, "volume", "set", clusterVolume, "--disk", "big"))
	checkEqual(d.T, d.servers)
	if appears(d.lab.Dir, "node-*/volumes/*")() {
		d.Error("a copy is left on an old disk")
	}

	unlucky := other(d.T, d.servers, runFreely(d.T, d.servers, d.probes))
	mustAll(d.T, os.Remove(filepath.Join(dirs[unlucky], "disk.id")))
	awaitText(d.T, unlucky, "(?s)2 of 3.*ABSENT")
	dir, replace := d.plugDisk(unlucky, "replace")

	d.degraded = true
	d.step("the replacement of a dead disk", appears(dir, "volumes/*/store/objects/*/*"), func() error {
		if err := replace(); err != nil {
			return err
		}
		return d.awaitInSync()
	})
	d.degraded = false
}

// awaitInSync waits until all copies are complete and in sync.
func (d *decade) awaitInSync() error {
	ctx, cancel := context.WithTimeout(d.Context(), formTimeout)
	defer cancel()

	_, err := d.servers.AwaitHealthy(ctx)
	return err
}

func (d *decade) replaceNodes() {
	for _, old := range slices.Clone(d.servers.Nodes) {
		node, err := d.servers.AddMachine()
		mustAll(d.T, err)
		mustAll(d.T, d.servers.Join(d.Context(), node, cluster.RoleData))
		dir, add := d.plugDisk(node, "add")
		mustAll(d.T, add())

		d.leaving = old
		receiving := appears(dir, "volumes/*/store/objects/*/*")
		d.step("the replacement of node "+old.Name, receiving, d.runs(node, "node", "remove", old.Name))
	}
}

func (d *decade) replaceAddresses() {
	for i, node := range d.servers.Nodes {
		awaitHealthy(d.T, d.servers)
		d.admin("move", clusterVolume, "--to", other(d.T, d.servers, node).Name)

		former := node.Addr
		node.Addr = fmt.Sprintf("10.94.0.%d", 31+i)
		node.PeerAddr = node.Addr
		set := d.runs(node, "node", "set", node.Name, "--peer", node.Addr)
		adopted := func() bool {
			id, loadErr := identity.Load(identity.Dir(node.Data))
			_, statusErr := node.api.BriefStatus(d.Context(), true /* local */)
			return loadErr == nil && statusErr == nil && id.PeerAddress == node.peer()
		}
		d.step("the new address of node "+node.Name, adopted, func() error {
			for _, action := range []func() error{
				func() error { return node.Process.Stop(d.Context()) },
				func() error { return ip(node.netns, "address", "del", former+"/24", "dev", "eth0") },
				func() error { return ip(node.netns, "address", "add", node.Addr+"/24", "dev", "eth0") },
				set,
				node.Start, // the lab has no service manager, which the command would ask
				d.awaitInSync,
			} {
				if err := action(); err != nil {
					return err
				}
			}
			return nil
		})
		awaitText(d.T, other(d.T, d.servers, node), node.peer())
	}
}

func (d *decade) replaceKeys() {
	// The thief has the disks of the old nodes, and images of the new ones.
	var stolen []*identity.Identity
	for _, node := range d.servers.Machines() {
		id, err := identity.Load(identity.Dir(node.Data))
		mustAll(d.T, err)
		stolen = append(stolen, id)
	}
	if got := d.doorsOpenedBy(stolen[len(stolen)-1]); len(got) != 2 {
		d.Fatalf("before the rotation: a member's image opens %q, want both the port and the page", got)
	}
	if got := d.doorsOpenedBy(stolen[0]); len(got) > 0 {
		d.Errorf("before the rotation: the disk of a removed node opens %q, want nothing", got)
	}

	asked := other(d.T, d.servers, awaitHealthy(d.T, d.servers))
	handedOut := appears(identity.Dir(d.servers.Nodes[1].Data), "next.json")
	d.step("the rotation", handedOut, d.runs(asked, "cert", "rotate"))
	d.admin("cert", "rotate", "--finish")
	for _, id := range stolen {
		if got := d.doorsOpenedBy(id); len(got) > 0 {
			d.Errorf("the old disk of node %s opens %q, want nothing", id.Name, got)
		}
	}

	before, err := os.Stat(d.repository())
	mustAll(d.T, err)
	offered := func() bool {
		now, err := os.Stat(d.repository())
		return err == nil && now.ModTime().After(before.ModTime())
	}
	d.step("the backup's new key", offered,
		d.runs(asked, "backup", "change-key", clusterVolume, "job", "--new-key-file", "new.key"))
}

// doorsOpenedBy tries a node's keys at the first member's port, and forges a session of its page.
func (d *decade) doorsOpenedBy(id *identity.Identity) (doors []string) {
	target := d.servers.Nodes[0]
	creds, err := id.Credentials()
	mustAll(d.T, err)
	trustsAny := creds.Client(0 /* any node */, link.ProtoAPI)
	trustsAny.VerifyConnection = nil
	port := peerapi.NewRemoteClient(target.Name, "", func(ctx context.Context) (net.Conn, error) {
		conn, err := d.lab.Net.Dial(ctx, target.peer())
		return tls.Client(conn, trustsAny), err
	})
	defer port.Close()
	if _, err := port.Status(d.Context(), true /* local */); err == nil {
		doors = append(doors, "the port")
	}

	state := &cluster.State{Version: clusterversion.EndorsedSessions}
	forger := login.New(cluster.FixedKey(id.ClusterKey), func() *cluster.State { return state })
	forger.Endorser = func() (uint64, crypto.Signer) { return id.Node, creds.Key() }
	expires := time.Now().Add(time.Hour)
	session := &login.Session{ID: "1", Name: "x", BaseRole: cluster.UserAdministrator, Expires: expires}
	cookie, proof := forger.Cookie(session)
	url := fmt.Sprintf("https://%s:%d/v1/session", target.Addr, config.DefaultWebPort)
	request, err := http.NewRequestWithContext(d.Context(), http.MethodGet, url, nil)
	mustAll(d.T, err)
	request.AddCookie(&http.Cookie{Name: "__Host-holdfast-" + id.ClusterID[:8], Value: cookie})
	request.Header.Set("Holdfast-Proof", proof)

	browser := &http.Transport{
		DisableKeepAlives: true,
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return d.lab.Net.Dial(ctx, addr)
		},
	}
	response, err := browser.RoundTrip(request)
	mustAll(d.T, err)
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		doors = append(doors, "the page")
	}
	return doors
}

// stopClients checks that no program has seen an error, and that the databases have exactly the
// transactions that they have acknowledged.
func (d *decade) stopClients() {
	for i, guest := range d.guests {
		stopProbe(d.T, d.probes[i])
		out := d.postgres(i, `touch stop; until [ -e stopped ]; do sleep .1; done
			if grep -E 'FAILED|ERROR|FATAL|PANIC' bench log; then false; fi
			pg pg_ctl -s -w stop; sync; echo 3 >/proc/sys/vm/drop_caches
			pg pg_checksums --check >/dev/null
			pg pg_ctl -s -w -l /tmp/log restart 2>/dev/null
			acknowledged=$(awk '/actually processed/ { sum += $NF } END { print sum }' bench)
			stored=$(pg psql -Atc 'select count(*) from pgbench_history')
			echo "$acknowledged transactions were acknowledged, and $stored are stored"
			test "$acknowledged" = "$stored"
			pg psql -Atc 'select sum(abalance) = (select sum(delta) from pgbench_history) from pgbench_accounts' |
				grep -qx t
			pg pg_ctl -s -w stop`)
		d.Logf("NFSv%s: %s", decadeVersions[i], strings.TrimSpace(out))

		lockStep(d.T, guest, work.HostDir+lockedBy(i), "close")
		sh(d.T, d.guests[1-i], "flock -w 60 "+lockedBy(i)+" true")
	}
}

// checkProtection checks the snapshots, the clone, the audit log and the backups.
func (d *decade) checkProtection() {
	// The command fails if any record of the whole log is missing.
	audited := d.admin("audit", clusterVolume, "--op", "create", "-n", fmt.Sprint(api.MaxAuditRecords))
	for step := range d.steps {
		name := fmt.Sprint("step", step)
		sh(d.T, d.guests[1], fmt.Sprintf("yes %s | head -c 100000 | cmp - /mnt/.snapshot/%[1]s/%[1]s", name))
		if !slices.Contains(strings.Fields(audited), "/data/"+name) {
			d.Errorf("the audit log has no record of %s", name)
		}
	}
	sh(d.T, d.guests[0], "mkdir /tmp/clone; mount -t nfs "+clusterAddr+":/clone /tmp/clone; "+
		"cmp /tmp/clone/step0 /mnt/.snapshot/step0/step0")

	d.admin("backup", "run", clusterVolume)
	verifyWith := func(key string) []string {
		return []string{"backup", "verify", "--repository", d.repository(), "--key-file", d.secret(key)}
	}
	d.admin(verifyWith("new.key")...)
	refused(d.T, d.servers.adminNode(), verifyWith("old.key")...)
}

// TestMoveOnlyCopy logs how long a move takes, and how long a writing client waits for it when no
// other node can take over.
func TestMoveOnlyCopy(t *testing.T) {
	needPrograms(t, "mount.nfs")
	lab := ForTest(t)
	booted := startGuests(t, lab, 1)
	disk, err := lab.AddDisk("big", 8<<30)
	mustAll(t, err)
	servers, err := lab.FormCluster(t.Context(), ClusterOptions{Binary: holdfastBinary(t), Roles: DataNodes(1)})
	mustAll(t, err)
	checkLogs(t, servers)
	node := servers.Nodes[0]
	command(t, node, "node", "disk", "add", "big", disk.Dir, "--config", node.config)

	const content = "yes 0123456789 | head -c 512M"
	guest := booted()[0]
	sh(t, guest, "mount -t nfs "+clusterAddr+":/data /mnt; "+content+" >/mnt/large")
	probe, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: work.HostDir + "/mnt", Name: "p", ProbeOnly: true})
	mustAll(t, err)

	for _, target := range []string{"big", "", "big"} {
		runFreely(t, servers, []*Load{probe})
		start := time.Now()
		command(t, node, "volume", "set", clusterVolume, "--disk="+target)
		gap := awaitProgress(t, []*Load{probe}, start, "the move")
		t.Logf("512 MiB to %s: done after %v, longest wait %v",
			config.DescribeDisk(target), round(time.Since(start)), gap)
	}

	stopProbe(t, probe)
	sh(t, guest, "echo 3 >/proc/sys/vm/drop_caches; "+content+" | cmp - /mnt/large")
}
