package gateway

import (
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/wire/xdr"
)

// busyVisits is the number of times that a file must be read for its volume to count as busy, and
// some more.
const busyVisits = 18_100

// undelegated returns a volume without delegations that has the old file "f", and a Linux client.
func undelegated(t *testing.T) (*harness, *session4) {
	h, linux, _ := oldFiles(t, clusterversion.Newest, "f")
	h.onlyOld = false
	h.noDelegations = true
	return h, linux
}

// reread opens and closes a file until the volume is busy.
func (s *session4) reread(name string, access uint32) {
	for range busyVisits {
		s.open(name, access).close(nfsv4.NFS4_OK)
	}
}

func (h *harness) endHour() {
	h.pass(time.Hour)
	h.g.Tick()
}

func TestRereadingIsEstimated(t *testing.T) {
	h, linux := undelegated(t)
	firstEntry := h.index
	linux.reread("f", shareRead)
	if h.index != firstEntry {
		t.Errorf("rereading: got %d log entries, want none", h.index-firstEntry)
	}

	const others = 1000
	for range others {
		h.submit(h.getattr())
		h.submit(h.call(procNull, func(*xdr.Encoder) {}))
	}
	h.endHour()

	// The first OPEN and its CLOSE stay, and the delegation must be returned.
	want := nfs4.Rereading{Requests: 2*busyVisits + others, Avoidable: 2*busyVisits - 3, Hours: 1}
	if got := h.g.Rereading(); got == nil || *got != want {
		t.Fatalf("after an hour: got %+v, want %+v", got, want)
	}

	h.failOver()
	if got := h.g.Rereading(); got != nil {
		t.Errorf("under a new leader: got %+v, want nothing", got)
	}
}

// TestUnavoidableRereading has the cases in which the setting old would save nothing.
func TestUnavoidableRereading(t *testing.T) {
	const ok = nfsv4.NFS4_OK
	for name, load := range map[string]func(*harness, *session4){
		"not Linux": func(h *harness, _ *session4) { h.newCallableSession("c").reread("f", shareRead) },
		"no callbacks": func(h *harness, _ *session4) {
			h.newSessionOf("Linux NFSv4.2 c").reread("f", shareRead)
		},
		"unwanted": func(_ *harness, s *session4) {
			s.reread("f", shareRead|nfsv4.OPEN4_SHARE_ACCESS_WANT_NO_DELEG)
		},
		"for writing": func(_ *harness, s *session4) { s.reread("f", shareBoth) },
		"changed": func(_ *harness, s *session4) {
			file := s.open("f", shareBoth)
			file.write(ok)
			file.close(ok)
			s.reread("f", shareRead)
		},
		"locked": func(_ *harness, s *session4) {
			s.lockV3("f")
			s.reread("f", shareRead)
		},
		"another client has it open for writing": func(h *harness, s *session4) {
			h.newSessionOf("writer").open("f", shareBoth)
			h.pass(time.Second)
			s.reread("f", shareRead)
		},
		"delegated already": func(h *harness, s *session4) {
			h.onlyOld = true
			s.reread("f", shareRead)
			h.onlyOld = false
		},
	} {
		t.Run(name, func(t *testing.T) {
			h, linux := undelegated(t)
			load(h, linux)
			h.endHour()
			if got := h.g.Rereading(); got != nil {
				t.Errorf("got %+v, want nothing", got)
			}
		})
	}
}
