//go:build clients

package lab

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"holdfast/internal/base/wait"
	"holdfast/test/lab/work"
)

const symptomsPage = "../../docs/guide/symptoms.md"

// symptom is the test of one section of symptomsPage.
type symptom struct {
	// provoke causes the problem, and calls see for each way in which the client reports it.
	provoke func(*symptomSite)
	// words is what the client must print, if the heading quotes nothing.
	words string
	// figures is a pattern for the output of the section's command. It has the addresses and
	// numbers that give the cause, which the comparison with the page ignores.
	figures string
}

// limitedClient matches the client's row in `holdfast top` if a limit has delayed its requests.
const limitedClient = `[1-9]\d* % +main +10.0.0.90`

// symptoms has a test for each heading of symptomsPage.
var symptoms = map[string]symptom{
	"`access denied by server`": {
		provoke: (*symptomSite).mountUnlisted,
		figures: `REFUSED 10.0.0.90 .*\(only 10.0.0.71\)`,
	},
	"`No such file or directory` when mounting": {
		provoke: (*symptomSite).mountHiddenPaths,
		figures: `10.0.0.50:/home +10.0.0.71:rw`,
	},
	"`Connection refused`": {
		provoke: (*symptomSite).mountNode,
		figures: `10.0.0.50:/data`,
	},
	"`Connection timed out` or `No route to host`": {
		provoke: (*symptomSite).mountThroughFirewall,
		figures: `port 2049`,
	},
	"`server not responding`": {
		provoke: (*symptomSite).loseMajority,
	},
	"`Permission denied`": {
		provoke: (*symptomSite).writeAsRoot,
		figures: `REFUSED 10.0.0.90 `,
	},
	"`Operation not permitted`": {
		provoke: (*symptomSite).chownAsRoot,
		figures: `REFUSED 10.0.0.90 `,
	},
	"`Read-only file system`": {
		provoke: (*symptomSite).writeReadOnly,
		figures: `REFUSED 10.0.0.90 [^\n]*:ro,`,
	},
	"Files belong to `nobody`": {
		provoke: (*symptomSite).createAsRoot,
		figures: `10.0.0.0/24:rw\n`,
	},
	"`No space left on device`": {
		provoke: (*symptomSite).fillExport,
	},
	"`Disk quota exceeded`": {
		provoke: (*symptomSite).fillUserQuota,
		figures: `user 4000 [^\n]* (99|100) %`,
	},
	"`Stale file handle`": {
		provoke: (*symptomSite).rollBack,
	},
	"`Input/output error`": {
		provoke: (*symptomSite).loseLockAndBlock,
		figures: `10.0.0.90[^\n]* revoked`,
	},
	"`Resource temporarily unavailable`, or a lock is never granted": {
		provoke: (*symptomSite).contendForLock,
		figures: `10.0.0.90:[^\n]* at 10.0.0.71:`,
	},
	"The mount is slow": {
		provoke: (*symptomSite).limitClient,
		words:   "still at work",
		figures: limitedClient,
	},
}

// TestSymptoms provokes each symptom of docs/guide/symptoms.md on a cluster of its own. A Linux
// client must print the words of the heading, and the section's command must then show the cause.
func TestSymptoms(t *testing.T) {
	t.Parallel()
	needPrograms(t, "mount.nfs", "setpriv", "flock", "perl")

	text, err := os.ReadFile(symptomsPage)
	mustAll(t, err)
	var headings []string
	for _, match := range regexp.MustCompile(`(?m)^##+ (.*)$`).FindAllStringSubmatch(string(text), -1) {
		headings = append(headings, match[1])
	}
	for heading := range symptoms {
		if !slices.Contains(headings, heading) {
			t.Errorf("the page's headings: got %q, want %q among them", headings, heading)
		}
	}

	for _, heading := range headings {
		t.Run(strings.NewReplacer("`", "", "/", "-").Replace(heading), func(t *testing.T) {
			test, ok := symptoms[heading]
			if !ok {
				t.Fatalf("got nothing that provokes %q, want an entry in symptoms", heading)
			}

			site := newSymptomSite(t, heading, test.words)
			test.provoke(site)
			site.checkAllSeen()
			site.follow(heading, test.figures)
		})
	}
}

