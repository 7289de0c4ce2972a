package store

import (
	"bytes"
	"hash/crc32"
	"slices"

	"github.com/tidwall/btree"

	"holdfast/internal/base/invariants"
)

// tree is an immutable ordered map: a change returns a new tree that shares most of its memory with
// the old one. A snapshot is therefore just a tree, a crash reverts to an older tree, and a scan
// needs no lock. The zero value is empty.
type tree struct{ pairs *btree.BTreeG[pair] }

type pair struct {
	key, value []byte
	sum        uint32 // of value, if invariants are enabled
}

// assertUnchanged checks that no reader has changed the value, which all readers share.
func (p pair) assertUnchanged() {
	if invariants.Enabled && crc32.ChecksumIEEE(p.value) != p.sum {
		invariants.Failf("store: a reader has changed the value of the key %x", p.key)
	}
}

// copyPair copies key and value into a single allocation.
func copyPair(key, value []byte) pair {
	buf := make([]byte, 0, len(key)+len(value))
	buf = append(buf, key...)
	buf = append(buf, value...)

	copied := pair{key: slices.Clip(buf[:len(key)]), value: buf[len(key):]}
	if invariants.Enabled {
		copied.sum = crc32.ChecksumIEEE(value)
	}
	return copied
}

func (t tree) get(key []byte) ([]byte, bool) {
	if t.pairs == nil {
		return nil, false
	}
	p, ok := t.pairs.Get(pair{key: key})
	p.assertUnchanged()
	return p.value, ok
}

// scan calls fn for the keys in [lo, hi) in order, until it returns false. A nil hi is unbounded.
func (t tree) scan(lo, hi []byte, fn func(key, value []byte) bool) {
	if t.pairs == nil {
		return
	}
	t.pairs.Ascend(pair{key: lo}, func(p pair) bool {
		if hi != nil && bytes.Compare(p.key, hi) >= 0 {
			return false
		}
		return fn(p.key, p.value)
	})
}

// apply returns the tree with b applied. It copies the keys and values that it stores. Calls on the
// same tree must not be concurrent.
func (t tree) apply(b *Batch) tree {
	if t.pairs == nil {
		less := func(a, b pair) bool { return bytes.Compare(a.key, b.key) < 0 }
		// Small nodes keep the copying cheap, because most batches change only a few keys.
		t.pairs = btree.NewBTreeGOptions(less, btree.Options{Degree: 4, NoLocks: true})
	} else {
		t.pairs = t.pairs.Copy()
	}

	for _, op := range b.Ops {
		switch op.Kind {
		case OpSet:
			old, _ := t.pairs.Set(copyPair(op.Key, op.Value))
			old.assertUnchanged()
		case OpDelete:
			old, _ := t.pairs.Delete(pair{key: op.Key})
			old.assertUnchanged()
		case OpDeleteRange:
			t.pairs.DeleteRange(pair{key: op.Key}, pair{key: op.Value}, &btree.DeleteRangeOptions{NoReturn: true})
		}
	}
	return t
}
