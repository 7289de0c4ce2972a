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

// admin applies a command that must succeed, and the background work that it causes.
func (h *harness) admin(command dataset.Command) {
	h.t.Helper()
	entry := volume.Entry{Kind: volume.EntryDataset, Time: h.clock.WallNS(), Payload: command.Encode()}

	h.index++
	reply, err := h.volume.Apply(h.index, entry.Encode())
	h.must(err)
	h.must(volume.Outcome(reply))
	h.work()
}

// work applies the volume's background work, up to 50 steps of it.
func (h *harness) work() {
	for i := 0; i < 50 && h.volume.HasWork(); i++ {
		h.must(h.g.Command(volume.EntryWork, netip.AddrPort{}, nil))
		h.applyAll()
	}
}

// setExports replaces the volume's exports.
func (h *harness) setExports(specs ...schema.ExportSpec) {
	h.t.Helper()
	h.must(h.g.Command(volume.EntryExports, netip.AddrPort{}, schema.EncodeExports(specs)))
	h.applyAll()
}

// createSnapshotCommand returns the command that takes the snapshot "s".
func createSnapshotCommand() dataset.Command {
	spec := schema.SnapshotSpec{Name: "s", ID: "s"}
	return dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: spec}}
}

// rollbackCommand returns the command that rolls the export back to the snapshot "s".
func rollbackCommand() dataset.Command {
	undo := schema.SnapshotSpec{ID: "u"}
	return dataset.Command{Rollback: &dataset.Rollback{Path: testExport, Name: "s", Undo: undo}}
}

// delegated returns a harness with a delegated file f, and a client that is not its holder.
func delegated(t *testing.T) (*harness, *session4) {
	h := newHarness(t)
	a := h.newCallableSession("a")
	b := h.newSessionOf("b")
	b.create("f")
	h.pass(time.Second)

	a.wantVisit("f", false /* delegated */)
	h.settle()
	a.wantVisit("f", true /* delegated */)
	h.pass(6 * time.Second)
	return h, b
}

func TestChangedExportRecalls(t *testing.T) {
	for name, change := range map[string]func(*harness){
		"nothing changes":            nil,
		"the holder is locked out":   func(h *harness) { h.rules = []exportfs.Rule{{Export: 1}} },
		"delegations are turned off": func(h *harness) { h.noDelegations = true },
		"the holder is squashed":     func(h *harness) { h.rules[0].Squash = exportfs.SquashAll },
		"the holder needs TLS": func(h *harness) {
			h.rules[0].Security.Refused = 1 << exportfs.TransportPlain
		},
		"a rollback leaves the file alone": func(h *harness) {
			h.admin(createSnapshotCommand())
			h.admin(rollbackCommand())
		},
		"the export is removed": func(h *harness) {
			h.setExports(schema.ExportSpec{Path: "/other", Mode: 0o777})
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
				t.Errorf("got the recalls %v, want some: %t", h.recalls(), change != nil)
			}
		})
	}
}

// TestNewLeaderRecallsByOldRules changes a holder's rule while the volume has no leader, so that
// only the replicated state can tell by which rule a delegation was granted.
func TestNewLeaderRecallsByOldRules(t *testing.T) {
	grants := map[string]func(*testing.T) *harness{
		"offered": func(t *testing.T) *harness {
			h, _ := delegated(t)
			return h
		},
		"logged": func(t *testing.T) *harness {
			h := newHarness(t)
			h.newSessionOf("b").create("f")
			h.pass(time.Second)
			if !h.newCallableSession("a").ask("f", wantReadDelegation).delegated {
				t.Fatal("the file was not delegated")
			}
			return h
		},
	}

	for _, tc := range []struct {
		name    string
		change  func(*exportfs.Rule)
		recalls bool
	}{
		{"no change", func(*exportfs.Rule) {}, false},
		{"read-only", func(rule *exportfs.Rule) { rule.ReadOnly = true }, false},
		{"squashing", func(rule *exportfs.Rule) { rule.Squash = exportfs.SquashRoot }, true},
		{"another anonymous user", func(rule *exportfs.Rule) { rule.AnonUID = 900 }, true},
		{"fewer groups", func(rule *exportfs.Rule) { rule.NamedGroups = true }, true},
		{"Kerberos", func(rule *exportfs.Rule) { rule.Security.Grants[0].Flavor = exportfs.FlavorKrb5p }, true},
	} {
		for kind, grant := range grants {
			t.Run(tc.name+"/"+kind, func(t *testing.T) {
				h := grant(t)
				tc.change(&h.rules[0])
				h.failOver()
				h.g.Tick()
				h.applyAll()

				if recalled := len(h.recalls()) > 0; recalled != tc.recalls {
					t.Errorf("got the recalls %v, want some: %t", h.recalls(), tc.recalls)
				}
			})
		}
	}
}