// symptomSite has the machines of symptomsPage: three nodes, the client that has the problem, and
// another client.
type symptomSite struct {
	t             *testing.T
	cluster       *Cluster
	client, other *Guest
	changes       pageChanges
	// seen says for each message of the heading whether the client has printed it.
	seen map[string]bool
}

func newSymptomSite(t *testing.T, heading, words string) *symptomSite {
	// With disks of their own, the nodes raise no alert about this machine's disk.
	options := ClusterOptions{Roles: DataNodes(3), DiskBytes: 1 << 30}
	cluster, guests := startClusterOf(t, ForTest(t), options, 2)
	site := &symptomSite{t: t, cluster: cluster, client: guests[0], other: guests[1], seen: map[string]bool{}}
	site.changes = pageChanges{
		"10.0.0.50", clusterAddr,
		"10.0.0.90", site.client.Addr,
		"10.0.0.71", site.other.Addr,
		"10.0.0.", "10.94.0.",
		"NFSv4.2 client", "NFSv4.2 " + site.client.Name,
		"NFSv4.2 build", "NFSv4.2 " + site.other.Name,
	}

	for _, match := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(heading, -1) {
		site.seen[match[1]] = false
	}
	if words != "" {
		site.seen[words] = false
	}
	if len(site.seen) == 0 {
		t.Fatalf("got no words of the client in %q or in its test, want some", heading)
	}

	// The lab's export trusts root, which an export does not by default.
	site.holdfast("export set main /data --client 10.0.0.0/24:rw")
	return site
}

// holdfast runs a command on node a. Like all scripts here, it has the page's addresses.
func (s *symptomSite) holdfast(args string) string {
	s.t.Helper()
	return command(s.t, s.cluster.Nodes[0], strings.Fields(s.changes.toLab(args))...)
}

// await waits until a command's output matches a pattern, whatever its exit code.
func (s *symptomSite) await(args, pattern string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), longWait)
	defer cancel()

	for {
		out, err := s.cluster.Nodes[0].Holdfast(s.t.Context(), strings.Fields(args)...)
		if regexp.MustCompile(pattern).MatchString(s.changes.toPage(out)) {
			return
		}
		if !wait.Pause(ctx, 10*pollEvery) {
			s.t.Fatalf("holdfast %s: still got error %v and\n%s\nwant a match for %q", args, err, out, pattern)
		}
	}
}

// on runs a script on a client, and returns its output. The script must succeed.
func (s *symptomSite) on(guest *Guest, script string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*longWait)
	defer cancel()

	var out string
	if err := guest.Run(ctx, "shell", work.ShellArgs{Script: s.changes.toLab(script)}, &out); err != nil {
		s.t.Fatalf("on %s: %s: got %v, want success", guest.Name, script, err)
	}
	return s.changes.toPage(out)
}

// see runs a script on the client. It may fail, and must print one of the heading's messages.
func (s *symptomSite) see(script string) {
	s.t.Helper()
	out := s.on(s.client, "("+script+") || true")
	s.t.Logf("client# %s\n%s", script, out)

	// The kernel puts the server's address into the middle of its message.
	out = strings.ReplaceAll(out, "server 10.0.0.50 ", "server ")
	for message := range s.seen {
		if strings.Contains(out, message) {
			s.seen[message] = true
			return
		}
	}
	s.t.Fatalf("%s: got %q, want a message of the heading", script, out)
}

func (s *symptomSite) checkAllSeen() {
	s.t.Helper()
	for message, seen := range s.seen {
		if !seen {
			s.t.Errorf("the client has not printed %q, want each message of the heading", message)
		}
	}
}

// follow runs the one command of a section, and checks its output.
func (s *symptomSite) follow(heading, figures string) {
	s.t.Helper()
	steps := pageCommands(s.t, symptomsPage, heading)
	if len(steps) != 1 || len(steps[0].Output) == 0 {
		s.t.Fatalf("got %d commands in the section, want one with its output", len(steps))
	}
	step := &steps[0]

	args, ok := strings.CutPrefix(step.Command, "holdfast ")
	if !ok || step.Machine != "a" {
		s.t.Fatalf("got %v, want holdfast on node a", step)
	}
	out, err := s.cluster.Nodes[0].Holdfast(s.t.Context(), strings.Fields(args)...)
	out = s.changes.toPage(out)
	s.t.Logf("%v\n%s", step, out)

	code := 0
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		code = exit.ExitCode()
	}
	// The doctor may also find fault with the machine that runs the test.
	if code != step.Code && args != "doctor" {
		s.t.Errorf("%v: got exit code %d and error %v, want exit code %d", step, code, err, step.Code)
	}

	if err := step.Check(out); err != nil {
		s.t.Errorf("%v: %v", step, err)
	}
	wantMatch(s.t, step.Command, out, figures)
}

