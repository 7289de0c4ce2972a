package cli

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/test/nodetest"
)

func TestAuditSurvivesARestartOfTheLeavingCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		f, a := newTenants(t)
		b := f.Nodes[1]
		retired := func() bool {
			state, err := f.Nodes[0].API().State(f.Context())
			return err == nil && len(state.Volume("v").Former) == 0
		}
		stillLeaving := func() string { return "a copy is still leaving" }

		a(ExitOK, "volume", "set", "v", "--nodes", "b", "--copies", "1")
		nodetest.Await(t, retired, stillLeaving)
		a(ExitOK, "export", "set", "v", "/data", "--audit", "changes")
		// The data truncates the Raft log, from which a new copy could also get the record.
		f.MustWrite(f.Mount("3", "/data"), "thesis", make([]byte, 4<<20))
		time.Sleep(70 * time.Second) // virtual time until only the file has the record

		// A directory in place of the file keeps b from supplying the log before it stops.
		files, err := filepath.Glob(filepath.Join(b.Dir, "volumes/*/audit/*.jsonl"))
		if err != nil || len(files) != 1 {
			t.Fatalf("the log has the files %q: %v", files, err)
		}
		file := files[0]
		f.Must(os.Rename(file, file+".hidden"), os.Mkdir(file, 0o700))

		a(ExitOK, "volume", "set", "v", "--nodes", "c", "--copies", "1")
		time.Sleep(30 * time.Second) // virtual time for the move
		f.MustStop(b)
		time.Sleep(30 * time.Second) // virtual time for further attempts
		if retired() {
			t.Fatal("the only copy of the log was given up")
		}

		f.Must(os.Remove(file), os.Rename(file+".hidden", file))
		f.Start(b)
		nodetest.Await(t, retired, stillLeaving)
		wantLines(t, f.auditLines("a", ExitOK, "--op", "create"), "0 create ok /data/thesis")
	})
}
