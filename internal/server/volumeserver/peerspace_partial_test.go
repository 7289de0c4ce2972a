package volumeserver

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/client/api"
	"holdfast/internal/raft/core"
)

func TestPartialCopyMayRetry(t *testing.T) {
	const mib = 1 << 20
	for _, tt := range []struct {
		name                string
		missing, used, free uint64
		lastAttempt         time.Duration
		want                bool
	}{
		{"the volume has shrunk by what is missing", 100 * mib, 900 * mib, 192 * mib, readmitInterval, true},
		{"it has shrunk by less", 100 * mib, 901 * mib, 192 * mib, readmitInterval, false},
		{"a new leader finds it smaller", 0, 999 * mib, 192 * mib, readmitInterval, true},
		{"a new leader finds it unchanged", 0, 1000 * mib, 192 * mib, readmitInterval, false},
		{"the node has no room for the log", 100 * mib, 0, 32 * mib, readmitInterval, false},
		{"the last attempt was recent", 100 * mib, 0, 192 * mib, readmitInterval - time.Second, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			partial := partialCopy{missing: tt.missing, readmittedAt: time.Now()}
			reported := &api.VolumeStatus{UsedBytes: 1000 * mib, Space: api.SpaceStatus{FreeBytes: tt.free}}
			time.Sleep(tt.lastAttempt)

			if got := partial.mayRetry(tt.used, reported); got != tt.want {
				t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
			}
		})
	}
}

// A readmitted copy that gets stuck must leave the group again, or no other learner is promoted.
func TestPartialCopyHasLimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		partial := partialCopy{readmittedAt: time.Now(), catchUpTo: 10}
		if !partial.isCatchingUp(9) || partial.isCatchingUp(10) {
			t.Error("the copy must count as catching up until it has applied entry 10, and no longer")
		}

		time.Sleep(catchUpTimeout)
		if partial.isCatchingUp(9) {
			t.Error("the copy still counts as catching up after its time has run out")
		}
	})
}

// A large volume on a hard disk takes long to catch up, but is not stuck.
func TestPartialCopyMayTakeLongWhileItAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peer := &core.PeerStatus{ID: 1}
		var space peerSpace
		space.fullNodes.setPartialCopy(peer.ID.Node(), partialCopy{readmittedAt: time.Now(), catchUpTo: 10})

		for _, step := range []struct {
			what    string
			advance func()
			want    bool
		}{
			{"receives metadata", func() { peer.SnapshotBytes = 100 }, true},
			{"receives more", func() { peer.SnapshotBytes = 200 }, true},
			{"applies an entry", func() { peer.SnapshotBytes, peer.Applied = 0, 1 }, true},
			{"receives the same again", func() { peer.SnapshotBytes = 100 }, true},
			{"gets no further", func() { peer.SnapshotBytes = 200 }, false},
			{"advances too late", func() { peer.Applied = 2 }, false},
		} {
			time.Sleep(catchUpTimeout - time.Second)
			step.advance()
			if got := space.isCatchingUp(peer); got != step.want {
				t.Errorf("the copy %s: got catching up = %t, want %t", step.what, got, step.want)
			}
		}
	})
}
