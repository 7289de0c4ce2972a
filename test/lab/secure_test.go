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
	long(t)
	if _, err := exec.LookPath("tcpdump"); err != nil {
		missing = "tcpdump is not installed; apt-get install tcpdump"
	}
	if missing != "" {
		t.Skip(missing)
	}
	l := newLab(t)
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
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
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
		if results[i] = r; err != nil || r.ErrorCount > 0 {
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
		gap := loseLeader(s.T, s.Cluster, loads, how)
		if s.Logf("%s of the leader: longest gap %v", how, gap); gap > lossLimit {
			s.Error("a client waited")
		}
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
		ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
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

// TestKerberos uses the Linux client with an MIT KDC.
func TestKerberos(t *testing.T) {
	s := newSecureLab(t, KDCMissing(), "--principals", "host/*@"+Realm+"=root")
	kdc, err := s.lab.StartKDC(t.Context())
	mustAll(t, err)
	keytab := func(principal string) string {
		file, err := kdc.Keytab(t.Context(), principal)
		mustAll(t, err)
		return file
	}
	for _, m := range s.clients {
		mustAll(t, kdc.Enroll(t.Context(), m))
	}
	a, serverKeys := s.clients[0], keytab("nfs/"+ServerName)
	s.mount(a, ServerName, "vers=4.2,sec=sys") // the client tries its machine credential first
	s.shell(a, "umount /mnt/a")
	s.holdfast("keys", "set", clusterVolume, "--keytab", serverKeys)
	s.underLoad(ServerName, "vers=4.2,sec=sys", s.lose(LossKill), s.lose(LossLink)) // with state protection

	s.demand("sec=krb5p:krb5i:krb5")
	rotate := func([]*Load) { s.holdfast("keys", "set", clusterVolume, "--keytab", keytab("nfs/"+ServerName)) }
	s.underLoad(ServerName, "vers=4.2,sec=krb5p", s.lose(LossKill), rotate, s.lose(LossLink), s.lose(LossTransfer))
	s.underLoad(ServerName, "vers=4.0,sec=krb5i", s.lose(LossKill))
	s.underLoad(ServerName, "vers=3,sec=krb5", s.lose(LossKill))
	if !s.readable("vers=4.1,sec=krb5i") || s.readable("vers=4.1,sec=krb5p") || s.readable("vers=3,sec=krb5p") {
		t.Error("file content must be visible with krb5i, and not with krb5p")
	}

	s.demand("sec=krb5p")
	for _, version := range []string{"3", "4.0", "4.2"} {
		if got := s.shell(a, "mount -t nfs -o vers="+version+" "+ServerName+":/data /mnt/a; grep /mnt/a /proc/mounts; umount /mnt/a"); !strings.Contains(got, "sec=krb5p") {
			t.Errorf("version %s negotiated %s", version, got)
		}
	}
	s.refused(a, "vers=4.2,sec=sys", "demands=\"sec=krb5p\"")
	s.refused(a, "vers=4.2,sec=krb5i", "demands=\"sec=krb5p\"")

	// The client changes its flavor when it enters a nested export.
	s.holdfast("export", "add", clusterVolume, "/open", "--client", "10.94.0.0/24")
	s.holdfast("export", "add", clusterVolume, "/open/secret", "--mode", "0777", "--client", "10.94.0.0/24:sec=krb5p,rw")
	for _, version := range []string{"4.0", "4.2"} {
		s.shell(a, "mount -t nfs -o vers="+version+" "+ServerName+":/open /mnt/a; touch /mnt/a/secret/f; grep 'secret.*sec=krb5p' /proc/mounts; umount -R /mnt/a")
		s.shell(a, "mount -t nfs -o sec=krb5p:sys,vers="+version+" "+ServerName+":/open/secret /mnt/a; rm /mnt/a/f; umount /mnt/a")
	}

	// The owner of a file is the user of the principal, whatever the client's UID is.
	s.mount(a, ServerName, "vers=4.2,sec=krb5p")
	const as = "setpriv --reuid %d --regid %[1]d --clear-groups sh -ec '%s'"
	for i, tt := range []struct{ principal, owner string }{{"bin", "2:2"}, {"unknown", "65534:65534"}, {"0", "65534:65534"}} {
		s.shell(a, fmt.Sprintf("install -m 644 %s /tmp/keytab; "+strings.Replace(as, "[1]", "[2]", 1), keytab(tt.principal), 5000+i, "kinit -k -t /tmp/keytab "+tt.principal+"; touch /mnt/a/"+tt.principal))
		if got := s.shell(a, "stat -c %u:%g /mnt/a/"+tt.principal); got != tt.owner {
			t.Errorf("the file of %s belongs to %s, want %s", tt.principal, got, tt.owner)
		}
	}
	if _, err := s.try(a, fmt.Sprintf(as, 2, "touch /mnt/a/bin")); err == nil {
		t.Error("a user without a ticket has access")
	}
	s.shell(a, "umount /mnt/a")
	checkEqual(t, s.Cluster)
}

// TestTLS uses the Linux client with tlshd.
func TestTLS(t *testing.T) {
	s := newSecureLab(t, TLSMissing(), "--hostnames", ServerName, "--node-port", fmt.Sprint(forwardPort))
	file := func(name string) string { return filepath.Join(s.lab.Dir, name+".pem") }
	start := func(name string, anonymous bool) {
		for _, m := range s.clients {
			mustAll(t, m.StartTLS(t.Context(), file(name), anonymous))
		}
	}
	mustAll(t, os.WriteFile(file("ca"), []byte(s.holdfast("keys", "show", clusterVolume, "--authority")), 0o644))
	start("ca", true)
	a := s.clients[0]
	if !s.readable("vers=4.2") {
		t.Error("the capture does not show the content of a plain mount")
	}
	s.demand("xprtsec=tls")
	if s.readable("vers=4.2,xprtsec=tls") || s.readable("vers=3,xprtsec=tls") {
		t.Error("file content is visible with TLS")
	}
	s.refused(a, "vers=4.2", "xprtsec=tls")
	s.refused(a, "vers=3", "xprtsec=tls")
	s.underLoad(clusterAddr, "vers=3,xprtsec=tls", s.lose(LossKill))

	s.demand("xprtsec=mtls")
	s.refused(a, "vers=4.2,xprtsec=tls", "xprtsec=mtls")
	s.holdfast("cert", "create", "client", "--nfs", "--out", file("client"))
	start("client", false)
	s.underLoad(ServerName, "vers=4.2,xprtsec=mtls", s.lose(LossKill), s.lose(LossLink), s.lose(LossTransfer))
	entry := other(t, s.Cluster, awaitHealthy(t, s.Cluster))
	s.underLoad(entry.Addr, fmt.Sprintf("vers=4.1,port=%d,xprtsec=mtls", forwardPort), s.lose(LossKill))

	startHaproxy(t, s.lab, s.Cluster)
	s.demand("xprtsec=mtls,insecure")
	name := func(addr string) {
		for _, m := range s.clients {
			mustAll(t, m.NameServer(t.Context(), addr))
		}
	}
	name(balancerAddr)
	s.underLoad(ServerName, fmt.Sprintf("vers=4.2,port=%d,xprtsec=mtls", forwardPort), s.lose(LossKill))
	name(clusterAddr)

	// Change to the administrator's own authority while the clients work, and then renew.
	openssl := func(name, args string) {
		out, err := exec.Command("sh", "-ec", fmt.Sprintf("cd %s; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=%s -days 90 -keyout key -out %[2]s.pem %s; cat key >>%[2]s.pem",
			s.lab.Dir, name, args)).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	const leaf = "-CA own.pem -CAkey own.pem -addext basicConstraints=CA:FALSE"
	openssl("own", "")
	openssl("machine", leaf)
	mustAll(t, run("sh", "-ec", fmt.Sprintf("cd %s; openssl x509 -in own.pem | cat - ca.pem >>machine.pem", s.lab.Dir)))
	start("machine", false)
	s.refused(a, "vers=4.2,xprtsec=mtls", "unknown authority")
	s.holdfast("keys", "set", clusterVolume, "--client-ca", file("own"))
	renew := func([]*Load) {
		openssl("server", leaf+" -addext subjectAltName=DNS:"+ServerName)
		s.holdfast("keys", "set", clusterVolume, "--certificate", file("server"))
	}
	s.underLoad(ServerName, "vers=4.1,xprtsec=mtls", renew, s.lose(LossKill), renew, s.lose(LossTransfer))
	checkEqual(t, s.Cluster)
}
