package pair

import (
	"slices"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/raft/core"
)

// TestPausedNodeFences has a node whose peer is dead, and whose own pauses have lengthened the
// lease. It must discount only pauses that are long compared to the silence that it waits for.
func TestPausedNodeFences(t *testing.T) {
	for pause, want := range map[time.Duration]bool{2500 * time.Millisecond: true, 8 * time.Second: false} {
		member := staticMember{status: core.PairStatus{State: core.PairReady, SilentFor: time.Hour}}
		view := &View{
			Device:      config.Fence{Agent: "fence_x"},
			FencesFirst: true,
			GroupLease:  20 * time.Second,
			Members:     map[uint32]Member{cluster.OwnGroup: member},
		}

		node := New("a", 0)
		var order Order
		for ; view.Now < time.Minute; view.Now += pause {
			order, _ = node.HandleReport(view, Report{})
		}
		if got := order.Fence != ""; got != want {
			t.Errorf("with pauses of %v, the node fences: %t, want %t", pause, got, want)
		}
	}
}

// TestFollowerOfSlowLeaderKeepsGroups has a follower that gets heartbeats, and so cannot tell by
// itself whether the leader serves.
func TestFollowerOfSlowLeaderKeepsGroups(t *testing.T) {
	const lease = 6 * time.Second
	viewAt := func(now, unservedFor time.Duration) *View {
		member := staticMember{status: core.PairStatus{State: core.PairReady, UnservedFor: unservedFor}}
		return &View{
			Now:        now,
			Device:     config.Fence{Agent: "fence_x"},
			GroupLease: lease,
			Members:    map[uint32]Member{cluster.OwnGroup: member},
		}
	}

	for unservedFor, want := range map[time.Duration]time.Duration{0: 0, time.Second: 0, 2 * time.Second: lease} {
		leader, follower := New("a", 0), New("b", 0)
		const asked = 10 * time.Second
		response := leader.Answer(viewAt(asked, unservedFor), follower.Question())
		follower.HandleResponse(viewAt(asked+time.Second, 0), asked, response)

		// The leader may have begun to serve right after its answer.
		view := viewAt(asked+2*time.Second, 0)
		order, _ := follower.HandleReport(view, Report{})
		if order.Keep != 0 || order.KeepEarlier != want || (want != 0 && view.Now-order.Age != asked) {
			t.Errorf("unserved for %v: got %+v, want a lease of %v from the question on", unservedFor, order, want)
		}
	}
}

// TestLeaderLostAsTimingLengthens loses the leader when the leader lease has its greatest length,
// and the group still has its shortest one, which was about to be renewed.
func TestLeaderLostAsTimingLengthens(t *testing.T) {
	const (
		lease   = 6 * time.Second
		lostAt  = time.Second
		forever = time.Hour
	)
	for name, tt := range map[string]struct {
		silence time.Duration
		stopsBy time.Duration // 0 if the group must keep running
	}{
		"lost":                       {silence: forever},
		"never silent, but no lease": {stopsBy: lease * 2 / 3},
		"back, but no lease":         {silence: 4 * time.Second, stopsBy: lease - time.Second/2},
	} {
		var holder failover.LeaseHolder
		groups := []failover.Order{{Spec: config.NewGroup("x"), Epoch: 1}}
		holder.HandleAnswer(0, failover.Answer{For: lease, Groups: groups})
		holder.Next(0)

		node := New("b", 0)
		var stoppedAt time.Duration
		for now := lostAt; now < 20*time.Second && stoppedAt == 0; now += time.Second / 4 {
			if len(holder.Next(now)) > 0 {
				stoppedAt = now
			}

			status := core.PairStatus{State: core.PairReady}
			if silentFor := now - lostAt; silentFor < tt.silence {
				status.SilentFor = silentFor
				status.UnservedFor = max(0, silentFor-config.MaxLease)
			}
			order, _ := node.HandleReport(&View{
				Now:        now,
				Device:     config.Fence{Agent: "fence_x"},
				GroupLease: lease,
				Members:    map[uint32]Member{cluster.OwnGroup: staticMember{status: status}},
			}, Report{})
			if order.Keep != 0 {
				holder.KeepLeases(now, order.Keep)
			}
			if order.KeepSoon {
				holder.DelayStops(now)
			}
		}

		if stoppedAt != tt.stopsBy {
			t.Errorf("%s: the group stops at %v, want %v (0 is never)", name, stoppedAt, tt.stopsBy)
		}
		if end := holder.LeaseEnd("x", 1); tt.stopsBy != 0 && end != lease {
			t.Errorf("%s: the lease ends at %v, want %v", name, end, lease)
		}
	}
}

// TestNodeWithoutCopyFencesLate lets the node with the only usable copy win a fencing race.
func TestNodeWithoutCopyFencesLate(t *testing.T) {
	members := &survey{}
	favored := &View{Device: config.Fence{Agent: "fence_x"}, FencesFirst: true, Unusable: []uint32{7}}
	other := &View{Device: config.Fence{Agent: "fence_x"}}

	without := fencingDelay(favored, members, false /* off */)
	with := fencingDelay(other, members, false /* off */)
	if without < with+powerDelay {
		t.Errorf("the node without the copy waits %v, and the other %v; want a head start for that one", without, with)
	}
}

