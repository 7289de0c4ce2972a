package store

import (
	"bytes"
	"slices"

	"github.com/tidwall/btree"
)

// tree is an immutable ordered map: a change returns a new tree that shares most of its memory with
// the old one. A snapshot is therefore just a tree, a crash reverts to an older tree, and a scan
// needs no lock. The zero value is empty.
type tree struct{ pairs *btree.BTreeG[pair] }

type pair struct{ key, value []byte }

// copyPair copies key and value into a single allocation.
func copyPair(key, value []byte) pair {
	buf := make([]byte, 0, len(key)+len(value))
	buf = append(buf, key...)
	buf = append(buf, value...)
	return pair{key: slices.Clip(buf[:len(key)]), value: buf[len(key):]}
}

func (t tree) get(key []byte) ([]byte, bool) {
	if t.pairs == nil {
		return nil, false
	}
	p, ok := t.pairs.Get(pair{key: key})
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
			t.pairs.Set(copyPair(op.Key, op.Value))
		case OpDelete:
			t.pairs.Delete(pair{key: op.Key})
		case OpDeleteRange:
			t.pairs.DeleteRange(pair{key: op.Key}, pair{key: op.Value}, &btree.DeleteRangeOptions{NoReturn: true})
		}
	}
	return t
}
