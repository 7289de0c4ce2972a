package locks

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

// The key prefixes for NFSv3 clients. They sort before all other keys, because range records refer
// to NFSv3 lock owners.
const (
	keyV3Client = 'P' // client ID
	keyV3Owner  = 'Q' // lock owner
	keyV3Share  = 'R' // counter
	keyV3Waiter = 'S' // counter
)

// resetValue empties the scratch encoder for the value of the next record, and returns it.
func (t *recordWriter) resetValue() *xdr.Encoder {
	t.value.Reset(t.value.Bytes()[:0])
	return &t.value
}

func (t *recordWriter) putV3Client(kv KV, client *Client) {
	e := t.resetValue()
	e.String(client.addr)
	e.String(client.owner)
	kv.Put(t.numberKey(keyV3Client, uint64(client.id)), e.Bytes())
}

func (t *recordWriter) putV3Owner(kv KV, owner *lockOwner) {
	e := t.resetValue()
	e.Uint64(uint64(owner.client.id))
	e.String(owner.name)
	e.Uint32(uint32(owner.nsmState))
	kv.Put(t.numberKey(keyV3Owner, owner.id), e.Bytes())
}

func (t *recordWriter) putShare(kv KV, share *v3Share) {
	e := t.resetValue()
	e.Uint64(uint64(share.client.id))
	e.Uint64(uint64(share.file.ino))
	e.String(share.ownerHandle)
	e.Uint32(share.access)
	e.Uint32(share.deny)
	kv.Put(t.numberKey(keyV3Share, share.id), e.Bytes())
}

func (t *recordWriter) putV3Waiter(kv KV, waiter *v3Waiter) {
	e := t.resetValue()
	e.Uint64(waiter.owner.id)
	e.Uint64(uint64(waiter.file.ino))
	e.Bool(waiter.write)
	e.Uint64(waiter.offset)
	e.Uint64(waiter.length)
	e.String(waiter.handle)
	e.String(waiter.ownerHandle)
	e.Bool(waiter.granted)
	e.Bool(waiter.keepLock)
	kv.Put(t.numberKey(keyV3Waiter, waiter.id), e.Bytes())
}

func (l *loader) v3Client(key []byte, d *xdr.Decoder) {
	client := &Client{
		id:    ClientID(keyNumber(key)),
		addr:  d.String(MaxStoredBytes),
		owner: d.String(MaxStoredBytes),
	}
	l.table.V3.addV3Client(client)
	l.v3Clients[client.id] = client
}

func (l *loader) v3Owner(key []byte, d *xdr.Decoder) error {
	owner := &lockOwner{
		id:       keyNumber(key),
		client:   l.v3Clients[ClientID(d.Uint64())],
		name:     d.String(MaxStoredBytes),
		nsmState: int32(d.Uint32()),
	}
	if owner.client == nil {
		return Corrupt(key, "client not found")
	}

	l.table.V3.addV3Owner(owner)
	l.owners[owner.id] = owner
	return nil
}

func (l *loader) share(key []byte, d *xdr.Decoder) error {
	share := &v3Share{
		id:          keyNumber(key),
		client:      l.v3Clients[ClientID(d.Uint64())],
		file:        l.table.index.fileFor(schema.Ino(d.Uint64())),
		ownerHandle: d.String(MaxStoredBytes),
		access:      d.Uint32(),
		deny:        d.Uint32(),
	}
	if share.client == nil {
		return Corrupt(key, "client not found")
	}

	l.table.V3.addShare(share)
	return nil
}

func (l *loader) v3Waiter(key []byte, d *xdr.Decoder) error {
	waiter := &v3Waiter{
		id:          keyNumber(key),
		owner:       l.owners[d.Uint64()],
		file:        l.table.index.fileFor(schema.Ino(d.Uint64())),
		write:       d.Bool(),
		offset:      d.Uint64(),
		length:      d.Uint64(),
		handle:      d.String(MaxStoredBytes),
		ownerHandle: d.String(MaxStoredBytes),
		granted:     d.Bool(),
		keepLock:    d.Bool(),
	}
	if waiter.owner == nil {
		return Corrupt(key, "lock owner not found")
	}

	l.table.Queue.addV3Waiter(waiter)
	return nil
}
