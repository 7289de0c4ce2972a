package volume

import (
	"errors"
	"net/netip"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Identity is what clients recognize a volume by, apart from the numbers of its files. Its JSON is
// part of the format of backups.
type Identity struct {
	ID     uint32        `json:"id"`
	Secret schema.Secret `json:"secret"`
	// Applied and NextIno bound the log indexes and the inode numbers in earlier snapshots.
	Applied uint64           `json:"applied"`
	NextIno schema.Ino       `json:"next_ino"`
	Exports []ExportIdentity `json:"exports"`
	// Clients are woken by a successor, because they may still be waiting for the former leader.
	Clients []netip.AddrPort `json:"clients,omitempty"`
	// Predecessor and Switch are set if the volume has taken over the clients of another server.
	Predecessor *predecessor.Server `json:"predecessor,omitempty"`
	Switch      schema.Switch       `json:"switch,omitzero"`
}

// valid reports whether the identity has a secret, and numbers from which a volume can continue.
func (id *Identity) valid() bool {
	const indexLimit = 1 << 62

	hasSecret := id.Secret != schema.Secret{}
	inoInRange := id.NextIno > schema.RootIno && id.NextIno < 1<<schema.RealBits
	return hasSecret && inoInRange && id.Applied < indexLimit
}

// ExportIdentity holds the fields of an Export that its handles depend on.
type ExportIdentity struct {
	Path  string     `json:"path"`
	Root  schema.Ino `json:"root"`
	Since uint64     `json:"since"`

	MayShare     bool `json:"may_share,omitempty"`
	SubtreeCheck bool `json:"subtree_check,omitempty"`
}

// Identity returns the volume's identity, which includes the secret of its file handles.
func (v *Volume) Identity() (id Identity, err error) {
	err = v.base.Inspect(func(tx *txn.Tx) error {
		id = Identity{ID: v.ID(), Applied: v.base.State.Applied, NextIno: v.base.State.NextIno, Clients: v.Clients()}
		for _, export := range tx.Exports() {
			id.Exports = append(id.Exports, ExportIdentity{
				Path:         export.Path,
				Root:         export.Root,
				Since:        export.Since,
				MayShare:     export.MayShare,
				SubtreeCheck: export.SubtreeCheck,
			})
		}

		if former := tx.Switch.Predecessor; former != nil {
			// Nothing can be reclaimed after a restore, so the clients and their claims are left
			// out.
			id.Predecessor = new(*former.Server)
			id.Switch = schema.Switch{Stage: former.Stage, Index: former.Index, Written: former.Written}
			id.Predecessor.State = predecessor.State{Stopped: former.Stopped}
		}

		secret, err := schema.Get(tx.Store, schema.KeySecret)
		copy(id.Secret[:], secret)
		return err
	})
	return id, err
}

// Restorer builds the successor of a lost volume from a backup. It works without a log, because no
// client may see the volume before all its handles are valid. After an error or a crash, the store
// must be discarded.
type Restorer struct {
	v      *Volume
	former *Identity
	epoch  Epoch
}

// NewRestorer starts a restore into an empty store.
func NewRestorer(cfg Config, former *Identity, epoch Epoch) (*Restorer, error) {
	if !former.valid() {
		return nil, errors.New("the backup has no valid identity of its volume")
	}

	v, err := Open(cfg)
	if err != nil {
		return nil, err
	}

	restorer := &Restorer{v: v, former: former, epoch: epoch}
	err = restorer.change(func(tx *Tx) error {
		// Restored files keep their numbers, so new ones must be numbered after them.
		tx.meta.State.NextIno = former.NextIno
		if former.Predecessor != nil {
			tx.meta.Switch.Set(former.Predecessor, former.Switch)
		}
		return tx.raiseVersion(VersionPayload(epoch.Version, former.Secret))
	})
	return restorer, err
}

// change runs fn in place of a log entry.
func (r *Restorer) change(fn func(tx *Tx) error) (err error) {
	r.v.base.Update(func() { err = r.applyChange(fn) })
	return err
}

// applyChange implements change, within base.Update.
func (r *Restorer) applyChange(fn func(tx *Tx) error) error {
	v := r.v
	tx := &v.tx
	entry := &Entry{Kind: EntryReceive, Time: r.epoch.Now, Random: r.epoch.Random}
	tx.begin(v, v.base.State.Applied+1, entry, nil /* encoded */)
	if err := fn(tx); err != nil {
		// A failed read makes records look absent, and is then the cause to report.
		if tx.meta.Err != nil {
			return tx.meta.Err
		}
		return err
	}

	tx.Files.FlushObjects()
	if tx.meta.Err != nil {
		return tx.meta.Err
	}

	// The object operations have run, and are dropped so that the commit does not store them for
	// Redo. A restore is never replayed, and with no log entry to refer to, the record would hold a
	// copy of all the data.
	tx.meta.Blocks.Ops = nil
	if err := tx.publish(); err != nil {
		return err
	}
	return v.base.Store.Spill()
}

// Put applies the next changes of the export with the given path. Taken together, an export's
// changes must create all its files. An export must be complete before those that are nested in it
// begin.
func (r *Restorer) Put(export string, changes []snapdiff.Change) error {
	return r.change(func(tx *Tx) error { return tx.transfers.Restore(export, changes) })
}

// Finish starts a new epoch, makes the state durable, and returns the volume. The log of its
// replicas must start at Applied.
func (r *Restorer) Finish() (*Volume, error) {
	if err := r.change(r.restoreExports); err != nil {
		return nil, err
	}

	// The new leader wakes the recorded clients, which may still be waiting for the former one.
	for _, client := range r.former.Clients {
		opened := &Entry{Client: client, Payload: ClientOpened}
		if err := r.change(func(tx *Tx) error { return tx.applyClient(opened) }); err != nil {
			return nil, err
		}
	}

	err := r.v.StartEpoch(r.former.Applied, r.epoch)
	return r.v, err
}

// restoreExports exports the restored directories, with the seals that their handles had.
func (r *Restorer) restoreExports(tx *Tx) error {
	tx.transfers.FinishRestore()

	checksSubtrees := tx.Version() >= clusterversion.SharedDatasets

	var specs []schema.ExportSpec
	former := map[string]ExportIdentity{}
	for _, export := range r.former.Exports {
		// An export whose directory was not restored is left out.
		if _, status := tx.meta.Newest(export.Root); status == nfsstatus.OK {
			specs = append(specs, schema.ExportSpec{Path: export.Path, MayShare: export.MayShare && checksSubtrees})
			former[export.Path] = export
		}
	}

	err := tx.datasets.SetExports(schema.EncodeExports(specs))

	// Without the subtree check, the old handles of an export could reach into a nested one.
	unconfined := map[string]bool{}
	for _, export := range r.former.Exports {
		if export.SubtreeCheck && !checksSubtrees {
			unconfined[export.Path] = true
			for dir := range schema.Ancestors(export.Path) {
				unconfined[dir] = true
			}
		}
	}

	// SetExports takes the exports for new. Since is part of the seal of each handle, so it must
	// get its former value back.
	table := slices.Clone(tx.meta.Exports())
	for i := range table {
		export := &table[i]
		was := former[export.Path]
		if unconfined[export.Path] {
			export.Since = was.Since + 1
			continue
		}
		export.Since = was.Since
		export.SubtreeCheck = export.SubtreeCheck || was.SubtreeCheck
	}
	tx.meta.PutExports(table)
	return err
}
