package auditlog

import (
	"context"
	"errors"
	"net/netip"
	"path/filepath"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/feature"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

const (
	// auditDir, in the volume's directory, holds the audit log.
	auditDir = "audit"
	// maxAuditDelay limits the delay of one request, so that a log that hangs stops no client.
	// It does not apply while the writer is overwhelmed, which would cost other users' records.
	maxAuditDelay = 250 * time.Millisecond
	auditPoll     = 2 * time.Millisecond
	// maxSearchDelay limits how long a search waits for the writer, whose backlog clients choose.
	maxSearchDelay = 10 * time.Second
	// searchFlushTimeout limits how long a search waits for the collected records to be logged.
	searchFlushTimeout = 5 * time.Second
)

// Plugin adds the audit log to a node.
type Plugin struct{}

// auditor keeps the audit log of a replica.
type auditor struct {
	feature.Base
	ctx     context.Context // canceled when the server stops
	replica *feature.Replica

	writer    Writer
	collector atomic.Pointer[Collector] // nil unless this node leads
	// due wakes Run to write the applied records to the files. leaderDue wakes the goroutine of
	// Prepare to log the collected records. written wakes fillGaps after a successful write.
	due, leaderDue, written chan struct{}
	// searches passes Run a channel to close after its next write.
	searches chan chan struct{}
}

var (
	_ feature.Pacer           = (*auditor)(nil)
	_ feature.RecordObserver  = (*auditor)(nil)
	_ feature.RetirementGuard = (*auditor)(nil)
)

// Open implements feature.Plugin.
func (Plugin) Open(ctx context.Context, replica *feature.Replica) feature.Feature {
	return &auditor{
		ctx:     ctx,
		replica: replica,
		writer: Writer{
			Dir:        filepath.Join(replica.Dir, auditDir),
			Volume:     replica.Volume,
			Spec:       replica.Spec,
			IsDiskFull: replica.Space.BelowReserve,
			ConfirmSpec: func(ctx context.Context) error {
				if replica.Volume.Version() >= clusterversion.CarriedSettings {
					return nil // the log that brings the records also brings the settings
				}
				return replica.ConfirmSpec(ctx)
			},
		},
		due:       make(chan struct{}, 1),
		leaderDue: make(chan struct{}, 1),
		written:   make(chan struct{}, 1),
		searches:  make(chan chan struct{}),
	}
}

// Close implements feature.Feature.
func (a *auditor) Close() {
	_ = a.writer.Close() // the metadata still has what was not synced
}

// Tick has the pending records logged and written, if the volume has ever had any.
func (a *auditor) Tick() {
	if seq, _ := a.replica.Volume.AuditPosition(); seq > 0 {
		wait.Notify(a.due)
		wait.Notify(a.leaderDue)
	}
}

// UnloggedRecords implements feature.RecordObserver.
func (a *auditor) UnloggedRecords(records []schema.AuditRecord) {
	if collector := a.collector.Load(); collector != nil {
		collector.Add(records)
		a.flushIfDue(collector)
	}
}

// AppliedRecords implements feature.RecordObserver.
func (a *auditor) AppliedRecords(records []schema.AuditRecord) {
	if collector := a.collector.Load(); collector != nil {
		collector.AddApplied(records)
		a.flushIfDue(collector)
	}
}

// RefusedOften implements feature.RecordObserver.
func (a *auditor) RefusedOften(client netip.Addr) bool {
	collector := a.collector.Load()
	return collector != nil && collector.RefusedOften(client)
}

// flushIfDue has the collected records logged before the next tick, if they fill an entry.
func (a *auditor) flushIfDue(collector *Collector) {
	if collector.FlushDue() {
		wait.Notify(a.leaderDue)
	}
}

// OutrunBy reports whether a client causes records faster than they can be logged and written.
func (a *auditor) OutrunBy(client netip.Addr) bool {
	collector := a.collector.Load()
	if collector == nil {
		return false
	}
	return collector.ShouldDelay(client) || a.writer.ShouldDelay(client)
}

// Delay delays a request of a client for which OutrunBy is true, until the log has caught up.
func (a *auditor) Delay(client netip.Addr) {
	wait.Notify(a.due)
	wait.Notify(a.leaderDue)

	began := time.Now()
	for a.OutrunBy(client) {
		// A log that hangs must not stop the client. One that is merely overwhelmed holds it back
		// for longer, because other users' records would be dropped otherwise.
		if time.Since(began) >= maxAuditDelay && !a.writer.Overwhelmed() {
			return
		}
		if !wait.Pause(a.ctx, auditPoll) {
			return
		}
	}
}

// WaitName implements feature.Pacer.
func (a *auditor) WaitName() string { return "audit log" }

// Describe adds a fault to status if records were lost before they were audit_days old.
func (a *auditor) Describe(status *api.VolumeStatus, _ bool) {
	if lost := a.writer.Loss(); lost != nil {
		fault := api.Fault{Kind: api.FaultAuditLoss, Node: a.replica.NodeName, Audit: lost}
		status.Faults = append(status.Faults, fault)
	}
}

// Prepare starts to collect records. Lead would be too late for those of the first requests.
func (a *auditor) Prepare(ctx context.Context) {
	collector := &Collector{
		Volume: a.replica.Volume,
		Now:    a.replica.Now,
		OnLoss: a.writer.NoteLoss,
		Events: func() []event.Event { return a.replica.Cluster.State().Events },
		Exec: func(ctx context.Context, payload []byte) error {
			return a.replica.Exec(ctx, volume.EntryAudit, payload)
		},
	}
	collector.NoteNewLeader(a.replica.NodeName)
	a.collector.Store(collector)

	a.replica.Go(func() {
		defer a.collector.CompareAndSwap(collector, nil) // the next term may have stored its own
		for wait.For(ctx, a.leaderDue) == nil {
			// After an error, the next call tries again.
			_ = a.flush(ctx, collector)
		}
	})
}

// flush logs the collected records, unless the collector is in quarantine. a.ctx only supplies the
// quarantine's state, while ctx limits the work.
func (a *auditor) flush(ctx context.Context, collector *Collector) error {
	err := quarantine.Run(a.ctx, "the audit collector", func() error { return collector.Flush(ctx) })
	if errors.Is(err, quarantine.ErrOff) {
		collector.SkipFlush()
	}
	return err
}

// Run writes the records until the server stops.
func (a *auditor) Run(ctx context.Context) {
	a.replica.Go(a.fillGaps)

	for {
		var search chan struct{}
		select {
		case <-a.due:
		case search = <-a.searches:
		case <-ctx.Done():
			return
		}

		if err := a.write(ctx); err == nil {
			wait.Notify(a.written)
		}
		if search != nil {
			close(search)
		}
	}
}

// awaitWrite has the applied records written, and waits for that for at most maxSearchDelay.
func (a *auditor) awaitWrite(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxSearchDelay)
	defer cancel()

	done := make(chan struct{})
	select {
	case a.searches <- done:
		_ = wait.For(ctx, done)
	case <-ctx.Done():
	}
}

