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

func newSecureLab(t *testing.T, missing string, volume ...string) *secureLab {
	if _, err := exec.LookPath("tcpdump"); err != nil {
		missing = "tcpdump is not installed; apt-get install tcpdump"
	}
	if missing != "" {
		t.Fatal(missing)
	}
	l := ForTest(t)
	clients, err := l.BootMachines(t.Context(), 2, SecurityModules...)
	mustAll(t, err)
	s := &secureLab{t, formCluster(t, l, ClusterOptions{Roles: DataNodes(3), Volume: volume}), clients}
	for _, m := range clients {
		mustAll(t, m.NameServer(t.Context(), clusterAddr))
		s.shell(m, "mkdir /mnt/a; rpcbind; rpc.statd --no-notify")
	}
	return s
}

func (s *secureLab) try(m *Machine, script string) (string, error) {
	ctx, cancel := context.WithTimeout(s.Context(), longWait)
	defer cancel()
	out, err := m.Shell(ctx, script)
	return strings.TrimSpace(out), err
}

func (s *secureLab) shell(m *Machine, script string) string {
	s.Helper()
	out, err := s.try(m, script)
	if err != nil {
		details, _ := s.try(m, "dmesg | tail -n 5; tail -n 20 /run/tlshd.log /run/gssd.log || true")
		s.Fatalf("%s: %v\n%s", script, err, details)
	}
	return out
}

func (s *secureLab) holdfast(args ...string) string {
	s.Helper()
	return command(s.T, awaitHealthy(s.T, s.Cluster), args...)
}

func (s *secureLab) demand(options string) {
	s.Helper()
	s.holdfast("export", "set", clusterVolume, "/data", "--client", "10.94.0.0/24:"+options+",rw,no_root_squash")
}

// mount mounts /mnt/a, and checks that the mount has the options. Linux silently drops xprtsec if
// it can share a plain connection.
func (s *secureLab) mount(m *Machine, server, options string) {
	s.Helper()
	got := s.shell(m, fmt.Sprintf("mount -t nfs -o %s %s:/data /mnt/a; grep /mnt/a /proc/mounts", options, server))
	for option := range strings.SplitSeq(options, ",") {
		if !strings.Contains(got, option+",") {
			s.Fatalf("the mount lacks %s: %s", option, got)
		}
	}
}

// refused checks that a client cannot list the export with the options, and that the leader logs
// why.
func (s *secureLab) refused(m *Machine, options, logged string) {
	s.Helper()
	out, err := s.try(m, fmt.Sprintf("trap 'umount /mnt/a || true' EXIT; timeout 15 mount -t nfs -o retry=0,%s %s:/data /mnt/a; ls /mnt/a", options, ServerName))
	if err == nil {
		s.Errorf("%s was accepted: %s", options, out)
	}
	if log := awaitHealthy(s.T, s.Cluster).Log(200); !strings.Contains(log, logged) {
		s.Errorf("after %s (%v), the log lacks %q", options, err, logged)
	}
}

// underLoad mounts on both clients, and does the steps while they write and contend for a lock.
func (s *secureLab) underLoad(server, options string, steps ...func(loads []*Load)) {
	s.Helper()
	dir := "/mnt/a/" + regexp.MustCompile(`\W`).ReplaceAllString(server+options, "")
	var loads []*Load
	for i, m := range s.clients {
		s.mount(m, server, options)
		s.shell(m, "mkdir -p "+dir)
		load, err := m.Guest().StartLoad(s.Context(), work.LoadArgs{Dir: work.HostDir + dir, Holds: i == 0})
		mustAll(s.T, err)
		loads = append(loads, load)
	}
	for _, step := range steps {
		step(loads)
	}
	results := make([]work.LoadResult, len(loads))
	for i := len(loads) - 1; i >= 0; i-- { // the holder of the lock is last
		r, err := loads[i].Stop()
		results[i] = r
		if err != nil || r.ErrorCount > 0 {
			s.Errorf("%s: %v, %d errors, such as %q", options, err, r.ErrorCount, r.Errors)
		}
		s.shell(s.clients[i], "umount /mnt/a")
	}
	m, wrong := s.clients[0], []string(nil)
	s.mount(m, server, options)
	if err := m.Guest().Run(s.Context(), "verify", work.VerifyArgs{Dir: work.HostDir + dir, Results: results}, &wrong); err != nil || len(wrong) > 0 {
		s.Errorf("%s: %v %q", options, err, wrong)
	}
	s.shell(m, "umount /mnt/a")
}

func (s *secureLab) lose(how Loss) func([]*Load) {
	return func(loads []*Load) {
		s.Logf("%s of the leader: longest gap %v", how, loseLeader(s.T, s.Cluster, loads, how))
	}
}

// readable reports whether the content of a file appears on a client's link while it writes and
// reads the file.
func (s *secureLab) readable(options string) bool {
	s.Helper()
	const content, last = "confidential content", "the capture ends here"
	m, file := s.clients[0], filepath.Join(s.lab.Dir, "capture")
	p, err := startProcess(s.lab.spawn, s.lab.Net.hub, "tcpdump", file+".log", "tcpdump", "-Z", "root", "-U", "--immediate-mode", "-B", "65536", "-i", m.Name, "-w", file)
	mustAll(s.T, err)
	defer func() { mustAll(s.T, p.Kill(), os.Remove(file)) }()
	await := func(text string) (capture []byte) {
		ctx, cancel := context.WithTimeout(s.Context(), longWait)
		defer cancel()
		for ; !bytes.Contains(capture, []byte(text)); wait.Pause(ctx, 50*time.Millisecond) {
			mustAll(s.T, ctx.Err())
			s.shell(m, fmt.Sprintf("bash -c 'echo %s >/dev/udp/%s/9'", text, hubAddr))
			capture, _ = os.ReadFile(file) // it may not exist yet
		}
		return capture
	}
	await("the capture begins here")
	s.mount(m, ServerName, options)
	// The script crosses the link too, so it must not have the same text.
	s.shell(m, "yes "+content+" | head -c 3000001 | tr a-z A-Z >/tmp/f; cp /tmp/f /mnt/a/f; umount /mnt/a")
	s.mount(m, ServerName, options)
	s.shell(m, "cmp /tmp/f /mnt/a/f; rm /mnt/a/f; umount /mnt/a")
	capture := await(last)
	if len(capture) < 6e6 {
		s.Fatalf("the capture has only %d bytes", len(capture))
	}
	return bytes.Contains(capture, []byte(strings.ToUpper(content)))
}
