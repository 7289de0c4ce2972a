package volumeserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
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
	referrals := rc.referrals()
	want := make([]schema.ExportSpec, 0, len(configured))
	for i := range configured {
		e := &configured[i]
		if exportIn(have, e.Path) == nil {
			if err := rc.volume.CheckExportPath(e.Path); err != nil {
				faults = append(faults, api.Fault{Kind: api.FaultNotInEffect, Setting: api.ExportSetting(e.Path), Detail: err.Error()})
				continue
			}
		}
		spec := schema.ExportSpec{Path: e.Path, UID: e.UID, GID: e.GID, Mode: e.Mode, NFS4Root: e.NFS4Root, Quota: e.Quota, Traits: e.Traits}
		spec.Traits.Referral = referrals[e.Path]
		want = append(want, spec)
	}
	rc.unexported.Store(&faults)
	rc.changes.Signal()
	slices.SortFunc(want, func(a, b schema.ExportSpec) int { return cmp.Compare(a.Path, b.Path) })
	return want
}

// referrals returns where the configured referrals lead at present, by path.
func (rc *reconciler) referrals() map[string]exportfs.Referral {
	all := map[string]exportfs.Referral{}
	state := rc.host.State()
	spec := rc.spec.Load()
	for i := range spec.Exports {
		if e := &spec.Exports[i]; e.Refer != "" {
			all[e.Path] = e.Referral(state.VolumeSpec)
		}
	}
	return all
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
	// revision is that of the cluster's configuration, on which referrals depend.
	revision uint64
	refers   bool
}

// same reports whether two slices are the same in memory.
func same[T any](a, b []T) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// publishExports updates the replicated export table to match the configuration, and waits until it
// matches or this node loses leadership.
func (rc *reconciler) publishExports(term uint64) error {
	// Comparing thousands of exports twice a second would keep an idle node busy.
	now := &exportTables{configured: rc.exports.Exports(), replicated: rc.volume.Exports(), spec: rc.spec.Load(), revision: rc.host.State().Revision}
	if last := rc.matched.Load(); last != nil && same(last.configured, now.configured) && same(last.replicated, now.replicated) &&
		last.spec == now.spec && (!last.refers || last.revision == now.revision) {
		return nil
	}
	now.refers = len(rc.referrals()) > 0
	rc.matched.Store(nil)
	want := rc.exportTable()
	if rc.published(want) {
		if len(want) == len(now.configured) {
			rc.matched.Store(now)
		}
		return nil
	}
	limited, cancel := context.WithTimeout(rc.ctx, publishTimeout)
	defer cancel()
	// Proposals fail while the lease is interrupted.
	var err error
	_ = rc.replica.News().Until(limited, func() bool { // err has the outcome
		// The version entry comes first, because it gives a new volume the secret that seals its
		// file handles.
		if err = rc.publishVersion(); err == nil {
			err = rc.gate.Command(volume.EntryExports, netip.AddrPort{}, schema.EncodeExports(want))
		}
		return !errors.Is(err, gateway.ErrNotServing) || !rc.replica.leads(term)
	})
	if err != nil {
		return fmt.Errorf("propose the export table: %w", err)
	}
	err = rc.changes.Until(limited, func() bool { return rc.published(want) || !rc.replica.leads(term) })
	if !rc.published(want) {
		return fmt.Errorf("wait for the export table: %w", cmp.Or(err, gateway.ErrNotServing))
	}
	return nil
}

// published reports whether the replicated export table has exactly the paths and the settings
// in want. want must be sorted.
func (rc *reconciler) published(want []schema.ExportSpec) bool {
	return rc.volume.Handles().Keyed() && slices.EqualFunc(want, rc.volume.Exports(), func(w schema.ExportSpec, x schema.Export) bool {
		return w.Path == x.Path && w.NFS4Root == x.NFS4Root && w.Traits == x.Traits && w.Quota.Equal(&x.Quota)
	})
}

// publishLimit sets the replicated size limit to the configured value.
func (rc *reconciler) publishLimit() error {
	want := uint64(rc.spec.Load().Size)
	if _, limit := rc.volume.Usage(); limit == want {
		return nil
	}
	return rc.gate.Command(volume.EntryLimit, netip.AddrPort{}, volume.LimitPayload(want))
}

// publishBudget sets the replicated limit on client state to the configured value.
func (rc *reconciler) publishBudget() error {
	want := uint64(rc.spec.Load().ClientState)
	if rc.nfs4.Budget(rc.volume) == want {
		return nil
	}
	prog, vers := rc.nfs4.Number()
	return rc.gate.Command(volume.EntryCommand, netip.AddrPort{}, volume.CommandPayload(prog, vers, nfs4.BudgetCommand(want)))
}

// publishVersion raises the version of the volume's entries to the version that the cluster has
// agreed on.
func (rc *reconciler) publishVersion() error {
	want := min(rc.host.State().Version, clusterversion.Newest)
	if rc.volume.Version() >= want && rc.volume.Handles().Keyed() {
		return nil
	}
	return rc.gate.Command(volume.EntryVersion, netip.AddrPort{}, volume.VersionPayload(want, NewSecret()))
}

// NewSecret generates the secret with which a volume's file handles are sealed.
func NewSecret() (s schema.Secret) {
	rand.Read(s[:]) // never fails
	return s
}
