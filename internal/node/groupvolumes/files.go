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
	"holdfast/internal/base/pace"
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
var errFilesGone = errors.New("its files are not on the group's storage: " +
	"check that this is the right disk and directory. If the files are lost, delete the volume")

// errNotBegun indicates that a volume cannot be opened yet although its storage is healthy.
var errNotBegun = errors.New("the cluster has not confirmed its start")

// claim ensures that the directory belongs to this cluster and that no other process is using it.
func (s *storage) claim() (unlock func(), err error) {
	if _, err := os.Stat(s.dir.Join(datadir.GroupMark)); err != nil {
		return nil, fmt.Errorf("the holdfast service cannot access the volume directory: "+
			"check that its user may enter the parent directories, and that it can see the mounts of "+
			"holdfast-groups (%w)", err)
	}

	if unlock, err = s.dir.Lock(); err != nil {
		return nil, err
	}
	if err := s.checkCluster(); err != nil {
		unlock()
		return nil, err
	}
	if _, err := s.disk.PrepareStart(); err != nil {
		unlock()
		return nil, err
	}

	s.dir.DropUnfinished()
	return unlock, nil
}

// checkCluster returns an error if the directory holds another cluster's volumes. A directory
// without volumes is marked as this cluster's.
func (s *storage) checkCluster() error {
	own := s.cfg.Host.State().ID
	file := s.dir.Join(clusterFile)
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
		return errors.New("the directory holds the volumes of another cluster and is left unchanged: " +
			"choose another directory. `holdfast volume release --from` extracts their files")
	}
	return vfs.WriteFile(vfs.OS(), file, []byte(own+"\n"))
}

// open starts serving a volume. previousErr is the error from the previous attempt.
func (s *storage) open(vol *cluster.Volume, previousErr error) error {
	if volumeserver.TooSoonToReopen(previousErr) {
		return previousErr // the volume has failed recently, and must not be reopened yet
	}
	if _, err := s.disk.SpaceToOpen(); err != nil {
		return err
	}

	cfg := s.cfg.ServerConfig(vol)
	cfg.Host = host{Host: s.cfg.Host, storage: s}
	cfg.Disk = &s.disk
	cfg.Caches = s.caches
	cfg.Transport = nil // the volume's Raft group has no other members
	cfg.Dir = s.dir.Volume(vol.Spec.Name, vol.ID)
	cfg.PreviousErr = previousErr
	cfg.Fail = s.replicaFailed

	if err := s.ensureFiles(vol, cfg.Dir); err != nil {
		return err
	}
	cfg.Begin = func(files *volumeserver.ReplicaFiles) error { return s.takeOver(vol, files) }
	server, err := volumeserver.Open(s.ctx, vol, cfg)
	if err != nil {
		return err
	}
	if err := s.begin(vol, cfg.Dir); err != nil {
		return errors.Join(err, server.Close())
	}

	server.Start()
	s.mu.Lock()
	s.servers[vol.ID] = server
	s.mu.Unlock()
	s.cfg.Changes.Signal()
	return nil
}

// ensureFiles ensures that dir holds this volume's files, which their stamp (cluster.Volume.Stamp)
// proves. For a new or restored volume, it moves the initial files into place.
func (s *storage) ensureFiles(vol *cluster.Volume, dir string) error {
	_, err := os.Stat(dir)
	switch {
	case err == nil:
		return datadir.CheckStamp(dir, vol.Stamp())
	case !errors.Is(err, os.ErrNotExist):
		return err
	case vol.Begun:
		return errFilesGone
	}

	// Stamp the directory before renaming it, so that a power failure cannot leave it unstamped.
	from := s.dir.Join(datadir.Restored, vol.Restored)
	if isNew := vol.Restored == ""; isNew {
		// A new volume starts from an empty directory.
		from = s.dir.Join(datadir.Restored, filepath.Base(dir))
		if err := os.MkdirAll(from, 0o700); err != nil {
			return err
		}
	}
	if err := datadir.SetStamp(from, vol.Stamp()); err != nil {
		return fmt.Errorf("prepare its initial files: %w", err)
	}
	return s.dir.MoveInto(from, dir)
}

// rollbackFile, in a volume's directory, holds the value that cluster.Volume.RollbackMark had when
// the current epoch started.
const rollbackFile = "set-back"

// takeOver resumes a volume on this node. It starts a new epoch if the storage was rolled back.
func (s *storage) takeOver(vol *cluster.Volume, files *volumeserver.ReplicaFiles) error {
	if err := s.becomeMember(vol, files); err != nil {
		return err
	}
	if vol.RollbackMark == 0 {
		return nil // the storage has never been rolled back
	}

	file := filepath.Join(s.dir.Volume(vol.Spec.Name, vol.ID), rollbackFile)
	want := fmt.Sprintln(vol.RollbackMark)
	got, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if string(got) == want {
		return nil // the current epoch started after the rollback
	}

	s.log.Warn("the volume may be missing acknowledged writes: clients must reopen their files",
		"volume", vol.Spec.Name, "complete_until", volumeserver.CompleteUntil(files.Log, files.Volume))
	label := s.replicaLabel(vol)
	epoch := s.cfg.NewEpoch(true /* takeOver */)
	if err := files.ContinueInNewEpoch([]transport.MemberID{label.Member}, label, epoch); err != nil {
		return err
	}
	return vfs.WriteFile(vfs.OS(), file, []byte(want))
}

