package store

import (
	"bytes"

	"github.com/tidwall/btree"
)

// tree is an immutable ordered map: a change returns a new tree that shares most of its memory with
// the old one. A snapshot is therefore just a tree, a crash reverts to an older tree, and a scan
// needs no lock. The zero value is empty.
type tree struct{ pairs *btree.BTreeG[pair] }

type pair struct{ key, value []byte }

func (t tree) get(key []byte) ([]byte, bool) {
	if t.pairs == nil {
		return nil, false
	}
	p, ok := t.pairs.Get(pair{key: key})
	return p.value, ok
}

// scan calls fn for the keys in [lo, hi) in order, until it returns false. A nil hi is unbounded.
func (t tree) scan(lo, hi []byte, fn func(key, value []byte) bool) {
	if t.pairs != nil {
		t.pairs.Ascend(pair{key: lo}, func(p pair) bool { return (hi == nil || bytes.Compare(p.key, hi) < 0) && fn(p.key, p.value) })
	}
}

// apply returns the tree with b applied. It copies the keys and values that it stores. Calls on the
// same tree must not be concurrent.
func (t tree) apply(b *Batch) tree {
	if t.pairs == nil {
		// Small nodes keep the copying cheap, because most batches change only a few keys.
		t.pairs = btree.NewBTreeGOptions(func(a, b pair) bool { return bytes.Compare(a.key, b.key) < 0 }, btree.Options{Degree: 4, NoLocks: true})
	} else {
		t.pairs = t.pairs.Copy()
	}
	for _, op := range b.Ops {
		switch op.Kind {
		case OpSet:
			kv := append(append(make([]byte, 0, len(op.Key)+len(op.Value)), op.Key...), op.Value...)
			t.pairs.Set(pair{kv[:len(op.Key):len(op.Key)], kv[len(op.Key):]})
		case OpDelete:
			t.pairs.Delete(pair{key: op.Key})
		case OpDeleteRange:
			t.pairs.DeleteRange(pair{key: op.Key}, pair{key: op.Value}, &btree.DeleteRangeOptions{NoReturn: true})
		}
	}
	return t
}
