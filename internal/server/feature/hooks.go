package feature

import (
	"context"
	"net/netip"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/schema"
)

// Pacer is a Feature that slows down clients whose requests cause more work than it can do.
type Pacer interface {
	// OutrunBy reports whether a client's request must wait. It is called for every request on a
	// connection, so it must not allocate or wait for I/O.
	OutrunBy(client netip.Addr) bool
	// Delay waits while the client outruns the feature, at most until the server stops. The
	// client's connection is not read meanwhile.
	Delay(client netip.Addr)
	// WaitName names that wait in the log of slow requests.
	WaitName() string
}

// RecordObserver is a Feature that sees the records that requests leave on audited exports. Its
// methods must not block, use the volume or retain the slice.
type RecordObserver interface {
	// AppliedRecords gets the records that apply has stored, on every replica.
	AppliedRecords(records []schema.AuditRecord)
	// UnloggedRecords gets the records of a request that the leader answers without a log entry.
	UnloggedRecords(records []schema.AuditRecord)
	// RefusedOften reports whether the leader must limit the records of a client's refusals.
	RefusedOften(client netip.Addr) bool
}

// RetirementGuard is a Feature that keeps data outside the replicated state, which the deletion of
// a replica could lose.
type RetirementGuard interface {
	// PrepareRetirement copies the feature's data to the remaining replicas. It returns "" when
	// they have the data, or else a clause for the status that says why not. In that case the
	// leader calls it again, until all leaving replicas are both given up and silent.
	PrepareRetirement(ctx context.Context, retirement Retirement) (obstacle string)
}

// Retirement describes the planned deletion of replicas.
type Retirement struct {
	// Remaining and Leaving are the nodes that keep their replicas, and those that lose them.
	Remaining, Leaving []uint64
	// GivenUp reports whether a leaving replica was declared lost or is to be rebuilt. Such a
	// replica is worth waiting for only while it responds.
	GivenUp func(node uint64) bool
	// Responds asks a node whether its replica is open.
	Responds func(ctx context.Context, node uint64) bool
}

// Receiver is a Feature that fills datasets from outside the volume. A dataset cannot be destroyed
// meanwhile, and its transfer is not reported as interrupted.
type Receiver interface {
	// Receiving returns the kind of transfer that the feature is running for a dataset, or "".
	Receiving(path string) cause.Transfer
}
