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

	"holdfast/internal/admin/api"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// clusterFile names the cluster whose volumes are in the folder. Another cluster would take their
// numbers for those of its own volumes, or of some that it has deleted.
const clusterFile = "cluster.id"

// errFilesGone is why a volume is not opened that would begin empty a second time.
var errFilesGone = errors.New("its files are not on the group's storage: is that the right disk, and the right folder? If they are lost, delete the volume")

// errNotBegun is why a volume is not opened although nothing is wrong with the storage.
var errNotBegun = errors.New("the cluster has not agreed that it begins")

// claim makes sure that the folder is this cluster's, and that no other process uses it.
func (s *storage) claim() (unlock func(), err error) {
	if _, err := os.Stat(s.folder.Join(datadir.GroupMark)); err != nil {
		return nil, fmt.Errorf("the service holdfast does not see the folder for volumes: may its user enter the folders above, and does it see what holdfast-groups mounts? (%w)", err)
	}
	if unlock, err = s.folder.Lock(); err != nil {
		return nil, err
	}
	if err = s.checkCluster(); err == nil {
		_, err = s.disk.PrepareStart()
	}
	if err != nil {
		unlock()
		return nil, err
	}
	return unlock, nil
}

func (s *storage) checkCluster() error {
	own, file := s.cfg.Host.State().ID, s.folder.Join(clusterFile)
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if strings.TrimSpace(string(text)) == own {
		return nil
	}
	volumes, err := s.folder.VolumeIDs()
	if err != nil {
		return err
	}
	if len(volumes) > 0 {
		return errors.New("the folder has the volumes of another cluster, and is left as it is: name another one. `holdfast volume release --from` gets their files out")
	}
	return vfs.WriteFile(vfs.OS(), file, []byte(own+"\n"))
}

// open has a volume served. failed is why that could not be done the last time.
func (s *storage) open(v *cluster.Volume, failed error) error {
	if volumeserver.Pausing(failed) {
		return failed
	}
	if _, err := s.disk.SpaceToOpen(); err != nil {
		return err
	}
	c := s.cfg.Server(v)
	c.Host, c.Disk, c.Caches, c.Transport = host{s.cfg.Host, s}, &s.disk, s.caches, nil
	c.Dir, c.Failed, c.Fail = s.folder.Volume(v.Spec.Name, v.ID), failed, s.replicaFailed
	if err := s.find(v, c.Dir); err != nil {
		return err
	}
	c.Begin = func(f *volumeserver.CopyFiles) error { return s.takeOver(v, f) }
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

// find makes sure that dir has what this very volume goes on with, or begins with.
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
	// The folder gets its stamp before its name, so that a power cut leaves none without.
	from := s.folder.Join(datadir.Restored, v.Restored)
	if v.Restored == "" {
		from = s.folder.Join(datadir.Restored, filepath.Base(dir))
		if err := os.MkdirAll(from, 0o700); err != nil {
			return err
		}
	}
	if err := datadir.SetStamp(from, v.Stamp()); err != nil {
		return fmt.Errorf("fetch the files that it begins with: %w", err)
	}
	return s.folder.Fetch(from, dir)
}

// setBackFile is in the folder of a volume, and has the cluster.Volume.SetBack after which its
// present life began.
const setBackFile = "set-back"

// takeOver has a volume go on at this node: in a new life, if its storage has gone back in time.
func (s *storage) takeOver(v *cluster.Volume, f *volumeserver.CopyFiles) error {
	if err := s.becomeMember(v, f); err != nil || v.SetBack == 0 {
		return err
	}
	file, want := filepath.Join(s.folder.Volume(v.Spec.Name, v.ID), setBackFile), fmt.Sprintln(v.SetBack)
	if got, err := os.ReadFile(file); string(got) == want || err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	s.log.Warn("the volume may lack what was acknowledged: clients have to open their files anew", "volume", v.Spec.Name, "complete_until", volumeserver.CompleteUntil(f.Log))
	files := s.files(v)
	if err := f.GoOnAnew([]replica.MemberID{files.Member}, files, s.cfg.NewLife(true)); err != nil {
		return err
	}
	return vfs.WriteFile(vfs.OS(), file, []byte(want))
}

// becomeMember makes this node the only member of a volume's raft group.
func (s *storage) becomeMember(v *cluster.Volume, f *volumeserver.CopyFiles) error {
	files := s.files(v)
	switch had, err := f.HasMember(); {
	case err != nil:
		return err
	case had, v.Begun:
		// The files decide: a node that has just started may not know yet that it has begun them.
		return f.GoOnWhole(files)
	case v.Restored == "":
		return nil
	case f.Volume.Applied() == 0:
		return errors.New("the files that it begins with are not whole: delete the volume, and restore it again")
	}
	return f.BeginLog([]replica.MemberID{files.Member}, files)
}

