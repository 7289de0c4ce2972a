package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"path"
	"slices"
	"testing"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/wire/nfsstatus"
)

// sendLive yields the current files of a dataset.
func (s *site) sendLive(path string, yield func(changes []snapdiff.Change) error) error {
	return s.v.Send(context.Background(), snapdiff.SendOptions{Path: path, Live: s.v.Applied(), Salvage: true}, func(changes []snapdiff.Change, _ []byte) error { return yield(changes) })
}

// successor restores the current files, and then loses what was not synced.
func (s *site) successor() *site {
	s.t.Helper()
	id, err := s.v.Identity()
	check(s.t, err)
	next := newSite(s.t)
	r, err := NewRestorer(Config{Store: next.mem}, &id, takeOver)
	check(s.t, err)
	for _, x := range id.Exports {
		check(s.t, s.sendLive(x.Path, func(changes []snapdiff.Change) error { return r.Put(x.Path, changes) }))
	}
	_, err = r.Finish()
	check(s.t, err)
	next.mem.Crash(rand.New(rand.NewPCG(1, 1)))
	next.open()
	check(s.t, next.v.Audit())
	return next
}

func (s *site) inodeAt(p string) (n *schema.Inode) {
	s.v.View(func(tx *Tx) { n = must(s.t)(lookupPath(tx, p)) })
	return n
}

func newKeyedSite(t *testing.T) *site {
	s := newSite(t)
	s.propose(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})}, nil)
	return s
}

func TestRestoreKeepsHandles(t *testing.T) {
	for _, top := range []string{"/", "/top/a"} {
		for _, settled := range []bool{true, false} { // whether the files have been assigned to their exports
			s := newKeyedSite(t)
			s.v.base.StepRecords = 2
			s.v.base.WalkLevels = 1
			s.propose(Entry{Kind: EntryClient, Client: netip.MustParseAddrPort("10.0.0.9:700"), Payload: ClientOpened}, nil)
			for i := range 80 {
				s.ok(s.put(fmt.Sprintf("/top/a/%s/%d", []string{"d/e", "x/inner/d"}[i%2], i), 7, noise(uint64(i), i*500)))
			}
			s.hardLink("/top/a/d/e/20", "/top/a/link")
			s.propose(Entry{Kind: EntryExports, Payload: schema.EncodeExports([]schema.ExportSpec{{Path: top}, {Path: "/top/a/x/inner"}})}, nil)
			if settled {
				s.settle()
				s.snapshot(top, "s")
				s.ok(s.put("/top/a/link", 7, []byte("changed")))
			}
			before := s.digest()
			next := s.successor()
			if s.digest() != before || next.v.Handles().Identity() != s.v.Handles().Identity() || len(next.v.Clients()) != 1 {
				t.Error("the original has changed, or the successor has another identity or no client to wake")
			}
			for _, x := range s.v.Exports() {
				next.wantListed(x.Path, plain(next.list(x.Path), false), plain(s.list(x.Path), false))
				for p := range s.list(x.Path) {
					was := s.inodeAt(path.Join(x.Path, p))
					is := next.inodeAt(path.Join(x.Path, p))
					_, errno := next.openHandle(s.v.Handles().Append(nil, schema.Handle{Export: x.ID, Ino: was.Ino, Gen: was.Gen}))
					if was.Ino != is.Ino || (is.Type == schema.TypeFile && errno != nfsstatus.ErrStale) || (is.Type == schema.TypeDir && (errno != nfsstatus.OK || is.Change != next.v.Applied())) {
						t.Errorf("%s in %s was %+v and is %+v; its handle: %v", p, x.Path, was, is, errno)
					}
				}
			}
		}
	}
}

// TestRestoreSalvagedFiles has a damaged block, and a hard link that no snapshot could have.
func TestRestoreSalvagedFiles(t *testing.T) {
	s := newKeyedSite(t)
	data := noise(1, 5*content.BlockBytes+7)
	s.ok(s.put("/a/f", 0, data))
	s.ok(s.put("/b/g", 0, nil))
	s.hardLink("/a/f", "/b/link")
	s.export("/a", "/b")
	s.settle()
	next := s.successor()
	next.wantData(next.inodeAt("/a/f").Ino, 0, data)
	next.wantData(next.inodeAt("/b/link").Ino, 0, data)

	want := slices.Clone(data)
	got := make([]byte, len(data))
	for _, block := range []int{0, 2, 5} {
		s.mem.FlipObject(uint64(s.inodeAt("/a/f").Ino), int64(block*content.BlockBytes), 0)
		clear(want[block*content.BlockBytes : min(len(want), (block+1)*content.BlockBytes)])
	}
	var lost uint64
	check(t, s.sendLive("/a", func(changes []snapdiff.Change) error {
		for _, c := range changes {
			copy(got[c.Off:], c.Data)
			if c.Kind == snapdiff.ChangeLost {
				lost += c.Len
			}
		}
		return nil
	}))
	if !bytes.Equal(got, want) || lost != 2*content.BlockBytes+7 {
		t.Errorf("%d bytes are lost, or the others are wrong", lost)
	}
}

func TestLiveFilesChange(t *testing.T) {
	for name, change := range map[string]func(s *site){
		"write":  func(s *site) { s.ok(s.put("/a/d/f", 0, []byte("new"))) },
		"remove": func(s *site) { s.unlink("/a/d/f"); s.unlink("/a/d") },
		"move":   func(s *site) { s.ok(s.move("/a/d/f", "/a/f")) },
	} {
		s := newSite(t)
		s.v.base.OnDamage = func(err error, _ bool) { t.Errorf("%s: %v", name, err) }
		s.export("/a")
		s.ok(s.put("/a/d/f", 0, noise(1, snapdiff.MaxBatchData+1)))
		if err := s.sendLive("/a", func([]snapdiff.Change) error { change(s); return nil }); !errors.Is(err, cause.Busy) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestRestoreStoresDataOnce checks that a restore needs no more space than its files.
func TestRestoreStoresDataOnce(t *testing.T) {
	s := newKeyedSite(t)
	next := newSite(t)
	data := noise(1, 1<<20)
	s.export("/a")
	s.ok(s.put("/a/f", 0, data))
	id, err := s.v.Identity()
	check(t, err)
	r, err := NewRestorer(Config{Store: next.mem}, &id, takeOver)
	check(t, err)
	check(t, s.sendLive("/a", func(changes []snapdiff.Change) error { return r.Put("/a", changes) }))
	var meta int
	check(t, next.mem.Scan([]byte{0}, []byte{0xff}, func(_, value []byte) bool { meta += len(value); return true }))
	if meta > len(data)/100 {
		t.Errorf("%d bytes of data have %d bytes of metadata", len(data), meta)
	}
}
