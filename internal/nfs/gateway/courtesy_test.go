package gateway

import (
	"fmt"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// lockTesters ask, as a new client, whether a byte of the scene's file could be locked exclusively.
var lockTesters = map[string]func(s *scene, offset uint64) (free bool){
	"NFSv4.0": func(s *scene, offset uint64) bool {
		tester := &scene{harness: s.harness, minor: 0}
		return tester.testsLock(s.file, offset)
	},
	"NFSv4.2": func(s *scene, offset uint64) bool {
		tester := &scene{harness: s.harness, minor: 2}
		return tester.testsLock(s.file, offset)
	},
	"NLM": func(s *scene, offset uint64) bool {
		d := s.ok(s.send(rpc.ProgNLM, nlm.Version, nlmTest, "", 1, "tester", s.file, "", 2, offset, one))
		d.String(0) // the cookie
		return d.Uint32() == 0
	},
}

func (s *scene) testsLock(file string, offset uint64) (free bool) {
	s.register(fmt.Sprint("tester", s.xid))
	status, _ := s.on(file, op4LockT, 2, offset, one, s.client, "t")
	return status == nfsstatus.OK
}

// TestLockTestRevokes covers programs such as QEMU, which take shared locks and then only test for
// those of others. Once such a program has been told that it is alone, a holder whose lease had
// expired must not come back and write.
func TestLockTestRevokes(t *testing.T) {
	const lockedByte = 100
	for _, tt := range []struct {
		name      string
		version   uint32
		offset    uint64
		wantWrite nfsstatus.Status
	}{
		{"the locked byte", clusterversion.LockTestsRevoke, lockedByte, nfsstatus.ErrExpired},
		{"another byte", clusterversion.LockTestsRevoke, lockedByte + 1, nfsstatus.OK},
		{"release 1.0", clusterversion.Oldest, lockedByte, nfsstatus.OK},
	} {
		for protocol, isFree := range lockTesters {
			t.Run(tt.name+"/"+protocol, func(t *testing.T) {
				first := &scene{harness: newHarnessAt(t, tt.version), minor: 1}
				first.root = string(first.fh)
				first.createFiles(first.auth)
				second := *first
				first.openAndLock("first")
				second.openAndLock("second")
				if isFree(first, lockedByte) {
					t.Fatal("the test within the lease: got a free byte, want a conflict")
				}

				for range 12 {
					first.clock.now += 10e9
					first.g.Tick()
					first.applyAll()
				}
				if !isFree(first, tt.offset) {
					t.Fatal("the test after the lease: got a conflict, want a free byte")
				}

				for _, holder := range []*scene{first, &second} {
					if got, _ := holder.on(holder.file, op4Write, holder.lock, zero, 0, "x"); got != tt.wantWrite {
						t.Errorf("WRITE of a holder that has returned: got %v, want %v", got, tt.wantWrite)
					}
				}
			})
		}
	}
}

// TestDeniedLockTestRevokesNothing checks that an expired client keeps its shared lock if the test
// fails anyway, because a live client has the lock too.
func TestDeniedLockTestRevokesNothing(t *testing.T) {
	const lockedByte = 100
	for protocol, isFree := range lockTesters {
		t.Run(protocol, func(t *testing.T) {
			expired := &scene{harness: newHarnessAt(t, clusterversion.LockTestsRevoke), minor: 1}
			expired.root = string(expired.fh)
			expired.createFiles(expired.auth)
			live := *expired
			expired.openAndLock("expired")
			live.openAndLock("live")

			for range 12 {
				live.clock.now += 10e9
				live.g.Tick()
				live.applyAll()
				if got, _ := live.on(live.file, op4Write, live.lock, zero, 0, "x"); got != nfsstatus.OK {
					t.Fatalf("WRITE that renews the lease: got %v, want OK", got)
				}
			}
			if isFree(&live, lockedByte) {
				t.Fatal("got a free byte, want a conflict with the live client")
			}

			if got, _ := expired.on(expired.file, op4Write, expired.lock, zero, 0, "x"); got != nfsstatus.OK {
				t.Errorf("WRITE of the holder that has returned: got %v, want OK", got)
			}
		})
	}
}
