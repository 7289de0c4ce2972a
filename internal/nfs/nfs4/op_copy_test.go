package nfs4

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

func cloneOp(from, to, count uint64) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_CLONE{Opclone: nfsv4.Clone4args{ClSrcOffset: from, ClDstOffset: to, ClCount: count}}
}

func copyOp(from, to, count uint64, servers ...nfsv4.Netloc4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_COPY{
		Opcopy: nfsv4.Copy4args{CaSrcOffset: from, CaDstOffset: to, CaCount: count, CaSourceServer: servers},
	}
}

func readPlusOp(off uint64, count uint32) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_READ_PLUS{OpreadPlus: nfsv4.ReadPlus4args{RpaOffset: off, RpaCount: count}}
}

// fill creates a file with content of any length.
func (c *client) fill(name, content string) []byte {
	c.t.Helper()
	fh := c.create(name, "")

	const chunkBytes = 2048
	for off := 0; off < len(content); off += chunkBytes {
		end := min(len(content), off+chunkBytes)
		c.ok(putfh(fh), write(nfsv4.Stateid4{}, uint64(off), content[off:end]))
	}
	return fh
}

// content returns up to 32 KiB of a file. It turns off the caching of the client's replies, because
// that much would not fit.
func (c *client) content(fh []byte) string {
	c.t.Helper()
	c.cache = false
	data, _ := dataOf(c.ok(putfh(fh), read(nfsv4.Stateid4{}, 0, 1<<15))[1])
	return data
}

func TestCloneAndCopy(t *testing.T) {
	source := strings.Repeat("a", 4096) + strings.Repeat("b", 4096) + "tail"
	old := strings.Repeat("-", 3*4096)
	for _, tc := range []struct {
		name      string
		op        nfsv4.NfsArgop4
		old, want string
		st        nfsstatus.Status
		copied    uint64
	}{
		{name: "a whole file", op: cloneOp(0, 0, 0), want: source},
		{name: "a block", op: cloneOp(4096, 4096, 4096), old: old, want: old[:4096] + source[4096:8192] + old[:4096]},
		{name: "beyond the end", op: cloneOp(8192, 4096, 0), want: strings.Repeat("\x00", 4096) + "tail"},
		{name: "unaligned", op: cloneOp(1, 1, 4096), st: nfsstatus.ErrInval},
		{name: "a tail into the middle", op: cloneOp(0, 0, 0), old: old, want: old, st: nfsstatus.ErrInval},
		{name: "more than the source", op: cloneOp(0, 0, 1<<20), st: nfsstatus.ErrInval},
		{name: "too far", op: cloneOp(0, 1<<62, 0), st: nfsstatus.ErrFBig},
		{name: "a copy", op: copyOp(0, 0, 0), want: source, copied: 8196},
		{name: "a short copy", op: copyOp(0, 0, 0), old: old, want: source[:8192] + old[:4096], copied: 8192},
		{name: "an unaligned copy", op: copyOp(1, 0, 5000), want: source[1:5001], copied: 5000},
		{name: "an appended copy", op: copyOp(0, 3, 0), old: "old", want: "old" + source, copied: 8196},
		{
			name:   "a copy up to the first whole block",
			op:     copyOp(3, 3, 0),
			old:    "old",
			want:   "old" + source[3:4096],
			copied: 4093,
		},
		{name: "a copy of a tail into the middle", op: copyOp(8192, 0, 0), old: old, want: "tail" + old[4:], copied: 4},
		{
			name: "a copy from another server",
			op:   copyOp(0, 0, 0, &nfsv4.Netloc4_NL4_NAME{NlName: "other"}),
			st:   nfsstatus.ErrOffloadDenied,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := newServer(t).newClient("a")
			src := c.fill("src", source)
			dst := c.fill("dst", tc.old)

			res := c.want(tc.st, putfh(src), savefh(), putfh(dst), tc.op)
			if r, ok := res[3].(*nfsv4.NfsResop4_OP_COPY); ok && tc.st == nfsstatus.OK {
				got := r.Opcopy.(*nfsv4.Copy4res_NFS4_OK).CrResok4.CrResponse
				if got.WrCount != tc.copied || got.WrCommitted != nfsv4.FILE_SYNC4 {
					t.Errorf("the response is %+v, want %d stable bytes", got, tc.copied)
				}
			}

			// A later write to the source must not show in the destination.
			c.ok(putfh(src), write(nfsv4.Stateid4{}, 4100, "changed"))
			if got := c.content(dst); got != tc.want {
				t.Errorf("the destination has %d bytes %.20q, want %d", len(got), got, len(tc.want))
			}
		})
	}
}

// TestCloneNeedsRights checks each file under the rules of its own export.
func TestCloneNeedsRights(t *testing.T) {
	s := newServer(t)
	s.setExports(schema.ExportSpec{Path: testDir, Mode: 0o777}, schema.ExportSpec{Path: "/other", Mode: 0o777})
	c := s.newClient("a")
	src := c.fill("src", "secret")
	c.ok(putfh(src), setattr(nfsv4.Stateid4{}, modeAttr(0o600)))
	dst := fhOf(c.ok(putrootfh(), lookup("other"), open("o", "dst", 2, 0, unchecked(modeAttr(0o666))), getfh())[3])
	clone := func(want nfsstatus.Status) {
		t.Helper()
		c.want(want, putfh(src), savefh(), putfh(dst), cloneOp(0, 0, 0))
	}

	s.rules[0].Squash = exportfs.SquashRoot
	clone(nfsstatus.ErrAccess)

	s.rules[0].Squash = exportfs.SquashNone
	s.rules[1].ReadOnly = true
	clone(nfsstatus.ErrROFS)

	s.rules[0].ReadOnly = true
	s.rules[1].ReadOnly = false
	clone(nfsstatus.OK)

	c.want(nfsstatus.ErrNoFileHandle, putfh(dst), cloneOp(0, 0, 0))
	c.want(nfsstatus.ErrIsDir, putfh(c.data()), savefh(), putfh(dst), cloneOp(0, 0, 0))
}

