package replica

import "time"

const (
	// queueTime is how long an entry may wait behind others that raft has, about: those cannot be
	// overtaken any more (Turns). It is many times what keeps a disk busy.
	queueTime = 100 * time.Millisecond
	// smallBytes is what hardly delays others, so that it need not wait for room itself.
	smallBytes = 64 << 10
)

// pace is how much may be proposed and not applied. One entry at a time is followed on its way: it
// tells how long the next will take.
type pace struct {
	least, most uint64
	window      uint64 // bytes; between least and most

	since  int64  // when the entry that is followed was proposed
	ahead  uint64 // bytes that are to be applied until it is; 0: none is followed
	alone  bool   // it had hardly anything before it
	filled bool   // the window was, since then
	// quickest is what one took in this term that was alone; 0: there was none.
	quickest int64
}

// newPace begins with the least, as nobody knows the disks.
func newPace(least, most uint64) pace { return pace{least: least, most: most, window: least} }

// admits reports whether an entry of that size may be proposed while so many bytes are under way.
func (p *pace) admits(underway uint64, size int) bool {
	if size <= smallBytes {
		underway -= min(underway, p.window/8)
	}
	return underway < p.window
}

// proposed notes that so many bytes are under way now, the last of which are new.
func (p *pace) proposed(now int64, underway uint64) {
	filled := underway >= p.window
	p.filled = p.filled || filled
	if p.ahead == 0 {
		p.since, p.ahead, p.alone, p.filled = now, underway, underway <= smallBytes, filled
	}
}

// applied notes that so many bytes are under way no longer.
func (p *pace) applied(now int64, bytes uint64) {
	if p.ahead == 0 {
		return
	}
	if p.ahead -= min(p.ahead, bytes); p.ahead > 0 {
		return
	}
	took := max(now-p.since, 1)
	if p.alone && (p.quickest == 0 || took < p.quickest) {
		p.quickest = took
	}
	// The write that runs when an entry comes has to end before its own begins.
	switch good := 2*p.quickest + int64(queueTime); {
	case took > good:
		p.window = max(p.window/2, uint64(float64(p.window)*float64(good)/float64(took)), p.least)
	case p.filled:
		p.window = min(p.window+p.window/4, p.most)
	}
}
