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

var testExports = []schema.Export{
	{ID: exportfs.ID("/a"), Path: "/a", Root: 2, Since: 10},
	{ID: exportfs.ID("/b"), Path: "/b", Root: 3, Since: 11},
}

func testHandles(secret schema.Secret) *schema.Handles {
	return schema.NewHandles(&secret, testExports)
}

func TestHandleRoundTrip(t *testing.T) {
	handles := testHandles(schema.Secret{1})
	for _, handle := range []schema.Handle{
		{Export: exportfs.ID("/a"), Ino: 3, Gen: 4},
		{Export: exportfs.ID("/b"), Ino: 3, Gen: 1},
		{Export: exportfs.ID("/a"), Ino: 1<<64 - 1, Gen: 1<<32 - 1},
		{Ino: 99}, // pseudo node
	} {
		encoded := handles.Append([]byte("x"), handle)[1:]
		if len(encoded) != schema.HandleBytes {
			t.Errorf("the handle has %d bytes, want %d", len(encoded), schema.HandleBytes)
		}
		if got, status := handles.Decode(encoded); status != nfsstatus.OK || got != handle {
			t.Errorf("Decode(Append(%+v)) = %+v, %v; want the same handle", handle, got, status)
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
	handles := testHandles(schema.Secret{1})
	good := handles.Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4})
	stale := func(name string, b []byte) {
		t.Helper()
		if handle, status := handles.Decode(b); status != nfsstatus.ErrStale {
			t.Errorf("%s: %+v, %v, want ErrStale", name, handle, status)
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

	otherVolume := testHandles(schema.Secret{2})
	stale("of another volume", otherVolume.Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4}))
	stale("without a generation", handles.Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5}))
	stale("of no export", handles.Append(nil, schema.Handle{Export: 12345, Ino: 5, Gen: 4}))
}

// setExports sets the export table to the given paths.
func (h *harness) setExports(paths ...string) {
	h.t.Helper()
	var specs []schema.ExportSpec
	for _, path := range paths {
		specs = append(specs, schema.ExportSpec{Path: path})
	}
	h.mustApply(Entry{Kind: EntryExports, Payload: schema.EncodeExports(specs)})
}

// Handles follow the rules of the export that a file currently belongs to. Handles issued while it
// belonged to another export are stale. Before the subtree check, their seals must see to that;
// TestSubtreeCheck covers later versions.
func TestHandlesWhenExportsChange(t *testing.T) {
	const inner = "/data/secret"
	for _, test := range []struct {
		name        string
		first, then [][]string       // export tables before and after the handle was issued
		file, root  nfsstatus.Status // results for the handles of a file in /data and of its root
	}{
		{"the same again", [][]string{{"/data"}}, [][]string{{"/data"}}, nfsstatus.OK, nfsstatus.OK},
		{"another beside it", [][]string{{"/data"}}, [][]string{{"/data", "/other"}}, nfsstatus.OK, nfsstatus.OK},
		{
			"one within it, of a directory that is there",
			[][]string{{inner}, {"/data"}},
			[][]string{{"/data", inner}},
			nfsstatus.ErrStale,
			nfsstatus.OK,
		},
		{
			"one within it, of a new directory",
			[][]string{{"/data"}},
			[][]string{{"/data", inner}},
			nfsstatus.OK,
			nfsstatus.OK,
		},
		{"one within it no longer", [][]string{{"/data", inner}}, [][]string{{"/data"}}, nfsstatus.OK, nfsstatus.OK},
		{"one around it", [][]string{{"/data"}}, [][]string{{"/data", "/"}}, nfsstatus.OK, nfsstatus.OK},
		{"gone", [][]string{{"/data"}}, [][]string{{inner}}, nfsstatus.ErrStale, nfsstatus.ErrStale},
		{"gone and made anew", [][]string{{"/data"}}, [][]string{{inner}, {"/data"}}, nfsstatus.ErrStale, nfsstatus.OK},
	} {
		node := newHarness(t, store.NewMem())
		version := VersionPayload(clusterversion.SharedDatasets-1, schema.Secret{1})
		node.mustApply(Entry{Kind: EntryVersion, Payload: version})
		for _, paths := range test.first {
			node.setExports(paths...)
		}

		id := exportfs.ID("/data")
		var root schema.Ino
		for _, export := range node.v.Exports() {
			if export.Path == "/data" {
				root = export.Root
			}
		}
		file := node.v.Handles().Append(nil, schema.Handle{Export: id, Ino: 77, Gen: 1})
		top := node.v.Handles().Append(nil, schema.Handle{Export: id, Ino: root, Gen: 1})

		for _, paths := range test.then {
			node.setExports(paths...)
		}
		node.open() // reload the table from the store

		if _, status := node.v.Handles().Decode(file); status != test.file {
			t.Errorf("%s: a file's handle: %v, want %v", test.name, status, test.file)
		}
		if _, status := node.v.Handles().Decode(top); status != test.root {
			t.Errorf("%s: the root's handle: %v, want %v", test.name, status, test.root)
		}
	}
}

