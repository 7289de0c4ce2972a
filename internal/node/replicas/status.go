package replicas

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/base/lists"
	"holdfast/internal/cluster"
	"holdfast/internal/node/disk"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/fastpart"
	"holdfast/internal/storage/vfs"
)

// NodeFaults reports what concerns the node rather than one volume: disks that replicas need and
// the configuration lacks, a lack of file descriptors or memory, and files that nothing uses.
func (m *Manager) NodeFaults() (faults []api.Fault) {
	node := m.cfg.Identity.Name
	for _, name := range m.unconfiguredDisks() {
		faults = append(faults, api.Fault{
			Kind:    api.FaultDiskFailed,
			Node:    node,
			Setting: name,
			Detail:  "it is not listed under `disks` in the node's configuration file",
		})
	}

	exhausted := vfs.Awaiting()
	unused := slices.Concat(m.cfg.Disks.KeptDirs(), m.unusedFastParts())
	for _, r := range m.all() {
		published := r.published.Load()
		exhausted = exhausted || vfs.Exhausted(published.err)
		if stuck, ok := errors.AsType[*undeletedError](published.discardErr); ok {
			unused = append(unused, stuck.dir)
		}
	}

	if exhausted {
		faults = append(faults, api.Fault{Kind: api.FaultExhausted, Node: node})
	}
	if len(unused) > 0 {
		faults = append(faults, api.Fault{Kind: api.FaultKept, Node: node, Detail: api.List(unused)})
	}
	return faults
}

