package sim

import (
	"encoding/binary"
	"errors"
	"path"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// Mutation is a deliberate bug that shows that the checks detect it.
type Mutation uint8

// The mutations.
const (
	// NoMutation leaves the system unchanged.
	NoMutation Mutation = iota
	// AckBeforeMajority counts an entry as stored by a follower before it is on the follower's
	// disk.
	AckBeforeMajority
	// SkipLogSync skips every other sync of the log.
	SkipLogSync
	// SkipObjectSync skips the sync of objects in checkpoints.
	SkipObjectSync
	// ServeAfterLease lets a leader answer after its lease has expired, until it learns of another
	// leader.
	ServeAfterLease
	// ForgetReply loses recorded replies when a replica restarts.
	ForgetReply
	// ApplyTwice re-executes a call that was already executed.
	ApplyTwice
	// CutSnapshot leaves the records of blocks out of snapshots.
	CutSnapshot
	// IgnoreDamage treats any damaged record as a torn write and ends the log before it.
	IgnoreDamage
	// WitnessAhead lets a leader send the witness entries that are neither on its own disk nor on
	// the other replica.
	WitnessAhead
	// BeginAnew lets a node that lost its disk act as a new member.
	BeginAnew
	// ForgetIncarnation lets a node start with outdated files after it has continued without them.
	ForgetIncarnation
	// LeadWithoutDisk lets a leader whose disk hangs remain the leader.
	LeadWithoutDisk
	// KeepFront lets a node that regains leadership reuse the client state from its previous term.
	KeepFront
	// ForgetAcks makes nodes forget what their peers have acknowledged, so that a rollback goes
	// unnoticed.
	ForgetAcks
	// LocksApart keeps NFSv3 locks in a separate table.
	LocksApart
	// LoseFile treats a file that could not be created as written.
	LoseFile
	// AdmitUnlistedClients grants client access to machines that no export allows.
	AdmitUnlistedClients
	// IgnoreDelegations allows changes to files that are delegated to clients.
	IgnoreDelegations
	// ForgetDelegations does the same for a while after a new leader takes over.
	ForgetDelegations
	// EndlessLogs lets each volume on a shared disk retain as much log as it would on its own disk.
	EndlessLogs
	// GrowOnFullDisk lets files grow on a full disk.
	GrowOnFullDisk
	// NoBallast reserves no space for starting on a full disk.
	NoBallast
	// SkipVerification lets damaged blocks pass as intact.
	SkipVerification
	// SkipRepair gives up a faulty block without asking the other replicas.
	SkipRepair
	// SettleWithoutSync records blocks as received before they are durable.
	SettleWithoutSync
	// OverwriteHeldPack changes packs that the log still refers to.
	OverwriteHeldPack
	// ForgetMissing does not record which blocks a snapshot has changed.
	ForgetMissing
	// FoldStalePatch applies a fold although its patch has changed since.
	FoldStalePatch
	// SkipSweep never frees the dead ranges of packs.
	SkipSweep
	// RestartSnapshot starts an interrupted snapshot again from nothing.
	RestartSnapshot
	// ForgetVersions changes directories without keeping the entries that a snapshot sees.
	ForgetVersions
	// SkipReclaim leaves the versions of deleted snapshots behind.
	SkipReclaim
	// MiscountUsage does not store the usage of users.
	MiscountUsage
	// FreeUnsettled frees a removed file although the leader has not ruled out unlogged opens.
	FreeUnsettled
	// DenyUnsettled grants a share reservation on such a file.
	DenyUnsettled
	// TrustPredecessor lets a new leader assume that its predecessor left no unlogged opens.
	TrustPredecessor
	// LoseOpens loses unlogged opens on their way into the log.
	LoseOpens
	// ForgetOpenReplies logs opens without the replies to their OPENs.
	ForgetOpenReplies
	// KeepOrphans never frees the removed files that were retained.
	KeepOrphans
	// NeverLogOpens leaves opens in the leader's memory however long they last.
	NeverLogOpens
	// ForgetPowerLoss lets a node that has lost buffered entries vote as if it had them.
	ForgetPowerLoss
	// StoreAheadOfLog changes objects before the entries that change them are durable.
	StoreAheadOfLog
	// HideLoss continues after a blackout without telling the volume.
	HideLoss
	// ForgetXIDs executes the retransmissions of NFSv4.0 requests that have no sequence number.
	ForgetXIDs
	// ForgetOwners does not store the sequence numbers of NFSv4.0 owners.
	ForgetOwners
	// MisreadACL stores an ACL for another user than the one that was named.
	MisreadACL
	// LoseCloses loses unlogged CLOSEs on their way into the log.
	LoseCloses
	// ForgetCloseReplies logs CLOSEs without their replies.
	ForgetCloseReplies
	// CloseDoubtful lets a new leader assume that its predecessor closed all provisional opens.
	CloseDoubtful
	// DropGrantedOffers ends offers of delegations as if they had not been granted.
	DropGrantedOffers
	// DisownOffers lets a new leader assume that its predecessor granted none of its offers.
	DisownOffers
	// SkipGrace grants a lock that a client of the predecessor has yet to reclaim.
	SkipGrace
	// ForgetOldHandles leaves the handles of the predecessor out of the index.
	ForgetOldHandles
	// ForgetAudit does not store the records of the audit log.
	ForgetAudit
	mutations
)

func (m Mutation) String() string {
	names := [...]string{"none", "ack-before-majority", "skip-log-sync", "skip-object-sync", "serve-after-lease", "forget-reply", "apply-twice", "cut-snapshot", "ignore-damage", "witness-ahead", "begin-anew", "forget-incarnation", "lead-without-disk", "keep-front", "forget-acks", "locks-apart", "lose-file", "admit-unlisted-clients", "ignore-delegations", "forget-delegations", "endless-logs", "grow-on-full-disk", "no-ballast",
		"skip-verification", "skip-repair", "settle-without-sync", "overwrite-held-pack", "forget-missing", "fold-stale-patch", "skip-sweep", "restart-snapshot",
		"forget-versions", "skip-reclaim", "miscount-usage",
		"free-unsettled", "deny-unsettled", "trust-predecessor", "lose-opens", "forget-open-replies", "keep-orphans", "never-log-opens",
		"forget-power-loss", "store-ahead-of-log", "hide-loss", "forget-xids", "forget-owners", "misread-acl",
		"lose-closes", "forget-close-replies", "close-doubtful", "drop-granted-offers", "disown-offers",
		"skip-grace", "forget-old-handles", "forget-audit"}
	if int(m) < len(names) {
		return names[m]
	}
	return "?"
}

// Mutations returns all mutations except NoMutation.
func Mutations() []Mutation {
	var all []Mutation
	for m := NoMutation + 1; m < mutations; m++ {
		all = append(all, m)
	}
	return all
}

// ParseMutation returns the mutation with the given name.
func ParseMutation(name string) (Mutation, bool) {
	i := slices.IndexFunc(append([]Mutation{NoMutation}, Mutations()...), func(m Mutation) bool { return m.String() == name })
	return Mutation(max(i, 0)), i >= 0
}

// forgeAck forges a follower's acknowledgment of entries that it has not received
// (AckBeforeMajority).
func forgeAck(m raftpb.Message) (raftpb.Message, bool) {
	if m.Type != raftpb.MsgApp || len(m.Entries) == 0 {
		return m, false
	}
	return raftpb.Message{Type: raftpb.MsgAppResp, From: m.To, To: m.From, Term: m.Term, Index: m.Entries[len(m.Entries)-1].Index}, true
}

// cutLog truncates the log at a damaged record and reports whether it did (IgnoreDamage).
func (n *node) cutLog(err error) bool {
	var damage *wal.CorruptError
	if n.w.cfg.Mutation != IgnoreDamage || !errors.As(err, &damage) {
		return false
	}
	f, err := n.disk.Open(damage.File)
	if err != nil {
		return false
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil || f.Truncate(damage.Offset) != nil || f.Truncate(size) != nil || f.Sync() != nil {
		return false
	}
	names, _ := n.disk.List(path.Dir(damage.File))
	for _, name := range names {
		if path.Ext(name) == ".seg" && name > path.Base(damage.File) {
			_ = n.disk.Remove(path.Join(path.Dir(damage.File), name))
		}
	}
	n.store = newStore(n.w, n.rng) // it may be ahead of the log now
	n.damaged = false
	return true
}

// releasedPacks denies that the log holds any pack (OverwriteHeldPack).
type releasedPacks struct{ content.Packs }

func (releasedPacks) Holds(uint64) bool { return false }

// loses reports whether a mutation loses a change of the metadata. See the keys in package volume.
func (m Mutation) loses(op store.Op) bool {
	switch prefix := op.Key[0]; m {
	case ForgetMissing:
		return prefix == 'r' || prefix == 'u'
	case ForgetVersions:
		return prefix == 'v' && len(op.Key) > 17 && op.Key[17] == 1
	case ForgetOwners:
		return len(op.Key) > 2 && prefix == 'p' && op.Key[1] == 4 && op.Key[2] == locks.ProtocolKeys+5
	case ForgetOldHandles:
		return prefix == 'H' && op.Key[3] != '/' // the setup needs the root
	case ForgetAudit:
		return prefix == 'x' && op.Key[1] == '#'
	case SkipReclaim:
		return prefix == 'w'
	case MiscountUsage:
		return prefix == 'y' && len(op.Key) > 9 && op.Key[9] == byte(schema.User)
	}
	return false
}

// cutSnapshot has no records of blocks (CutSnapshot).
type cutSnapshot struct{ store.MetaSnapshot }

func (s cutSnapshot) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return s.MetaSnapshot.Scan(lo, hi, func(key, value []byte) bool { return key[0] == content.PrefixChunk || fn(key, value) })
}

// renewFolds makes the folds in an entry name the current versions of their patches
// (FoldStalePatch).
func (st *simStore) renewFolds(entry []byte) {
	var e volume.Entry
	if volume.DecodeEntry(entry, &e) != nil || e.Kind != volume.EntryFold {
		return
	}
	for fold := range slices.Chunk(e.Payload, foldBytes) {
		key := content.Key(content.PrefixPatch, binary.BigEndian.Uint64(fold), binary.BigEndian.Uint64(fold[8:]))
		if patch, err := st.Mem.Get(key); err == nil {
			copy(fold[16:24], patch)
		}
	}
}

// faults returns a mix of faults that exposes the mutation quickly, or nil if any mix will do.
func (m Mutation) faults() *Faults {
	f := &Faults{RetainBytes: 64 << 10}
	switch m {
	case WitnessAhead:
		// Crash the only replica after the other is permanently lost, with disks slower than the
		// network.
		f.Interval = 60 * time.Millisecond
		f.Noticed = 1
		f.Weights[faultSlowDisk], f.Weights[faultCrash], f.Weights[faultReplace], f.Weights[faultHeal] = 4, 4, 4, 1
	case ServeAfterLease:
		// Keep leaders unaware of their successors, and keep clients connected to them.
		f.Interval = 250 * time.Millisecond
		f.AtLeader = 1
		f.KeepClients = true
		f.Weights[faultIsolate], f.Weights[faultHeal], f.Weights[faultClientDrop] = 2, 1, 1
	case IgnoreDamage:
		// Cause damage that shows up soon, while other nodes are down.
		f.Interval = 60 * time.Millisecond
		f.Weights[faultRot], f.Weights[faultKill], f.Weights[faultIsolate], f.Weights[faultHeal] = 4, 6, 3, 3
	case KeepFront:
		// Make nodes lose and regain leadership.
		f.Interval = 100 * time.Millisecond
		f.AtLeader = 0.9
		f.Weights[faultTransfer], f.Weights[faultIsolate], f.Weights[faultPause], f.Weights[faultHeal] = 6, 2, 2, 4
	case ForgetIncarnation:
		// Lose and restore disks while other nodes are down.
		f.Interval = 250 * time.Millisecond
		f.AtLeader = 0.8
		f.Weights[faultReplace], f.Weights[faultIsolate], f.Weights[faultKill], f.Weights[faultHeal] = 2, 2, 2, 6
	case ForgetAcks:
		// Roll back nodes while leadership changes.
		f.Interval = 150 * time.Millisecond
		f.AtLeader = 0.7
		f.Rollback = 0.5
		f.Weights[faultKill], f.Weights[faultIsolate], f.Weights[faultHeal] = 4, 3, 5
	case ForgetDelegations, DisownOffers:
		f.Interval = 250 * time.Millisecond
		f.AtLeader = 1
		f.Weights[faultTransfer], f.Weights[faultCrash], f.Weights[faultHeal] = 6, 2, 4
	case SkipVerification, SkipRepair:
		f.Interval = 300 * time.Millisecond
		f.Weights[faultObjectRot] = 1
	case CutSnapshot, SettleWithoutSync, ForgetMissing, RestartSnapshot:
		// Make nodes fall behind the log, and interrupt them while they catch up.
		f.Interval = 250 * time.Millisecond
		f.RetainBytes = 4 << 10
		f.AtLeader = 0.01
		f.Long = 0.4
		f.Weights[faultCrash], f.Weights[faultTransfer], f.BreakSnapshots = 4, 1, 0.1
		f.EagerCheckpoints = m != SettleWithoutSync // a checkpoint syncs the blocks too
	case ForgetVersions, SkipReclaim, MiscountUsage, MisreadACL, SkipGrace, ForgetOldHandles, ForgetAudit:
		f.Interval = time.Second // they need no faults
	case FreeUnsettled, DenyUnsettled, TrustPredecessor, CloseDoubtful:
		f.Interval = 150 * time.Millisecond
		f.AtLeader = 1
		f.Weights[faultTransfer] = 1
	case ForgetOwners:
		f.Interval = 250 * time.Millisecond
		f.AtLeader = 1
		f.EagerCheckpoints = true
		f.Weights[faultCrash] = 1
	case ForgetXIDs:
		f.Interval = 250 * time.Millisecond
		f.Weights[faultClientDrop] = 1
	case ForgetOpenReplies, ForgetCloseReplies:
		// Lose replies, and change the leader before the clients retry.
		f.Interval = 50 * time.Millisecond
		f.AtLeader = 1
		f.Weights[faultTransfer], f.Weights[faultClientDrop] = 1, 1
	case LoseOpens, KeepOrphans, NeverLogOpens, LoseCloses, DropGrantedOffers:
		f.Interval = time.Second // they need no faults
	case ForgetPowerLoss:
		f.Interval = 400 * time.Millisecond
		f.AtLeader = 0.01
		f.Memory = true
		f.Weights[faultCrash] = 1
	case StoreAheadOfLog, HideLoss:
		f.Interval = time.Second
		f.Memory = true
		f.Blackout = true
	case LoseFile:
		f.Interval = 100 * time.Millisecond
		f.Weights[faultInodes] = 1
	case LeadWithoutDisk:
		f.Interval = 3 * time.Second
		f.AtLeader = 1
		f.Weights[faultHang] = 1
	default:
		return nil
	}
	return f
}

// diskTimeout returns Config.DiskTimeout for all replicas.
func (m Mutation) diskTimeout() time.Duration {
	if m == LeadWithoutDisk {
		return 24 * time.Hour
	}
	return 0 // the default
}
