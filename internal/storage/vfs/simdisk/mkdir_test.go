package simdisk

import (
	"testing"

	"holdfast/internal/storage/vfs"
)

// The first attempt fails after creating the directories but before their names are durable. The
// second attempt finds them and must still make them durable. Found by package sim.
func TestMkdirDurableAfterFailure(t *testing.T) {
	for seed := range uint64(50) {
		d := New(seed)
		d.AddFault(Fault{Ops: OpSyncDir, Times: 1})
		if err := vfs.MkdirDurable(d, "/a/b/c"); err == nil {
			t.Fatal("the first MkdirDurable succeeded, want the injected error")
		}
		if err := vfs.MkdirDurable(d, "/a/b/c"); err != nil {
			t.Fatal(err)
		}

		d.Crash()
		if info, err := d.Stat("/a/b/c"); err != nil || !info.Dir {
			t.Fatalf("seed %d: Stat after the crash: got %+v, %v, want a directory", seed, info, err)
		}
	}
}
