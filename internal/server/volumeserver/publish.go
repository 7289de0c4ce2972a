package volumeserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sort"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// publishTimeout is how long a new leader waits for its export table, which is usually correct
// already.
const publishTimeout = 5 * time.Second

// exportTable returns the desired replicated export table: the configured exports, except for any
// that the volume would reject. It records the rejected exports for the status.
func (rc *reconciler) exportTable() []schema.ExportSpec {
	var faults []api.Fault
	have := rc.volume.Exports()
	configured := rc.exports.Exports()
	referrals := rc.inForce.Load().Referrals
	mayShare := rc.mayShare()

	want := make([]schema.ExportSpec, 0, len(configured))
	for i := range configured {
		entry := &configured[i]
		spec := schema.ExportSpec{
			Path:     entry.Path,
			UID:      entry.UID,
			GID:      entry.GID,
			Mode:     entry.Mode,
			NFS4Root: entry.NFS4Root,
			MayShare: mayShare[entry.Path],
			Quota:    entry.Quota,
			Traits:   entry.Traits,
		}
		spec.Traits.Referral = referrals[entry.Path]

		if exportIn(have, entry.Path) == nil {
			if err := rc.volume.CheckExport(&spec); err != nil {
				faults = append(faults, api.Fault{
					Kind:    api.FaultNotInEffect,
					Setting: api.ExportSetting(entry.Path),
					Detail:  err.Error(),
				})
				continue
			}
		}
		want = append(want, spec)
	}

	rc.exportFaults.Store(&faults)
	rc.changes.Signal()

	slices.SortFunc(want, func(a, b schema.ExportSpec) int { return cmp.Compare(a.Path, b.Path) })
	return want
}

// mayShare returns the paths of the exports that get schema.Export.MayShare.
func (rc *reconciler) mayShare() config.Sharing {
	if rc.tableVersion() < clusterversion.SharedDatasets {
		return nil
	}
	return rc.spec.Load().MayShare()
}

// tableVersion returns the version under which the next export table is applied. proposeExports
// raises the volume's version first.
func (rc *reconciler) tableVersion() uint32 {
	return max(rc.volume.Version(), min(rc.host.State().Version, clusterversion.Newest))
}

// exportIn returns the export with the given path from a volume's table, or nil.
func exportIn(table []schema.Export, path string) *schema.Export {
	i := sort.Search(len(table), func(i int) bool { return table[i].Path >= path })
	if i == len(table) || table[i].Path != path {
		return nil
	}
	return &table[i]
}

// exportTables holds the configured and the replicated table. Neither is ever modified.
type exportTables struct {
	configured []exportfs.Export
	replicated []schema.Export
	spec       *config.VolumeSpec
	referrals  map[string]exportfs.Referral
	version    uint32
}

// same reports whether two slices are the same in memory.
func same[T any](a, b []T) bool {
	if len(a) != len(b) {
		return false
	}
	return len(a) == 0 || &a[0] == &b[0]
}

// unchangedSince reports whether the tables, and all that they depend on, are those of last.
func (t *exportTables) unchangedSince(last *exportTables) bool {
	sameTables := same(last.configured, t.configured) && same(last.replicated, t.replicated)
	sameReferrals := maps.Equal(last.referrals, t.referrals)
	return sameTables && last.spec == t.spec && sameReferrals && last.version == t.version
}

