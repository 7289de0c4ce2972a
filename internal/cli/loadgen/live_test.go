//go:build external

package loadgen

import (
	"context"
	"encoding/json"
	"os"
	"testing"
	"time"

	"holdfast/internal/wire/nfsclient"
)

// TestLive runs small benchmarks and a short workload against a real server. Set
// HOLDFAST_NFS_TARGET=HOST:PORT:/EXPORT, and HOLDFAST_MOUNT_ADDRESS if MOUNT listens on a different
// address.
func TestLive(t *testing.T) {
	target := os.Getenv("HOLDFAST_NFS_TARGET")
	if target == "" {
		t.Fatal("HOLDFAST_NFS_TARGET is not set")
	}
	address, export, err := nfsclient.ParseTarget(target)
	if err != nil {
		t.Fatal(err)
	}
	mount := nfsclient.Config{Address: address, MountAddress: os.Getenv("HOLDFAST_MOUNT_ADDRESS"), Export: export}
	for _, version := range []string{"3", "4.1"} {
		mount.Version = version
		_, err := Bench(t.Context(), BenchConfig{
			Mount: mount, Bytes: 16 << 20, Duration: 200 * time.Millisecond, Files: 200, Entries: 3000, Pids: []int{os.Getpid()},
			Progress: func(r Result) {
				b, err := json.Marshal(r)
				if err != nil {
					t.Fatal(err)
				}
				t.Logf("%s", b)
			},
		})
		if err != nil {
			t.Errorf("version %s: %v", version, err)
		}
	}
	w, err := StartWorkload(t.Context(), WorkloadConfig{Mount: MountWith(mount)})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close(context.Background())
	start := time.Now()
	time.Sleep(2 * time.Second) // let the workload run
	t.Logf("%+v, gap %v", w.Live(), w.Gap(start, time.Now()))
	r, err := w.Verify(t.Context())
	if err != nil || !r.OK() {
		t.Errorf("%+v, %v", r, err)
	}
	if err := w.Remove(t.Context()); err != nil {
		t.Error(err)
	}
}
