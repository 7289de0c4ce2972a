package nfs3

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv3"
	"github.com/google/go-cmp/cmp"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// list reads a whole directory with READDIR, count bytes at a time, and returns names and cookies.
func (s *server) list(dir nfsv3.NfsFh3, count uint32) (names []string, cookies []uint64) {
	s.t.Helper()
	for cookie := uint64(0); ; {
		args := &nfsv3.Readdir3args{Dir: dir, Cookie: cookie, Count: count}
		s.xid++
		reply := s.send(s.record(s.xid, procReaddir, encode(s.t, args)))
		if _, results := s.results(reply); len(results)-statusBytes > int(count) {
			s.t.Fatalf("READDIR: got a reply of %d bytes, want at most %d", len(results)-statusBytes, count)
		}

		res := decode(s, reply, nfsv3.ReadReaddir3res)
		success, ok := res.(*nfsv3.Readdir3res_NFS3_OK)
		if !ok {
			s.t.Fatalf("READDIR: got status %d, want OK", res.GetStatus())
		}

		for e := success.Resok.Reply.Entries; e != nil; e = e.Nextentry {
			names = append(names, e.Name)
			cookies = append(cookies, e.Cookie)
			cookie = e.Cookie
		}
		if success.Resok.Reply.Eof {
			return names, cookies
		}
		if len(names) > 10_000 {
			s.t.Fatal("the listing does not end")
		}
	}
}

func TestReaddir(t *testing.T) {
	server := newServer(t)
	dir := server.mkdir(server.root("/data"), "d")
	want := []string{".", ".."}
	for i := range 300 {
		name := fmt.Sprintf("%d%s", i, strings.Repeat("x", i%200))
		server.create(dir, name, attrs{})
		want = append(want, name)
	}
	slices.Sort(want)

	var first []uint64
	for _, count := range []uint32{1 << 20, 4096, 1024, 350} {
		names, cookies := server.list(dir, count)
		slices.Sort(names)
		if diff := cmp.Diff(want, names); diff != "" {
			t.Errorf("the names with count %d (-want +got):\n%s", count, diff)
		}
		if first == nil {
			first = cookies
		}
		if !slices.Equal(first, cookies) {
			t.Errorf("count %d: got the cookies %x, want those of the first listing, %x", count, cookies, first)
		}
	}

	empty := server.mkdir(dir, "empty")
	names, cookies := server.list(empty, 1024)
	if !slices.Equal(names, []string{".", ".."}) || !slices.Equal(cookies, []uint64{1, 2}) {
		t.Errorf("an empty directory: got %q with the cookies %d, want . and .. with 1 and 2", names, cookies)
	}
}

// TestReaddirWhileRemoving checks that a client that removes entries as it lists them, as rm -r
// does, misses nothing.
func TestReaddirWhileRemoving(t *testing.T) {
	s := newServer(t)
	dir := s.mkdir(s.root("/data"), "d")
	for i := range 200 {
		s.create(dir, fmt.Sprint(i), attrs{})
	}

	removed := 0
	for cookie := uint64(0); ; {
		res := do(s, procReaddir, &nfsv3.Readdir3args{Dir: dir, Cookie: cookie, Count: 1000}, nfsv3.ReadReaddir3res)
		ok := res.(*nfsv3.Readdir3res_NFS3_OK).Resok
		for e := ok.Reply.Entries; e != nil; e = e.Nextentry {
			cookie = e.Cookie
			if e.Name != "." && e.Name != ".." {
				removal := do(s, procRemove, &nfsv3.Remove3args{Object: in(dir, e.Name)}, nfsv3.ReadRemove3res)
				wantStatus(t, "REMOVE", removal, stOK)
				removed++
			}
		}
		if ok.Reply.Eof {
			break
		}
	}

	if removed != 200 {
		t.Errorf("removed %d files, want all 200", removed)
	}
}

func TestReaddirErrors(t *testing.T) {
	server := newServer(t)
	root := server.root("/data")
	file := server.create(root, "f", attrs{})
	private := server.mkdir(root, "private")
	server.setattr(private, attrs{mode: p32(0o711)}, nil)

	for _, c := range []struct {
		what   string
		dir    nfsv3.NfsFh3
		cookie uint64
		count  uint32
		uid    uint32
		want   status
	}{
		{"of a file", file, 0, 1000, 0, stNotDir},
		{"without permission", private, 0, 1000, 5, stAccess},
		{"after a cookie that is none", root, 3, 1000, 0, stBadCookie},
		{"without room for an entry", root, 0, 100, 0, stTooSmall},
		{"without any room", root, 0, 0, 0, stTooSmall},
		{"without room for the next entry", root, 2, 120, 0, stTooSmall},
	} {
		server.as(c.uid, c.uid, func() {
			args := &nfsv3.Readdir3args{Dir: c.dir, Cookie: c.cookie, Count: c.count}
			plain := do(server, procReaddir, args, nfsv3.ReadReaddir3res)
			wantStatus(t, "READDIR "+c.what, plain, c.want)

			plusArgs := &nfsv3.Readdirplus3args{Dir: c.dir, Cookie: c.cookie, Dircount: 1000, Maxcount: c.count}
			plus := do(server, procReaddirplus, plusArgs, nfsv3.ReadReaddirplus3res)
			wantStatus(t, "READDIRPLUS "+c.what, plus, c.want)
		})
	}
}

