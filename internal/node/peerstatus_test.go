package node

import (
	"bytes"
	"fmt"
	"os"
	"syscall"
	"testing"

	"holdfast/internal/admin/api"
)

// TestStatusAfterLoss pauses the witness and then the other data node, so that silence is the only
// sign of their loss. A status requested immediately afterward must not count them.
func TestStatusAfterLoss(t *testing.T) {
	c := newCluster(t, clusterOptions{processes: true, roles: twoAndWitness}).startAll()
	leader := c.leader()
	for _, lost := range []*testNode{c.nodes[2], c.other(leader)} {
		await(t, testTimeout, func() bool {
			_, v, err := c.view(leader)
			return err == nil && v.Safety == api.SafetyFull
		}, func() string { return "the volume does not become safe" })
		c.signal(lost, syscall.SIGSTOP)
		await(t, testTimeout, func() bool { return stopped(t, lost.cmd.Process.Pid) }, func() string { return "the process goes on" })
		s, v, err := c.view(leader)
		if err != nil {
			t.Fatal(err)
		}
		if v.Safety == api.SafetyFull {
			t.Errorf("without node %s the volume is %s: %+v", lost.name, v.Safety, v.Replicas)
		}
		for _, r := range v.Replicas {
			if r.Node == lost.name && (r.Active || r.InSync) {
				t.Errorf("node %s is lost, and shown as %+v", lost.name, r)
			}
		}
		for _, voter := range s.Quorum.Voters {
			if voter.Node == lost.name && voter.State == api.NodeAnswers {
				t.Errorf("node %s is lost, and shown as a voter that answers", lost.name)
			}
		}
		c.signal(lost, syscall.SIGCONT)
		c.inSync(3)
		leader = c.leader()
	}
}

// stopped reports whether a process is paused.
func stopped(t *testing.T, pid int) bool {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		t.Fatal(err)
	}
	rest := b[bytes.LastIndexByte(b, ')')+1:]
	return bytes.HasPrefix(bytes.TrimSpace(rest), []byte("T"))
}
