package disk

import (
	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/datadir"
)

// Status describes the data directory and the named disks as of their last probes.
func (s *Set) Status() (all []api.DiskStatus) {
	for _, disk := range s.ForVolumes() {
		own := disk.describe()
		status := api.DiskStatus{
			Name:       disk.Name,
			Path:       own.Path,
			State:      own.State,
			Failed:     own.Failed,
			FreeBytes:  own.FreeBytes,
			TotalBytes: own.TotalBytes,
			Encrypted:  own.Encrypted,
		}
		if fast := disk.Fast(); fast != nil {
			status.Fast = new(fast.describe())
		}
		all = append(all, status)
	}
	return all
}

// describe returns what the status says about any directory.
func (d *Disk) describe() api.FastStatus {
	health := d.Health()
	status := api.FastStatus{Path: d.Dir.Path, State: health.State, Failed: !health.InUse}
	if health.InUse {
		usage := d.Usage()
		status.FreeBytes = usage.Free
		status.TotalBytes = usage.Total
		status.Encrypted = d.Encryption()
	}
	return status
}

// Faults reports the disks that are out of use, hung, or refusing writes for lack of space.
func (s *Set) Faults() (faults []api.Fault) {
	node := s.cfg.Identity.Name
	for _, disk := range s.All() {
		health := disk.Health()
		fault := api.Fault{Node: node, Setting: disk.Name, Detail: disk.Dir.Path}

		switch {
		case !health.InUse && disk.retired:
			continue // a replica that needs it says so
		case !health.InUse:
			fault.Kind = api.FaultDiskFailed
			fault.Disk = health.State
			fault.Detail = health.Why.Error()
		case health.State == api.DiskHung:
			fault.Kind = api.FaultDiskHangs
			fault.For = health.HungFor
		case disk.Space.RecentlyRefusedWrite():
			fault.Kind = api.FaultDiskFull
		default:
			continue
		}
		faults = append(faults, fault)
	}
	return faults
}

// KeptDirs returns the directories in which replicas are kept.
func (s *Set) KeptDirs() (dirs []string) {
	for _, disk := range s.ForVolumes() {
		if disk.Contents().HasKept {
			dirs = append(dirs, disk.Dir.Join(datadir.Kept))
		}
	}
	return dirs
}

// NamesInUse returns the names of the named disks that are in use. It never returns nil, which
// cluster.ReportNode would take for no change.
func (s *Set) NamesInUse() []string {
	names := []string{}
	for _, disk := range s.ForVolumes() {
		if disk != s.data && disk.InUse() {
			names = append(names, disk.Name)
		}
	}
	return names
}

// Encrypted says for each disk in use whether it is encrypted, as in cluster.Node.Encrypted. The
// result is empty for a witness, which holds neither files nor keys.
func (s *Set) Encrypted() map[string]string {
	all := map[string]string{}
	if durable.IsWitness(s.cfg.Identity.Node) {
		return all
	}

	for _, disk := range s.ForVolumes() {
		if encrypted := disk.weakestEncryption(); disk.InUse() && encrypted != config.EncryptedUnknown {
			all[disk.Name] = encrypted
		}
	}
	return all
}

// weakestEncryption returns the protection of a disk or of its fast part, whichever is less. A fast
// part holds names and file data.
func (d *Disk) weakestEncryption() string {
	own := d.Encryption()
	if d.Fast() == nil || !d.Fast().InUse() {
		return own
	}

	fast := d.Fast().Encryption()
	for _, weakest := range []string{config.EncryptedNo, config.EncryptedUnknown, config.EncryptedDeclared} {
		if own == weakest || fast == weakest {
			return weakest
		}
	}
	return config.EncryptedYes
}