// The scripts of the clients.
const (
	mountSymptomData = "mount -t nfs -o vers=4.2 10.0.0.50:/data /mnt"

	// mountImpatiently gives up after seconds instead of minutes.
	mountImpatiently = "mount -t nfs -o vers=4.2,retry=0,timeo=10,retrans=1 10.0.0.50:/data /mnt"

	// holdDatabase opens and locks a file, and writes to it when writeDatabase says so.
	holdDatabase = `mkfifo /tmp/held /tmp/write /tmp/written
(exec 3>>/mnt/db; flock 3; echo >/tmp/held; cat /tmp/write
dd if=/dev/zero count=1 conv=fsync >&3 2>/tmp/written) &
cat /tmp/held`
	writeDatabase = ": >/tmp/write; cat /tmp/written"

	// fillQuota writes as an ordinary user. Small writes leave little of a quota of 16 MiB unused.
	fillQuota = "setpriv --reuid 4000 --regid 4000 --clear-groups " +
		"dd if=/dev/zero of=/mnt/large bs=32k count=1024 oflag=direct"
)

func (s *symptomSite) mountUnlisted() {
	s.holdfast("export set main /data --client 10.0.0.71:rw")
	s.see(mountSymptomData)
	s.see("mount -t nfs -o vers=3,nolock 10.0.0.50:/data /mnt")

	s.holdfast("export add main /home --client 10.0.0.0/24:rw")
	s.see("mount -t nfs -o vers=4.2,noresvport 10.0.0.50:/home /mnt")
	wantMatch(s.t, "holdfast clients", s.holdfast("clients"), "by /home [^\n]*\n +its port is above 1023")
}

func (s *symptomSite) mountHiddenPaths() {
	s.holdfast("export add main /home --client 10.0.0.71:rw")
	s.see("mount -t nfs -o vers=4.2 10.0.0.50:/home /mnt")
	s.see("mount -t nfs -o vers=4.2 10.0.0.50:/var/lib/holdfast/data /mnt")
}

func (s *symptomSite) mountNode() {
	s.see("mount -t nfs -o vers=4.2,retry=0 " + awaitHealthy(s.t, s.cluster).Addr + ":/data /mnt")
}

// mountThroughFirewall closes the port on all nodes, first as firewalld does, then as ufw does.
func (s *symptomSite) mountThroughFirewall() {
	const rules = `add table inet firewall
flush table inet firewall
add chain inet firewall input { type filter hook input priority 0; }
add rule inet firewall input iifname eth0 tcp dport 2049 `

	for _, verdict := range []string{"reject with icmpx admin-prohibited", "drop"} {
		for _, node := range s.cluster.Nodes {
			mustAll(s.t, run("ip", "netns", "exec", node.netns, "nft", rules+verdict))
		}
		s.see(mountImpatiently)
		s.await("doctor", "Firewall: .* port 2049")
	}
}

func (s *symptomSite) loseMajority() {
	// The kernel would otherwise stay silent for three minutes.
	s.on(s.client, "mount -t nfs -o vers=4.2,timeo=10,retrans=1 10.0.0.50:/data /mnt")
	for _, node := range s.cluster.Nodes[1:] {
		mustAll(s.t, node.Process.Kill())
	}

	s.see("touch /mnt/file & until dmesg | grep 'nfs: server.*still trying'; do sleep .2; done")
	s.await("status", "^CUT OFF")

	// The section about a mount that hangs relies on the doctor to report this too.
	s.await("doctor", "Alerts of the cluster: node a cannot reach any other node")
}

func (s *symptomSite) writeAsRoot() {
	s.holdfast("export add main /home --client 10.0.0.0/24:rw")
	s.on(s.client, "mount -t nfs -o vers=4.2 10.0.0.50:/home /mnt")
	s.see("touch /mnt/file")
}

func (s *symptomSite) chownAsRoot() {
	s.holdfast("export add main /secure --client 10.0.0.0/24:rw,xprtsec=tls")
	s.see("mount -t nfs -o vers=4.2 10.0.0.50:/secure /mnt")
	wantMatch(s.t, "holdfast clients", s.holdfast("clients"), "mount with [^ ]*xprtsec=tls")

	s.on(s.client, mountSymptomData+"; touch /mnt/file")
	s.see("chown 4000 /mnt/file")
}

