package sim

// This file simulates gray failures, in which a component stalls or nearly stalls without reporting
// an error.

// hangPoll is how often to check whether a disk is working again.
const hangPoll = 20 * msec

// stall makes a disk hang or slow down, or makes a process pause repeatedly.
func (f *fault) stall(node *simNode) {
	world := f.world
	duration := f.rng.between(300*msec, 5*sec)
	switch f.kind {
	case faultHang:
		if f.rng.chance(0.2) {
			duration = 1000 * sec // permanently, until everything is healed
		}
		node.hungUntil = max(node.hungUntil, world.now+duration)
	case faultCrawl:
		node.crawlUntil = max(node.crawlUntil, world.now+duration)
	case faultFlutter:
		f.flutter(node, world.now+duration)
	}
}

// flutter pauses a process briefly and repeatedly until the given time.
func (f *fault) flutter(node *simNode, until int64) {
	world := f.world
	if !world.chaos || world.now >= until {
		return
	}

	node.pausedUntil = max(node.pausedUntil, world.now+f.rng.between(20*msec, 600*msec))
	world.after(f.rng.between(50*msec, 900*msec), func() { f.flutter(node, until) })
}

// hangs reports whether the disk is hung.
func (n *simNode) hangs() bool { return n.hungUntil > n.world.now }

// onDisk runs fn in the process once the disk has completed work that takes d.
func (sp *serverProcess) onDisk(d int64, fn func()) {
	if sp.node.crawlUntil > sp.world.now {
		d += sp.rng.between(20*msec, 300*msec)
	}
	sp.after(d, func() { sp.whenMoving(fn) })
}

// whenMoving runs fn as soon as the disk does not hang.
func (sp *serverProcess) whenMoving(fn func()) {
	if sp.node.hangs() {
		sp.after(hangPoll, func() { sp.whenMoving(fn) })
		return
	}
	fn()
}
