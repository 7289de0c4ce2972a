package sim

// This file simulates gray failures, in which a component stalls or nearly stalls without reporting
// an error.

// hangPoll is how often to check whether a disk is working again.
const hangPoll = 20 * msec

// stall makes a disk hang or slow down, or makes a process pause repeatedly.
func (f *fault) stall(n *node) {
	w := f.w
	d := f.rng.between(300*msec, 5*sec)
	switch f.kind {
	case faultHang:
		if f.rng.chance(0.2) {
			d = 1000 * sec // permanently, until everything is healed
		}
		n.hungUntil = max(n.hungUntil, w.now+d)
	case faultCrawl:
		n.crawlUntil = max(n.crawlUntil, w.now+d)
	case faultFlutter:
		f.flutter(n, w.now+d)
	}
}

// flutter pauses a process briefly and repeatedly until the given time.
func (f *fault) flutter(n *node, until int64) {
	w := f.w
	if !w.chaos || w.now >= until {
		return
	}
	n.pausedUntil = max(n.pausedUntil, w.now+f.rng.between(20*msec, 600*msec))
	w.after(f.rng.between(50*msec, 900*msec), func() { f.flutter(n, until) })
}

// hangs reports whether the disk is hung.
func (n *node) hangs() bool { return n.hungUntil > n.w.now }

// onDisk runs fn in the process once the disk has completed work that takes d.
func (l *serverProcess) onDisk(d int64, fn func()) {
	if l.n.crawlUntil > l.w.now {
		d += l.rng.between(20*msec, 300*msec)
	}
	l.after(d, func() { l.whenMoving(fn) })
}

func (l *serverProcess) whenMoving(fn func()) {
	if l.n.hangs() {
		l.after(hangPoll, func() { l.whenMoving(fn) })
		return
	}
	fn()
}
