package tenants

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"holdfast/internal/cli"
	"holdfast/test/nodetest"
)

func TestAuditSurvivesARestartOfTheLeavingCopy(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		site, onA := newTenants(t)
		nodeB := site.Nodes[1]
		retired := func() bool {
			state, err := site.Nodes[0].API().State(site.Context())
			return err == nil && len(state.Volume("v").Former) == 0
		}
		stillLeaving := func() string { return "a copy is still leaving" }

		onA(cli.ExitOK, "volume", "set", "v", "--nodes", "b", "--copies", "1")
		nodetest.Await(t, retired, stillLeaving)
		onA(cli.ExitOK, "export", "set", "v", "/data", "--audit", "changes")
		// The data truncates the Raft log, from which a new copy could also get the record.
		site.MustWrite(site.Mount("3", "/data"), "thesis", make([]byte, 4<<20))
		time.Sleep(70 * time.Second) // virtual time until only the file has the record

		// A directory in place of the file keeps nodeB from supplying the log before it stops.
		files, err := filepath.Glob(filepath.Join(nodeB.Dir, "volumes/*/audit/*.jsonl"))
		if err != nil || len(files) != 1 {
			t.Fatalf("the audit log: got the files %q and error %v, want one file", files, err)
		}
		file := files[0]
		site.Must(os.Rename(file, file+".hidden"), os.Mkdir(file, 0o700))

		onA(cli.ExitOK, "volume", "set", "v", "--nodes", "c", "--copies", "1")
		time.Sleep(30 * time.Second) // virtual time for the move
		site.MustStop(nodeB)
		time.Sleep(30 * time.Second) // virtual time for further attempts
		if retired() {
			t.Fatal("the only copy of the log was retired, want it kept until it has supplied the log")
		}

		site.Must(os.Remove(file), os.Rename(file+".hidden", file))
		site.Start(nodeB)
		nodetest.Await(t, retired, stillLeaving)
		wantLines(t, auditLines(site, "a", cli.ExitOK, "--op", "create"), "0 create ok /data/thesis")
	})
}