// becomeMember makes this node the only member of a volume's Raft group.
func (s *storage) becomeMember(vol *cluster.Volume, files *volumeserver.ReplicaFiles) error {
	label := s.replicaLabel(vol)
	hadMember, err := files.HasMember()
	if err != nil {
		return err
	}

	switch {
	case hadMember || vol.Begun:
		// Trust the files over the cluster state, which on a freshly started node may not yet show
		// that the volume was initialized.
		return files.ContinueIntact(label)
	case vol.Restored == "":
		return nil // a new volume, whose member NewReplica creates
	case files.Volume.Applied() == 0:
		return errors.New("its initial files are incomplete: delete the volume and restore it again")
	}
	return files.InitLog([]transport.MemberID{label.Member}, label)
}

// replicaLabel returns the identity with which a volume's files are labeled while this node holds
// them.
func (s *storage) replicaLabel(vol *cluster.Volume) durable.Files {
	return durable.Files{Group: s.cfg.Host.State().RaftName(vol), Member: transport.MemberID(s.cfg.Self)}
}

// commandTimeout limits one attempt to execute a cluster command.
const commandTimeout = 5 * time.Second

// reportStarted makes a volume's files durable and then notifies the cluster that they exist.
func (s *storage) reportStarted(vol *cluster.Volume) error {
	handleFile := filepath.Join(s.dir.Volume(vol.Spec.Name, vol.ID), datadir.HandleFile)
	if err := vfs.WriteFile(vfs.OS(), handleFile, fmt.Appendln(nil, vol.Handle)); err != nil {
		return err
	}
	for _, dir := range []string{s.dir.Join(datadir.Volumes), s.dir.Path} {
		if err := vfs.OS().SyncDir(dir); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout+pace.From(s.ctx).Slack())
	defer cancel()

	cmd := cluster.Command{VolumeBegun: &cluster.VolumeBegun{Volume: vol.ID, Epoch: s.groupEpoch}}
	result, err := s.cfg.Host.Do(ctx, "volume "+vol.Spec.Name, cmd)
	err = errors.Join(err, result.Err())
	if err != nil {
		return fmt.Errorf("%w: %w", errNotBegun, err)
	}
	return nil
}

// dropDeleted removes the directories of volumes that the cluster has deleted, including those
// deleted while the group was not running. A directory that is merely unknown to the cluster is
// kept, because the cluster may have forgotten its volume, and is reported as a fault.
func (s *storage) dropDeleted(state *cluster.State) []api.Fault {
	s.closeDeleted(state)

	var faults []api.Fault
	noteFailure := func(err error) {
		if err != nil {
			faults = append(faults, api.Fault{
				Kind:   api.FaultLeftover,
				Detail: fmt.Sprintf("group %s: %v", s.group, err),
			})
		}
	}

	// A stamp identifies a volume uniquely. known holds the stamps of all volumes, and left the
	// former stamps of those that have moved off a group's storage.
	known := map[string]bool{}
	left := map[string]bool{}
	for i := range state.Volumes {
		known[state.Volumes[i].Stamp()] = true
		left[state.Volumes[i].FormerStamp] = true
	}

	names, err := s.dir.VolumeDirs()
	noteFailure(err)
	var unknown []string
	for _, name := range names {
		dir := s.dir.Join(datadir.Volumes, name)
		stamp, err := datadir.Stamp(dir)
		if err != nil {
			noteFailure(err)
			continue
		}
		if known[stamp] {
			continue
		}

		// A stamp starts with the name of the volume's directory. That must match, so that an
		// administrator's copy under another name is not deleted.
		deleted := slices.Contains(state.Deleted, stamp) && strings.HasPrefix(stamp, name+" ")
		movedOff := stamp != "" && left[stamp]
		switch {
		case movedOff:
			_, err = s.dir.MoveToKept(dir, time.Now())
		case deleted:
			err = s.drop(dir)
		default:
			unknown = append(unknown, name)
		}
		noteFailure(err)
	}

	err = s.dir.EmptyTrash(s.ctx, s.work.Go)
	noteFailure(err)

	if len(unknown) > 0 {
		faults = append(faults, api.Fault{
			Kind:   api.FaultStray,
			Detail: fmt.Sprintf("group %s: %s", s.group, strings.Join(unknown, ", ")),
		})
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

// drop moves a deleted volume's directory to the trash. If an administrator has asked for the
// volume's files to be handed back, it releases the directory instead.
func (s *storage) drop(dir string) error {
	if released, err := s.dir.ReleaseIfMarked(dir); released || err != nil {
		return err
	}
	return s.dir.ToTrash(dir, filepath.Base(dir))
}

// host is the view of the node that these volumes' servers use, with the group's storage as its
// disk.
type host struct {
	volumeserver.Host
	storage *storage
}

// Trash implements volumeserver.Host.
func (h host) Trash(dir, name string) error { return h.storage.dir.ToTrash(dir, name) }

// NewReplica implements volumeserver.Host. It creates the only member of a volume's Raft group.
func (h host) NewReplica(vol *cluster.Volume, cfg replica.Config) (*replica.Replica, error) {
	label := h.storage.replicaLabel(vol)
	cfg.ID = label.Member
	cfg.Peers = []transport.MemberID{label.Member}
	cfg.Group = label.Group
	cfg.Fresh = !vol.Begun
	cfg.Timing = clustergroup.Timing(h.State().Timing)
	cfg.Ticks = &h.storage.ticks
	cfg.Solitary = true
	cfg.Name = func(m transport.MemberID) string { return h.State().NodeName(m.Node()) }
	if wrap := h.storage.cfg.TimeLog; wrap != nil {
		cfg.Log = wrap(cfg.Log)
	}
	return replica.New(cfg)
}
