package txn

import "holdfast/internal/storage/store"

// This file has the scopes in which other packages use a Base. The comment on Base says how they
// nest. Each scope ends even if fn panics.

// View calls fn to read the published state. The state stays the same until fn returns, except
// while a Tx of fn waits for the disk (Tx.Unlocked, Tx.Yield). Objects may be ahead of it or behind
// it; see ChangeMark and WriteBacklog.
func (base *Base) View(fn func()) {
	base.mu.RLock()
	defer base.mu.RUnlock()
	fn()
}

// Update calls fn to move the volume to another index, by entries or an image. Views run only
// while a Tx of fn writes file data, and then see the state before the entry.
func (base *Base) Update(fn func()) {
	base.applyMu.Lock()
	defer base.applyMu.Unlock()
	base.mu.Lock()
	defer base.mu.Unlock()
	fn()
}

// UpdateLocal calls fn to change state that views read but that is not replicated, such as the
// index of the last checkpoint. Outside BetweenEntries, an entry may be half applied meanwhile.
func (base *Base) UpdateLocal(fn func()) {
	base.mu.Lock()
	defer base.mu.Unlock()
	fn()
}

// BetweenEntries calls fn while no entry is being executed, so that no object is ahead of the
// metadata. If fn changes objects, it must call WriteBacklog first. Views continue, but only one
// call of BetweenEntries runs at a time.
func (base *Base) BetweenEntries(fn func()) {
	base.applyMu.Lock()
	defer base.applyMu.Unlock()
	fn()
}

// BetweenEntries is like Base.BetweenEntries for a read-only Tx, which is inside a view already.
// Entries may be applied before fn starts, so fn must not rely on what the Tx has read earlier.
func (tx *Tx) BetweenEntries(fn func()) {
	// The entry in progress needs mu to finish.
	tx.Unlocked(tx.Base.applyMu.Lock)
	defer tx.Base.applyMu.Unlock()

	// An entry or a repair may have changed the count while the lock was released.
	tx.Blocks.Missing = tx.Base.Missing.Load()
	fn()
}

// CommitLocal stores changes to the records that differ between replicas, together with the number
// of missing blocks that results. It must be called within BetweenEntries.
func (base *Base) CommitLocal(batch *store.Batch, missing uint64) error {
	base.mu.Lock()
	defer base.mu.Unlock()

	// Blocks may have moved, and a read of their old places must not count as damage.
	base.changes++
	base.mu.stampAll()
	if err := base.Store.Commit(batch); err != nil {
		return err
	}
	base.Missing.Store(missing)
	return nil
}

// InUse reports whether a view or an update is using the published state at this moment. Tests use
// it to show that a reader which waits for the disk does not delay entries.
func (base *Base) InUse() bool {
	if !base.mu.TryLock() {
		return true
	}
	base.mu.Unlock()
	return false
}
