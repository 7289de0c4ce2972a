package volumeserver

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume"
)

// settings decides by which settings a replica runs.
//
// There are two sources: this node's cluster state, which may be arbitrarily old, and the volume's
// own state, which carries the newest settings that any leader has used. The higher revision wins.
// A leader publishes a revision in the volume's log before it uses it, and a new leader has applied
// that log. So the volume never goes back to older settings, and a failover needs nothing from the
// cluster's group.
//
// Until the upgrade to clusterversion.CarriedSettings is final, all revisions are 0, and the
// cluster state is the only source. A leader then confirms that state before it changes the export
// table.
type settings struct {
	environment
	volume  *volume.Volume
	replica *Member
	gate    *gateway.Gateway
	changes *wait.Changes
	// maxBytes is the size of the largest settings that fit in an entry.
	maxBytes int
	// use puts settings into effect in all parts of the server.
	use func(*cluster.Settings)
	// kick wakes the leader's loops.
	kick func()

	// carriedChanged is signaled when the volume may carry other settings.
	carriedChanged chan struct{}
	// count is the cluster.State.Count of the last state whose settings are in effect or outdated.
	count atomic.Uint64

	mu wait.Mutex // serializes refresh, and guards the fields below
	// cached holds the settings in the cluster state cachedFrom.
	cached     *cluster.Settings
	cachedFrom *cluster.State
	carried    *cluster.Settings // the last ones that were decoded, or nil
	// oversized is the last revision that was too large for the log.
	oversized uint64
}

// headerOf returns what orders settings in the volume's log.
func headerOf(s *cluster.Settings) volume.Settings {
	return volume.Settings{Line: uint64(s.Created.UnixNano()), Revision: s.Revision}
}

// refresh puts the right settings into effect. It returns those of the cluster state if the volume
// has yet to carry them, and otherwise nil.
func (st *settings) refresh() (unpublished *cluster.Settings) {
	st.mu.Lock()
	defer st.mu.Unlock()

	state := st.host.State()
	if vol := state.VolumeByID(st.number); vol != nil && state != st.cachedFrom {
		st.cached = cluster.SettingsOf(state, vol)
		st.cachedFrom = state
	}

	carried := st.volume.Settings()
	cached := headerOf(st.cached)
	if cached.Revision > 0 && cached.Replaces(carried) && cached.Revision != st.oversized {
		unpublished = st.cached
	}

	next := st.cached
	mustPublishFirst := unpublished != nil && st.replica.isLeader()
	if mustPublishFirst {
		next = st.inForce.Load()
	}
	if carried.Line == cached.Line && carried.Revision > next.Revision {
		next = st.carriedLocked(carried, next)
	}

	st.use(next)
	if !mustPublishFirst && st.cachedFrom != nil {
		st.count.Store(st.cachedFrom.Count)
	}
	st.changes.Signal()
	return unpublished
}

// carriedLocked returns the settings that the volume carries, or fallback if they are unreadable.
func (st *settings) carriedLocked(carried volume.Settings, fallback *cluster.Settings) *cluster.Settings {
	if carried.Revision == st.cached.Revision {
		return st.cached
	}
	if st.carried != nil && st.carried.Revision == carried.Revision {
		return st.carried
	}

	decoded, err := cluster.DecodeSettings(carried.Encoded)
	st.problems.SetResult(api.FaultNotInEffect, "the configuration in the volume's log", err)
	if err != nil {
		return fallback
	}

	// A rotation seals the same keys anew, with a cluster key that this node may not have yet.
	if decoded.Keys.Revision == st.cached.Keys.Revision {
		decoded.Keys = st.cached.Keys
	}
	st.carried = decoded
	return decoded
}

// publish writes the settings in the cluster state to the volume's log, if they are newer than
// those that it carries, and then puts them into effect. The volume's version must be current.
func (st *settings) publish(term uint64) error {
	unpublished := st.refresh()
	if unpublished == nil {
		return nil
	}

	entry := headerOf(unpublished)
	var err error
	if entry.Encoded, err = unpublished.Encode(); err != nil {
		return err
	}
	if err := st.checkSize(entry); err != nil {
		st.refresh() // settings that only this leader has are better than old ones
		return nil
	}

	if err := st.gate.Command(volume.EntrySettings, netip.AddrPort{}, entry.Payload()); err != nil {
		return fmt.Errorf("propose the settings: %w", err)
	}
	limited, cancel := context.WithTimeout(st.ctx, publishTimeout)
	defer cancel()
	isCarried := func() bool { return !entry.Replaces(st.volume.Settings()) }
	if err := st.changes.Until(limited, func() bool { return isCarried() || !st.replica.leads(term) }); err != nil {
		return fmt.Errorf("wait for the settings: %w", err)
	}
	if !isCarried() {
		return gateway.ErrNotServing
	}

	st.refresh()
	return nil
}

