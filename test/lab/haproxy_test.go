//go:build clients || kernels

package lab

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// forwardPort is the volume's port on the nodes' own addresses.
const forwardPort = 12049

// balancerAddr is haproxy's address.
const balancerAddr = "10.94.0.40"

// startHaproxy runs haproxy on its own machine. It prefers the node that is known to be serving.
// While there is none, the other nodes forward, because a client whose connections are repeatedly
// refused waits 3 s. Such a connection stays after the election, so haproxy must also close it when
// its node is lost.
func startHaproxy(t *testing.T, lab *Lab, cluster *Cluster) {
	t.Helper()
	var config strings.Builder
	fmt.Fprintf(&config, `global
	maxconn 100
defaults
	mode tcp
	timeout connect 500ms
	timeout client 1h
	timeout server 1h
frontend nfs
	bind %s:%d
	default_backend nodes
backend nodes
	option redispatch 1
	retries 5
	option allbackups
	option httpchk GET /health/%s
	default-server port %d inter 100ms fall 1 rise 1 on-marked-down shutdown-sessions
`, balancerAddr, forwardPort, clusterVolume, healthPort)
	for _, n := range cluster.Nodes {
		fmt.Fprintf(&config, "\tserver %s %s:%d check\n", n.Name, n.Addr, forwardPort)
		fmt.Fprintf(&config, "\tserver %[1]s-any %[2]s:%[3]d backup track live/%[1]s\n", n.Name, n.Addr, forwardPort)
	}

	config.WriteString("backend live\n\toption httpchk GET /live\n")
	for _, n := range cluster.Nodes {
		fmt.Fprintf(&config, "\tserver %s %s:%d check inter 500ms fall 1 rise 1\n", n.Name, n.Addr, healthPort)
	}

	runHaproxy(t, lab, "balancer", balancerAddr, config.String())
}

// runHaproxy runs haproxy on a new machine, and waits until it listens on forwardPort.
func runHaproxy(t *testing.T, lab *Lab, name, addr, config string) {
	t.Helper()
	file := filepath.Join(lab.Dir, name+".cfg")
	if err := os.WriteFile(file, []byte(config), 0o644); err != nil {
		t.Fatal(err)
	}

	netns, err := lab.Net.AddNode(name, addr)
	if err != nil {
		t.Fatal(err)
	}
	haproxy, err := startProcess(lab.spawn, netns, "haproxy", filepath.Join(lab.Dir, name+".log"), "haproxy", "-db",
		"-f", file)
	if err != nil {
		t.Fatal(err)
	}
	lab.onClose(haproxy.Kill)

	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	if err := lab.AwaitPort(ctx, haproxy, fmt.Sprintf("%s:%d", addr, forwardPort)); err != nil {
		t.Fatal(err)
	}
}
