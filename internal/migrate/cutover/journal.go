package cutover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/wire/predecessor"
)

// stage says how far a switch may have come. The comment on steps defines the stages.
type stage string

const (
	stageNone    stage = ""
	stageHolding stage = "holding"
	stageHeld    stage = "held"
	stageStopped stage = "stopped"
	stageServed  stage = "served"
	stageUndoing stage = "undoing"
)

func (s stage) before(other stage) bool {
	order := []stage{stageNone, stageHolding, stageHeld, stageStopped, stageServed, stageUndoing}
	return slices.Index(order, s) < slices.Index(order, other)
}

// record is the content of the journal. Its keys and their meaning are frozen, because one release
// must be able to finish or undo the switch of another.
type record struct {
	Stage stage `json:"stage,omitempty"`
	// Gate keeps the clients from this machine's kernel server. It is nil for any other server, and
	// for a copy whose clients Options.Block holds back.
	Gate *knfsd.Gate `json:"gate,omitempty"`
	// Stop and Start are the commands that stop and start the old server, as far as they are known.
	Stop  string `json:"stop,omitempty"`
	Start string `json:"start,omitempty"`
	// Volumes and Groups are what the switch sets up.
	Volumes []volumeRecord `json:"volumes,omitempty"`
	Groups  []string       `json:"groups,omitempty"`
	// Copy means that the volumes are copies of the old server's exports.
	Copy bool `json:"copy,omitempty"`
	// Addrs are the addresses that the old server had for its clients.
	Addrs []netip.Addr `json:"addrs,omitempty"`
	// Adopting is set while the files may not be in their directories.
	Adopting bool `json:"adopting,omitempty"`
}

// usesGate reports whether this machine holds the clients back, rather than the administrator.
func (r *record) usesGate() bool { return r.Gate != nil }

// volumeRecord is the part of a record that concerns one volume.
type volumeRecord struct {
	Spec config.VolumeSpec `json:"spec"`
	// Old is how the kernel's server knows the files that the volume adopts, or nil.
	Old *knfsd.Identity `json:"old,omitempty"`
	// State is what the clients held when the copy was verified. It is nil for any other volume.
	State *predecessor.State `json:"state,omitempty"`
	// Unread is the number of files that the copy lacked before the clients were held back.
	Unread uint64 `json:"unread,omitempty"`
}

// isAdopted reports whether the volume takes the files of the kernel's server in place.
func (v *volumeRecord) isAdopted() bool { return v.Old != nil }

// clients returns the recorded clients with their locks, or nil.
func (v *volumeRecord) clients() *predecessor.State {
	if v.isAdopted() {
		return &v.Old.Server.State
	}
	return v.State
}

// forgetLocks makes the volumes wait a whole grace period, in which any client may reclaim.
func (r *record) forgetLocks() {
	for _, volume := range r.Volumes {
		if state := volume.clients(); state != nil {
			state.ClientsKnown = false
			state.ClaimsKnown = false
			state.Claims = nil
		}
	}
}

func (r *record) in(stages ...stage) bool { return slices.Contains(stages, r.Stage) }

// unfinished reports whether clients may be waiting.
func (r *record) unfinished() bool { return !r.in(stageNone, stageServed) }

// keepsMounts is false if there is no running server to take clients from. Such a switch only sets
// up its groups and volumes, and needs no journal.
func (r *record) keepsMounts() bool { return len(r.Volumes) > 0 }

func (r *record) adoptsFiles() bool { return r.keepsMounts() && !r.Copy }

func (r *record) volumeNames() []string {
	var names []string
	for i := range r.Volumes {
		names = append(names, r.Volumes[i].Spec.Name)
	}
	return names
}

// identity returns how the old server knows the files of a volume, or nil.
func (r *record) identity(volume string) *knfsd.Identity {
	for i := range r.Volumes {
		if r.Volumes[i].Spec.Name == volume {
			return r.Volumes[i].Old
		}
	}
	return nil
}

// hasExport reports whether one of the volumes has an export with the given path.
func (r *record) hasExport(path string) bool {
	return slices.ContainsFunc(r.Volumes, func(v volumeRecord) bool { return v.Spec.Export(path) != nil })
}

// errOtherFile refuses to start a switch while this one is unfinished.
func (r *record) errOtherFile() error {
	return fmt.Errorf("the switch of volume %s is not complete: "+
		"run this command with its file, or run `holdfast switch undo`", r.Volumes[0].Spec.Name)
}

// journal is what a run knows about its Journal.
type journal struct {
	isOpen bool
	// lockedByOther means that another process has it open.
	lockedByOther bool
	// holdReported is set once reportHold has tried to send the cluster a report, and heldVolumes
	// lists the volumes in the latest report.
	holdReported bool
	heldVolumes  []string
}

// openJournal locks the journal, and reads the record.
func (s *Switch) openJournal(ctx context.Context) error {
	s.record = record{}
	if err := s.env.Journal.Open(&s.record); err != nil {
		s.journal.lockedByOther = errors.Is(err, adopt.ErrJournalLocked)
		return err
	}
	s.journal.isOpen = true

	// An earlier run may have ended between a step and its report.
	s.reportHold(ctx)
	return nil
}

// writeStage sets the record's stage, which may also be the current or an earlier one, and durably
// writes the whole record. It then tells the cluster whether clients may be held.
func (s *Switch) writeStage(ctx context.Context, to stage) error {
	s.record.Stage = to
	if err := s.env.Journal.Write(&s.record); err != nil {
		return err
	}
	s.reportHold(ctx)
	return nil
}

// abandon opens any gate, and then empties the journal.
func (s *Switch) abandon(ctx context.Context) error {
	if s.record.usesGate() {
		if err := s.env.Gate.Open(s.record.Gate); err != nil {
			return err
		}
	}

	s.endedRecord = s.record
	s.record = record{}
	return s.writeStage(ctx, stageNone)
}

// holdTimeout limits a report to the cluster, during which clients may be waiting.
const holdTimeout = 5 * time.Second

// reportHold tells the cluster whose clients may be held, so that the status says so even after the
// command was killed. A failure is only a warning, because the clients must be let through even if
// the cluster is down.
func (s *Switch) reportHold(ctx context.Context) {
	var volumes []string
	if s.record.unfinished() {
		volumes = s.record.volumeNames()
	}
	if s.journal.holdReported && slices.Equal(volumes, s.journal.heldVolumes) {
		return
	}
	s.journal.holdReported = true
	s.journal.heldVolumes = volumes

	// An interrupted command that lets the clients go must still say so.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), holdTimeout)
	defer cancel()

	_, err := s.env.Cluster.ReportHold(ctx, api.Hold{Machine: machineName(), Volumes: volumes})
	if err != nil {
		s.env.Console.Warn("until this command is run again, `holdfast status` may be wrong about waiting clients: " +
			err.Error())
	}
}

// machineName returns the name under which this machine reports its holds.
func machineName() string {
	host, _ := os.Hostname() // the hold matters more than the name
	return cmp.Or(host, "localhost")
}
