package nfs4

import (
	"testing"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// TestHeldFiles invalidates the handle of a file on which a client holds a lock. The client can
// then only release the file, which frees the lock.
func TestHeldFiles(t *testing.T) {
	const other = "/other"
	both := []schema.ExportSpec{{Path: testDir, Mode: 0o777}, {Path: other}}
	for _, tc := range []struct {
		name string
		end  func(s *server)
		want nfsstatus.Status
	}{
		{"the export is taken away", func(s *server) { s.setExports(both[1]) }, nfsstatus.ErrStale},
		{"the client has no right to it any more", func(s *server) { s.rules = s.rules[1:] }, nfsstatus.ErrAccess},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newServer(t)
			s.setExports(both...)
			a, b := s.newClient("a"), s.newClient("b")
			fh := a.create("f", "content")
			sid := openOf(a.ok(putfh(a.data()), open("o", "f", 3, 0, noCreate()))[1]).Stateid
			held := lockOf(a.ok(putfh(fh), lock(2, 0, 100, sid, "l"))[1])

			tc.end(s)
			a.want(tc.want, putfh(fh), write(sid, 0, "x"))
			a.want(tc.want, putfh(fh), read(sid, 0, 1))
			a.want(tc.want, putfh(fh), getattr(attrSize))
			b.want(tc.want, putfh(fh), closeOp(sid)) // a client that does not have the file open

			a.ok(putfh(fh), locku(0, 100, held))
			a.ok(putfh(fh), getattr(attrSize), closeOp(sid))
			a.want(tc.want, putfh(fh), closeOp(sid))

			s.setExports(both...)
			sid = openOf(b.ok(putfh(b.data()), open("o", "f", 3, 3, noCreate()))[1]).Stateid
			fh = fhOf(b.ok(putfh(b.data()), lookup("f"), getfh())[2])
			b.ok(putfh(fh), lock(2, 0, 100, sid, "l"))
		})
	}
}
