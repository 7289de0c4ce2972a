package nfs3

import (
	"encoding/binary"

	"holdfast/internal/volume"
)

const (
	// drcRetention is the minimum time for which a reply is kept, in nanoseconds. A waiting client
	// has retransmitted its call by then, so a later call that looks the same is a new call (from a
	// program that restarted its xids). knfsd uses the same time.
	drcRetention int64 = 120e9
	// drcMarkInterval is the interval at which a leader records the log position.
	drcMarkInterval int64 = 10e9
)

// ReplyAges tracks the age of cached replies on the leader's monotonic clock, counting from when
// the node became leader. The timestamps of log entries are unsuitable: if the next leader's clock
// were wrong, or a clock were stepped, all replies would suddenly seem old, and a call
// retransmitted at that moment would be executed twice. The zero value is ready for a new leader.
type ReplyAges struct {
	marks       []ageMark
	expiredUpTo uint64 // replies up to this index are too old
}

// ageMark records the last applied log index at a time on the leader's monotonic clock.
type ageMark struct {
	atNS  int64
	index uint64
}

// ExpiryCommand returns the command that drops the replies that have expired at nowNS, or nil if
// there are none. It keeps returning the command until the command is applied. It must be called
// regularly, because the calls also record the log positions from which the ages are derived.
func (a *ReplyAges) ExpiryCommand(program *Program, vol *volume.Volume, nowNS int64) []byte {
	markDue := len(a.marks) == 0 || nowNS-a.marks[len(a.marks)-1].atNS >= drcMarkInterval
	if markDue {
		a.marks = append(a.marks, ageMark{atNS: nowNS, index: vol.Applied()})
	}

	for len(a.marks) > 0 && nowNS-a.marks[0].atNS >= drcRetention {
		a.expiredUpTo = a.marks[0].index
		a.marks = a.marks[1:]
	}
	if a.expiredUpTo == 0 {
		return nil
	}

	var command []byte
	vol.View(func(*volume.Tx) {
		if oldest := program.drc.oldest; oldest != nil && oldest.index <= a.expiredUpTo {
			command = binary.BigEndian.AppendUint64(nil, a.expiredUpTo)
		}
	})
	return command
}
