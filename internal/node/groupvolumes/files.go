package groupvolumes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
)

// clusterFile identifies the cluster that owns the volumes in the directory. Without it, another
// cluster would mistake them for its own current or deleted volumes with the same numbers.
const clusterFile = "cluster.id"

// errFilesGone indicates that the files of an existing volume are missing. It prevents the volume
// from being recreated empty.
var errFilesGone = errors.New("its files are not on the group's storage: check that this is the right disk and directory. If the files are lost, delete the volume")

// errNotBegun indicates that a volume cannot be opened yet although its storage is healthy.
var errNotBegun = errors.New("the cluster has not confirmed its start")

// claim ensures that the directory belongs to this cluster and that no other process is using it.
func (s *storage) claim() (unlock func(), err error) {
	if _, err := os.Stat(s.dir.Join(datadir.GroupMark)); err != nil {
		return nil, fmt.Errorf("the holdfast service cannot access the volume directory: check that its user may enter the parent directories, and that it can see the mounts of holdfast-groups (%w)", err)
	}
	if unlock, err = s.dir.Lock(); err != nil {
		return nil, err
	}
	if err = s.checkCluster(); err == nil {
		_, err = s.disk.PrepareStart()
	}
	if err != nil {
		unlock()
		return nil, err
	}
	s.dir.DropUnfinished()
	return unlock, nil
}

func (s *storage) checkCluster() error {
	own, file := s.cfg.Host.State().ID, s.dir.Join(clusterFile)
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if strings.TrimSpace(string(text)) == own {
		return nil
	}
	volumes, err := s.dir.VolumeIDs()
	if err != nil {
		return err
	}
	if len(volumes) > 0 {
		return errors.New("the directory holds the volumes of another cluster and is left unchanged: choose another directory. `holdfast volume release --from` extracts their files")
	}
	return vfs.WriteFile(vfs.OS(), file, []byte(own+"\n"))
}

// open starts serving a volume. failed is the error from the previous attempt.
func (s *storage) open(v *cluster.Volume, failed error) error {
	if volumeserver.Pausing(failed) {
		return failed
	}
	if _, err := s.disk.SpaceToOpen(); err != nil {
		return err
	}
	c := s.cfg.Server(v)
	c.Host = host{s.cfg.Host, s}
	c.Disk = &s.disk
	c.Caches = s.caches
	c.Transport = nil
	c.Dir = s.dir.Volume(v.Spec.Name, v.ID)
	c.PreviousErr = failed
	c.Fail = s.replicaFailed
	if err := s.find(v, c.Dir); err != nil {
		return err
	}
	c.Begin = func(f *volumeserver.ReplicaFiles) error { return s.takeOver(v, f) }
	server, err := volumeserver.Open(s.ctx, v, c)
	if err != nil {
		return err
	}
	if err := s.begin(v, c.Dir); err != nil {
		return errors.Join(err, server.Close())
	}
	server.Start()
	s.mu.Lock()
	s.servers[v.ID] = server
	s.mu.Unlock()
	s.cfg.Changes.Signal()
	return nil
}

// find ensures that dir holds this volume's files. For a new or restored volume, it moves the
// initial files into place.
func (s *storage) find(v *cluster.Volume, dir string) error {
	_, err := os.Stat(dir)
	switch {
	case err == nil:
		return datadir.CheckStamp(dir, v.Stamp())
	case !errors.Is(err, os.ErrNotExist):
		return err
	case v.Begun:
		return errFilesGone
	}
	// Stamp the directory before renaming it, so that a power failure cannot leave it unstamped.
	from := s.dir.Join(datadir.Restored, v.Restored)
	if v.Restored == "" {
		from = s.dir.Join(datadir.Restored, filepath.Base(dir))
		if err := os.MkdirAll(from, 0o700); err != nil {
			return err
		}
	}
	if err := datadir.SetStamp(from, v.Stamp()); err != nil {
		return fmt.Errorf("prepare its initial files: %w", err)
	}
	return s.dir.MoveInto(from, dir)
}

// rollbackFile, in a volume's directory, holds the value that cluster.Volume.RolledBack had when
// the current epoch started.
const rollbackFile = "set-back"

// takeOver resumes a volume on this node. It starts a new epoch if the storage was rolled back.
func (s *storage) takeOver(v *cluster.Volume, f *volumeserver.ReplicaFiles) error {
	if err := s.becomeMember(v, f); err != nil || v.RollbackMark == 0 {
		return err
	}
	file := filepath.Join(s.dir.Volume(v.Spec.Name, v.ID), rollbackFile)
	want := fmt.Sprintln(v.RollbackMark)
	if got, err := os.ReadFile(file); string(got) == want || (err != nil && !errors.Is(err, os.ErrNotExist)) {
		return err
	}
	s.log.Warn("the volume may be missing acknowledged writes: clients must reopen their files", "volume", v.Spec.Name, "complete_until", volumeserver.CompleteUntil(f.Log))
	files := s.files(v)
	if err := f.ContinueInNewEpoch([]transport.MemberID{files.Member}, files, s.cfg.NewEpoch(true)); err != nil {
		return err
	}
	return vfs.WriteFile(vfs.OS(), file, []byte(want))
}

