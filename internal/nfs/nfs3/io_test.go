package nfs3

import (
	"bytes"
	"math"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv3"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/rpc"
)

func pattern(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(i * 7)
	}
	return b
}

func TestWriteAndRead(t *testing.T) {
	server := newServer(t)
	file := server.create(server.root("/data"), "f", attrs{})
	data := pattern(100_003)

	res := server.write(file, 5, data)
	wantStatus(t, "WRITE", res, stOK)
	ok := res.(*nfsv3.Write3res_NFS3_OK).Resok
	wantWcc(t, "WRITE", ok.FileWcc, true /* changed */)
	if ok.Count != 100_003 || ok.Committed != nfsv3.FILE_SYNC || string(ok.Verf[:]) != "holdfast" {
		t.Errorf("WRITE: got %+v, want 100003 bytes, FILE_SYNC and the verifier holdfast", ok)
	}

	whole := append(make([]byte, 5), data...)
	for _, c := range []struct {
		off   uint64
		count uint32
		eof   bool
	}{
		{0, 100_008, true},
		{0, 100_007, false},
		{0, math.MaxUint32, true},
		{99_999, 4, false},
		{100_007, 1, true},
		{100_008, 10, true},
		{math.MaxUint64, math.MaxUint32, true},
		{3, 0, false},
		{100_008, 0, true},
	} {
		res := server.read(file, c.off, c.count)
		wantStatus(t, "READ", res, stOK)
		ok := res.(*nfsv3.Read3res_NFS3_OK).Resok

		var want []byte
		if c.off < uint64(len(whole)) {
			want = whole[c.off:min(uint64(len(whole)), c.off+uint64(c.count))]
		}
		if !bytes.Equal(ok.Data, want) || int(ok.Count) != len(want) || ok.Eof != c.eof {
			t.Errorf("READ %d at %d: got %d bytes, count %d, eof %t; want the %d bytes written there, eof %t",
				c.count, c.off, len(ok.Data), ok.Count, ok.Eof, len(want), c.eof)
		}
		if a := ok.FileAttributes.(*nfsv3.PostOpAttr_TRUE).Attributes; a.Size != 100_008 {
			t.Errorf("READ: got the size %d, want 100008", a.Size)
		}
	}
}

// TestReadLimit checks that one READ returns no more than the limit in FSINFO.
func TestReadLimit(t *testing.T) {
	s := newServer(t)
	file := s.create(s.root("/data"), "f", attrs{size: p64(3 << 20)})
	ok := s.read(file, 1, 2<<20).(*nfsv3.Read3res_NFS3_OK).Resok
	if ok.Count != maxIOBytes || len(ok.Data) != maxIOBytes || ok.Eof {
		t.Errorf("READ: got count %d, %d bytes, eof %t; want %d bytes and no eof",
			ok.Count, len(ok.Data), ok.Eof, maxIOBytes)
	}
}

func TestWriteErrors(t *testing.T) {
	server := newServer(t)
	root := server.root("/data")
	file := server.create(root, "f", attrs{mode: p32(0o644)})

	wantStatus(t, "to a directory", server.write(root, 0, []byte("x")), stInval)
	wantStatus(t, "beyond the largest offset", server.write(file, schema.MaxFileBytes, []byte("x")), stFBig)
	wantStatus(t, "at an offset that wraps", server.write(file, math.MaxUint64, []byte("xy")), stFBig)
	server.as(5, 5, func() {
		res := server.write(file, 0, []byte("x"))
		wantStatus(t, "without permission", res, stAccess)
		wantWcc(t, "without permission", res.(*nfsv3.Write3res_default).Resfail.FileWcc, false /* changed */)
		wantStatus(t, "nothing, without permission", server.write(file, 0, nil), stAccess)
	})

	res := server.write(file, 10, nil)
	wantStatus(t, "nothing", res, stOK)
	wantWcc(t, "nothing", res.(*nfsv3.Write3res_NFS3_OK).Resok.FileWcc, false /* changed */)

	short := do(server, procWrite, &nfsv3.Write3args{File: file, Count: 5, Data: []byte("four")}, nfsv3.ReadWrite3res)
	wantStatus(t, "count and data differ", short, stInval)

	server.full = true
	wantStatus(t, "with a disk nearly full", server.write(file, 0, []byte("x")), stNoSpace)
	server.full = false

	if a := server.getattr(file); a.Size != 0 {
		t.Errorf("got the size %d after writes that failed, want 0", a.Size)
	}

	args := encode(t, &nfsv3.Write3args{File: file, Stable: 3, Data: []byte{}})
	if stat, _ := server.results(server.send(server.record(1, procWrite, args))); stat != rpc.GarbageArgs {
		t.Errorf("stable_how 3: got accept_stat %d, want GARBAGE_ARGS", stat)
	}
}

