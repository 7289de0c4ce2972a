package volume

import (
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

var testExports = []schema.Export{{ID: exportfs.ID("/a"), Path: "/a", Root: 2, Since: 10}, {ID: exportfs.ID("/b"), Path: "/b", Root: 3, Since: 11}}

func testHandles(secret schema.Secret) *schema.Handles {
	return schema.NewHandles(&secret, testExports)
}

func TestHandleRoundTrip(t *testing.T) {
	s := testHandles(schema.Secret{1})
	for _, h := range []schema.Handle{
		{Export: exportfs.ID("/a"), Ino: 3, Gen: 4},
		{Export: exportfs.ID("/b"), Ino: 3, Gen: 1},
		{Export: exportfs.ID("/a"), Ino: 1<<64 - 1, Gen: 1<<32 - 1},
		{Ino: 99}, // pseudo node
	} {
		b := s.Append([]byte("x"), h)[1:]
		if len(b) != schema.HandleBytes {
			t.Errorf("%d bytes", len(b))
		}
		if got, errno := s.Decode(b); errno != nfsstatus.OK || got != h {
			t.Errorf("Decode(Append(%+v)) = %+v, %v", h, got, errno)
		}
	}
}

// The bytes of a handle may never change: clients hold them across upgrades.
func TestHandleBytesAreFixed(t *testing.T) {
	var secret schema.Secret
	for i := range secret {
		secret[i] = byte(i)
	}
	got := testHandles(secret).Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 0x1122334455667788, Gen: 9})
	want := []byte{
		2, 0, 0, 0, 0x70, 0xd2, 0x18, 0x2d, 0x11, 0x22, 0x33, 0x44, 0x55, 0x66, 0x77, 0x88, 0, 0, 0, 9, 0, 0, 0, 0,
		0x4d, 0x11, 0x63, 0xab, 0x5e, 0x2b, 0x2e, 0x72,
	}
	if string(got) != string(want) {
		t.Errorf("handle is % x, want % x", got, want)
	}
}

// A handle with any bit changed, or issued by another volume, must be rejected. So must a handle
// without a generation, although the volume's own code treats 0 as a wildcard.
func TestHandlesCannotBeForged(t *testing.T) {
	s := testHandles(schema.Secret{1})
	good := s.Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4})
	stale := func(name string, b []byte) {
		t.Helper()
		if h, errno := s.Decode(b); errno != nfsstatus.ErrStale {
			t.Errorf("%s: %+v, %v, want ErrStale", name, h, errno)
		}
	}
	for i := range 8 * len(good) {
		bad := append([]byte(nil), good...)
		bad[i/8] ^= 1 << (i % 8)
		stale("one bit changed", bad)
	}
	for n := range len(good) {
		stale("cut off", good[:n])
	}
	stale("of another volume", testHandles(schema.Secret{2}).Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4}))
	stale("without a generation", s.Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5}))
	stale("of no export", s.Append(nil, schema.Handle{Export: 12345, Ino: 5, Gen: 4}))
}

// SetExports sets the export table to the given paths.
func (h *harness) setExports(paths ...string) {
	h.t.Helper()
	var specs []schema.ExportSpec
	for _, path := range paths {
		specs = append(specs, schema.ExportSpec{Path: path})
	}
	h.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs)})
}

