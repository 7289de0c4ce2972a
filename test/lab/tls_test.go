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
	site := newSecureLab(t, TLSMissing(), "--hostnames", ServerName, "--node-port", fmt.Sprint(forwardPort))
	file := func(name string) string { return filepath.Join(site.lab.Dir, name+".pem") }
	start := func(name string, anonymous bool) {
		for _, m := range site.clients {
			mustAll(t, m.StartTLS(t.Context(), file(name), anonymous))
		}
	}

	authority := site.holdfast("volume", "keys", "show", clusterVolume, "--authority")
	mustAll(t, os.WriteFile(file("ca"), []byte(authority), 0o644))
	start("ca", true /* anonymous */)
	client := site.clients[0]
	if !site.readable("vers=4.2") {
		t.Error("the capture does not show the content of a plain mount")
	}

	site.demand("xprtsec=tls")
	if site.readable("vers=4.2,xprtsec=tls") || site.readable("vers=3,xprtsec=tls") {
		t.Error("the capture shows file content with TLS, want it encrypted")
	}
	site.refused(client, "vers=4.2", "xprtsec=tls")
	site.refused(client, "vers=3", "xprtsec=tls")
	site.underLoad(clusterAddr, "vers=3,xprtsec=tls", site.lose(LossKill))

	site.demand("xprtsec=mtls")
	site.refused(client, "vers=4.2,xprtsec=tls", "xprtsec=mtls")
	site.holdfast("cert", "create", "client", "--nfs", "--out", file("client"))
	start("client", false /* anonymous */)
	site.underLoad(ServerName, "vers=4.2,xprtsec=mtls", site.lose(LossKill), site.lose(LossLink),
		site.lose(LossTransfer))
	entry := other(t, site.Cluster, awaitHealthy(t, site.Cluster))
	site.underLoad(entry.Addr, fmt.Sprintf("vers=4.1,port=%d,xprtsec=mtls", forwardPort), site.lose(LossKill))

	startHaproxy(t, site.lab, site.Cluster)
	site.demand("xprtsec=mtls,insecure")
	resolveServerTo := func(addr string) {
		for _, m := range site.clients {
			mustAll(t, m.NameServer(t.Context(), addr))
		}
	}
	resolveServerTo(balancerAddr)
	site.underLoad(ServerName, fmt.Sprintf("vers=4.2,port=%d,xprtsec=mtls", forwardPort), site.lose(LossKill))
	resolveServerTo(clusterAddr)

	// Change to the administrator's own authority while the clients work, and then renew.
	openssl := func(name, args string) {
		const script = "cd %s; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=%s " +
			"-days 90 -keyout key -out %[2]s.pem %s; cat key >>%[2]s.pem"
		out, err := exec.Command("sh", "-ec", fmt.Sprintf(script, site.lab.Dir, name, args)).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}

	const leaf = "-CA own.pem -CAkey own.pem -addext basicConstraints=CA:FALSE"
	openssl("own", "")
	openssl("machine", leaf)
	mustAll(t, run("sh", "-ec", fmt.Sprintf("cd %s; "+
		"openssl x509 -in own.pem | cat - ca.pem >>machine.pem", site.lab.Dir)))
	start("machine", false /* anonymous */)
	site.refused(client, "vers=4.2,xprtsec=mtls", "unknown authority")

	site.holdfast("volume", "keys", "set", clusterVolume, "--client-ca", file("own"))
	renew := func([]*Load) {
		openssl("server", leaf+" -addext subjectAltName=DNS:"+ServerName)
		site.holdfast("volume", "keys", "set", clusterVolume, "--certificate", file("server"))
	}
	site.underLoad(ServerName, "vers=4.1,xprtsec=mtls", renew, site.lose(LossKill), renew, site.lose(LossTransfer))
	checkEqual(t, site.Cluster)
}