// becomeMember makes this node the only member of a volume's Raft group.
func (s *storage) becomeMember(v *cluster.Volume, f *volumeserver.ReplicaFiles) error {
	files := s.files(v)
	switch had, err := f.HasMember(); {
	case err != nil:
		return err
	case had, v.Begun:
		// Trust the files over the cluster state, which on a freshly started node may not yet show
		// that the volume was initialized.
		return f.ContinueIntact(files)
	case v.Restored == "":
		return nil
	case f.Volume.Applied() == 0:
		return errors.New("its initial files are incomplete: delete the volume and restore it again")
	}
	return f.InitLog([]transport.MemberID{files.Member}, files)
}

// files returns the identity with which a volume's files are labeled while this node holds them.
func (s *storage) files(v *cluster.Volume) durable.Files {
	return durable.Files{Group: s.cfg.Host.State().RaftName(v), Member: transport.MemberID(s.cfg.Self)}
}

// commandTimeout limits one attempt to execute a cluster command.
const commandTimeout = 5 * time.Second

// reportStarted makes a volume's files durable and then notifies the cluster that they exist.
func (s *storage) reportStarted(v *cluster.Volume) error {
	if err := vfs.WriteFile(vfs.OS(), filepath.Join(s.dir.Volume(v.Spec.Name, v.ID), datadir.HandleFile), fmt.Appendln(nil, v.Handle)); err != nil {
		return err
	}
	for _, dir := range []string{s.dir.Join(datadir.Volumes), s.dir.Path} {
		if err := vfs.OS().SyncDir(dir); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout+s.cfg.Host.State().Timing.Slack())
	defer cancel()
	r, err := s.cfg.Host.Do(ctx, "volume "+v.Spec.Name, cluster.Command{VolumeBegun: &cluster.VolumeBegun{Volume: v.ID, Epoch: s.epoch}})
	err = errors.Join(err, r.Err())
	if err != nil {
		return fmt.Errorf("%w: %w", errNotBegun, err)
	}
	return nil
}

// dropDeleted removes the directories of volumes that the cluster has deleted, including those
// deleted while the group was not running. A directory that is merely unknown to the cluster is
// kept, because the cluster may have forgotten its volume, and is reported as a fault.
func (s *storage) dropDeleted(state *cluster.State) (faults []api.Fault) {
	s.closeDeleted(state)
	stuck := func(err error) {
		if err != nil {
			faults = append(faults, api.Fault{Kind: api.FaultLeftover, Detail: fmt.Sprintf("group %s: %v", s.group, err)})
		}
	}
	known := map[string]bool{}
	left := map[string]bool{}
	for i := range state.Volumes {
		known[state.Volumes[i].Stamp()], left[state.Volumes[i].FormerStamp] = true, true
	}
	names, err := s.dir.VolumeDirs()
	stuck(err)
	var unknown []string
	for _, name := range names {
		dir := s.dir.Join(datadir.Volumes, name)
		switch stamp, err := datadir.Stamp(dir); {
		case err != nil:
			stuck(err)
		case known[stamp]:
		case left[stamp] && stamp != "":
			_, err := s.dir.Keep(dir, time.Now())
			stuck(err)
		case slices.Contains(state.Deleted, stamp) && strings.HasPrefix(stamp, name+" "): // the name must match, so that an administrator's copy is not deleted
			stuck(s.drop(dir))
		default:
			unknown = append(unknown, name)
		}
	}
	stuck(s.dir.EmptyTrash(s.ctx, s.work.Go))
	if len(unknown) > 0 {
		faults = append(faults, api.Fault{Kind: api.FaultStray, Detail: fmt.Sprintf("group %s: %s", s.group, strings.Join(unknown, ", "))})
	}
	return faults
}

// closeDeleted stops serving the volumes that are no longer in the cluster state.
func (s *storage) closeDeleted(state *cluster.State) {
	var gone []*volumeserver.Server
	s.mu.Lock()
	for id, server := range s.servers {
		if state.VolumeByID(id) == nil {
			gone = append(gone, server)
			delete(s.servers, id)
		}
	}
	s.mu.Unlock()
	for _, server := range gone {
		if err := server.Close(); err != nil {
			s.log.Warn("failed to close a volume that is being deleted", "volume", server.Name(), "err", err)
		}
		s.cfg.Changes.Signal()
	}
}

func (s *storage) drop(dir string) error {
	if released, err := s.dir.Release(dir); released || err != nil {
		return err
	}
	return s.dir.ToTrash(dir, filepath.Base(dir))
}

// host is the view of the node that these volumes' servers use, with the group's storage as its
// disk.
type host struct {
	volumeserver.Host
	s *storage
}

func (h host) Trash(dir, name string) error { return h.s.dir.ToTrash(dir, name) }

func (h host) NewReplica(v *cluster.Volume, cfg replica.Config) (*replica.Replica, error) {
	files := h.s.files(v)
	cfg.ID = files.Member
	cfg.Peers = []transport.MemberID{files.Member}
	cfg.Group = files.Group
	cfg.Fresh = !v.Begun
	cfg.Timing = clustergroup.Timing(h.State().Timing)
	cfg.Ticks = &h.s.ticks
	cfg.Solitary = true
	cfg.Name = func(m transport.MemberID) string { return h.State().NodeName(m.Node()) }
	return replica.New(cfg)
}
