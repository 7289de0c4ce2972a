//go:build clients

package lab

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// tracedHoldfast runs a node under strace, which stays out of the way as a grandchild. Each process
// appends the successful calls that name a file to the file %[2]s.NODE.
const tracedHoldfast = `#!/bin/sh
[ $1 = serve ] || exec %[1]s "$@"
config=$(echo "$*" | grep -o '[^ ]*\.yaml')
sed -i 's/level: info/level: debug/' $config
exec strace -D -f -z -y -qq --seccomp-bpf -e trace=%%file -e signal=none \
	-A -o %[2]s.$(basename $config .yaml) %[1]s "$@"
`

var (
	// changingCall matches the calls that create or change a file.
	changingCall = regexp.MustCompile(
		`^\d+ +(open\w*\(.*O_(WRONLY|RDWR|CREAT|TMPFILE)|` +
			`(creat|mkdir|mknod|link|symlink|rename|truncate|l?setxattr)\w*\()`)
	// tracedPath matches a path with the directory that it is relative to.
	tracedPath = regexp.MustCompile(`(?:<([^>]*)>, )?"([^"]*)"`)
)

// TestNothingLeavesTheDisks checks where nodes write, and what they log, while they serve a client,
// fail over, and copy the volume to a new node.
func TestNothingLeavesTheDisks(t *testing.T) {
	t.Parallel()
	needPrograms(t, "strace", "mount.nfs")
	l := ForTest(t)
	traced := filepath.Join(l.Dir, "traced")
	traces := filepath.Join(l.Dir, "trace")
	mustAll(t, os.WriteFile(traced, fmt.Appendf(nil, tracedHoldfast, holdfastBinary(t), traces), 0o755))
	c, err := l.FormCluster(t.Context(), ClusterOptions{Binary: traced, Roles: DataNodes(3)})
	mustAll(t, err)
	guest := bootGuests(t, l, 1)[0]
	leader := awaitHealthy(t, c)

	const work = `cd $(mktemp -d /mnt/secret-name.XXXX)
		yes secret-content | head -c 20000000 >secret-name; cp secret-name secret-name.copy
		for i in $(seq 100); do echo secret-content >secret-name$i; done
		ln -s secret-name secret-name.link; mv secret-name1 secret-name2; rm secret-name3; ls -lR /mnt; sync`
	sh(t, guest, "mount -t nfs "+clusterAddr+":/data /mnt\n"+work)
	command(t, leader, "snapshot", "create", clusterVolume)

	_, err = c.Lose(t.Context(), leader, LossKill)
	mustAll(t, err)
	sh(t, guest, work)

	next, err := c.AddMachine()
	mustAll(t, err)
	mustAll(t, c.Replace(t.Context(), leader, next))
	mustAll(t, c.Check(t.Context(), awaitHealthy(t, c)))

	for _, node := range append(c.Nodes, leader) {
		text, err := os.ReadFile(traces + ".node-" + node.Name)
		mustAll(t, err)

		inside := 0
		for line := range strings.Lines(string(text)) {
			if !changingCall.MatchString(line) {
				continue
			}
			for _, match := range tracedPath.FindAllStringSubmatch(line, -1) {
				path := filepath.Clean(match[2])
				if !filepath.IsAbs(path) {
					path = filepath.Join(match[1], path)
				}
				if strings.HasPrefix(path+"/", node.Data+"/") {
					inside++
				} else if path != "/dev/net/tun" && !strings.HasPrefix(path, "/proc/") {
					t.Errorf("node %s writes outside its data directory: %s", node.Name, line)
				}
			}
		}

		log := node.Log(1 << 30)
		t.Logf("node %s changed %d paths, and logged %d bytes", node.Name, inside, len(log))
		if inside == 0 {
			t.Errorf("the trace of node %s has no writes to its data directory, want some", node.Name)
		}

		secrets := []string{"secret-name", "secret-content"}
		keys, _ := filepath.Glob(filepath.Join(node.Data, "identity", "*.key")) // the pattern is valid
		for _, file := range keys {
			key, err := os.ReadFile(file)
			mustAll(t, err)
			secrets = append(secrets, hex.EncodeToString(key), base64.StdEncoding.EncodeToString(key))
			secrets = append(secrets, regexp.MustCompile(`[\w+/]{32,}`).FindAllString(string(key), -1)...)
		}
		if len(keys) < 2 {
			t.Errorf("node %s has the keys %q, want at least two", node.Name, keys)
		}

		for _, secret := range secrets {
			if strings.Contains(log, secret) {
				t.Errorf("the log of node %s reveals the secret %q", node.Name, secret)
			}
		}
	}
}
