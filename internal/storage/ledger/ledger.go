// Package ledger records which Raft groups a node is a member of, so that a node that has lost its
// files does not mistake itself for a new member.
package ledger

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync/atomic"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/vfs"
)

// Ledger is the durable list of Raft groups that this node has joined and not yet left. For a group
// that is not listed, the node may start as a new member (replica.Config.Fresh). For a listed group
// whose files are gone, it must first recover the lost state from its peers.
type Ledger struct {
	fs   vfs.FS
	file string
	// Missing is set if the file does not exist, as on a node that has never run.
	Missing bool

	// writing serializes the changes. Readers take no lock, so that they never wait for the disk.
	writing wait.Mutex
	groups  atomic.Pointer[map[uint64]Entry] // by group ID; replaced, never changed
}

// Entry describes this node's membership in a group.
type Entry struct {
	// Since is the index of the first cluster state that includes this membership.
	Since uint64 `json:"since"`
	// Generation is the generation of the member ID (cluster.Volume.Generations).
	Generation uint32 `json:"part"`
	// Disk names the disk that holds the files. It is empty for the data directory.
	Disk string `json:"disk,omitempty"`
	// Leftover names another disk on which a move has left a directory of the group, if any.
	Leftover *string `json:"leftover,omitzero"`
	// Incarnation is the number of times that the node has rejoined the group after losing its
	// files (see durable.IncarnationStore).
	Incarnation uint64 `json:"incarnation,omitempty"`
}

// Load reads the ledger from a node's data directory.
func Load(fsys vfs.FS, data string) (*Ledger, error) {
	l := &Ledger{fs: fsys, file: filepath.Join(data, "groups.json")}
	groups := map[uint64]Entry{}
	found, err := vfs.ReadJSON(fsys, l.file, &groups)
	if err != nil {
		return nil, fmt.Errorf("%s, which lists the volumes that this node is a member of, cannot be read: %w. "+
			"Without it the node does not know what it has promised the other nodes: "+
			"restore the file, or replace this node with a new machine using `holdfast node replace`", l.file, err)
	}

	// A killed process may have replaced the file without making that durable.
	if found {
		if err := fsys.SyncDir(data); err != nil {
			return nil, fmt.Errorf("sync %s: %w. Check that its disk works and has free space", data, err)
		}
	}

	l.groups.Store(&groups)
	l.Missing = !found
	return l, nil
}

// ErrMissing returns the startup error for a node that has run before but has no ledger file. This
// cannot happen normally, because the ledger is written before any cluster state.
func (l *Ledger) ErrMissing() error {
	return fmt.Errorf("%s, which lists the volumes that this node is a member of, is missing although the node has "+
		"run before, so the data directory is incomplete. Without it the node does not know what it has promised the "+
		"other nodes: restore the file, or replace this node with a new machine using `holdfast node replace`", l.file)
}

// Get returns the entry for a group, if there is one.
func (l *Ledger) Get(group uint64) (entry Entry, ok bool) {
	entry, ok = (*l.groups.Load())[group]
	return entry, ok
}

// Add durably records that a group has been started. An existing entry is left as it is.
func (l *Ledger) Add(group uint64, entry Entry) error {
	if _, ok := l.Get(group); ok {
		return nil
	}
	return l.change(func(groups map[uint64]Entry) { groups[group] = entry })
}

// Incarnations returns the durable.IncarnationStore of a group.
func (l *Ledger) Incarnations(group uint64) Incarnations {
	return Incarnations{ledger: l, group: group}
}

// Incarnations stores a group's incarnation number in the ledger.
type Incarnations struct {
	ledger *Ledger
	group  uint64
}

// Incarnation implements durable.IncarnationStore.
func (i Incarnations) Incarnation() uint64 {
	entry, _ := i.ledger.Get(i.group)
	return entry.Incarnation
}

// SetIncarnation implements durable.IncarnationStore. It does nothing if the group is not in the
// ledger yet, as while its member is first being created.
func (i Incarnations) SetIncarnation(n uint64) error {
	return i.ledger.Edit(i.group, func(entry *Entry) { entry.Incarnation = n })
}

// Edit durably changes the entry of a group. It does nothing if there is none.
func (l *Ledger) Edit(group uint64, edit func(*Entry)) error {
	if _, ok := l.Get(group); !ok {
		return nil
	}
	return l.change(func(groups map[uint64]Entry) {
		if entry, ok := groups[group]; ok {
			edit(&entry)
			groups[group] = entry
		}
	})
}

// Remove removes a group whose files have been permanently deleted.
func (l *Ledger) Remove(group uint64) error {
	if _, ok := l.Get(group); !ok {
		return nil
	}
	return l.change(func(groups map[uint64]Entry) { delete(groups, group) })
}

// List returns the IDs of all groups.
func (l *Ledger) List() []uint64 {
	return slices.Collect(maps.Keys(*l.groups.Load()))
}

// change edits the entries. They stay as they were if the file cannot be written.
func (l *Ledger) change(edit func(map[uint64]Entry)) error {
	l.writing.Lock()
	defer l.writing.Unlock()

	next := maps.Clone(*l.groups.Load())
	edit(next)
	if err := vfs.WriteJSON(l.fs, l.file, next); err != nil {
		return fmt.Errorf("record this node's volumes: %w", err)
	}
	l.groups.Store(&next)
	return nil
}
