package volume

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
)

// rottenInode is frozen metadata in which one inode is unreadable.
type rottenInode struct {
	store.MetaSnapshot
	ino schema.Ino
}

func (m rottenInode) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	var damage error
	err := m.MetaSnapshot.Scan(lo, hi, func(key, value []byte) bool {
		if key[0] == schema.PrefixInode && schema.InoOfKey(key) == m.ino {
			damage = store.ErrUnreadable
			return false
		}
		return fn(key, value)
	})
	return errors.Join(err, damage)
}

// The receiver of an image that cannot be finished may be the only intact replica.
func TestDamagedImageSparesTheReceiver(t *testing.T) {
	sender := newHarness(t, store.NewMem())
	receiver := newHarness(t, store.NewMem())
	root := sender.root()
	sender.do(func(tx *Tx) { must(t)(tx.Tree.Create(nil, root, "f", schema.TypeFile, namespace.CreateAttr{})) })
	installFrom(t, sender.v, receiver.v)

	var last schema.Ino
	for i := range 2000 {
		sender.do(func(tx *Tx) {
			name := fmt.Sprintf("%0250d", i)
			last = must(t)(tx.Tree.Create(nil, root, name, schema.TypeFile, namespace.CreateAttr{})).Ino
		})
	}

	image, err := sender.v.Image(receiver.v.Applied())
	check(t, err)
	defer image.Close()
	image.meta = rottenInode{MetaSnapshot: image.meta, ino: last}

	var stream bytes.Buffer
	if _, err := image.WriteTo(&stream); !errors.Is(err, store.ErrUnreadable) {
		t.Fatalf("sending a damaged image: got %v, want ErrUnreadable", err)
	}
	if err := receiver.v.Install(&stream); err == nil {
		t.Fatal("a damaged image was installed")
	}
	if !receiver.v.Valid() {
		t.Error("the receiver has lost its state")
	}
}