// Handles follow the rules of the export that a file currently belongs to. Handles issued while it
// belonged to another export are stale.
func TestHandlesWhenExportsChange(t *testing.T) {
	const inner = "/data/secret"
	for _, c := range []struct {
		name        string
		first, then [][]string       // export tables before and after the handle was issued
		file, root  nfsstatus.Status // results for the handles of a file in /data and of its root
	}{
		{"the same again", [][]string{{"/data"}}, [][]string{{"/data"}}, nfsstatus.OK, nfsstatus.OK},
		{"another beside it", [][]string{{"/data"}}, [][]string{{"/data", "/other"}}, nfsstatus.OK, nfsstatus.OK},
		{"one within it, of a directory that is there", [][]string{{inner}, {"/data"}}, [][]string{{"/data", inner}}, nfsstatus.ErrStale, nfsstatus.OK},
		{"one within it, of a new directory", [][]string{{"/data"}}, [][]string{{"/data", inner}}, nfsstatus.OK, nfsstatus.OK},
		{"one within it no longer", [][]string{{"/data", inner}}, [][]string{{"/data"}}, nfsstatus.OK, nfsstatus.OK},
		{"one around it", [][]string{{"/data"}}, [][]string{{"/data", "/"}}, nfsstatus.OK, nfsstatus.OK},
		{"gone", [][]string{{"/data"}}, [][]string{{inner}}, nfsstatus.ErrStale, nfsstatus.ErrStale},
		{"gone and made anew", [][]string{{"/data"}}, [][]string{{inner}, {"/data"}}, nfsstatus.ErrStale, nfsstatus.OK},
	} {
		h := newHarness(t, store.NewMem())
		h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
		for _, paths := range c.first {
			h.setExports(paths...)
		}
		id, at := exportfs.ID("/data"), 0
		for i, x := range h.v.Exports() {
			if x.Path == "/data" {
				at = i
			}
		}
		root := h.v.Exports()[at].Root
		file := h.v.Handles().Append(nil, schema.Handle{Export: id, Ino: 77, Gen: 1})
		top := h.v.Handles().Append(nil, schema.Handle{Export: id, Ino: root, Gen: 1})
		for _, paths := range c.then {
			h.setExports(paths...)
		}
		h.open() // reload the table from the store
		if _, errno := h.v.Handles().Decode(file); errno != c.file {
			t.Errorf("%s: a file's handle: %v, want %v", c.name, errno, c.file)
		}
		if _, errno := h.v.Handles().Decode(top); errno != c.root {
			t.Errorf("%s: the root's handle: %v, want %v", c.name, errno, c.root)
		}
	}
}

// TestSecretIsSetOnce checks that only the first EntryVersion sets the secret.
func TestSecretIsSetOnce(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.setExports("/data")
	file := schema.Handle{Export: h.v.Exports()[0].ID, Ino: 9, Gen: 1}
	unsealed := h.v.Handles().Append(nil, file)
	if h.v.Handles().Keyed() {
		t.Error("a new volume has a secret")
	}
	h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
	sealed := h.v.Handles().Append(nil, file)
	identity := h.v.Handles().Identity()
	h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{2})})
	h.open()
	if _, errno := h.v.Handles().Decode(sealed); errno != nfsstatus.OK || !h.v.Handles().Keyed() {
		t.Errorf("the secret was replaced: %v", errno)
	}
	if again := h.v.Handles().Identity(); again != identity || len(identity) != 32 {
		t.Errorf("identity %q, then %q", identity, again)
	}
	if _, errno := h.v.Handles().Decode(unsealed); errno != nfsstatus.ErrStale {
		t.Errorf("a handle from before the secret: %v", errno)
	}
}

// Generations cannot be guessed: they come from the leader's random number, differ within an entry,
// and are never 0.
func TestGenerationsAreRandom(t *testing.T) {
	h := newHarness(t, store.NewMem())
	h.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
	seen := map[uint32]bool{}
	for random := range uint64(20) {
		h.random = random
		h.do(func(tx *Tx) {
			root := must(t)(tx.Inode(schema.RootIno, 0))
			for i := range 5 {
				seen[must(t)(tx.Tree.Create(nil, root, string(rune('a'+5*random+uint64(i))), schema.TypeFile, namespace.CreateAttr{})).Gen] = true
			}
		})
	}
	if len(seen) != 100 || seen[0] || seen[1] {
		t.Errorf("%d generations of 100 inodes differ: %v", len(seen), seen)
	}
	if schema.RandomGeneration(1, 9) == schema.RandomGeneration(2, 9) {
		t.Error("the generation does not depend on the random number")
	}
}

func FuzzDecodeHandle(f *testing.F) {
	s := testHandles(schema.Secret{1})
	f.Add(s.Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4}))
	f.Add(schema.NewHandles(nil, nil).Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 2, Gen: 4}))
	f.Fuzz(func(t *testing.T, in []byte) {
		for _, s := range []*schema.Handles{s, schema.NewHandles(nil, nil)} {
			h, errno := s.Decode(in)
			if errno != nfsstatus.OK {
				continue
			}
			if out := s.Append(nil, h); string(out) != string(in) {
				t.Errorf("% x decodes to %+v, which encodes to % x", in, h, out)
			}
		}
	})
}

func BenchmarkHandle(b *testing.B) {
	s := testHandles(schema.Secret{1})
	h := schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4}
	b.ReportAllocs()
	for b.Loop() {
		var buf [schema.HandleBytes]byte
		if _, errno := s.Decode(s.Append(buf[:0], h)); errno != nfsstatus.OK {
			b.Fatal(errno)
		}
	}
}
