package capacity

import (
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/volume"
)

func TestDecide(t *testing.T) {
	const logged = 1 << 30 // the leader's position in the log
	roomy := peerreport.Space{Free: 900, Total: 1000, Reserve: 100, Ceiling: 850, LogEnd: logged + 9}
	full := peerreport.Space{Free: 90, Total: 1000, Reserve: 100, Below: true, Ceiling: 40, LogEnd: logged + 1}
	exhausted, behind := full, roomy
	exhausted.Exhausted = true
	behind.LogEnd = 5

	peer := func(s peerreport.Space, inSync bool) core.PeerStatus {
		return core.PeerStatus{Active: true, InSync: inSync, Report: (&peerreport.Report{Space: s}).Encode()}
	}
	down := peer(full, false)
	learner := peer(full, true)
	down.Active = false
	learner.Learner = true

	for _, tt := range []struct {
		name            string
		b, c            core.PeerStatus
		full, exhausted bool
		end             uint64
	}{
		{"one is full", peer(roomy, true), peer(full, true), true, false, logged + 1},
		{"one is full and slow", peer(roomy, true), peer(full, false), true, false, logged + 1},
		{"one is far behind", peer(roomy, true), peer(behind, false), false, false, logged + 9},
		{"one is down", peer(roomy, true), down, false, false, logged + 9},
		{"one has no vote", peer(roomy, true), learner, false, false, logged + 9},
		{"one is exhausted", peer(roomy, true), peer(exhausted, true), true, false, logged + 9},
		{"one is exhausted and has fallen behind", peer(roomy, true), peer(exhausted, false), false, false, logged + 9},
		{"the majority needs the exhausted one", down, peer(exhausted, false), true, true, logged + 9},
	} {
		status := &core.Status{Peers: []core.PeerStatus{tt.b, tt.c}}
		got := Decide(NodeSpace{Space: roomy}, volume.Footprint{Used: 50, Logged: logged}, status)

		if got.Full != tt.full || got.Exhausted != tt.exhausted || got.LogEnd != tt.end {
			t.Errorf("%s: got %+v, want Full %v, Exhausted %v and LogEnd %d",
				tt.name, got, tt.full, tt.exhausted, tt.end)
		}
		if (len(got.Short) > 0) != tt.full {
			t.Errorf("%s: the nodes short of space are %v; want some: %v", tt.name, got.Short, tt.full)
		}
		if (got.Available() == 800) == tt.full {
			t.Errorf("%s: %d bytes are available; want 800: %v", tt.name, got.Available(), !tt.full)
		}
	}
}

func TestLacksOnlyInodes(t *testing.T) {
	for _, tt := range []struct {
		name                  string
		free, files, allFiles uint64
		want                  bool
	}{
		{"enough of both", 900, 700, 800, false},
		{"few inodes", 900, 5, 800, true},
		{"few bytes", 10, 700, 800, false},
		{"no inodes for lack of bytes, as on ZFS", 0, 0, 800, false},
		{"inodes on demand, as on Btrfs", 900, 0, 0, false},
	} {
		var disk, fast NodeSpace
		disk.Space = peerreport.Space{Free: tt.free, Reserve: 100, Files: tt.files, AllFiles: tt.allFiles}
		fast.Fast = peerreport.FastSpace{Free: tt.free, Reserve: 100, Files: tt.files, AllFiles: tt.allFiles}

		if got := disk.LacksOnlyInodes(); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
		if got := fast.FastLacksOnlyInodes(); got != tt.want {
			t.Errorf("%s, on a fast part: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestSharesFullDisk(t *testing.T) {
	const total = 1 << 30
	empty := peerreport.Space{Total: total, Exhausted: true}
	belowFloor := peerreport.Space{Total: total, Free: floorBytes - 1, Exhausted: true}
	emptyFast := peerreport.Space{Total: total, Free: total, Exhausted: true, Fast: peerreport.FastSpace{Total: total}}

	for _, tt := range []struct {
		name       string
		refusedAgo time.Duration
		peer       peerreport.Space
		want       bool
	}{
		{"both have nothing left", 0, empty, true},
		{"the peer's fast part has nothing left", 0, emptyFast, true},
		{"the peer can still log removals", 0, belowFloor, false},
		{"the peer is a witness", 0, peerreport.Space{}, false},
		{"this disk has stopped responding", refusalReportTime, empty, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			parts := Parts{Data: new(Disk)}
			parts.Data.refusedAt.Store(new(time.Now()))
			time.Sleep(tt.refusedAgo)

			if got := parts.SharesFullDisk((&peerreport.Report{Space: tt.peer}).Encode()); got != tt.want {
				t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
			}
		})
	}
}