// write writes the applied records, unless the writer is in quarantine. A failure to forward them
// is reported as a fault, but not returned.
func (a *auditor) write(ctx context.Context) error {
	var filesErr, forwardErr error
	quarantineErr := quarantine.Run(a.ctx, "the audit log", func() error {
		filesErr, forwardErr = a.writer.Write(ctx)
		return nil
	})
	if quarantineErr != nil {
		// The quarantine has an alert of its own.
		idleErr := a.writer.SkipWrite()
		return errors.Join(quarantineErr, idleErr)
	}

	a.replica.ReportFault(api.FaultNotInEffect, "the audit log", filesErr)
	a.replica.ReportFault(api.FaultNotInEffect, "audit_to", forwardErr)
	return filesErr
}

// search searches this node's audit log, after bringing it up to date. It sets query.Inode to the
// file that is now at query.Path.
func (a *auditor) search(ctx context.Context, query *Query) (Part, error) {
	var applied uint64
	err := a.replica.Use(ctx, func(ctx context.Context) error {
		if collector := a.collector.Load(); collector != nil {
			limited, cancel := context.WithTimeout(ctx, searchFlushTimeout)
			defer cancel()
			// After a failure, the records are found by a later search.
			_ = a.flush(limited, collector)
		}

		applied, _ = a.replica.Volume.AuditPosition()
		a.awaitWrite(ctx) // the search shows what is still unwritten as a gap
		if query.Path != "" {
			query.Inode = uint64(a.replica.Volume.InodeAt(query.Path))
		}
		return nil
	})
	if err != nil {
		return Part{}, err
	}

	part, err := query.Search(ctx, a.writer.Dir)
	part.Applied = applied
	return part, err
}
