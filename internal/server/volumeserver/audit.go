package volumeserver

import (
	"context"
	"errors"
	"net/netip"
	"path/filepath"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/auditlog"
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
)

// auditor runs package auditlog for a replica.
type auditor struct {
	*instance
	writer    auditlog.Writer
	collector atomic.Pointer[auditlog.Collector] // nil unless this node leads
	// due, leaderDue and written wake run, lead and fillGaps.
	due, leaderDue, written chan struct{}
	// searches passes run a channel to close after its next write.
	searches chan chan struct{}
}

func newAuditor(in *instance, dir string) *auditor {
	full := func() bool {
		usage, err := in.disk.Usage()
		return err == nil && usage.Below(uint64(in.spec.Load().Reserve))
	}
	return &auditor{
		instance: in, writer: auditlog.Writer{Dir: filepath.Join(dir, auditDir), Spec: in.spec.Load, Full: full},
		due: make(chan struct{}, 1), leaderDue: make(chan struct{}, 1), written: make(chan struct{}, 1),
		searches: make(chan chan struct{}),
	}
}

// tick has the pending records logged and written, if the volume has ever had any.
func (a *auditor) tick() {
	if seq, _ := a.volume.AuditPosition(); seq > 0 {
		wait.Notify(a.due)
		wait.Notify(a.leaderDue)
	}
}

// collect implements gateway.Config.OnAudit.
func (a *auditor) collect(records []schema.AuditRecord) {
	if c := a.collector.Load(); c != nil {
		c.Add(records)
		a.flushIfDue(c)
	}
}

// applied implements volume.Config.OnAudit.
func (a *auditor) applied(records []schema.AuditRecord) {
	if c := a.collector.Load(); c != nil {
		c.Applied(records)
		a.flushIfDue(c)
	}
}

func (a *auditor) flushIfDue(c *auditlog.Collector) {
	if c.Due() {
		wait.Notify(a.leaderDue)
	}
}

// outrunBy reports whether a client causes records faster than they can be logged and written.
func (a *auditor) outrunBy(client netip.Addr) bool {
	c := a.collector.Load()
	return c != nil && (c.Outruns(client) || a.writer.Outruns(client))
}

// slow delays a request of such a client until the log has caught up.
func (a *auditor) slow(client netip.Addr) {
	wait.Notify(a.due)
	wait.Notify(a.leaderDue)

	for began := time.Now(); a.outrunBy(client); {
		if time.Since(began) >= maxAuditDelay && !a.writer.Overwhelmed() {
			return
		}
		if !wait.Pause(a.ctx, auditPoll) {
			return
		}
	}
}

// faults reports the loss of young records.
func (a *auditor) faults() []api.Fault {
	lost := a.writer.Loss()
	if lost == nil {
		return nil
	}
	return []api.Fault{{Kind: api.FaultAuditLoss, Node: a.node.Name, Audit: lost}}
}

// lead starts to collect records for a leadership that ends with ctx.
func (a *auditor) lead(ctx context.Context) {
	c := &auditlog.Collector{
		Volume: a.volume, Events: func() []event.Event { return a.host.State().Events }, Now: a.platform.Now,
		Exec:   func(ctx context.Context, payload []byte) error { return a.space.exec(ctx, volume.EntryAudit, payload) },
		OnLoss: a.writer.NoteLoss,
	}
	c.Begin(a.node.Name)
	a.collector.Store(c)
	a.work.Go(func() {
		defer a.collector.CompareAndSwap(c, nil)
		for wait.For(ctx, a.leaderDue) == nil {
			// After an error, the next call tries again.
			_ = a.flush(ctx, c)
		}
	})
}

func (a *auditor) flush(ctx context.Context, c *auditlog.Collector) error {
	err := quarantine.Run(a.ctx, "the audit collector", func() error { return c.Flush(ctx) })
	if errors.Is(err, quarantine.ErrOff) {
		c.Idle()
	}
	return err
}

// run writes the records until the server stops.
func (a *auditor) run() {
	for {
		var search chan struct{}
		select {
		case <-a.due:
		case search = <-a.searches:
		case <-a.ctx.Done():
			return
		}

		if a.write(a.ctx) == nil {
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

func (a *auditor) write(ctx context.Context) error {
	var files, forwarding error
	off := quarantine.Run(a.ctx, "the audit log", func() error {
		files, forwarding = a.writer.Write(ctx)
		return nil
	})
	if off != nil { // that has an alert of its own
		return errors.Join(off, a.writer.Idle())
	}

	a.problems.Note(api.FaultNotInEffect, "the audit log", files)
	a.problems.Note(api.FaultNotInEffect, "audit_to", forwarding)
	return files
}

// SearchAudit searches this node's audit log, after bringing it up to date.
func (s *Server) SearchAudit(ctx context.Context, q *auditlog.Query) (auditlog.Part, error) {
	var applied uint64
	err := s.users.Do(ctx, func(ctx context.Context) error {
		if c := s.auditor.collector.Load(); c != nil {
			limited, cancel := context.WithTimeout(ctx, publishTimeout)
			defer cancel()
			_ = s.auditor.flush(limited, c) // the records are then found by a later search
		}
		applied, _ = s.volume.AuditPosition()
		s.auditor.awaitWrite(ctx) // the search shows what is still unwritten as a gap
		if q.Path != "" {
			q.Inode = uint64(s.volume.InodeAt(q.Path))
		}
		return nil
	})
	if err != nil {
		return auditlog.Part{}, err
	}
	p, err := q.Search(ctx, s.auditor.writer.Dir)
	p.Applied = applied
	return p, err
}