func TestReaddirplus(t *testing.T) {
	server := newServer(t)
	root := server.root("/data")
	dir := server.mkdir(root, "d")
	for i := range 100 {
		server.create(dir, fmt.Sprintf("file%d", i), attrs{mode: p32(uint32(i))})
	}

	for _, limit := range []struct{ dirCount, maxCount uint32 }{
		{1 << 20, 1 << 20},
		{512, 32768},
		{0, 600},
		{4096, 4096},
	} {
		seen, calls := 0, 0
		for cookie, eof := uint64(0), false; !eof; calls++ {
			args := &nfsv3.Readdirplus3args{
				Dir:      dir,
				Cookie:   cookie,
				Dircount: limit.dirCount,
				Maxcount: limit.maxCount,
			}
			server.xid++
			reply := server.send(server.record(server.xid, procReaddirplus, encode(t, args)))
			if _, results := server.results(reply); len(results)-statusBytes > int(limit.maxCount) {
				t.Fatalf("got a reply of %d bytes, want at most %d", len(results)-statusBytes, limit.maxCount)
			}

			page := decode(server, reply, nfsv3.ReadReaddirplus3res).(*nfsv3.Readdirplus3res_NFS3_OK).Resok
			nameBytes := 0
			for e := page.Reply.Entries; e != nil; e = e.Nextentry {
				seen++
				nameBytes += entryFixedBytes + (len(e.Name)+3)/4*4
				cookie = e.Cookie
				h := e.NameHandle.(*nfsv3.PostOpFh3_TRUE).Handle
				if want := server.found(dir, e.Name).Object; !cmp.Equal(h, want) {
					t.Errorf("the handle of %s is %x, want LOOKUP's %x", e.Name, h, want)
				}
				a := e.NameAttributes.(*nfsv3.PostOpAttr_TRUE).Attributes
				if want := server.getattr(h); a != want || a.Fileid != e.Fileid {
					t.Errorf("%s has the file ID %d and the attributes %+v, want GETATTR's %+v",
						e.Name, e.Fileid, a, want)
				}
			}
			if nameBytes > int(limit.dirCount) && page.Reply.Entries.Nextentry != nil {
				t.Errorf("got %d bytes of names, want at most %d", nameBytes, limit.dirCount)
			}
			eof = page.Reply.Eof
		}
		if seen != 102 {
			t.Errorf("limits %+v: %d entries in %d calls, want 102", limit, seen, calls)
		}
	}

	// The root of an export is its own parent.
	args := &nfsv3.Readdirplus3args{Dir: root, Dircount: 1000, Maxcount: 1000}
	res := do(server, procReaddirplus, args, nfsv3.ReadReaddirplus3res)
	dot := res.(*nfsv3.Readdirplus3res_NFS3_OK).Resok.Reply.Entries
	if dotdot := dot.Nextentry; dotdot.Name != ".." || dotdot.Fileid != dot.Fileid {
		t.Errorf("the root's second entry is %+v, want .. with the file ID %d", dotdot, dot.Fileid)
	}
}

// A nested export's own rules also apply to clients that mounted the outer export.
func TestNestedExport(t *testing.T) {
	s := newServer(t)
	var specs []schema.ExportSpec
	for _, path := range []string{"/data", "/data/closed", "/data/ro"} {
		specs = append(specs, schema.ExportSpec{Path: path, Mode: 0o777})
	}
	s.apply(&volume.Entry{Kind: volume.EntryExports, Payload: schema.EncodeExports(specs)})
	s.rules = append(s.rules, exportfs.Rule{Export: exportfs.ID("/data/ro"), ReadOnly: true})

	data := s.root("/data")
	wantStatus(t, "LOOKUP of one that is for others", s.lookup(data, "closed"), stAccess)
	found := s.lookup(data, "ro").(*nfsv3.Lookup3res_NFS3_OK).Resok
	if string(found.Object.Data) != string(s.root("/data/ro").Data) {
		t.Errorf("LOOKUP of a nested export: got the handle %x, want its own, %x",
			found.Object.Data, s.root("/data/ro").Data)
	}
	wantStatus(t, "a change where only reading is allowed",
		s.setattr(found.Object, attrs{mode: p32(0o700)}, nil), stROFS)

	args := &nfsv3.Readdirplus3args{Dir: data, Dircount: 4096, Maxcount: 8192}
	plus := do(s, procReaddirplus, args, nfsv3.ReadReaddirplus3res)
	entries := 0
	for e := plus.(*nfsv3.Readdirplus3res_NFS3_OK).Resok.Reply.Entries; e != nil; e = e.Nextentry {
		if e.Name[0] == '.' {
			continue
		}
		entries++
		if _, given := e.NameHandle.(*nfsv3.PostOpFh3_TRUE); given {
			t.Errorf("READDIRPLUS gives a handle of the nested export %s, want none", e.Name)
		}
	}
	if entries != 2 {
		t.Errorf("%d directories are listed, want 2", entries)
	}
}
