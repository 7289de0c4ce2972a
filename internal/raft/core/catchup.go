package core

import "time"

// catchUp slows a stream down until a follower that has fallen behind has caught up. A stream that
// fills the leader's link leaves such a follower exactly the rate of the stream. Without help, it
// would stay behind for as long as the stream lasts, and keep the leader from forming a cascade.
//
// Only a follower that already keeps pace, and that is waiting for the network, gets this help.
// One that is slower than the stream, or that is waiting for its disk, never slows the clients.
type catchUp struct {
	*member
	stream *stream

	// check measures the stream since the last check, at which the commit index was checkedCommit.
	check         meter
	checkedCommit uint64
	// busyTicks counts those of its ticks at which entries were waiting to be committed.
	ticks, busyTicks int

	// laggard is the follower for which the stream is limited to rate bytes per second until
	// endsAt, or 0.
	laggard uint64
	rate    float64
	endsAt  int64
	// busyUntil is the time by which the entries admitted so far have used up the rate.
	busyUntil int64
	// retry delays the next limit after one that has not helped.
	retry backoff
}

// catchUpSample describes a follower since the last check.
type catchUpSample struct {
	ackedIndex uint64 // at that check
	// starvedTicks counts the ticks at which most of the entries that the follower had not
	// acknowledged had not even reached it.
	starvedTicks int
}

const (
	// A check needs checkInterval and checkMessages full messages, so that the arrival of one more
	// message does not decide it. A stream that takes over maxCheckInterval for that has ended.
	checkInterval    = int64(400 * time.Millisecond)
	checkMessages    = 8
	maxCheckInterval = int64(4 * time.Second)
	// catchUpShare is the part of its rate that the stream keeps. Even in a cascade, the follower
	// then needs only twice as long to catch up as it was behind.
	catchUpShare = 2.0 / 3
	// limitLength is how long a limit lasts. The stream's rate is then measured anew, since it may
	// have been low for a passing reason.
	limitLength = int64(4 * time.Second)
)

// startTerm forgets the measurements and the limit of an earlier term.
func (u *catchUp) startTerm() {
	*u = catchUp{member: u.member, stream: u.stream}
	u.startCheck()
}

// admits reports whether the limit lets an entry of the given size be proposed after bytesAhead of
// other new entries.
func (u *catchUp) admits(bytesAhead uint64, size int) bool {
	if u.laggard == 0 {
		return true
	}

	// Another client's small entry need not wait until the stream's last large ones are paid for.
	due := u.freeAt() + timeFor(bytesAhead, u.rate)
	if size <= SmallBytes {
		due -= timeFor(2*u.cfg.MessageBytes, u.rate)
	}
	return due <= u.now
}

// proposed counts new entries against the limit.
func (u *catchUp) proposed(bytes uint64) {
	if u.laggard != 0 {
		u.busyUntil = u.freeAt() + timeFor(bytes, u.rate)
	}
}

// freeAt returns the time from which the rate is unused. Waiting proposals may be offered only at
// each tick, so the rate can be saved up for that long.
func (u *catchUp) freeAt() int64 { return max(u.busyUntil, u.now-2*int64(u.pacing.floor.Tick)) }

// onTick samples the followers, and sets or lifts the limit.
func (u *catchUp) onTick() {
	if laggard := u.peers[u.laggard]; !u.isActive(laggard) || !u.stream.isBehind(laggard) {
		u.laggard = 0
	}
	if u.laggard != 0 && u.now >= u.endsAt {
		u.laggard = 0
		u.startCheck() // what was measured under the limit says nothing about the link
	}

	u.ticks++
	if u.rawNode.BasicStatus().Commit < u.lastIndex {
		u.busyTicks++
	}
	for _, peer := range u.peers {
		received := max(peer.received, peer.acks.index)
		if peer.received != 0 && peer.sentIndex > received && peer.sentIndex-received >= received-peer.acks.index {
			peer.catchUp.starvedTicks++
		}
	}

	elapsed := u.now - u.check.startedAt
	enoughBytes := u.stream.appliedBytes-u.check.startBytes >= checkMessages*u.cfg.MessageBytes
	switch {
	case elapsed >= checkInterval && enoughBytes:
		u.decide()
		u.startCheck()
	case elapsed >= maxCheckInterval:
		u.laggard = 0
		u.startCheck()
	}
}

// startCheck starts to measure the stream and the followers anew.
func (u *catchUp) startCheck() {
	u.check = newMeter(u.now, u.stream.appliedBytes)
	u.checkedCommit = u.rawNode.BasicStatus().Commit
	u.ticks = 0
	u.busyTicks = 0
	for _, peer := range u.peers {
		peer.catchUp = catchUpSample{ackedIndex: peer.acks.index}
	}
}

// pace returns how many entries a follower has acknowledged since the last check, for each entry
// that was committed.
func (u *catchUp) pace(peer *peer) float64 {
	committed := u.rawNode.BasicStatus().Commit - u.checkedCommit
	return float64(peer.acks.index-peer.catchUp.ackedIndex) / float64(max(committed, 1))
}

// decide sets a limit for a follower that needs one, or lifts a limit that does not help.
func (u *catchUp) decide() {
	if u.laggard != 0 {
		// The link has nothing to spare until the queue that the stream has built up is gone.
		inEffect := u.check.rate(u.now, u.stream.appliedBytes) < u.rate*9/8
		if inEffect && u.pace(u.peer(u.laggard)) <= 1 {
			u.laggard = 0
			u.retry = u.retry.after(u.now)
		}
		return
	}

	// Without the prospect of a cascade, the clients would not get back what the limit costs them.
	if _, mayCascade := u.cfg.Zone(u.cfg.ID); !mayCascade || u.now < u.retry.until {
		return
	}

	// A stream that pauses by itself does not fill the link.
	if 4*u.busyTicks < 3*u.ticks {
		return
	}

	for _, id := range u.members {
		if id != u.cfg.ID && u.needsLimit(u.peer(id)) {
			u.laggard = id
			u.endsAt = u.now + limitLength
			u.rate = catchUpShare * u.check.rate(u.now, u.stream.appliedBytes)
			return
		}
	}
}

// needsLimit reports whether a follower is behind, and only the network keeps it from gaining.
func (u *catchUp) needsLimit(peer *peer) bool {
	pace := u.pace(peer)
	keepsPace := pace >= 7.0/8 && pace < 5.0/4
	starved := 4*peer.catchUp.starvedTicks >= 3*u.ticks
	return u.isActive(peer) && u.stream.isBehind(peer) && keepsPace && starved
}
