package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

// OpRecover recovers volumes that have permanently lost their majority, or reports how it
// would.
var OpRecover = public[RecoverRequest, Recovery]("POST /v1/recover", right.Change, WithoutMajority)

// LastCopy describes a node's replica as a candidate for recovering the volume if the other
// replicas are lost.
type LastCopy struct {
	Volume string `json:"volume"`
	Group  uint32 `json:"volume_id"`
	Node   string `json:"node"`
	ID     uint64 `json:"id"` // node ID
	// Term and Index identify the last entry in the replica's log. Within a Raft group, replicas
	// are ordered by Term and then by Index, and a later replica has all the acknowledged data of
	// an earlier replica.
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
	// Until is the time up to which the replica has all acknowledged data, or zero if unknown.
	Until time.Time `json:"until,omitzero"`
	// Complete is set if the replica is known to have all data ever acknowledged, so that clients
	// can keep using their open files.
	Complete bool `json:"complete,omitempty"`
	// MissingBytes is the file data that the replica had yet to receive from the others. Reading it
	// fails after a recovery from this replica.
	MissingBytes uint64 `json:"missing_bytes,omitempty"`
	// Damaged is set if the replica is known to have damaged metadata or file data.
	Damaged bool `json:"damaged,omitzero"`
	// Problem explains why the volume cannot be recovered from this replica. It is empty if it can.
	Problem string `json:"problem,omitempty"`
	// Unopened means that the Problem only keeps the node from opening the replica, as a full disk
	// does. The replica may be intact and the newest.
	Unopened bool `json:"unopened,omitzero"`
}

// Newer reports whether c is a better replica to recover from than other. A replica without a
// Problem ranks first, then the one that lacks less file data, then the one whose log is ahead,
// and then the one that is not Damaged.
func (c *LastCopy) Newer(other *LastCopy) bool {
	// A replica with a problem loses against any that has none.
	if (c.Problem == "") != (other.Problem == "") {
		return c.Problem == ""
	}

	if c.MissingBytes != other.MissingBytes {
		return c.MissingBytes < other.MissingBytes
	}
	if sameLog := c.Term == other.Term && c.Index == other.Index; sameLog {
		return other.Damaged && !c.Damaged
	}
	return c.Ahead(other)
}

// Ahead reports whether the log of c may have entries that other is missing.
func (c *LastCopy) Ahead(other *LastCopy) bool {
	if c.Term != other.Term {
		return c.Term > other.Term
	}
	return c.Index > other.Index
}

// Recovery describes what `holdfast recover` does or would do.
type Recovery struct {
	Cluster string `json:"cluster"`
	// Survivor is the node that continues alone because the cluster's Raft group has lost its
	// majority. It is empty if the group still has a majority.
	Survivor string `json:"alone,omitempty"`
	// Abandoned lists the nodes that can never rejoin with their current identity. Up lists the
	// abandoned nodes that are responding.
	Abandoned []string `json:"abandoned"`
	Up        []string `json:"up,omitempty"`
	// Volumes lists the recovered volumes, each with the replica that it continues from.
	Volumes []LastCopy `json:"volumes"`
	// Lost lists the volumes that have no usable replica.
	Lost []string `json:"lost,omitempty"`
	// Objections are reasons against the recovery that only an administrator can weigh.
	Objections []string `json:"objections,omitempty"`
}

// Empty reports whether there is nothing to recover.
func (r *Recovery) Empty() bool { return r.Survivor == "" && len(r.Volumes) == 0 && len(r.Lost) == 0 }

// RecoverRequest asks for a recovery.
type RecoverRequest struct {
	// Volume limits the recovery to one volume. Empty means all volumes.
	Volume string `json:"volume,omitempty"`
	// RolledBack states that the only copy of Volume was replaced by an earlier state, such as a
	// disk snapshot. The volume starts a new epoch although it is being served.
	RolledBack bool `json:"rolled_back,omitempty"`
	// Do performs the recovery. Otherwise the request is a dry run.
	Do bool `json:"do,omitempty"`
	// Force overrides Recovery.Objections.
	Force bool `json:"force,omitempty"`
}