// voucherMember records what is done with a member that is ready to continue alone.
type voucherMember struct {
	staticMember
	redeemed, alone bool
}

func (m *voucherMember) Redeem(core.Voucher) bool {
	m.redeemed = true
	return true
}

func (m *voucherMember) ContinueAlone() bool {
	m.alone = true
	return true
}

// TestUnusableCopy delays the messages with which a node leaves one group. The survivor must not
// continue alone while the other node can still come to hold one of its vouchers.
func TestUnusableCopy(t *testing.T) {
	const volume = 7
	var now time.Duration
	viewOf := func(member *voucherMember) *View {
		now += time.Millisecond
		view := &View{Now: now, Device: config.Fence{Agent: "fence_x"}, Unusable: []uint32{volume}}
		if member != nil {
			view.Members = map[uint32]Member{volume: member}
		}
		return view
	}
	newMember := func() *voucherMember {
		status := core.PairStatus{State: core.PairReady, Voucher: core.Voucher{Index: 1}}
		return &voucherMember{staticMember: staticMember{status: status}}
	}
	// ask returns a function that delivers the response to a question.
	ask := func(from, to *Node, answering *voucherMember) func(*voucherMember) {
		now += time.Millisecond
		asked := now
		response := to.Answer(viewOf(answering), from.Question())
		return func(receiving *voucherMember) { from.HandleResponse(viewOf(receiving), asked, response) }
	}

	t.Run("a voucher is under way", func(t *testing.T) {
		a, b := New("a", now), New("b", now)
		survivor, reopened := newMember(), newMember()

		deliverVoucher := ask(b, a, survivor)
		ask(a, b, nil)(survivor)
		deliverVoucher(reopened)
		if !survivor.alone || reopened.redeemed {
			t.Errorf("alone: %t, redeemed: %t; want only the first", survivor.alone, reopened.redeemed)
		}
	})

	t.Run("the notice is late", func(t *testing.T) {
		a, b := New("a", now), New("b", now)
		survivor, reopened := newMember(), newMember()

		deliverNotice := ask(a, b, nil)
		ask(b, a, survivor)(reopened)
		deliverNotice(survivor)
		if survivor.alone || !reopened.redeemed {
			t.Errorf("alone: %t, redeemed: %t; want only the second", survivor.alone, reopened.redeemed)
		}
	})
}

// A node stays for the readers if the other one's disk is as full as its own.
func TestBothDisksFull(t *testing.T) {
	hung := core.PairStatus{State: core.PairReady, DiskHangs: true}
	full := core.PairStatus{State: core.PairReady, DiskHangs: true, BothFull: true}
	view := &View{Now: time.Second, Device: config.Fence{Agent: "fence_x"}}
	view.Members = map[uint32]Member{cluster.OwnGroup: staticMember{status: hung}, 1: staticMember{status: full}}

	node := New("a", 0)
	node.lastContact = view.Now
	node.lastResponse = Response{Fit: true}
	node.updateBlocking(view, node.poll(view))
	if node.diskIsBlocking() {
		t.Error("the node leaves, although the other has no space either")
	}

	view.Members[2] = staticMember{status: hung}
	node.updateBlocking(view, node.poll(view))
	if !node.diskIsBlocking() {
		t.Error("the node stays, although another of its disks hangs")
	}
}

// TestHungDiskBesideUnusableCopy has a node whose disk hangs while the other lacks some copies.
func TestHungDiskBesideUnusableCopy(t *testing.T) {
	for _, tt := range []struct {
		name           string
		hung, unusable []uint32
		leaves         bool
	}{
		{"the other node has all copies", []uint32{1}, nil, true},
		{"it lacks one on the hung disk", []uint32{1, 2}, []uint32{2}, true},
		{"it lacks an idle one", []uint32{cluster.OwnGroup, 1}, []uint32{2}, true},
		{"it lacks the only one that hangs", []uint32{1}, []uint32{1}, false},
		{"it lacks all volumes, which work here", []uint32{cluster.OwnGroup}, []uint32{1, 2}, false},
	} {
		viewOf := func(hung, without []uint32) *View {
			view := &View{Now: time.Second, Device: config.Fence{Agent: "fence_x"}, Unusable: without}
			view.Members = map[uint32]Member{}
			for _, id := range []uint32{cluster.OwnGroup, 1, 2} {
				status := core.PairStatus{State: core.PairReady, DiskHangs: slices.Contains(hung, id)}
				if !slices.Contains(without, id) {
					view.Members[id] = staticMember{status: status}
				}
			}
			return view
		}

		node, other := New("a", 0), New("b", 0)
		view := viewOf(tt.hung, nil)
		node.lastContact = view.Now
		node.lastResponse = other.Answer(viewOf(nil, tt.unusable), node.Question())
		node.updateBlocking(view, node.poll(view))
		if got := node.diskIsBlocking(); got != tt.leaves {
			t.Errorf("%s: the node leaves: %t, want %t", tt.name, got, tt.leaves)
		}
	}
}
