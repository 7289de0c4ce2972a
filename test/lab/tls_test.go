//go:build kernels

package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// TestTLS uses the Linux client with tlshd.
func TestTLS(t *testing.T) {
	t.Parallel()
	s := newSecureLab(t, TLSMissing(), "--hostnames", ServerName, "--node-port", fmt.Sprint(forwardPort))
	file := func(name string) string { return filepath.Join(s.lab.Dir, name+".pem") }
	start := func(name string, anonymous bool) {
		for _, m := range s.clients {
			mustAll(t, m.StartTLS(t.Context(), file(name), anonymous))
		}
	}
	mustAll(t, os.WriteFile(file("ca"), []byte(s.holdfast("volume", "keys", "show", clusterVolume, "--authority")), 0o644))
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
	s.holdfast("volume", "keys", "set", clusterVolume, "--client-ca", file("own"))
	renew := func([]*Load) {
		openssl("server", leaf+" -addext subjectAltName=DNS:"+ServerName)
		s.holdfast("volume", "keys", "set", clusterVolume, "--certificate", file("server"))
	}
	s.underLoad(ServerName, "vers=4.1,xprtsec=mtls", renew, s.lose(LossKill), renew, s.lose(LossTransfer))
	checkEqual(t, s.Cluster)
}
