package sim

import (
	"bytes"
	"encoding/binary"
	"errors"
	"path"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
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
	// DelegateNewFiles takes files for old too early.
	DelegateNewFiles
	// ForgetLockHistory does not store which files were recently locked.
	ForgetLockHistory
	// SkipGrace grants a lock that a client of the predecessor has yet to reclaim.
	SkipGrace
	// ForgetOldHandles leaves the handles of the predecessor out of the index.
	ForgetOldHandles
	// ForgetAudit does not store the records of the audit log.
	ForgetAudit
	// WriteLate answers an entry before its file data has been written.
	WriteLate
	// StrandRestored leaves the files of a restored directory in the dataset that they came from.
	StrandRestored
	mutations
)

func (m Mutation) String() string {
	names := [...]string{
		"none", "ack-before-majority", "skip-log-sync", "skip-object-sync", "serve-after-lease", "forget-reply",
		"apply-twice", "cut-snapshot", "ignore-damage", "witness-ahead", "begin-anew", "forget-incarnation",
		"lead-without-disk", "keep-front", "forget-acks", "locks-apart", "lose-file", "admit-unlisted-clients",
		"ignore-delegations", "forget-delegations", "endless-logs", "grow-on-full-disk", "no-ballast",
		"skip-verification", "skip-repair", "settle-without-sync", "overwrite-held-pack", "forget-missing",
		"fold-stale-patch", "skip-sweep", "restart-snapshot",
		"forget-versions", "skip-reclaim", "miscount-usage",
		"free-unsettled", "deny-unsettled", "trust-predecessor", "lose-opens", "forget-open-replies",
		"keep-orphans", "never-log-opens",
		"forget-power-loss", "store-ahead-of-log", "hide-loss", "forget-xids", "forget-owners", "misread-acl",
		"lose-closes", "forget-close-replies", "close-doubtful", "drop-granted-offers", "disown-offers",
		"delegate-new-files", "forget-lock-history",
		"skip-grace", "forget-old-handles", "forget-audit", "write-late", "strand-restored",
	}
	if int(m) < len(names) {
		return names[m]
	}
	return "?"
}

// Mutations returns all mutations except NoMutation.
func Mutations() []Mutation {
	var all []Mutation
	for mutation := NoMutation + 1; mutation < mutations; mutation++ {
		all = append(all, mutation)
	}
	return all
}

// ParseMutation returns the mutation with the given name.
func ParseMutation(name string) (Mutation, bool) {
	for mutation := range mutations {
		if mutation.String() == name {
			return mutation, true
		}
	}
	return NoMutation, false
}

// forgeAck forges a follower's acknowledgment of entries that it has not received
// (AckBeforeMajority).
func forgeAck(msg raftpb.Message) (raftpb.Message, bool) {
	if msg.Type != raftpb.MsgApp || len(msg.Entries) == 0 {
		return msg, false
	}
	return raftpb.Message{
		Type:  raftpb.MsgAppResp,
		From:  msg.To,
		To:    msg.From,
		Term:  msg.Term,
		Index: msg.Entries[len(msg.Entries)-1].Index,
	}, true
}

// cutLog truncates the log at a damaged record and reports whether it did (IgnoreDamage).
func (n *simNode) cutLog(err error) bool {
	var damage *wal.CorruptError
	if n.world.cfg.Mutation != IgnoreDamage || !errors.As(err, &damage) {
		return false
	}

	segment, err := n.disk.Open(damage.File)
	if err != nil {
		return false
	}
	defer segment.Close()

	if err := zeroFrom(segment, damage.Offset); err != nil {
		return false
	}

	// The later segments must go too. Their names sort in the order of the log.
	names, _ := n.disk.List(path.Dir(damage.File))
	for _, name := range names {
		if path.Ext(name) == ".seg" && name > path.Base(damage.File) {
			_ = n.disk.Remove(path.Join(path.Dir(damage.File), name))
		}
	}

	n.store = newStore(n.world, n.rng) // it may be ahead of the log now
	n.damaged = false
	return true
}

// zeroFrom durably replaces the rest of a segment with zeros.
func zeroFrom(segment vfs.File, offset int64) error {
	size, err := segment.Size()
	if err != nil {
		return err
	}

	if err := segment.Truncate(offset); err != nil {
		return err
	}
	if err := segment.Truncate(size); err != nil {
		return err
	}
	return segment.Sync()
}

