//go:build clients

package lab

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
)

// TestUnloggedOpens checks with Linux clients that reading files adds nothing to the log, and that
// files which one client has open survive their replacement by another, also across failovers.
func TestUnloggedOpens(t *testing.T) {
	t.Parallel()
	c, guests := startCluster(t, ForTest(t), 2)
	reader, writer := guests[0], guests[1]
	mount(t, reader, c.Export(), "4.2", "/mnt")
	mount(t, writer, c.Export(), "3", "/mnt")
	applied := func() (index uint64) {
		if _, err := c.AwaitStatus(t.Context(), "a leader", func(s *api.VolumeStatus) bool { index = s.Raft.Applied; return true }); err != nil {
			t.Fatal(err)
		}
		return index
	}
	const files = 100
	for i := range files {
		fileStep(t, writer, work.FileStep{Path: fmt.Sprint("/mnt/f", i), Do: "write", Size: 100}, "")
	}
	before, began := applied(), time.Now()
	for i := range files {
		fileStep(t, reader, work.FileStep{Path: fmt.Sprint("/mnt/f", i), Do: "read"}, "")
	}
	// Access times are logged in bulk, and a busy machine can keep a file open for long.
	if entries := applied() - before; entries > files/4+uint64(10*time.Since(began).Seconds()) {
		t.Errorf("reading %d files took %d log entries", files, entries)
	}

	written := make(chan struct{})
	replacing, err := writer.Start(t.Context(), "reread", work.RereadArgs{Dir: "/mnt", Replace: true}, func(json.RawMessage) { close(written) })
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-written:
	case <-replacing.Done():
	}
	reading, err := reader.Start(t.Context(), "reread", work.RereadArgs{Dir: "/mnt"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for range rounds(20) {
		leader := awaitHealthy(t, c)
		from := applied()
		if _, err := c.AwaitStatus(t.Context(), "progress", func(s *api.VolumeStatus) bool { return s.Raft.Applied > from+100 }); err != nil {
			t.Fatal(err)
		}
		heal, err := c.Lose(t.Context(), leader, LossKill)
		if err == nil {
			_, err = c.AwaitLeader(t.Context(), leader)
		}
		if err == nil {
			err = heal()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, task := range []*control.Task{reading, replacing} {
		var r work.RereadResult
		task.Stop()
		if err := task.Wait(&r); err != nil {
			t.Fatal(err)
		}
		t.Logf("%d files, the longest took %v", r.Files, r.Longest)
		if len(r.Errors) > 0 || r.Files == 0 {
			t.Errorf("%+v", r)
		}
	}
}