// checkSize returns an error if settings do not fit in the log, and reports that in the status.
func (st *settings) checkSize(entry volume.Settings) (err error) {
	if len(entry.Encoded) > st.maxBytes {
		err = fmt.Errorf("they take %s, which does not fit in the volume's log: "+
			"raise `log_segment` on all nodes, or move exports to another volume",
			humanize.IBytes(uint64(len(entry.Encoded))))

		st.mu.Lock()
		st.oversized = entry.Revision
		st.mu.Unlock()
	}

	st.problems.SetResult(api.FaultNotInEffect, "the handover of the settings to the next leader", err)
	return err
}

// giveBack returns the settings in effect to a cluster that may have lost them in a recovery. It
// does nothing if this node is merely behind.
func (st *settings) giveBack(ctx context.Context) error {
	inForce := st.inForce.Load()
	mayBeOlder := func(vol *cluster.Volume) bool {
		return vol != nil && (vol.MayBeOlder || vol.Revision < inForce.Revision)
	}
	if !mayBeOlder(st.host.State().VolumeByID(st.number)) {
		return nil
	}

	confirmed, err := st.host.Confirm(ctx)
	if err != nil {
		return nil // the status shows that the node is behind, or that the cluster has no leader
	}
	vol := confirmed.VolumeByID(st.number)
	if !mayBeOlder(vol) {
		return nil
	}

	cmd := inForce.Return(vol)
	if confirmed.Version < clusterversion.CarriedSettings {
		// That the volume carries settings proves that the upgrade was finalized. The next round
		// returns them.
		cmd = cluster.Command{RaiseVersion: &cluster.RaiseVersion{To: clusterversion.CarriedSettings}}
	}
	result, err := st.host.Do(ctx, "volume "+st.name, cmd)
	if err != nil {
		return err
	}
	return result.Err()
}

// reached reports whether the wanted settings, or newer ones, are in effect.
func (st *settings) reached(want peerapi.SettingsRevision) bool {
	if want.Revision == 0 {
		return st.count.Load() >= want.Count
	}
	return st.inForce.Load().Revision >= want.Revision
}

// confirm returns nil once the settings in effect are at least as new as those that the cluster had
// when it was called. It fails if a majority of the nodes does not confirm that within seconds.
func (st *settings) confirm(ctx context.Context) error {
	confirmed, err := st.host.Confirm(ctx)
	if err != nil {
		return err
	}
	vol := confirmed.VolumeByID(st.number)
	if vol == nil {
		return fmt.Errorf("volume %s has been deleted", st.name)
	}

	st.refresh()
	st.kick()
	limited, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	want := peerapi.SettingsRevision{Revision: vol.Revision, Count: confirmed.Count}
	if err := st.changes.Until(limited, func() bool { return st.reached(want) }); err != nil {
		return fmt.Errorf("wait for the volume's newest settings: %w", err)
	}
	return nil
}

// awaitSettings implements peerapi.OpAwaitSettings.
func (s *Server) awaitSettings(ctx context.Context, want peerapi.SettingsRevision) (api.None, error) {
	// Each round checks anew that this node still leads.
	for {
		done := false
		err := s.readAsLeader(ctx, func(ctx context.Context, _ *volume.Volume) error {
			changed := s.changes.Next()
			done = s.settings.reached(want)
			if done {
				return nil
			}
			return wait.For(ctx, changed)
		})
		if done || err != nil {
			return api.None{}, err
		}
	}
}

// Spec returns the volume's configuration in effect, which must not be modified. It may be newer
// than that in this node's cluster state.
func (s *Server) Spec() *config.VolumeSpec { return s.spec.Load() }

// AdmitsTunnel reports whether a user that this node's cluster state admits may have a tunnel to
// the volume. That is not so if the volume carries newer settings that leave the user out.
func (s *Server) AdmitsTunnel(user cluster.Credential) bool {
	inForce := s.inForce.Load()
	vol := s.host.State().VolumeByID(s.number)
	if vol != nil && vol.Revision >= inForce.Revision {
		return true
	}
	return slices.Contains(inForce.Tunnelers, cluster.Credential{User: user.User, Stamp: user.Stamp})
}

// maxSettingsBytes returns settings.maxBytes for a log with the given size of segments, which is 0
// for the default.
func maxSettingsBytes(segmentBytes int64) int {
	const headerBytes = 64 << 10
	entryBytes := min(cmp.Or(segmentBytes, replica.DefaultMaxEntryBytes), replica.DefaultMaxEntryBytes)
	return int(entryBytes) - headerBytes
}