// releasedPacks denies that the log holds any pack (OverwriteHeldPack).
type releasedPacks struct{ content.Packs }

func (releasedPacks) Holds(uint64) bool { return false }

// loses reports whether a mutation loses a change of the metadata. See the keys in packages schema
// and content.
func (m Mutation) loses(op store.Op) bool {
	prefix := op.Key[0]
	switch m {
	case ForgetMissing:
		const missingExtents, missingCount = 'r', 'u'
		return prefix == missingExtents || prefix == missingCount
	case ForgetVersions:
		const kindAt = 17 // after the prefix, the inode and the epoch
		return prefix == schema.PrefixVersion && len(op.Key) > kindAt && op.Key[kindAt] == byte(schema.VersionDirent)
	case ForgetOwners:
		const nfs4Program, keyOwner = 4, locks.ProtocolKeys + 5 // as in package nfs4
		return bytes.HasPrefix(op.Key, []byte{schema.PrefixProgram, nfs4Program, keyOwner})
	case ForgetLockHistory:
		const nfs4Program, keyHistory = 4, 'n' // as in package locks
		return bytes.HasPrefix(op.Key, []byte{schema.PrefixProgram, nfs4Program, keyHistory})
	case ForgetOldHandles:
		// after the prefix, the length and the first byte of an oldHandle
		const nameAt = 3
		return prefix == schema.PrefixFormer && op.Key[nameAt] != '/' // the setup needs the root
	case ForgetAudit:
		const prefixLocal, auditRecord = 'x', '#'
		return prefix == prefixLocal && op.Key[1] == auditRecord
	case StrandRestored:
		const kindEnd = 2 // after the prefix and the kind
		return bytes.HasPrefix(op.Key, schema.JobKey{Kind: schema.QueueAssign}.Encode()[:kindEnd])
	case SkipReclaim:
		return prefix == schema.PrefixChanged
	case MiscountUsage:
		const kindAt = 9 // after the prefix and the dataset
		return prefix == schema.PrefixCounter && len(op.Key) > kindAt && op.Key[kindAt] == byte(schema.User)
	}
	return false
}

// cutSnapshot has no records of blocks (CutSnapshot).
type cutSnapshot struct{ store.MetaSnapshot }

func (s cutSnapshot) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	return s.MetaSnapshot.Scan(lo, hi, func(key, value []byte) bool {
		return key[0] == content.PrefixChunk || fn(key, value)
	})
}

// renewFolds makes the folds in an entry name the current versions of their patches
// (FoldStalePatch).
func (st *simStore) renewFolds(entry []byte) {
	var decoded volume.Entry
	if volume.DecodeEntry(entry, &decoded) != nil || decoded.Kind != volume.EntryFold {
		return
	}

	for fold := range slices.Chunk(decoded.Payload, foldBytes) {
		fileID := binary.BigEndian.Uint64(fold)
		block := binary.BigEndian.Uint64(fold[8:])
		version := fold[16:24]

		key := content.Key(content.PrefixPatch, fileID, block)
		if patch, err := st.Mem.Get(key); err == nil {
			copy(version, patch) // a patch begins with its version, and this changes entry in place
		}
	}
}

