package volumeserver

import (
	"testing"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/resources"
)

func TestSizesOfAStore(t *testing.T) {
	for _, test := range []struct {
		memory, descriptors uint64
		volumes             int
		wantMemTable        uint64
		wantFiles           int
	}{
		{256 << 20, 500000, 10, 256 << 10, 512},
		{3 << 30, 500000, 1, 8 << 20, 6144},
		{64 << 30, 500000, 1, 16 << 20, 8192},
		{64 << 30, 500000, 25, 8 << 20, 1250},
		{64 << 30, 2048, 1, 16 << 20, 512},
	} {
		plan := memory.NewPlan(resources.Memory{Machine: test.memory}, memory.Settings{})
		caches := NewCaches(int64(plan.Cache(96 << 20)))
		memTable := caches.memTableBytes(plan, test.volumes)
		files := openObjects(plan, test.descriptors, test.volumes)
		if memTable != test.wantMemTable || files != test.wantFiles {
			t.Errorf("%+v: got memtables of %d bytes and %d open files", test, memTable, files)
		}
	}
}