func TestReadErrors(t *testing.T) {
	s := newServer(t)
	root := s.root("/data")
	wantStatus(t, "of a directory", s.read(root, 0, 1), stInval)

	file := s.create(root, "f", attrs{mode: p32(0o200), uid: p32(4)})
	s.as(5, 5, func() {
		wantStatus(t, "without permission", s.read(file, 0, 1), stAccess)
	})
	s.as(4, 4, func() {
		wantStatus(t, "by the owner without permission", s.read(file, 0, 1), stOK)
	})

	s.setattr(file, attrs{mode: p32(0o711)}, nil)
	s.as(5, 5, func() {
		wantStatus(t, "of a program that may be executed", s.read(file, 0, 1), stOK)
	})
}

func TestCommit(t *testing.T) {
	s := newServer(t)
	file := s.create(s.root("/data"), "f", attrs{})

	before := s.index
	res := do(s, procCommit, &nfsv3.Commit3args{File: file, Count: 10}, nfsv3.ReadCommit3res)
	wantStatus(t, "COMMIT", res, stOK)
	ok := res.(*nfsv3.Commit3res_NFS3_OK).Resok
	wantWcc(t, "COMMIT", ok.FileWcc, false /* changed */)
	if string(ok.Verf[:]) != "holdfast" {
		t.Errorf("COMMIT: got the verifier %q, want WRITE's, holdfast", ok.Verf)
	}
	if s.index != before {
		t.Errorf("COMMIT caused %d log entries, want none", s.index-before)
	}

	res = do(s, procCommit, &nfsv3.Commit3args{File: s.root("/data")}, nfsv3.ReadCommit3res)
	wantStatus(t, "COMMIT of a directory", res, stInval)
}

func TestFileSystemInformation(t *testing.T) {
	server := newServer(t)
	server.apply(&volume.Entry{Kind: volume.EntrySpace, Payload: volume.SpacePayload(1<<40, 1<<39, 1<<39)})
	root := server.root("/data")

	info := do(server, procFSInfo, &nfsv3.Fsinfo3args{Fsroot: root},
		nfsv3.ReadFsinfo3res).(*nfsv3.Fsinfo3res_NFS3_OK).Resok
	if info.Rtmax != 1<<20 || info.Wtmax != 1<<20 || info.Maxfilesize != 1<<50 || info.TimeDelta.Nseconds != 1 ||
		info.Properties != 0x1b {
		t.Errorf("FSINFO: got %+v, want 1 MiB per READ and WRITE, files up to 1 PiB, 1 ns and properties 0x1b", info)
	}

	res := do(server, procPathConf, &nfsv3.Pathconf3args{Object: root}, nfsv3.ReadPathconf3res)
	conf := res.(*nfsv3.Pathconf3res_NFS3_OK).Resok
	if conf.NameMax != 255 || !conf.NoTrunc || !conf.ChownRestricted || conf.CaseInsensitive || !conf.CasePreserving {
		t.Errorf("PATHCONF: got %+v, want NameMax 255 and all flags but CaseInsensitive", conf)
	}

	var want volume.FSStat
	server.v.View(func(tx *volume.Tx) { want = tx.FSStat() })
	stat := do(server, procFSStat, &nfsv3.Fsstat3args{Fsroot: root},
		nfsv3.ReadFsstat3res).(*nfsv3.Fsstat3res_NFS3_OK).Resok
	sameBytes := stat.Tbytes == want.TotalBytes && stat.Fbytes == want.FreeBytes && stat.Abytes == want.AvailBytes
	sameFiles := stat.Tfiles == want.TotalFiles && stat.Afiles == want.FreeFiles
	if !sameBytes || !sameFiles {
		t.Errorf("FSSTAT: %+v, want %+v", stat, want)
	}

	bad := nfsv3.NfsFh3{Data: []byte("x")}
	wantStatus(t, "FSSTAT", do(server, procFSStat, &nfsv3.Fsstat3args{Fsroot: bad}, nfsv3.ReadFsstat3res), stStale)
	wantStatus(t, "FSINFO", do(server, procFSInfo, &nfsv3.Fsinfo3args{Fsroot: bad}, nfsv3.ReadFsinfo3res), stStale)
	wantStatus(t, "PATHCONF", do(server, procPathConf, &nfsv3.Pathconf3args{Object: bad}, nfsv3.ReadPathconf3res),
		stStale)
}
