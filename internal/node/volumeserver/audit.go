package volumeserver

import (
	"context"
	"path/filepath"
	"sync/atomic"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/node/auditlog"
	"holdfast/internal/volume"
)

// auditDir, in the volume's directory, holds the audit log.
const auditDir = "audit"

// auditor runs package auditlog for a replica.
type auditor struct {
	*instance
	writer    auditlog.Writer
	collector atomic.Pointer[auditlog.Collector] // nil unless this node leads
	// due and leaderDue wake write and lead.
	due, leaderDue chan struct{}
}

func newAuditor(in *instance, dir string) *auditor {
	full := func() bool {
		usage, err := in.disk.Usage()
		return err == nil && usage.Below(uint64(in.spec.Load().Reserve))
	}
	return &auditor{
		instance: in, writer: auditlog.Writer{Dir: filepath.Join(dir, auditDir), Volume: in.volume, Spec: in.spec.Load, Full: full},
		due: make(chan struct{}, 1), leaderDue: make(chan struct{}, 1),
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
func (a *auditor) collect(records []volume.AuditRecord) {
	if c := a.collector.Load(); c != nil {
		c.Add(records)
	}
}

// lead starts to collect records for a leadership that ends with ctx.
func (a *auditor) lead(ctx context.Context) {
	c := &auditlog.Collector{
		Volume: a.volume, Events: func() []cluster.Event { return a.host.State().Events }, Now: a.platform.Now,
		Exec: func(ctx context.Context, payload []byte) error { return a.gate.Exec(ctx, volume.EntryAudit, payload) },
	}
	c.Begin(a.node.Name)
	a.collector.Store(c)
	a.work.Go(func() {
		defer a.collector.CompareAndSwap(c, nil)
		for wait.For(ctx, a.leaderDue) == nil {
			_ = c.Flush(ctx) // the next call tries again
		}
	})
}

// run writes the records until the server stops.
func (a *auditor) run() {
	for wait.For(a.ctx, a.due) == nil {
		a.write(a.ctx)
	}
}

func (a *auditor) write(ctx context.Context) {
	files, forwarding := a.writer.Write(ctx)
	a.problems.Note(api.FaultNotInEffect, "the audit log", files)
	a.problems.Note(api.FaultNotInEffect, "audit_to", forwarding)
}

// SearchAudit searches this node's audit log, after bringing it up to date.
func (s *Server) SearchAudit(ctx context.Context, q *auditlog.Query) (auditlog.Part, error) {
	var applied uint64
	err := s.users.Do(ctx, func(ctx context.Context) error {
		if c := s.auditor.collector.Load(); c != nil {
			limited, cancel := context.WithTimeout(ctx, publishTimeout)
			defer cancel()
			_ = c.Flush(limited) // the records are then found by a later search
		}
		applied, _ = s.volume.AuditPosition()
		s.auditor.write(s.ctx)
		return nil
	})
	if err != nil {
		return auditlog.Part{}, err
	}
	p, err := q.Search(ctx, s.auditor.writer.Dir)
	p.Applied = applied
	return p, err
}