// publishExports updates the replicated export table to match the configuration, and waits until it
// matches or this node loses leadership.
func (rc *reconciler) publishExports(term uint64) error {
	// Comparing thousands of exports twice a second would keep an idle node busy.
	tables := &exportTables{
		configured: rc.exports.Exports(),
		replicated: rc.volume.Exports(),
		spec:       rc.spec.Load(),
		referrals:  rc.inForce.Load().Referrals,
		version:    rc.tableVersion(),
	}
	if last := rc.matchedTables.Load(); last != nil && tables.unchangedSince(last) {
		return nil
	}

	// The last comparison no longer holds. The tables are remembered again only if they agree.
	rc.matchedTables.Store(nil)
	want := rc.exportTable()
	if rc.isPublished(want) {
		// An export that was rejected must be checked again next time.
		if len(want) == len(tables.configured) {
			rc.matchedTables.Store(tables)
		}
		return nil
	}

	// Removing an export makes its handles stale, so settings without a revision must be confirmed.
	if rc.inForce.Load().Revision == 0 && rc.volume.Handles().Keyed() {
		if err := rc.settings.confirm(rc.ctx); err != nil {
			return err
		}
		want = rc.exportTable()
	}

	limited, cancel := context.WithTimeout(rc.ctx, publishTimeout)
	defer cancel()
	if err := rc.proposeExports(limited, term, want); err != nil {
		return fmt.Errorf("propose the export table: %w", err)
	}

	err := rc.changes.Until(limited, func() bool { return rc.isPublished(want) || !rc.replica.leads(term) })
	if rc.isPublished(want) {
		return nil
	}
	if err == nil {
		// The wait has ended because this node no longer leads.
		err = gateway.ErrNotServing
	}
	return fmt.Errorf("wait for the export table: %w", err)
}

// proposeExports proposes an export table. Proposals fail while the lease is interrupted, so it
// tries again until ctx is done or the term ends, and returns the outcome of the last attempt.
func (rc *reconciler) proposeExports(ctx context.Context, term uint64, want []schema.ExportSpec) error {
	propose := func() error {
		// The version entry comes first, because it gives a new volume the secret that seals its
		// file handles.
		if err := rc.publishVersion(); err != nil {
			return err
		}
		return rc.gate.Command(volume.EntryExports, netip.AddrPort{}, schema.EncodeExports(want))
	}

	var err error
	_ = rc.replica.News().Until(ctx, func() bool {
		err = propose()
		return !errors.Is(err, gateway.ErrNotServing) || !rc.replica.leads(term)
	})
	return err
}

// isPublished reports whether the volume has the secret for its file handles, and its export table
// has exactly the paths and the settings in want. want must be sorted.
func (rc *reconciler) isPublished(want []schema.ExportSpec) bool {
	matches := func(spec schema.ExportSpec, have schema.Export) bool {
		sameSettings := spec.NFS4Root == have.NFS4Root && spec.MayShare == have.MayShare && spec.Traits == have.Traits
		return spec.Path == have.Path && sameSettings && spec.Quota.Equal(&have.Quota)
	}
	return rc.volume.Handles().Keyed() && slices.EqualFunc(want, rc.volume.Exports(), matches)
}

// publishSettings makes the volume carry the newest settings that this node knows, and puts them
// into effect.
func (rc *reconciler) publishSettings(term uint64) error {
	// Settings need a version that knows their entry.
	if rc.volume.Version() < clusterversion.CarriedSettings {
		if err := rc.publishVersion(); err != nil {
			return err
		}
	}
	return rc.settings.publish(term)
}

// publishSizeLimit sets the replicated size limit to the configured value.
func (rc *reconciler) publishSizeLimit() error {
	want := uint64(rc.spec.Load().Size)
	if _, limit := rc.volume.Usage(); limit == want {
		return nil
	}
	return rc.gate.Command(volume.EntryLimit, netip.AddrPort{}, volume.LimitPayload(want))
}

// publishStateLimit sets the replicated limit on client state to the configured value.
func (rc *reconciler) publishStateLimit() error {
	want := uint64(rc.spec.Load().ClientState)
	if rc.nfs4.Budget(rc.volume) == want {
		return nil
	}

	prog, vers := rc.nfs4.Number()
	payload := volume.CommandPayload(prog, vers, nfs4.BudgetCommand(want))
	return rc.gate.Command(volume.EntryCommand, netip.AddrPort{}, payload)
}

// publishVersion raises the version of the volume's entries to the version that the cluster has
// agreed on. The same entry gives a new volume the secret for its file handles.
func (rc *reconciler) publishVersion() error {
	want := min(rc.host.State().Version, clusterversion.Newest)
	if rc.volume.Version() >= want && rc.volume.Handles().Keyed() {
		return nil
	}
	return rc.gate.Command(volume.EntryVersion, netip.AddrPort{}, volume.VersionPayload(want, NewSecret()))
}

// NewSecret generates the secret with which a volume's file handles are sealed.
func NewSecret() (s schema.Secret) {
	_, _ = rand.Read(s[:]) // never fails
	return s
}
