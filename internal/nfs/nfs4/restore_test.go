package nfs4

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/backup"
)

// TestRestoreOldestBackup restores a full and an incremental backup that a build of cluster version
// 4 wrote while a client had a session, a lock, and an unlinked file open. Backups must stay
// restorable whatever formats change, so the file must never be regenerated.
func TestRestoreOldestBackup(t *testing.T) {
	chain, err := os.ReadFile("testdata/version4.backup")
	if err != nil {
		t.Fatal(err)
	}
	s := newServer(t)
	s.store, s.p = store.NewMem(), New(Config{})
	s.v, _, err = backup.Restore(t.Context(), backup.Target{
		Config: volume.Config{ID: testVolume, Name: "test", Store: s.store, Programs: []volume.Program{s.p}},
		Epoch:  volume.Epoch{Now: s.now, Random: 5, Version: clusterversion.Newest, Secret: volume.Secret{2}},
	}, bytes.NewReader(chain))
	if err != nil {
		t.Fatal(err)
	}
	s.open()
	s.v.View(func(tx *volume.Tx) {
		if orphans, clients := tx.Orphans(), s.p.sessions.Clients(); len(orphans) > 0 || len(clients) > 0 {
			t.Errorf("unlinked files %v and clients %+v were restored", orphans, clients)
		}
	})
	c := s.newClient("b")
	c.cache = false
	for name, want := range map[string]string{"small": "content", "large": strings.Repeat("0123456789", 500), "later": "incremental"} {
		res := c.ok(putfh(c.data()), open("o", name, 3, 0, noCreate()), getfh())
		sid, fh := openOf(res[1]).Stateid, fhOf(res[2])
		c.ok(putfh(fh), lock(2, 0, 10, sid, "l"))
		if got, _ := dataOf(c.ok(putfh(fh), read(sid, 0, 6000))[1]); got != want {
			t.Errorf("%s contains %q, want %q", name, got, want)
		}
	}
}
