package locks

import (
	"encoding/binary"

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

func (t *mirror) resetValue() *xdr.Encoder {
	t.value.Reset(t.value.Bytes()[:0])
	return &t.value
}

func (t *mirror) putV3Client(kv KV, c *Client) {
	e := t.resetValue()
	e.String(c.addr)
	e.String(c.owner)
	kv.Put(t.numberKey(keyV3Client, uint64(c.id)), e.Bytes())
}

func (t *mirror) putV3Owner(kv KV, o *lockOwner) {
	e := t.resetValue()
	e.Uint64(uint64(o.client.id))
	e.String(o.owner)
	e.Uint32(uint32(o.state))
	kv.Put(t.numberKey(keyV3Owner, o.id), e.Bytes())
}

func (t *mirror) putShare(kv KV, s *v3Share) {
	e := t.resetValue()
	e.Uint64(uint64(s.client.id))
	e.Uint64(uint64(s.file.ino))
	e.String(s.oh)
	e.Uint32(s.access)
	e.Uint32(s.deny)
	kv.Put(t.numberKey(keyV3Share, s.id), e.Bytes())
}

func (t *mirror) putV3Waiter(kv KV, w *v3Waiter) {
	e := t.resetValue()
	e.Uint64(w.owner.id)
	e.Uint64(uint64(w.file.ino))
	e.Bool(w.write)
	e.Uint64(w.offset)
	e.Uint64(w.length)
	e.String(w.handle)
	e.String(w.oh)
	e.Bool(w.granted)
	e.Bool(w.held)
	kv.Put(t.numberKey(keyV3Waiter, w.id), e.Bytes())
}

func (l *loader) v3Client(key []byte, d *xdr.Decoder) {
	c := &Client{id: ClientID(binary.BigEndian.Uint64(key[1:])), addr: d.String(MaxStoredBytes), owner: d.String(MaxStoredBytes)}
	l.t.V3.addV3Client(c)
	l.v3[c.id] = c
}

func (l *loader) v3Owner(key []byte, d *xdr.Decoder) error {
	o := &lockOwner{id: binary.BigEndian.Uint64(key[1:]), client: l.v3[ClientID(d.Uint64())], owner: d.String(MaxStoredBytes), state: int32(d.Uint32())}
	if o.client == nil {
		return Corrupt(key, "client not found")
	}
	l.t.V3.addV3Owner(o)
	l.owners[o.id] = o
	return nil
}

func (l *loader) share(key []byte, d *xdr.Decoder) error {
	s := &v3Share{id: binary.BigEndian.Uint64(key[1:]), client: l.v3[ClientID(d.Uint64())], file: l.t.index.fileFor(schema.Ino(d.Uint64()))}
	s.oh, s.access, s.deny = d.String(MaxStoredBytes), d.Uint32(), d.Uint32()
	if s.client == nil {
		return Corrupt(key, "client not found")
	}
	l.t.V3.addShare(s)
	return nil
}

func (l *loader) v3Waiter(key []byte, d *xdr.Decoder) error {
	w := &v3Waiter{id: binary.BigEndian.Uint64(key[1:]), owner: l.owners[d.Uint64()], file: l.t.index.fileFor(schema.Ino(d.Uint64()))}
	w.write, w.offset, w.length = d.Bool(), d.Uint64(), d.Uint64()
	w.handle, w.oh = d.String(MaxStoredBytes), d.String(MaxStoredBytes)
	w.granted, w.held = d.Bool(), d.Bool()
	if w.owner == nil {
		return Corrupt(key, "lock owner not found")
	}
	l.t.Queue.addWaiter(w)
	return nil
}
