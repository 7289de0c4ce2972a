package nfs3

import (
	"encoding/binary"

	"holdfast/internal/volume"
)

const (
	// drcLife is how long a reply is kept at least, in nanoseconds: a client that still waits has
	// sent its call again by then, and a later call that looks the same is another one (a program
	// that begins its xids again). knfsd has the same time.
	drcLife int64 = 120e9
	// drcMark is how far apart the moments are at which a leader notes how far the log is.
	drcMark int64 = 10e9
)

// Ages is what a leader knows of the age of recorded replies: by its own monotonic clock, since it
// leads. The times of log entries do not tell it. Where the next leader's clock is wrong, or one is
// set, all replies would seem old at once, and what a client repeats just then would be done twice.
// The zero value is that of a new leader.
type Ages struct {
	marks []ageMark
	old   uint64 // replies up to this index are too old
}

type ageMark struct {
	at    int64
	index uint64
}

// Expired returns the command that drops the replies that are too old at nowNS, nil if there are
// none. It is returned again until it is applied.
func (a *Ages) Expired(p *Program, v *volume.Volume, nowNS int64) []byte {
	if n := len(a.marks); n == 0 || nowNS-a.marks[n-1].at >= drcMark {
		a.marks = append(a.marks, ageMark{nowNS, v.Applied()})
	}
	for len(a.marks) > 0 && nowNS-a.marks[0].at >= drcLife {
		a.old = a.marks[0].index
		a.marks = a.marks[1:]
	}
	if a.old == 0 {
		return nil
	}
	var command []byte
	v.View(func(*volume.Tx) {
		if e := p.drc.oldest; e != nil && e.index <= a.old {
			command = binary.BigEndian.AppendUint64(nil, a.old)
		}
	})
	return command
}
