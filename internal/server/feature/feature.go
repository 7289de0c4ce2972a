// Package feature is the interface between the server of a volume and the features that plug into
// it, such as backups and the audit log. The server knows a feature only as a Feature, and a
// feature knows the server only as a Replica. Package node lists the features.
//
// # Life cycle
//
// A node has one Plugin of each feature. The plugin makes a new Feature whenever the node opens a
// replica, including one on a failover group's storage. A witness has no replicas. The calls are:
//
//	Plugin.Open   the replica is open, but has not started
//	Run           in its own goroutine, until the server stops
//	  Prepare     for each term in which this node leads, before clients are admitted
//	  Lead        in its own goroutine, from their admission to the end of that term
//	Close         after Run, Lead, and all calls of Server.Go and Server.Use have returned
//
// Every Open is followed by Close, even if the server never starts.
//
// # Order and concurrency
//
// The server calls the features in the order of the node's list, but their goroutines start in any
// order: Prepare may precede Run. Apart from the life cycle above, all methods may be called
// concurrently. In particular:
//
//   - A term's context is canceled before the next Prepare, but the server does not wait for Lead,
//     which a disk may hold up. Its calls for an old and a new term can therefore overlap.
//   - Configure, Describe and the routes may be called before Run, and during or after Close.
//
// Prepare, Tick, Configure and Describe must not wait for the disk or the network, because
// failovers and the status must work while a disk hangs. Most reads of the volume can wait.
//
// A panic in Run, Lead or Server.Go stops the replica, but not the node.
//
// # Hooks
//
// A feature that must take part in the server's own work also implements Pacer, RecordObserver,
// RetirementGuard or Receiver. The server looks for these once, after Open, so that requests do not
// pay for the features that have none.
package feature

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
)

// Plugin is a feature as its node sees it.
type Plugin interface {
	// Open returns the feature for one replica. ctx is done when the server stops. Routes find the
	// result by its type, so no two plugins may return the same type.
	Open(ctx context.Context, replica *Replica) Feature
	// Routes returns the feature's API routes. It is called once on every node, even on a witness.
	Routes(node *Node) []apiserver.Route
}

// Feature is a feature on one replica of a volume. Implementations embed Base.
type Feature interface {
	// Run does the work of every replica. It must return when ctx is done.
	Run(ctx context.Context)
	// Prepare sets up what the first request of a term depends on. ctx is done when the term ends.
	Prepare(ctx context.Context)
	// Lead does the leader's work for one term. It must return when ctx is done. The lease may
	// lapse and return meanwhile, and proposals fail without it.
	Lead(ctx context.Context)
	// Tick is called once a second on every replica. Unlike a timer of the feature's own, it does
	// not wake an idle node more often.
	Tick()
	// Configure is called after the result of Replica.Spec has changed.
	Configure()
	// Describe adds to the volume's status, in which it may rely only on what earlier features have
	// added. leads says whether this node is the leader, with or without the lease.
	Describe(status *api.VolumeStatus, leads bool)
	// Close releases what the feature holds.
	Close()
}

// Base is a Feature that does nothing.
type Base struct{}

// Run implements Feature.
func (Base) Run(context.Context) {}

// Prepare implements Feature.
func (Base) Prepare(context.Context) {}

// Lead implements Feature.
func (Base) Lead(context.Context) {}

// Tick implements Feature.
func (Base) Tick() {}

// Configure implements Feature.
func (Base) Configure() {}

// Describe implements Feature.
func (Base) Describe(*api.VolumeStatus, bool) {}

// Close implements Feature.
func (Base) Close() {}
