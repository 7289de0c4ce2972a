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
	options := snapdiff.SendOptions{Path: path, LiveIndex: s.v.Applied(), Salvage: true}
	return s.v.Send(context.Background(), options, func(changes []snapdiff.Change, _ []byte) error {
		return yield(changes)
	})
}

// successor restores the current files, and then loses what was not synced.
func (s *site) successor() *site {
	s.t.Helper()
	return s.successorAt(takeOver.Version)
}

// successorAt is like successor, in a cluster with the given version.
func (s *site) successorAt(version uint32) *site {
	s.t.Helper()
	epoch := takeOver
	epoch.Version = version
	identity, err := s.v.Identity()
	check(s.t, err)

	next := newSite(s.t)
	restorer, err := NewRestorer(Config{Store: next.mem}, &identity, epoch)
	check(s.t, err)
	for _, export := range identity.Exports {
		if sharing, _ := s.v.Sharing([]string{export.Path}); export.MayShare && len(sharing) > 0 {
			continue // A backup has its files in the enclosing export.
		}
		check(s.t, s.sendLive(export.Path, func(changes []snapdiff.Change) error {
			return restorer.Put(export.Path, changes)
		}))
	}
	_, err = restorer.Finish()
	check(s.t, err)

	next.mem.Crash(rand.New(rand.NewPCG(1, 1)))
	next.open()
	check(s.t, next.v.CheckRecords())
	return next
}

func (s *site) inodeAt(pathname string) (inode *schema.Inode) {
	s.v.View(func(tx *Tx) { inode = must(s.t)(lookupPath(tx, pathname)) })
	return inode
}

// newKeyedSite returns a site that has a secret for its handles.
func newKeyedSite(t *testing.T) *site {
	node := newSite(t)
	node.propose(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})}, nil)
	return node
}

// TestLongSend takes so many steps that Send renews its view of the metadata, while the files that
// it has yet to reach are overwritten.
func TestLongSend(t *testing.T) {
	const files = 1200
	node := newKeyedSite(t)
	node.export("/x")
	for i := range files {
		node.ok(node.put(fmt.Sprint("/x/f", i), 0, []byte("old")))
	}
	node.snapshot("/x", "s")
	node.v.base.StepRecords = 1

	var sent snapdiff.Amount
	overwritten := 0
	options := snapdiff.SendOptions{Path: "/x", Target: named("s").ID, WindowBytes: 1}
	check(t, node.v.Send(t.Context(), options, func(changes []snapdiff.Change, _ []byte) error {
		for i := range changes {
			sent.Add(&changes[i])
		}
		overwritten++
		node.ok(node.put(fmt.Sprint("/x/f", files-overwritten), 0, []byte("longer")))
		return nil
	}))
	if want := (snapdiff.Amount{Files: files + 1, Names: files, Bytes: 3 * files}); sent != want {
		t.Errorf("sent %+v, want %+v", sent, want)
	}
}

func TestRestoreKeepsHandles(t *testing.T) {
	for _, top := range []string{"/", "/top/a"} {
		for _, settled := range []bool{true, false} { // whether the files have been assigned to their exports
			node := newKeyedSite(t)
			node.v.base.StepRecords = 2
			node.v.base.WalkLevels = 1
			client := netip.MustParseAddrPort("10.0.0.9:700")
			node.propose(Entry{Kind: EntryClient, Client: client, Payload: ClientOpened}, nil)

			dirs := []string{"d/e", "x/inner/d"}
			for i := range 80 {
				node.ok(node.put(fmt.Sprintf("/top/a/%s/%d", dirs[i%2], i), 7, noise(uint64(i), i*500)))
			}
			node.hardLink("/top/a/d/e/20", "/top/a/link")
			specs := []schema.ExportSpec{{Path: top}, {Path: "/top/a/x/inner"}}
			node.propose(Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs)}, nil)
			if settled {
				node.settle()
				node.snapshot(top, "s")
				node.ok(node.put("/top/a/link", 7, []byte("changed")))
			}

			before := node.digest()
			next := node.successor()
			if got := node.digest(); got != before {
				t.Errorf("the original's digest is %x, want %x as before", got, before)
			}
			if got := next.v.Handles().Identity(); got != node.v.Handles().Identity() {
				t.Errorf("the successor has the identity %q, want %q", got, node.v.Handles().Identity())
			}
			if got := next.v.Clients(); len(got) != 1 {
				t.Errorf("the successor has the clients %v to wake, want one", got)
			}

			for _, export := range node.v.Exports() {
				next.wantListed(export.Path, plain(next.list(export.Path), false /* times */),
					plain(node.list(export.Path), false /* times */))
				for pathname := range node.list(export.Path) {
					was := node.inodeAt(path.Join(export.Path, pathname))
					is := next.inodeAt(path.Join(export.Path, pathname))
					handle := node.v.Handles().Append(nil, schema.Handle{Export: export.ID, Ino: was.Ino, Gen: was.Gen})
					_, status := next.openHandle(handle)

					if was.Ino != is.Ino {
						t.Errorf("%s in %s is inode %d, want %d", pathname, export.Path, is.Ino, was.Ino)
					}
					if is.Type == schema.TypeFile && status != nfsstatus.ErrStale {
						t.Errorf("the handle of file %s in %s: got %v, want ErrStale", pathname, export.Path, status)
					}
					validAndChanged := status == nfsstatus.OK && is.Change == next.v.Applied()
					if is.Type == schema.TypeDir && !validAndChanged {
						t.Errorf("the handle of directory %s in %s: got %v and change %d, want OK and %d",
							pathname, export.Path, status, is.Change, next.v.Applied())
					}
				}
			}
		}
	}
}

