package volumeserver

import (
	"context"
	"errors"
	"fmt"

	"holdfast/client/api"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/cluster/event"
	"holdfast/internal/server/leader"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/snapdiff"
)

// Offsite returns the volume's backup jobs and mirrors, if this node serves it.
func (s *Server) Offsite() (*offsite.Jobs, error) {
	if jobs := s.offsite.Load(); jobs != nil && s.IsServing() {
		return jobs, nil
	}
	return nil, api.Errorf(leader.StatusNotLeader, "the node does not lead volume %s", s.name)
}

// runOffsite runs the backup jobs and mirrors during a leadership.
func (in *instance) runOffsite(ctx context.Context) {
	state := in.host.State()
	v := state.VolumeByID(in.number)
	if v == nil {
		return // it is being deleted
	}
	jobs := offsite.New(ctx, offsite.Config{
		Host: in.offsiteHost, Volume: openVolume{in}, Spec: in.spec.Load, Log: in.log, Slack: in.slack(),
		ID: offsite.VolumeID(state, v), Cluster: state.Name, Admit: func(dir string, bytes int) error { return in.space.guard().AdmitIn(dir, bytes) },
		Note: func(text string) { in.host.Note(event.Event{Kind: event.Config, Volume: in.name, Text: text}) },
	})
	in.offsite.Store(jobs)
	defer in.offsite.CompareAndSwap(jobs, nil)
	jobs.Run()
}

// ReadCopy makes c describe this replica, and calls f while the replica is open.
func (s *Server) ReadCopy(ctx context.Context, c *offsite.Copy, f func(ctx context.Context) error) error {
	return s.users.Do(ctx, func(ctx context.Context) error {
		last := s.LastCopy()
		if last.Problem != "" {
			return fmt.Errorf("the copy of volume %s on node %s cannot be read: %s", s.name, last.Node, last.Problem)
		}
		if c.Volume, c.Until, c.Admit = s.volume, last.Until, s.space.guard().AdmitIn; c.Exec != nil {
			c.Repair = s.healer.Repair
		}
		return f(ctx)
	})
}

// openVolume implements offsite.Volume. It keeps the replica open during each call.
type openVolume struct{ in *instance }

func whileOpen[T any](in *instance, f func(path string) (T, error), path string) (v T, err error) {
	err = in.users.Do(in.ctx, func(context.Context) (err error) {
		v, err = f(path)
		return err
	})
	return v, err
}

func (o openVolume) Datasets() ([]dataset.Info, error) {
	return whileOpen(o.in, func(string) ([]dataset.Info, error) { return o.in.volume.Datasets() }, "")
}

func (o openVolume) Dataset(path string) (dataset.Info, error) {
	return whileOpen(o.in, o.in.volume.Dataset, path)
}

func (o openVolume) Snapshots(path string) ([]dataset.Snapshot, error) {
	return whileOpen(o.in, o.in.volume.Snapshots, path)
}

func (o openVolume) Applied() uint64 { return o.in.volume.Applied() }

func (o openVolume) WaitApplied(ctx context.Context, index uint64) error {
	return o.in.users.Do(ctx, func(ctx context.Context) error { return o.in.volume.WaitApplied(ctx, index) })
}

func (o openVolume) Identity() (volume.Identity, error) {
	return whileOpen(o.in, func(string) (volume.Identity, error) { return o.in.volume.Identity() }, "")
}

func (o openVolume) CheckVacant(path string) error {
	return o.in.users.Do(o.in.ctx, func(context.Context) error { return o.in.volume.CheckVacant(path) })
}

func (o openVolume) Diff(ctx context.Context, path, from, to string, limit int) (found []snapdiff.Difference, more bool, err error) {
	err = o.in.users.Do(ctx, func(ctx context.Context) (err error) {
		found, more, err = o.in.volume.Diff(ctx, path, from, to, limit)
		return err
	})
	return found, more, err
}

func (o openVolume) Send(ctx context.Context, options snapdiff.SendOptions, yield func([]snapdiff.Change, []byte) error) error {
	options.Repair = o.in.healer.Repair
	err := o.in.users.Do(ctx, func(ctx context.Context) error { return o.in.volume.Send(ctx, options, yield) })
	if _, ok := errors.AsType[*filedata.BlockError](err); ok {
		// The status is visible to the witness, so this error names no file.
		return fmt.Errorf("a file has no intact copy: restore or delete the files that `holdfast volume check %s` lists, then run `holdfast backup run` or `holdfast mirror sync`: %w", o.in.name, err)
	}
	return err
}

func (o openVolume) Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	return o.in.users.Do(ctx, func(ctx context.Context) error { return o.in.space.exec(ctx, kind, payload) })
}
