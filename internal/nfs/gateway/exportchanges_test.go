package gateway

import (
	"net/netip"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

func (h *harness) admin(c dataset.Command) {
	h.t.Helper()
	e := volume.Entry{Kind: volume.EntryDataset, Time: h.clock.WallNS(), Payload: c.Encode()}
	h.index++
	reply, err := h.volume.Apply(h.index, e.Encode())
	h.must(err)
	h.must(volume.Outcome(reply))
	h.work()
}

func (h *harness) work() {
	for i := 0; i < 50 && h.volume.HasWork(); i++ {
		h.must(h.g.Command(volume.EntryWork, netip.AddrPort{}, nil))
		h.applyAll()
	}
}

// delegated returns a harness with a delegated file f, and a client that is not its holder.
func delegated(t *testing.T) (*harness, *session4) {
	h := newHarness(t)
	a := h.newCallableSession("a")
	b := h.newSessionOf("b")
	b.create("f")
	h.pass(time.Second)
	a.wantVisit("f", false)
	h.settle()
	a.wantVisit("f", true)
	h.pass(6 * time.Second)
	return h, b
}

func TestChangedExportRecalls(t *testing.T) {
	for name, change := range map[string]func(*harness){
		"nothing changes":            nil,
		"the holder is locked out":   func(h *harness) { h.rules = []exportfs.Rule{{Export: 1}} },
		"delegations are turned off": func(h *harness) { h.noDelegations = true },
		"a rollback leaves the file alone": func(h *harness) {
			h.admin(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}}})
			h.admin(dataset.Command{Rollback: &dataset.Rollback{Path: testExport, Name: "s", Undo: schema.SnapshotSpec{ID: "u"}}})
		},
		"the export is removed": func(h *harness) {
			h.must(h.g.Command(volume.EntryExports, netip.AddrPort{}, schema.EncodeExports([]schema.ExportSpec{{Path: "/other", Mode: 0o777}})))
			h.applyAll()
		},
	} {
		t.Run(name, func(t *testing.T) {
			h, _ := delegated(t)
			h.g.Tick()
			if change != nil {
				change(h)
			}
			h.g.Tick()
			h.applyAll()
			if recalled := len(h.recalls()) > 0; recalled != (change != nil) {
				t.Errorf("recalls: %v", h.recalls())
			}
		})
	}
}

// TestRollbackWithDeadHolder checks that a holder that is switched off does not stop the readers of
// an export that is rolled back.
func TestRollbackWithDeadHolder(t *testing.T) {
	h := newHarness(t)
	a := h.newCallableSession("a")
	b := h.newSessionOf("b")
	b.create("f")
	b.create("untouched")
	h.admin(dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}}})
	w := b.open("f", 3)
	w.write(nfsv4.NFS4_OK)
	w.close(nfsv4.NFS4_OK)
	h.pass(time.Second)
	a.wantVisit("f", false)
	h.settle()
	a.wantVisit("f", true)
	h.pass(6 * time.Second)
	h.admin(dataset.Command{Rollback: &dataset.Rollback{Path: testExport, Name: "s", Undo: schema.SnapshotSpec{ID: "u"}}})
	waited := 0
	for ; waited < 300 && b.serve(b.next(b.putfh(), open4("untouched", 1, 0, nil))).Status == nfsv4.NFS4ERR_DELAY; waited++ {
		h.pass(time.Second)
		h.g.Tick()
		h.applyAll()
		h.work()
	}
	if waited > 2 {
		t.Errorf("a reader of another file waited %d s", waited)
	}
}

func TestRefusedChangeRecallsNothing(t *testing.T) {
	h, b := delegated(t)
	h.rules[0].ReadOnly = true
	c := h.g.Conflict(h.decode(b.next(b.putfh(), remove4("f")), true))
	h.applyAll()
	if c != nil {
		t.Errorf("a REMOVE that will get EROFS waits, and has caused %d recalls", len(h.recalls()))
	}
}