func TestSecureExportRecallsFromUnprivilegedPorts(t *testing.T) {
	for port, recalls := range map[uint16]bool{700: false, 40000: true} {
		h := newHarness(t)
		h.conn.addr = netip.AddrPortFrom(h.conn.addr.Addr(), port)
		h.newSessionOf("b").create("f")
		h.pass(time.Second)
		h.newCallableSession("a").ask("f", wantReadDelegation)

		for _, secure := range []bool{false, true} {
			h.secure = secure
			h.g.Tick()
			h.applyAll()
			if got, want := len(h.recalls()) > 0, recalls && secure; got != want {
				t.Errorf("port %d, secure %t: recalled: got %t, want %t", port, secure, got, want)
			}
		}
	}
}

// TestNoDelegationAtAnotherAddress continues a session from a second address, whose rule the leader
// would not watch.
func TestNoDelegationAtAnotherAddress(t *testing.T) {
	h := newHarness(t)
	h.newSessionOf("b").create("f")
	h.pass(time.Second)
	holder := h.newCallableSession("a")
	first := h.conn.addr

	h.conn.addr = netip.MustParseAddrPort("192.0.2.77:700")
	if holder.ask("f", wantReadDelegation).delegated {
		t.Error("got a delegation at another address, want none")
	}

	h.conn.addr = netip.AddrPortFrom(first.Addr(), first.Port()+1)
	if !holder.ask("f", wantReadDelegation).delegated {
		t.Error("got no delegation at another port, want one")
	}
}

// TestNestedExportRecalls exports an existing directory. The handles of the outer export keep their
// seals, so only the terms of a delegation show that its file may have become another export's.
func TestNestedExportRecalls(t *testing.T) {
	h, _ := delegated(t)
	_, err := h.propose(h.mkdir("team"))
	h.must(err)
	h.applyAll()

	h.setExports(schema.ExportSpec{Path: testExport}, schema.ExportSpec{Path: testExport + "/team", MayShare: true})
	h.g.Tick()
	h.applyAll()

	if len(h.recalls()) == 0 {
		t.Error("got no recall, want one")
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
	h.admin(createSnapshotCommand())

	w := b.open("f", shareBoth)
	w.write(nfsv4.NFS4_OK)
	w.close(nfsv4.NFS4_OK)
	h.pass(time.Second)

	a.wantVisit("f", false /* delegated */)
	h.settle()
	a.wantVisit("f", true /* delegated */)
	h.pass(6 * time.Second)

	h.admin(rollbackCommand())
	waited := 0
	for ; waited < 300; waited++ {
		res := b.serve(b.next(b.putfh(), open4("untouched", shareRead, 0, nil)))
		if res.Status != nfsv4.NFS4ERR_DELAY {
			break
		}
		h.pass(time.Second)
		h.g.Tick()
		h.applyAll()
		h.work()
	}
	if waited > 2 {
		t.Errorf("a reader of another file waited %d s, want at most 2 s", waited)
	}
}

func TestRefusedChangeRecallsNothing(t *testing.T) {
	h, b := delegated(t)
	h.rules[0].ReadOnly = true

	conflict := h.g.Conflict(h.decode(b.next(b.putfh(), remove4("f")), true /* mutates */))
	h.applyAll()
	if conflict != nil {
		t.Errorf("a REMOVE that will get EROFS waits and has caused %d recalls, want neither", len(h.recalls()))
	}
}
