package volumeserver

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/calendar"
	"holdfast/internal/base/cause"
	"holdfast/internal/server/feature"
	"holdfast/internal/volume"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
)

// featureSet holds the features of a replica, in the order of their plugins. It is empty until the
// end of Open and does not change afterward, so requests read it without a lock.
type featureSet struct {
	all []feature.Feature

	pacers    []feature.Pacer
	observers []feature.RecordObserver
	guards    []feature.RetirementGuard
	receivers []feature.Receiver
}

// add appends a feature to the set, and to the list of each optional interface that it implements.
func (fs *featureSet) add(added feature.Feature) {
	fs.all = append(fs.all, added)

	if pacer, ok := added.(feature.Pacer); ok {
		fs.pacers = append(fs.pacers, pacer)
	}
	if observer, ok := added.(feature.RecordObserver); ok {
		fs.observers = append(fs.observers, observer)
	}
	if guard, ok := added.(feature.RetirementGuard); ok {
		fs.guards = append(fs.guards, guard)
	}
	if receiver, ok := added.(feature.Receiver); ok {
		fs.receivers = append(fs.receivers, receiver)
	}
}

// outrunBy returns the index of the first pacer that a client has outrun, if there is one.
func (fs *featureSet) outrunBy(client netip.Addr) (first uint8, outrun bool) {
	for i, pacer := range fs.pacers {
		if pacer.OutrunBy(client) {
			return uint8(i), true
		}
	}
	return 0, false
}

// delay has the pacers delay a client. first is the result of outrunBy: the client has not outrun
// the pacers before that one.
func (fs *featureSet) delay(client netip.Addr, first uint8) {
	for _, pacer := range fs.pacers[first:] {
		pacer.Delay(client)
	}
}

func (fs *featureSet) refusedOften(client netip.Addr) bool {
	return slices.ContainsFunc(fs.observers, func(o feature.RecordObserver) bool { return o.RefusedOften(client) })
}

func (fs *featureSet) appliedRecords(records []schema.AuditRecord) {
	for _, observer := range fs.observers {
		observer.AppliedRecords(records)
	}
}

func (fs *featureSet) unloggedRecords(records []schema.AuditRecord) {
	for _, observer := range fs.observers {
		observer.UnloggedRecords(records)
	}
}

// prepareRetirement returns the first obstacle that a feature has to a retirement, or "".
func (fs *featureSet) prepareRetirement(ctx context.Context, plan feature.Retirement) string {
	for _, guard := range fs.guards {
		if obstacle := guard.PrepareRetirement(ctx, plan); obstacle != "" {
			return obstacle
		}
	}
	return ""
}

// openFeatures has each plugin open its feature for this replica.
func (s *Server) openFeatures(plugins []feature.Plugin) {
	handle := &feature.Replica{
		Server:   featureAdapter{server: s},
		ID:       s.number,
		Name:     s.name,
		Node:     s.node.Number,
		NodeName: s.node.Name,
		Dir:      s.dir,
		Volume:   s.volume,
		Spec:     s.spec.Load,
		TimeZone: func() *time.Location { return calendar.Zone(s.inForce.Load().TimeZone) },
		Now:      s.platform.Now,
		Log:      s.log,
		Cluster:  s.host,
		Space:    s.space,
	}

	for _, plugin := range plugins {
		s.features.add(plugin.Open(s.ctx, handle))
	}
}

var _ feature.Holder = (*Server)(nil)

// Features implements feature.Holder.
func (s *Server) Features() []feature.Feature { return s.features.all }

// featureAdapter adapts the server to feature.Server.
type featureAdapter struct{ server *Server }

func (a featureAdapter) Go(f func()) { a.server.work.Go(f) }

func (a featureAdapter) Use(ctx context.Context, f func(context.Context) error) error {
	return a.server.users.Do(ctx, f)
}

func (a featureAdapter) ReadAsLeader(ctx context.Context, f func(context.Context, *volume.Volume) error) error {
	return a.server.readAsLeader(ctx, f)
}

func (a featureAdapter) ConfirmSpec(ctx context.Context) error { return a.server.settings.confirm(ctx) }

func (a featureAdapter) HasLease() bool { return a.server.replica.Serving() }

func (a featureAdapter) IsServing() bool { return a.server.IsServing() }

func (a featureAdapter) Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	return a.server.space.exec(ctx, kind, payload)
}

func (a featureAdapter) TryExec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	return a.server.gate.Exec(ctx, kind, payload)
}

func (a featureAdapter) TryExecAll(ctx context.Context, kind volume.EntryKind, payloads [][]byte) (int, error) {
	return a.server.gate.ExecAll(ctx, kind, payloads)
}

func (a featureAdapter) ReportFault(kind api.FaultKind, subject string, err error) {
	a.server.problems.SetResult(kind, subject, err)
}

func (a featureAdapter) Repair(ctx context.Context, damage *filedata.BlockError) error {
	return a.server.healer.Repair(ctx, damage)
}

func (a featureAdapter) Completeness() api.LastCopy { return a.server.Completeness() }

func (a featureAdapter) OwnerID(ctx context.Context, name string, group bool) (uint32, bool) {
	return a.server.access.ownerID(ctx, name, group)
}

func (a featureAdapter) Receiving(path string) cause.Transfer {
	for _, receiver := range a.server.features.receivers {
		if transfer := receiver.Receiving(path); transfer != "" {
			return transfer
		}
	}
	return ""
}
