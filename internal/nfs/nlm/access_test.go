package nlm

import (
	"fmt"
	"testing"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func (s *server) chmod(mode uint32) {
	s.t.Helper()
	e := xdr.NewEncoder(nil)
	e.Opaque(s.fh)
	for _, word := range []uint32{1, mode, 0, 0, 0, 0, 0, 0} { // sattr3 with a mode, and no guard
		e.Uint32(word)
	}

	const procSetAttr = 2
	results := s.log(rpc.ProgNFS, 3, procSetAttr, e.Bytes())
	if st := xdr.NewDecoder(results).Uint32(); st != 0 {
		s.t.Fatalf("SETATTR: got status %d, want OK", st)
	}
}

// ask sends a call about the whole file and returns its status. A share reservation denies writing.
func (s *server) ask(proc, access uint32) status {
	s.t.Helper()
	plain, message := syncProc(proc)

	e := xdr.NewEncoder(nil)
	e.String("cookie")
	if plain == procLock || plain == procNMLock {
		e.Bool(false) // do not block
	}
	if plain != procShare {
		e.Bool(access == locks.AccessWrite) // exclusive
	}
	e.String("host")
	e.Opaque(s.fh)
	e.String("owner")
	if plain == procShare {
		e.Uint32(locks.DenyWrite)
		e.Uint32(access)
	}
	e.Fixed(make([]byte, 28)) // all further arguments are zero

	caller := s.newCaller(0, nil)
	s.p.caller.Store(caller)
	results := s.log(rpc.ProgNLM, Version, proc, e.Bytes())
	if message {
		results = (<-caller.messages).args
	}

	d := xdr.NewDecoder(results)
	d.Opaque(maxObjectBytes) // the cookie
	return status(d.Uint32())
}

func TestAccess(t *testing.T) {
	const uid = 7 // the file belongs to root
	for _, tc := range []struct {
		name   string
		mode   uint32
		uid    uint32
		ro     bool
		squash exportfs.SquashMode
		// The answers to a request for reading, for writing, and for neither.
		read, write, neither status
	}{
		{"no permission", 0o600, uid, false, exportfs.SquashNone, failed, failed, failed},
		{"no permission, ro", 0o600, uid, true, exportfs.SquashNone, failed, readOnlyFS, failed},
		{"may read", 0o604, uid, false, exportfs.SquashNone, granted, failed, granted},
		{"may write", 0o602, uid, false, exportfs.SquashNone, failed, granted, granted},
		{"may write, ro", 0o602, uid, true, exportfs.SquashNone, failed, readOnlyFS, failed},
		{"may do both, ro", 0o606, uid, true, exportfs.SquashNone, granted, readOnlyFS, granted},
		{"the owner", 0, 0, false, exportfs.SquashNone, granted, granted, granted},
		{"squashed root", 0o600, 0, false, exportfs.SquashRoot, failed, failed, failed},
	} {
		type request struct{ proc, access uint32 }
		wants := map[request]status{{procShare, 0}: tc.neither}
		for _, proc := range []uint32{procLock, procLock + messageStep, procNMLock, procShare} {
			wants[request{proc, locks.AccessRead}] = tc.read
			wants[request{proc, locks.AccessWrite}] = tc.write
		}
		for _, proc := range []uint32{procTest, procTestMsg} {
			wants[request{proc, locks.AccessRead}] = tc.neither
			wants[request{proc, locks.AccessWrite}] = tc.neither
		}

		for r, want := range wants {
			t.Run(fmt.Sprintf("%s/%s/%d", tc.name, ProcedureNames[r.proc], r.access), func(t *testing.T) {
				s := newServer(t)
				s.chmod(tc.mode)
				s.auth.UID = tc.uid
				s.auth.GID = tc.uid
				s.rule.ReadOnly = tc.ro
				s.rule.Squash = tc.squash
				s.rule.AnonUID = 65534
				s.rule.AnonGID = 65534

				if got := s.ask(r.proc, r.access); got != want {
					t.Errorf("status %d, want %d", got, want)
				}
			})
		}
	}
}
