package durable

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/confchange"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// ConfState is Raft's membership, extended with which members are in sync.
type ConfState struct {
	Voters         []uint64 `json:"voters"`
	Learners       []uint64 `json:"learners,omitempty"`
	VotersOutgoing []uint64 `json:"votersOutgoing,omitempty"`
	LearnersNext   []uint64 `json:"learnersNext,omitempty"`
	AutoLeave      bool     `json:"autoLeave,omitempty"`
	// Out lists the voters that may be missing committed entries, in a group with a witness
	// (core/DESIGN.md, "The witness").
	Out []uint64 `json:"out,omitempty"`
	// Alone means that one of two voters has continued alone, and the other has been a learner
	// since.
	Alone bool `json:"alone,omitempty"`
}

// Has reports whether id is a learner or a voter in either half of the configuration.
func (c ConfState) Has(id uint64) bool {
	return slices.Contains(c.Voters, id) || slices.Contains(c.VotersOutgoing, id) || slices.Contains(c.Learners, id)
}

func confFromRaft(conf raftpb.ConfState) ConfState {
	return ConfState{
		Voters:         conf.Voters,
		Learners:       conf.Learners,
		VotersOutgoing: conf.VotersOutgoing,
		LearnersNext:   conf.LearnersNext,
		AutoLeave:      conf.AutoLeave,
	}
}

// Raft returns the part of c that Raft tracks.
func (c ConfState) Raft() raftpb.ConfState {
	return raftpb.ConfState{
		Voters:         c.Voters,
		Learners:       c.Learners,
		VotersOutgoing: c.VotersOutgoing,
		LearnersNext:   c.LearnersNext,
		AutoLeave:      c.AutoLeave,
	}
}

// voter reports whether id is a voter in either half of the configuration.
func (c ConfState) voter(id uint64) bool {
	return slices.Contains(c.Voters, id) || slices.Contains(c.VotersOutgoing, id)
}

// Joint reports whether the group is in a joint configuration.
func (c ConfState) Joint() bool { return len(c.VotersOutgoing) > 0 }

// WithChange returns result, which Raft computed by applying change to c, with the fields that Raft
// does not track carried over from c. In a group with a witness, a new voter is out of sync until
// the log says otherwise.
func (c ConfState) WithChange(change raftpb.ConfChangeV2, result raftpb.ConfState) ConfState {
	next := confFromRaft(result)

	// A member stays alone until the other one regains its vote or is removed.
	wentAlone := c.Alone || string(change.Context) == contextAlone
	next.Alone = wentAlone && len(next.Voters) == 1 && len(next.Learners) > 0

	members := slices.Concat(next.Voters, next.VotersOutgoing, next.Learners)
	if !slices.ContainsFunc(members, IsWitness) {
		return next
	}

	for _, id := range members {
		wasInSync := c.voter(id) && !slices.Contains(c.Out, id)
		dataVoter := next.voter(id) && !IsWitness(id)
		if dataVoter && !wasInSync {
			next.Out = append(next.Out, id)
		}
	}

	// In a joint configuration, a voter can be listed in both halves.
	slices.Sort(next.Out)
	next.Out = slices.Compact(next.Out)
	return next
}

// WithSyncStep returns c with a member marked as out of sync or in sync, as a SyncChange asks.
func (c ConfState) WithSyncStep(id uint64, out bool) ConfState {
	c.Out = slices.DeleteFunc(slices.Clone(c.Out), func(other uint64) bool { return other == id })
	if out && c.voter(id) {
		c.Out = append(c.Out, id)
		slices.Sort(c.Out)
	}
	return c
}

// A sync step is a log entry that marks a member as in sync or out of sync. It is encoded as a
// membership change that has no effect on Raft, with one of these values as its context.
const (
	contextOut = "holdfast: out of sync"
	contextIn  = "holdfast: in sync"
)

// SyncChange returns the entry that marks a member as out of sync or in sync. It is a membership
// change that changes no member, so that the mark is kept with the configuration.
func SyncChange(id uint64, out bool) raftpb.ConfChangeV2 {
	context := contextIn
	if out {
		context = contextOut
	}
	return raftpb.ConfChangeV2{
		Context: []byte(context),
		Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeUpdateNode, NodeID: id}},
	}
}

// DecodeSyncStep decodes a change created by SyncChange. id is the member, and out says whether it
// is marked as out of sync rather than in sync. ok is false for a real membership change.
func DecodeSyncStep(change raftpb.ConfChangeV2) (id uint64, out, ok bool) {
	context := string(change.Context)
	isUpdate := len(change.Changes) == 1 && change.Changes[0].Type == raftpb.ConfChangeUpdateNode
	marked := context == contextIn || context == contextOut
	if !isUpdate || !marked {
		return 0, false, false
	}
	return change.Changes[0].NodeID, context == contextOut, true
}

// contextAlone marks the membership change by which one of two voters continues alone.
const contextAlone = "holdfast: goes on alone"

// AloneChange returns the change by which one of two voters continues alone. without is the ID of
// the other voter, which becomes a learner.
func AloneChange(without uint64) raftpb.ConfChangeV2 {
	return raftpb.ConfChangeV2{
		Context: []byte(contextAlone),
		Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeAddLearnerNode, NodeID: without}},
	}
}

// DecodeConfChange decodes the membership change in an entry.
func DecodeConfChange(entry *raftpb.Entry) (raftpb.ConfChangeV2, error) {
	if entry.Type == raftpb.EntryConfChange {
		var change raftpb.ConfChange
		if err := change.Unmarshal(entry.Data); err != nil {
			return raftpb.ConfChangeV2{}, fmt.Errorf("decode a membership change: %w", err)
		}
		return change.AsV2(), nil
	}

	var change raftpb.ConfChangeV2
	if err := change.Unmarshal(entry.Data); err != nil {
		return raftpb.ConfChangeV2{}, fmt.Errorf("decode a membership change: %w", err)
	}
	return change, nil
}

// changeConf applies a change to a membership in the same way as Raft. index is the index of the
// change's entry.
func changeConf(conf raftpb.ConfState, change raftpb.ConfChangeV2, index uint64) (raftpb.ConfState, error) {
	// Raft's Changer needs a tracker. It sends no messages here, so its limits do not matter.
	members := tracker.MakeProgressTracker(1 /* maxInflight */, 0 /* maxBytes */)
	cfg, progress, err := confchange.Restore(confchange.Changer{Tracker: members, LastIndex: index}, conf)
	if err != nil {
		return conf, fmt.Errorf("restore the membership: %w", err)
	}
	members.Config = cfg
	members.Progress = progress

	changer := confchange.Changer{Tracker: members, LastIndex: index}
	if change.LeaveJoint() {
		cfg, progress, err = changer.LeaveJoint()
	} else if autoLeave, ok := change.EnterJoint(); ok {
		cfg, progress, err = changer.EnterJoint(autoLeave, change.Changes...)
	} else {
		cfg, progress, err = changer.Simple(change.Changes...)
	}
	if err != nil {
		return conf, fmt.Errorf("change the membership: %w", err)
	}

	members.Config = cfg
	members.Progress = progress
	return members.ConfState(), nil
}