// TestRestoreSalvagedFiles has a damaged block, and a hard link that no snapshot could have.
func TestRestoreSalvagedFiles(t *testing.T) {
	node := newKeyedSite(t)
	data := noise(1, 5*content.BlockBytes+7)
	node.ok(node.put("/a/f", 0, data))
	node.ok(node.put("/b/g", 0, nil))
	node.hardLink("/a/f", "/b/link")
	node.export("/a", "/b")
	node.settle()

	next := node.successor()
	next.wantData(next.inodeAt("/a/f").Ino, 0, data)
	next.wantData(next.inodeAt("/b/link").Ino, 0, data)

	want := slices.Clone(data)
	got := make([]byte, len(data))
	for _, block := range []int{0, 2, 5} {
		node.flipBlock(node.inodeAt("/a/f").Ino, uint64(block))
		clear(want[block*content.BlockBytes : min(len(want), (block+1)*content.BlockBytes)])
	}

	var lost uint64
	check(t, node.sendLive("/a", func(changes []snapdiff.Change) error {
		for _, change := range changes {
			copy(got[change.Off:], change.Data)
			if change.Kind == snapdiff.ChangeLost {
				lost += change.Len
			}
		}
		return nil
	}))

	if !bytes.Equal(got, want) || lost != 2*content.BlockBytes+7 {
		t.Errorf("got %d lost bytes, and the others intact %t; want %d, true",
			lost, bytes.Equal(got, want), 2*content.BlockBytes+7)
	}
}

func TestLiveFilesChange(t *testing.T) {
	for name, change := range map[string]func(node *site){
		"write": func(node *site) { node.ok(node.put("/a/d/f", 0, []byte("new"))) },
		"remove": func(node *site) {
			node.unlink("/a/d/f")
			node.unlink("/a/d")
		},
		"move": func(node *site) { node.ok(node.move("/a/d/f", "/a/f")) },
	} {
		node := newSite(t)
		node.v.base.OnDamage = func(err error, _ bool) {
			t.Errorf("%s: got the damage report %v, want none", name, err)
		}
		node.export("/a")
		node.ok(node.put("/a/d/f", 0, noise(1, snapdiff.MaxBatchData+1)))

		err := node.sendLive("/a", func([]snapdiff.Change) error {
			change(node)
			return nil
		})
		if !errors.Is(err, cause.Busy) {
			t.Errorf("%s while the files are sent: got %v, want Busy", name, err)
		}
	}
}

// TestRestoreStoresDataOnce checks that a restore needs no more space than its files.
func TestRestoreStoresDataOnce(t *testing.T) {
	node := newKeyedSite(t)
	next := newSite(t)
	data := noise(1, 1<<20)
	node.export("/a")
	node.ok(node.put("/a/f", 0, data))

	identity, err := node.v.Identity()
	check(t, err)
	restorer, err := NewRestorer(Config{Store: next.mem}, &identity, takeOver)
	check(t, err)
	check(t, node.sendLive("/a", func(changes []snapdiff.Change) error { return restorer.Put("/a", changes) }))

	var meta int
	check(t, next.mem.Scan([]byte{0}, []byte{0xff}, func(_, value []byte) bool {
		meta += len(value)
		return true
	}))
	if meta > len(data)/100 {
		t.Errorf("%d bytes of data have %d bytes of metadata, want at most a hundredth", len(data), meta)
	}
}