// unconfiguredDisks returns the names of the disks that the node lacks, although replicas are
// assigned to them.
func (m *Manager) unconfiguredDisks() (names []string) {
	state := m.cfg.Cluster.State()
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		name := m.DiskOf(vol)
		missing := slices.Contains(vol.Members, m.self()) && m.cfg.Disks.Named(name) == nil
		if missing && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// VolumeFaults reports it if this node's replica of a volume lacks space, cannot go where it is
// configured to be, or cannot be opened. corrupt means that its log or metadata is damaged.
func (m *Manager) VolumeFaults(vol *cluster.Volume) (faults []api.Fault, corrupt bool) {
	published := m.reportOf(vol.ID)
	home := m.cfg.Disks.Named(m.DiskOf(vol))
	homeInUse := home != nil && home.InUse()

	if homeInUse && !errors.Is(published.err, capacity.ErrNoSpace) {
		if why := home.Space.Shortages.WaitReason(vol.ID, home.Usage().Total); why != "" {
			faults = append(faults, api.Fault{Kind: api.FaultNoSpace, Node: m.cfg.Identity.Name, Detail: why})
		}
	}

	if why := published.whyNotMoved(); why != nil {
		faults = append(faults, m.moveFault(vol, why))
	}

	if !homeInUse {
		return faults, false // the disk has a fault of its own
	}
	openFaults, corrupt := OpenFaults(m.cfg.Identity.Name, published.err)
	return append(faults, openFaults...), corrupt
}

// OpenFaults returns the fault for the error with which a node's replica has failed or cannot be
// opened. There is none if err is nil, or has a fault of its own and must not be taken for damage.
func OpenFaults(node string, err error) (faults []api.Fault, corrupt bool) {
	unusable, diskAtFault := errors.AsType[*disk.UnusableError](err)
	if diskAtFault && unusable.Disk != nil && unusable.Disk.IsRetired() {
		diskAtFault = !unusable.Disk.Health().LostWrite // such a disk has no fault when it fails
	}

	switch {
	case err == nil, diskAtFault, vfs.Exhausted(err):
		return nil, false
	case errors.Is(err, capacity.ErrNoSpace):
		return []api.Fault{{Kind: api.FaultNoSpace, Node: node, Detail: err.Error()}}, false
	case errors.Is(err, core.ErrFilesGone):
		return []api.Fault{{Kind: api.FaultFilesGone, Node: node}}, false
	}
	return []api.Fault{{Kind: api.FaultDamaged, Node: node, Detail: err.Error()}}, volumeserver.IsCorrupt(err)
}

// whyNotMoved returns why a replica stays where it should not be, or nil.
func (p *report) whyNotMoved() error {
	if p.move == nil && p.refusal != "" {
		return errors.New(p.refusal)
	}
	if p.move != nil {
		if problem := p.move.problem.Load(); problem != nil {
			return *problem
		}
	}
	return nil
}

func (m *Manager) moveFault(vol *cluster.Volume, why error) api.Fault {
	node := m.cfg.Identity.Name
	fault := api.Fault{Kind: api.FaultNotInEffect, Node: node, Setting: "the setting `fast`", Detail: why.Error()}
	if m.mustChangeDisk(vol) {
		fault.Setting = api.SettingDisk
	}
	if errors.Is(why, errDoesNotFit) || capacity.IsFull(why) {
		fault.Suggests = &api.Step{Action: api.ActionFreeSpace, Nodes: []string{node}}
	}
	return fault
}

// DescribeMoves adds the moves to the result of disk.Set.Status.
func (m *Manager) DescribeMoves(disks []api.DiskStatus) {
	for _, r := range m.all() {
		current := r.published.Load().move
		if current == nil {
			continue
		}

		home, _ := current.route.disks()
		if status := lists.Find(disks, func(d *api.DiskStatus) bool { return d.Name == home.Name }); status != nil {
			status.Moves = append(status.Moves, current.describe())
		}
	}
}

func (m *move) describe() api.DiskMove {
	_, target := m.route.disks()
	_, whole := m.route.(diskRoute)
	total := m.totalBytes.Load()
	status := api.DiskMove{
		Volume:     m.vol.Spec.Name,
		To:         target.Dir.Path,
		DoneBytes:  uint64(min(m.doneBytes.Load(), total)),
		TotalBytes: uint64(total),
		Whole:      whole,
	}

	if problem := m.problem.Load(); problem != nil {
		status.Problem = (*problem).Error()
	}
	if awaited := m.awaited.Load(); awaited != nil && *awaited != "" {
		status.Problem = "waiting until " + *awaited
	}
	if m.hasHungDisk() {
		status.Problem = "waiting until its disks respond"
	}
	return status
}

// LastCopies implements peerapi.OpCopies.
func (m *Manager) LastCopies() []api.LastCopy {
	copies := []api.LastCopy{}
	if durable.IsWitness(m.self()) {
		return copies
	}

	state := m.cfg.Cluster.State()
	for _, r := range m.all() {
		published := r.published.Load()
		if server, ok := published.member.(*volumeserver.Server); ok {
			copies = append(copies, server.Completeness())
			continue
		}

		vol := state.VolumeByID(r.id)
		if why := published.whyUnopened(); vol != nil && why != "" {
			copies = append(copies, api.LastCopy{
				Volume:   vol.Spec.Name,
				Group:    vol.ID,
				Node:     m.cfg.Identity.Name,
				ID:       m.self(),
				Problem:  why,
				Unopened: true,
			})
		}
	}
	return copies
}

// whyUnopened says why a replica that may well be intact is not open, and otherwise returns "". A
// recovery must not give up such a replica.
func (p *report) whyUnopened() string {
	if p.state == absent || p.assignment != assigned {
		return ""
	}
	if p.err == nil {
		return "the node is still opening or closing it"
	}

	if volumeserver.ReadFailed(p.err) {
		// The node does not read the metadata of a stopped replica again by itself.
		return p.err.Error() + " (if its disk works again, restart the node)"
	}

	// Only proof of damage counts. Any other cause may pass, or may have passed since the attempt.
	isLost := volumeserver.IsCorrupt(p.err) || errors.Is(p.err, core.ErrFilesGone)
	if isLost && !errors.Is(p.err, errMountFormerFast) {
		return ""
	}
	return p.err.Error()
}

// VolumesOn returns the volumes whose replicas have files on the named disk, or are to have them.
// It knows of fast parts as of the last probes of the disks.
func (m *Manager) VolumesOn(name string) (volumes []*cluster.Volume) {
	state := m.cfg.Cluster.State()
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		if !slices.Contains(vol.ReplicaNodes(), m.self()) {
			continue
		}

		var fast *disk.Disk
		if home := m.cfg.Disks.Named(m.DiskOf(vol)); home != nil {
			if part := home.Contents().Replicas[vol.ID].FastPart; part != "" {
				fast = m.cfg.Disks.At(fastpart.DiskOf(part))
			}
		}
		if m.DiskOf(vol) == name || (fast != nil && fast.Name == name) {
			volumes = append(volumes, vol)
		}
	}
	return volumes
}

// IsLost reports whether this node's replica of a volume has lost files with a disk, and has not
// begun to get them back. It may wait for the replica's disks.
func (m *Manager) IsLost(vol *cluster.Volume) bool {
	published := m.reportOf(vol.ID)
	if published.state == absent || !slices.Contains(vol.Members, m.self()) {
		return false
	}
	if published.member != nil {
		return published.member.Raft().Status().Role == core.RoleBlank
	}

	home := m.cfg.Disks.Named(m.DiskOf(vol))
	if home == nil || errors.Is(published.err, core.ErrFilesGone) {
		return true
	}
	if home.Err() != nil {
		return false
	}

	located, err := fastpart.Locate(home.Dir.Volume(vol.Spec.Name, vol.ID))
	if err == nil {
		_, err = home.Dir.Files().Stat(filepath.Join(located, fastpart.MemberFile))
	}
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, fastpart.ErrMissing)
}
