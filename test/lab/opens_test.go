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
	cluster, guests := startCluster(t, ForTest(t), 2)
	reader, writer := guests[0], guests[1]
	mount(t, reader, cluster.Export(), "4.2", "/mnt")
	mount(t, writer, cluster.Export(), "3", "/mnt")

	applied := func() (index uint64) {
		_, err := cluster.AwaitStatus(t.Context(), "a leader", func(s *api.VolumeStatus) bool {
			index = s.Raft.Applied
			return true
		})
		if err != nil {
			t.Fatal(err)
		}
		return index
	}

	const files = 100
	for i := range files {
		fileStep(t, writer, work.FileStep{Path: fmt.Sprint("/mnt/f", i), Do: "write", Size: 100}, "")
	}

	before := applied()
	began := time.Now()
	for i := range files {
		fileStep(t, reader, work.FileStep{Path: fmt.Sprint("/mnt/f", i), Do: "read"}, "")
	}

	// Access times are logged in bulk, and a busy machine can keep a file open for long.
	entries := applied() - before
	limit := files/4 + uint64(10*time.Since(began).Seconds())
	if entries > limit {
		t.Errorf("reading %d files took %d log entries, want at most %d", files, entries, limit)
	}

	// One client keeps replacing the files that the other reads, while leaders are killed.
	written := make(chan struct{})
	onWritten := func(json.RawMessage) { close(written) }
	replacing, err := writer.Start(t.Context(), "reread", work.RereadArgs{Dir: "/mnt", Replace: true}, onWritten)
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
		leader := awaitHealthy(t, cluster)
		from := applied()
		progressed := func(s *api.VolumeStatus) bool { return s.Raft.Applied > from+100 }
		if _, err := cluster.AwaitStatus(t.Context(), "progress", progressed); err != nil {
			t.Fatal(err)
		}

		heal, err := cluster.Lose(t.Context(), leader, LossKill)
		mustAll(t, err)
		_, err = cluster.AwaitLeader(t.Context(), leader)
		mustAll(t, err)
		mustAll(t, heal())
	}

	for _, task := range []*control.Task{reading, replacing} {
		var result work.RereadResult
		task.Stop()
		if err := task.Wait(&result); err != nil {
			t.Fatal(err)
		}
		t.Logf("%d files, the longest took %v", result.Files, result.Longest)
		if len(result.Errors) > 0 || result.Files == 0 {
			t.Errorf("reread: got %+v, want at least one file and no errors", result)
		}
	}
}
