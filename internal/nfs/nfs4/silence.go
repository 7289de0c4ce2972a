package nfs4

import (
	"maps"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
)

// maxSweepGap is the longest time between two calls of DueCommands on a healthy leader.
const maxSweepGap = int64(2500 * time.Millisecond)

// SilenceLimit returns how long a Linux client may show no sign of life after a recall before it
// can lose its delegations: 12.5 s for DefaultLease. DueCommands runs each second, so a writer
// waits for 13 to 14 s.
func SilenceLimit(lease time.Duration) time.Duration { return lease * 125 / 600 }

// reconnectLimit returns how long a leader may have to wait for a live Linux client that awaits
// no reply: 13.7 s for DefaultLease.
func reconnectLimit(lease time.Duration) time.Duration { return lease * 137 / 600 }

// takeoverLimit returns how long a live Linux client may need to find a new leader: 24 s for
// DefaultLease. One that has missed its tickle notices only at its keepalive, after 20 s. A
// failover must not cost it its locks.
func takeoverLimit(lease time.Duration) time.Duration { return lease * 2 / 5 }

// silence is what the leader knows about how clients react to recalls. Leader.mu guards it.
type silence struct {
	leadsSince int64
	// attentiveSince is the time since which this leader would have heard any client promptly.
	attentiveSince, lastSweep int64
	// answered holds the delegations whose recalls were answered, and denied those that their
	// clients have never received.
	answered, denied map[uint64]bool
	// unanswered holds the clients that have answered none of their recalls for a whole sweep.
	unanswered map[locks.ClientID]bool
}

func newSilence(nowNS int64) silence {
	return silence{
		leadsSince:     nowNS,
		attentiveSince: nowNS,
		lastSweep:      nowNS,
		unanswered:     make(map[locks.ClientID]bool),
		denied:         make(map[uint64]bool),
		answered:       make(map[uint64]bool),
	}
}

// RecallAnswered records that a client has answered a recall, with or without an error. It is
// alive, and gets a full lease to return its delegations.
func (f *Leader) RecallAnswered(recall *locks.Recall) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.silence.answered[recall.ID] = true
	delete(f.silence.denied, recall.ID)
}

// DropLostGrant has DueCommands drop a delegation that its client denies having, although it awaits
// no reply that could grant it.
func (f *Leader) DropLostGrant(recall *locks.Recall) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.silence.denied[recall.ID] = true
}

// silenceCommands returns the commands that end the wait for delegations which will not be
// returned, because the holder is dead or never got them. It uses the timers of overdueCommands.
// version is the cluster version. The caller holds the tables' lock and f.mu.
func (f *Leader) silenceCommands(version uint32, nowNS int64) (commands [][]byte) {
	cfg := &f.program.cfg
	known := &f.silence
	recalls := f.program.table.Delegations.Recalls()

	// A leader that is starved may simply not have read what a client has sent.
	backlogged := cfg.Backlogged != nil && cfg.Backlogged()
	if backlogged || nowNS-known.lastSweep > maxSweepGap {
		known.attentiveSince = nowNS
		clear(known.denied)
	}
	known.lastSweep = nowNS

	ended := func(id uint64, _ bool) bool {
		timer, recalled := f.recallTimer[id]
		return !recalled || timer.revoked
	}
	maps.DeleteFunc(known.answered, ended)
	maps.DeleteFunc(known.denied, ended)
	clear(known.unanswered)
	if version < clusterversion.PromptRevocation {
		return nil
	}

	judged := make(map[locks.ClientID]bool)
	for _, recall := range recalls {
		if known.answered[recall.ID] {
			judged[recall.Client] = true
		}
		if !known.denied[recall.ID] {
			continue
		}

		// A client with an open may be reporting its locks, before it returns the delegation.
		recent := nowNS-f.recallTimer[recall.ID].since < int64(SilenceLimit(cfg.Lease))
		if !recent || !f.program.table.Opens.HasOpen(recall.Client, recall.Ino) {
			commands = append(commands, numberCommand(commandLostGrant, recall.ID))
		}
	}

	back := make(map[locks.ClientID]bool)
	for _, recall := range recalls {
		if recall.Silent && judged[recall.Client] && !back[recall.Client] {
			back[recall.Client] = true
			commands = append(commands, clientCommand(commandHeard, recall.Client))
		}
	}

	attentive := nowNS-known.attentiveSince >= int64(reconnectLimit(cfg.Lease)) &&
		nowNS-known.leadsSince >= int64(takeoverLimit(cfg.Lease))
	for _, recall := range recalls {
		awaited := !recall.Revoked && !recall.Courtesy && !recall.Overdue
		since := f.recallTimer[recall.ID].since
		if !awaited || since == nowNS || judged[recall.Client] {
			continue
		}
		known.unanswered[recall.Client] = true

		silentFor := nowNS - max(since, f.leases.RenewedAt(recall.Client))
		export := f.program.table.Delegations.ExportOf(recall.ID)
		reconnects := cfg.HoldsRenewals && f.program.table.IsLinux(recall.Client) &&
			f.program.delegatesWritable(export, version)
		if reconnects && attentive && silentFor >= int64(SilenceLimit(cfg.Lease)) {
			judged[recall.Client] = true
			commands = append(commands, clientCommand(commandSilent, recall.Client))
		}
	}
	return commands
}