func (s *symptomSite) writeReadOnly() {
	s.holdfast("export set main /data --client 10.0.0.0/24")
	s.on(s.client, mountSymptomData)
	s.see("touch /mnt/file")

	// The remedy needs no new mount.
	s.holdfast("export set main /data --add-client 10.0.0.90:rw,root_squash")
	s.on(s.client, "touch /mnt/file")
	s.holdfast("export set main /data --remove-client 10.0.0.90")
	s.see("touch /mnt/another")
}

func (s *symptomSite) createAsRoot() {
	s.on(s.client, mountSymptomData+"; touch /mnt/file")
	s.see("ls -l /mnt/file")
}

func (s *symptomSite) fillExport() {
	s.holdfast("quota set main /data --size 16MiB")
	s.on(s.client, mountSymptomData)
	s.see(fillQuota)
	s.await("status", "clients cannot write")
}

func (s *symptomSite) fillUserQuota() {
	s.holdfast("quota set main /data --user 4000 --size 16MiB")
	s.on(s.client, mountSymptomData)
	s.see(fillQuota)
}

func (s *symptomSite) rollBack() {
	s.on(s.client, mountSymptomData+"\n"+holdDatabase)
	s.holdfast("snapshot create main /data one")
	s.holdfast("snapshot rollback main /data one --yes=one")
	s.see(writeDatabase)

	s.holdfast("export add main /home --client 10.0.0.0/24:rw")
	s.on(s.client, "mkdir /tmp/home; mount -t nfs -o vers=4.2 10.0.0.50:/home /tmp/home")
	s.holdfast("export remove main /home")
	s.see("touch /tmp/home/file")
}

func (s *symptomSite) loseLockAndBlock() {
	s.on(s.client, mountSymptomData+"\n"+holdDatabase)
	s.on(s.other, mountSymptomData)

	// The other client gets the lock when the holder's lease has expired.
	network := s.cluster.lab.Net
	mustAll(s.t, network.Cut(s.client.Name))
	s.on(s.other, "flock /mnt/db true")
	mustAll(s.t, network.Reconnect(s.client.Name))
	s.see(writeDatabase)

	// The other client writes the file, so that it is not in the reader's cache.
	const content = "the quarterly report"
	s.on(s.other, "yes "+content+" | head -c 40960 >/mnt/report")
	checkEqual(s.t, s.cluster)
	for _, node := range s.cluster.Nodes {
		s.damage(node, content)
	}
	s.see("cat /mnt/report")
	s.await("events", "intact")
}

// damage changes the first byte of the file whose data starts with content, on a node's disk.
func (s *symptomSite) damage(node *Node, content string) {
	s.t.Helper()
	objects, err := filepath.Glob(filepath.Join(node.Data, "volumes", "*", "store", "objects", "*", "*"))
	mustAll(s.t, err)

	for _, path := range objects {
		data, err := os.ReadFile(path)
		mustAll(s.t, err)
		if bytes.HasPrefix(data, []byte(content)) {
			data[0]++
			mustAll(s.t, os.WriteFile(path, data, 0o600))
			return
		}
	}
	s.t.Fatalf("node %s: got the objects %q, want one that starts with %q", node.Name, objects, content)
}

func (s *symptomSite) contendForLock() {
	s.on(s.other, mountSymptomData+"\n"+holdDatabase)
	s.on(s.client, mountSymptomData)

	// The command flock would not print the error.
	s.see(`perl -MFcntl=:flock -e 'open(F, ">>/mnt/db") && flock(F, LOCK_EX | LOCK_NB) or die "$!"'`)
	s.on(s.client, "flock /mnt/db true &")
	awaitWaiters(s.t, s.cluster.Nodes[0], 1)
}

// limitClient gives the client work that its limit stretches over more than an hour.
func (s *symptomSite) limitClient() {
	s.on(s.client, mountSymptomData)
	s.holdfast("clients limit main 10.0.0.90 ops=2")
	s.on(s.client, "(cd /mnt; seq 10000 | xargs touch; touch /tmp/done) &")

	s.await("top main --by clients", limitedClient)
	s.see("test -e /tmp/done || echo still at work")
}