func TestReadPlus(t *testing.T) {
	c := newServer(t).newClient("a")
	fh := c.create("f", "")
	c.cache = false
	c.ok(putfh(fh), write(nfsv4.Stateid4{}, 8192, "data"), setattr(nfsv4.Stateid4{}, sizeAttr(20000)))

	for _, tc := range []struct {
		off   uint64
		count uint32
		want  string
	}{
		{0, 100, "hole 0+100 "},
		{8000, 196, `hole 8000+192 data 8192 "data" `},
		{8193, 4, `data 8193 "ata\x00" `},
		{12288, 1 << 14, "hole 12288+7712 eof"},
		{20000, 10, "eof"},
	} {
		results := c.ok(putfh(fh), readPlusOp(tc.off, tc.count))
		res := results[1].(*nfsv4.NfsResop4_OP_READ_PLUS).OpreadPlus.(*nfsv4.ReadPlus4res_NFS4_OK).RpResok4

		var got string
		for _, segment := range res.RprContents {
			switch s := segment.(type) {
			case *nfsv4.ReadPlusContent_NFS4_CONTENT_HOLE:
				got += fmt.Sprintf("hole %d+%d ", s.RpcHole.DiOffset, s.RpcHole.DiLength)
			case *nfsv4.ReadPlusContent_NFS4_CONTENT_DATA:
				got += fmt.Sprintf("data %d %q ", s.RpcData.DOffset, s.RpcData.DData)
			}
		}
		if res.RprEof {
			got += "eof"
		}

		if got != tc.want {
			t.Errorf("%d bytes at %d: %s, want %s", tc.count, tc.off, got, tc.want)
		}
	}
}

// administer applies a dataset command, which must succeed.
func (s *server) administer(command dataset.Command) {
	s.t.Helper()
	reply := s.apply(&volume.Entry{Kind: volume.EntryDataset, Payload: command.Encode()})
	if err := volume.Outcome(reply); err != nil {
		s.t.Fatal(err)
	}
}

// TestRollbackAndClientState checks that what a client holds does not reach the files after a
// rollback, and that the client can still let go of it.
func TestRollbackAndClientState(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	root := c.data()
	fh := c.create("f", "before")

	s.administer(dataset.Command{
		CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}},
	})
	sid := openOf(c.ok(putfh(root), open("o", "f", 3, 0, noCreate()))[1]).Stateid
	c.ok(putfh(fh), write(sid, 0, "after!"))
	c.want(nfsstatus.ErrROFS, putfh(root), lookup(schema.SnapshotDir), lookup("s"), open("o", "f", 3, 0, noCreate()))

	s.administer(dataset.Command{
		Rollback: &dataset.Rollback{Path: testDir, Name: "s", Undo: schema.SnapshotSpec{ID: "undo"}},
	})
	c.want(nfsstatus.ErrDelay, putfh(root), lookup("f"))
	for s.volume.HasWork() {
		s.apply(&volume.Entry{Kind: volume.EntryWork})
	}

	c.want(nfsstatus.ErrStale, putfh(fh), write(sid, 0, "stale!"))
	c.ok(putfh(fh), closeOp(sid))
	if got := c.content(fhOf(c.ok(putfh(root), lookup("f"), getfh())[2])); got != "before" {
		t.Errorf(`after the rollback the file has %q, want "before"`, got)
	}
}

// TestReplacingRecallsOneFile checks that the restore of a file leaves the other delegations alone.
func TestReplacingRecallsOneFile(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", "content")
	c.create("other", "content")
	sid := c.reader(t, "f")
	c.reader(t, "other")

	const file = testDir + "/f"
	s.administer(dataset.Command{
		CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}},
	})
	s.administer(dataset.Command{
		Clone: &dataset.Clone{Path: testDir, Name: "s", Part: s.volume.InodeAt(file), To: "/part", ID: "c"},
	})
	for s.volume.HasWork() {
		s.apply(&volume.Entry{Kind: volume.EntryWork})
	}

	place := &dataset.Place{Path: []byte(file), Dir: s.volume.InodeAt(testDir), Aside: []byte("kept")}
	graft := dataset.Command{Graft: &dataset.Graft{Path: "/part", Name: dataset.PartName, Place: place}}
	err := volume.Outcome(s.apply(&volume.Entry{Kind: volume.EntryDataset, Payload: graft.Encode()}))
	recalls := s.program.locks.Table.Delegations.Recalls()
	if !errors.Is(err, cause.Busy) || len(recalls) != 1 {
		t.Errorf("got %v and %d recalls, want Busy and 1", err, len(recalls))
	}

	c.ok(putfh(fh), delegReturn(sid))
	s.administer(graft)
}
