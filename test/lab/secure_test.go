//go:build clients || kernels

package lab

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/lab/work"
)

// secureLab is a cluster with two clients that run the programs of a distribution.
type secureLab struct {
	*testing.T
	*Cluster
	clients []*Machine
}

// newSecureLab boots the clients, and forms a cluster whose volume has the given flags. If missing
// is not empty, it describes a missing prerequisite, and the test fails with it.
func newSecureLab(t *testing.T, missing string, volume ...string) *secureLab {
	if _, err := exec.LookPath("tcpdump"); err != nil {
		missing = "tcpdump is not installed; apt-get install tcpdump"
	}
	if missing != "" {
		t.Fatal(missing)
	}

	lab := ForTest(t)
	clients, err := lab.BootMachines(t.Context(), 2, SecurityModules...)
	mustAll(t, err)
	cluster := formCluster(t, lab, ClusterOptions{Roles: DataNodes(3), Volume: volume})
	s := &secureLab{T: t, Cluster: cluster, clients: clients}

	for _, client := range clients {
		mustAll(t, client.NameServer(t.Context(), clusterAddr))
		s.shell(client, "mkdir /mnt/a; rpcbind; rpc.statd --no-notify")
	}
	return s
}

// try runs a script on a client, and returns its trimmed output.
func (s *secureLab) try(client *Machine, script string) (string, error) {
	ctx, cancel := context.WithTimeout(s.Context(), longWait)
	defer cancel()
	out, err := client.Shell(ctx, script)
	return strings.TrimSpace(out), err
}

// shell is like try, but the script must succeed.
func (s *secureLab) shell(client *Machine, script string) string {
	s.Helper()
	out, err := s.try(client, script)
	if err != nil {
		details, _ := s.try(client, "dmesg | tail -n 5; tail -n 20 /run/tlshd.log /run/gssd.log || true")
		s.Fatalf("%s: got %v, want success\n%s", script, err, details)
	}
	return out
}

// holdfast runs a command on the leader, once the cluster is healthy.
func (s *secureLab) holdfast(args ...string) string {
	s.Helper()
	return command(s.T, awaitHealthy(s.T, s.Cluster), args...)
}

// demand makes the export require the given options of its clients.
func (s *secureLab) demand(options string) {
	s.Helper()
	s.holdfast("export", "set", clusterVolume, "/data", "--client", "10.94.0.0/24:"+options+",rw,no_root_squash")
}

// mount mounts /mnt/a, and checks that the mount has the options. Linux silently drops xprtsec if
// it can share a plain connection.
func (s *secureLab) mount(client *Machine, server, options string) {
	s.Helper()
	got := s.shell(client, fmt.Sprintf("mount -t nfs -o %s %s:/data /mnt/a; grep /mnt/a /proc/mounts", options, server))
	for option := range strings.SplitSeq(options, ",") {
		if !strings.Contains(got, option+",") {
			s.Fatalf("got the mount %q, want it to have the option %s", got, option)
		}
	}
}

// refused checks that a client cannot list the export with the options, and that the leader logs
// why.
func (s *secureLab) refused(client *Machine, options, logged string) {
	s.Helper()
	const script = "trap 'umount /mnt/a || true' EXIT; timeout 15 mount -t nfs -o retry=0,%s %s:/data /mnt/a; ls /mnt/a"
	out, err := s.try(client, fmt.Sprintf(script, options, ServerName))
	if err == nil {
		s.Errorf("a mount with %s was accepted, want it refused: %s", options, out)
	}

	if log := awaitHealthy(s.T, s.Cluster).Log(200); !strings.Contains(log, logged) {
		s.Errorf("after a mount with %s (%v): want %q in the leader's log, got:\n%s", options, err, logged, log)
	}
}

// underLoad mounts on both clients, and does the steps while they write and contend for a lock.
func (s *secureLab) underLoad(server, options string, steps ...func(loads []*Load)) {
	s.Helper()
	dir := "/mnt/a/" + regexp.MustCompile(`\W`).ReplaceAllString(server+options, "")
	var loads []*Load
	for i, client := range s.clients {
		s.mount(client, server, options)
		s.shell(client, "mkdir -p "+dir)
		load, err := client.Guest().StartLoad(s.Context(), work.LoadArgs{Dir: work.HostDir + dir, Holds: i == 0})
		mustAll(s.T, err)
		loads = append(loads, load)
	}

	for _, step := range steps {
		step(loads)
	}

	results := make([]work.LoadResult, len(loads))
	for i := len(loads) - 1; i >= 0; i-- { // the holder of the lock is last
		result, err := loads[i].Stop()
		results[i] = result
		if err != nil || result.ErrorCount > 0 {
			s.Errorf("load with %s: got %v and %d errors, such as %q, want none",
				options, err, result.ErrorCount, result.Errors)
		}
		s.shell(s.clients[i], "umount /mnt/a")
	}

	client := s.clients[0]
	s.mount(client, server, options)
	var wrong []string
	args := work.VerifyArgs{Dir: work.HostDir + dir, Results: results}
	if err := client.Guest().Run(s.Context(), "verify", args, &wrong); err != nil || len(wrong) > 0 {
		s.Errorf("verify with %s: got %q, %v, want no findings", options, wrong, err)
	}
	s.shell(client, "umount /mnt/a")
}

// lose returns a step for underLoad that loses the leader.
func (s *secureLab) lose(how Loss) func([]*Load) {
	return func(loads []*Load) {
		gap := loseLeader(s.T, s.Cluster, loads, how)
		s.Logf("%s of the leader: longest gap %v", how, gap)
	}
}

// readable reports whether the content of a file appears on a client's link while it writes and
// reads the file.
func (s *secureLab) readable(options string) bool {
	s.Helper()
	const content = "confidential content"
	client := s.clients[0]
	file := filepath.Join(s.lab.Dir, "capture")
	tcpdump, err := startProcess(s.lab.spawn, s.lab.Net.hub, "tcpdump", file+".log",
		"tcpdump", "-Z", "root", "-U", "--immediate-mode", "-B", "65536", "-i", client.Name, "-w", file)
	mustAll(s.T, err)
	defer func() { mustAll(s.T, tcpdump.Kill(), os.Remove(file)) }()

	// await sends a text over the link until the capture has it, and returns the capture.
	await := func(text string) (capture []byte) {
		ctx, cancel := context.WithTimeout(s.Context(), longWait)
		defer cancel()
		for !bytes.Contains(capture, []byte(text)) {
			mustAll(s.T, ctx.Err())
			s.shell(client, fmt.Sprintf("bash -c 'echo %s >/dev/udp/%s/9'", text, hubAddr))
			capture, _ = os.ReadFile(file) // it may not exist yet
			wait.Pause(ctx, 50*time.Millisecond)
		}
		return capture
	}
	await("the capture begins here")

	s.mount(client, ServerName, options)
	// The script crosses the link too, so it must not have the same text.
	s.shell(client, "yes "+content+" | head -c 3000001 | tr a-z A-Z >/tmp/f; cp /tmp/f /mnt/a/f; umount /mnt/a")
	s.mount(client, ServerName, options)
	s.shell(client, "cmp /tmp/f /mnt/a/f; rm /mnt/a/f; umount /mnt/a")

	capture := await("the capture ends here")
	if len(capture) < 6e6 {
		s.Fatalf("the capture has %d bytes, want at least 6 MB for the write and the read", len(capture))
	}
	return bytes.Contains(capture, []byte(strings.ToUpper(content)))
}