// files is how those of a volume are marked while this node has them.
func (s *storage) files(v *cluster.Volume) replica.Files {
	return replica.Files{Group: s.cfg.Host.State().RaftName(v), Member: replica.MemberID(s.cfg.Self)}
}

// commandTimeout bounds one attempt to tell the cluster something.
const commandTimeout = 5 * time.Second

// noteBegun tells the cluster that a volume has its files, when a power cut cannot take them.
func (s *storage) noteBegun(v *cluster.Volume) error {
	if err := vfs.WriteFile(vfs.OS(), filepath.Join(s.folder.Volume(v.Spec.Name, v.ID), datadir.HandleFile), fmt.Appendln(nil, v.Handle)); err != nil {
		return err
	}
	for _, dir := range []string{s.folder.Join(datadir.Volumes), s.folder.Path} {
		if err := vfs.OS().SyncDir(dir); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	r, err := s.cfg.Host.Do(ctx, "volume "+v.Spec.Name, cluster.Command{VolumeBegun: &cluster.VolumeBegun{Volume: v.ID, Epoch: s.epoch}})
	if err = errors.Join(err, r.Err()); err != nil {
		return fmt.Errorf("%w: %w", errNotBegun, err)
	}
	return nil
}

// dropDeleted ends the volumes that the cluster has deleted, also while the group ran nowhere. That
// it does not know a volume is not enough: it may have forgotten it. What stays is a fault.
func (s *storage) dropDeleted(state *cluster.State) (faults []api.Fault) {
	s.closeDeleted(state)
	stuck := func(err error) {
		if err != nil {
			faults = append(faults, api.Fault{Kind: api.FaultLeftover, Detail: fmt.Sprintf("group %s: %v", s.group, err)})
		}
	}
	known, left := map[string]bool{}, map[string]bool{}
	for i := range state.Volumes {
		known[state.Volumes[i].Stamp()], left[state.Volumes[i].Left] = true, true
	}
	names, err := s.folder.VolumeFolders()
	stuck(err)
	var unknown []string
	for _, name := range names {
		dir := s.folder.Join(datadir.Volumes, name)
		switch stamp, err := datadir.Stamp(dir); {
		case err != nil:
			stuck(err)
		case known[stamp]:
		case left[stamp] && stamp != "":
			_, err := s.folder.Keep(dir, time.Now())
			stuck(err)
		case slices.Contains(state.Deleted, stamp) && strings.HasPrefix(stamp, name+" "): // not a person's copy
			stuck(s.drop(dir))
		default:
			unknown = append(unknown, name)
		}
	}
	stuck(s.folder.EmptyTrash(s.ctx, s.work.Go))
	if len(unknown) > 0 {
		faults = append(faults, api.Fault{Kind: api.FaultStray, Detail: fmt.Sprintf("group %s: %s", s.group, strings.Join(unknown, ", "))})
	}
	return faults
}

// closeDeleted stops serving the volumes that the cluster does not have.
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
			s.log.Warn("a volume that is being deleted did not close in order", "volume", server.Name(), "err", err)
		}
		s.cfg.Changes.Signal()
	}
}

func (s *storage) drop(dir string) error {
	if released, err := s.folder.Release(dir); released || err != nil {
		return err
	}
	return s.folder.ToTrash(dir, filepath.Base(dir))
}

// host is the node as the servers of these volumes see it: with the storage for its disk.
type host struct {
	volumeserver.Host
	s *storage
}

func (h host) Trash(dir, name string) error { return h.s.folder.ToTrash(dir, name) }

func (h host) Logs() []wal.Stats {
	var all []wal.Stats
	for _, server := range h.s.allServers() {
		all = append(all, server.LogStats())
	}
	return all
}

func (h host) NewReplica(v *cluster.Volume, cfg replica.Config) (*replica.Replica, error) {
	files := h.s.files(v)
	cfg.ID, cfg.Peers, cfg.Group, cfg.Fresh = files.Member, []replica.MemberID{files.Member}, files.Group, !v.Begun
	cfg.Timing, cfg.Clock, cfg.Ticks = clustergroup.Timing(h.State().Timing), clock.System{}, &h.s.ticks
	cfg.Solitary = true
	cfg.Name = func(m replica.MemberID) string { return h.State().NodeName(m.Node()) }
	return replica.New(cfg)
}