// TestSecretIsSetOnce checks that only the first EntryVersion sets the secret.
func TestSecretIsSetOnce(t *testing.T) {
	node := newHarness(t, store.NewMem())
	node.setExports("/data")
	file := schema.Handle{Export: node.v.Exports()[0].ID, Ino: 9, Gen: 1}
	unsealed := node.v.Handles().Append(nil, file)
	if node.v.Handles().Keyed() {
		t.Error("a new volume has a secret, want none")
	}

	node.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})
	sealed := node.v.Handles().Append(nil, file)
	identity := node.v.Handles().Identity()
	node.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{2})})
	node.open()

	if _, status := node.v.Handles().Decode(sealed); status != nfsstatus.OK || !node.v.Handles().Keyed() {
		t.Errorf("a handle of the first secret: got %v, keyed %t; want OK, true", status, node.v.Handles().Keyed())
	}
	if again := node.v.Handles().Identity(); again != identity || len(identity) != 32 {
		t.Errorf("got identity %q, then %q; want the same 32 characters", identity, again)
	}
	if _, status := node.v.Handles().Decode(unsealed); status != nfsstatus.ErrStale {
		t.Errorf("a handle from before the secret: got %v, want ErrStale", status)
	}
}

// Generations cannot be guessed: they come from the leader's random number, differ within an entry,
// and are never 0.
func TestGenerationsAreRandom(t *testing.T) {
	node := newHarness(t, store.NewMem())
	node.mustApply(Entry{Kind: EntryVersion, Payload: VersionPayload(clusterversion.Newest, schema.Secret{1})})

	seen := map[uint32]bool{}
	for random := range uint64(20) {
		node.random = random
		node.do(func(tx *Tx) {
			root := must(t)(tx.Inode(schema.RootIno, 0))
			for i := range 5 {
				name := string(rune('a' + 5*random + uint64(i)))
				file := must(t)(tx.Tree.Create(nil, root, name, schema.TypeFile, namespace.CreateAttr{}))
				seen[file.Gen] = true
			}
		})
	}

	if len(seen) != 100 || seen[0] || seen[1] {
		t.Errorf("got %d different generations, want 100, without 0 and 1: %v", len(seen), seen)
	}
	if schema.RandomGeneration(1, 9) == schema.RandomGeneration(2, 9) {
		t.Error("the generation does not depend on the random number")
	}
}

func FuzzDecodeHandle(f *testing.F) {
	handles := testHandles(schema.Secret{1})
	f.Add(handles.Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4}))
	f.Add(schema.NewHandles(nil, nil).Append(nil, schema.Handle{Export: exportfs.ID("/a"), Ino: 2, Gen: 4}))

	f.Fuzz(func(t *testing.T, in []byte) {
		for _, handles := range []*schema.Handles{handles, schema.NewHandles(nil, nil)} {
			handle, status := handles.Decode(in)
			if status != nfsstatus.OK {
				continue
			}
			if out := handles.Append(nil, handle); string(out) != string(in) {
				t.Errorf("% x decodes to %+v, which encodes to % x; want the same bytes", in, handle, out)
			}
		}
	})
}

func BenchmarkHandle(b *testing.B) {
	handles := testHandles(schema.Secret{1})
	handle := schema.Handle{Export: exportfs.ID("/a"), Ino: 5, Gen: 4}
	b.ReportAllocs()
	for b.Loop() {
		var buf [schema.HandleBytes]byte
		if _, status := handles.Decode(handles.Append(buf[:0], handle)); status != nfsstatus.OK {
			b.Fatalf("Decode: got %v, want OK", status)
		}
	}
}