// faults returns a mix of faults that exposes the mutation quickly, or nil if any mix will do.
func (m Mutation) faults() *Faults {
	mix := &Faults{RetainBytes: 64 << 10}
	switch m {
	case WitnessAhead:
		// Crash the only replica after the other is permanently lost, with disks slower than the
		// network.
		mix.Interval = 60 * time.Millisecond
		mix.Noticed = 1
		mix.Weights[faultSlowDisk] = 4
		mix.Weights[faultCrash] = 4
		mix.Weights[faultReplace] = 4
		mix.Weights[faultHeal] = 1
	case ServeAfterLease:
		// Keep leaders unaware of their successors, and keep clients connected to them.
		mix.Interval = 250 * time.Millisecond
		mix.AtLeader = 1
		mix.KeepClients = true
		mix.Weights[faultIsolate] = 2
		mix.Weights[faultHeal] = 1
		mix.Weights[faultClientDrop] = 1
	case IgnoreDamage:
		// Cause damage that shows up soon, while other nodes are down.
		mix.Interval = 60 * time.Millisecond
		mix.Weights[faultRot] = 4
		mix.Weights[faultKill] = 6
		mix.Weights[faultIsolate] = 3
		mix.Weights[faultHeal] = 3
	case KeepFront:
		// Make nodes lose and regain leadership.
		mix.Interval = 100 * time.Millisecond
		mix.AtLeader = 0.9
		mix.Weights[faultTransfer] = 6
		mix.Weights[faultIsolate] = 2
		mix.Weights[faultPause] = 2
		mix.Weights[faultHeal] = 4
	case ForgetIncarnation:
		// Lose and restore disks while other nodes are down.
		mix.Interval = 250 * time.Millisecond
		mix.AtLeader = 0.8
		mix.Weights[faultReplace] = 2
		mix.Weights[faultIsolate] = 2
		mix.Weights[faultKill] = 2
		mix.Weights[faultHeal] = 6
	case ForgetAcks:
		// Roll back nodes while leadership changes.
		mix.Interval = 150 * time.Millisecond
		mix.AtLeader = 0.7
		mix.Rollback = 0.5
		mix.Weights[faultKill] = 4
		mix.Weights[faultIsolate] = 3
		mix.Weights[faultHeal] = 5
	case ForgetDelegations, DisownOffers:
		mix.Interval = 250 * time.Millisecond
		mix.AtLeader = 1
		mix.Weights[faultTransfer] = 6
		mix.Weights[faultCrash] = 2
		mix.Weights[faultHeal] = 4
	case SkipVerification, SkipRepair:
		mix.Interval = 300 * time.Millisecond
		mix.Weights[faultObjectRot] = 1
	case CutSnapshot, SettleWithoutSync, ForgetMissing, RestartSnapshot:
		// Make nodes fall behind the log, and interrupt them while they catch up.
		mix.Interval = 250 * time.Millisecond
		mix.RetainBytes = 4 << 10
		mix.AtLeader = 0.01
		mix.Long = 0.4
		mix.Weights[faultCrash] = 4
		mix.Weights[faultTransfer] = 1
		mix.BreakSnapshots = 0.1
		mix.EagerCheckpoints = m != SettleWithoutSync // a checkpoint syncs the blocks too
	case ForgetVersions, SkipReclaim, MiscountUsage, MisreadACL, SkipGrace, ForgetOldHandles, ForgetAudit,
		StrandRestored:
		mix.Interval = time.Second // they need no faults
	case FreeUnsettled, DenyUnsettled, TrustPredecessor, CloseDoubtful:
		mix.Interval = 150 * time.Millisecond
		mix.AtLeader = 1
		mix.Weights[faultTransfer] = 1
	case ForgetOwners:
		mix.Interval = 250 * time.Millisecond
		mix.AtLeader = 1
		mix.EagerCheckpoints = true
		mix.Weights[faultCrash] = 1
	case ForgetXIDs:
		mix.Interval = 250 * time.Millisecond
		mix.Weights[faultClientDrop] = 1
	case ForgetOpenReplies, ForgetCloseReplies:
		// Lose replies, and change the leader before the clients retry.
		mix.Interval = 50 * time.Millisecond
		mix.AtLeader = 1
		mix.Weights[faultTransfer] = 1
		mix.Weights[faultClientDrop] = 1
	case LoseOpens, KeepOrphans, NeverLogOpens, LoseCloses, DropGrantedOffers, DelegateNewFiles, ForgetLockHistory:
		mix.Interval = time.Second // they need no faults
	case ForgetPowerLoss:
		mix.Interval = 400 * time.Millisecond
		mix.AtLeader = 0.01
		mix.Memory = true
		mix.Weights[faultCrash] = 1
	case StoreAheadOfLog, HideLoss:
		mix.Interval = time.Second
		mix.Memory = true
		mix.Blackout = true
	case LoseFile:
		mix.Interval = 100 * time.Millisecond
		mix.Weights[faultInodes] = 1
	case LeadWithoutDisk:
		mix.Interval = 3 * time.Second
		mix.AtLeader = 1
		mix.Weights[faultHang] = 1
	default:
		return nil
	}
	return mix
}

// diskTimeout returns Config.DiskTimeout for all replicas.
func (m Mutation) diskTimeout() time.Duration {
	if m == LeadWithoutDisk {
		return 24 * time.Hour
	}
	return 0 // the default
}
