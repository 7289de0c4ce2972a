// Package ledger remembers in which raft groups a node has a part, so that one whose files are lost
// does not take itself for new.
package ledger

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"

	"holdfast/internal/storage/vfs"
)

// Ledger is what this node durably knows of the raft groups that it ever took part in and has
// not been released from. A group that is not in it may begin without asking the others what this
// node has forgotten (replica.Config.Fresh); one that is in it, and whose files are gone, may not.
type Ledger struct {
	file string
	// Missing: there is no such file, as on a node that has never run.
	Missing bool

	mu     sync.Mutex
	groups map[string]Entry // by number
}

// Entry is this node's part in a group.
type Entry struct {
	// Since is the index of the cluster's state as of which it was begun: a state that is older
	// does not know of it.
	Since uint64 `json:"since"`
	// Part is the number that it has there (cluster.Volume.Parts).
	Part uint32 `json:"part"`
	// Incarnation is how often it has come back there without its files (replica.IncarnationStore).
	Incarnation uint64 `json:"incarnation,omitempty"`
}

// Load reads the ledger that is in a node's data folder.
func Load(data string) (*Ledger, error) {
	b := &Ledger{file: filepath.Join(data, "groups.json"), groups: map[string]Entry{}}
	text, err := os.ReadFile(b.file)
	if errors.Is(err, os.ErrNotExist) {
		b.Missing = true
		return b, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &b.groups)
	}
	if err != nil {
		return nil, fmt.Errorf("%s, which says in which volumes this node has a part, cannot be read: %w. Without it the node does not know what it has promised the others: "+
			"restore the file, or take a new machine in this one's place with `holdfast node replace`", b.file, err)
	}
	return b, nil
}

// ErrMissing is why a node does not start that has run and has no such file: it is written before
// anything that the cluster says is.
func (b *Ledger) ErrMissing() error {
	return fmt.Errorf("%s, which says in which volumes this node has a part, is missing, although the node has been running: the data folder is not whole. Without it the node does not know what it has promised the others: "+
		"restore the file, or take a new machine in this one's place with `holdfast node replace`", b.file)
}

// Get returns this node's part in a group, if it has one.
func (b *Ledger) Get(group uint64) (p Entry, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p, ok = b.groups[strconv.FormatUint(group, 10)]
	return p, ok
}

// Add notes durably that a group is begun.
func (b *Ledger) Add(group uint64, p Entry) error {
	if _, ok := b.Get(group); ok {
		return nil
	}
	return b.change(func() { b.groups[strconv.FormatUint(group, 10)] = p })
}

// Incarnations returns the replica.IncarnationStore of a group.
func (b *Ledger) Incarnations(group uint64) Incarnations { return Incarnations{b, group} }

// Incarnations are kept in the ledger.
type Incarnations struct {
	ledger *Ledger
	group  uint64
}

// Incarnation implements replica.IncarnationStore.
func (i Incarnations) Incarnation() uint64 {
	p, _ := i.ledger.Get(i.group)
	return p.Incarnation
}

// SetIncarnation implements replica.IncarnationStore. It leaves a group alone that is not begun:
// the next start notes it.
func (i Incarnations) SetIncarnation(n uint64) error {
	p, ok := i.ledger.Get(i.group)
	if !ok {
		return nil
	}
	p.Incarnation = n
	return i.ledger.change(func() { i.ledger.groups[strconv.FormatUint(i.group, 10)] = p })
}

// Remove forgets a group whose files are gone for good.
func (b *Ledger) Remove(group uint64) error {
	if _, ok := b.Get(group); !ok {
		return nil
	}
	return b.change(func() { delete(b.groups, strconv.FormatUint(group, 10)) })
}

// List returns the groups.
func (b *Ledger) List() []uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	var all []uint64
	for text := range b.groups {
		if n, err := strconv.ParseUint(text, 10, 64); err == nil {
			all = append(all, n)
		}
	}
	return all
}

func (b *Ledger) change(f func()) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
	text, err := json.Marshal(b.groups)
	if err == nil {
		err = vfs.WriteFile(vfs.OS(), b.file, append(text, '\n'))
	}
	if err != nil {
		return fmt.Errorf("write down which volumes this node has: %w", err)
	}
	return nil
}
