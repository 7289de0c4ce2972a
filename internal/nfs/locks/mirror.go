package locks

import (
	"encoding/binary"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
)

// A key is one byte for the table followed by big-endian fields. A scan in key order therefore
// visits each record after the records that it refers to, and in creation order.
const (
	keyMeta         = 'a' // no fields
	keyUnlogged     = 'b' // no fields
	keyClient       = 'c' // client ID
	keyOpen         = 'f' // counter of the stateid
	keyLock         = 'g' // counter of the stateid
	keyRange        = 'h' // inode, lock owner, start
	keyBudget       = 'i' // no fields
	keyDelegation   = 'k' // counter of the stateid
	keyRecentRecall = 'l' // inode
	keyOverdue      = 'm' // address

	// ProtocolKeys is the start of the key range reserved for a Protocol: its keys start with this
	// byte or a greater one.
	ProtocolKeys = 'v'
)

func (t *mirror) metaKey() []byte {
	t.key = append(t.key[:0], keyMeta)
	return t.key
}

func (t *mirror) overdueKey(addr string) []byte {
	t.key = append(append(t.key[:0], keyOverdue), addr...)
	return t.key
}

func (t *mirror) numberKey(table byte, n uint64) []byte {
	t.key = binary.BigEndian.AppendUint64(append(t.key[:0], table), n)
	return t.key
}

func (t *mirror) clientKey(id ClientID) []byte { return t.numberKey(keyClient, uint64(id)) }
func (t *mirror) openKey(id uint64) []byte     { return t.numberKey(keyOpen, id) }
func (t *mirror) lockKey(id uint64) []byte     { return t.numberKey(keyLock, id) }

func (t *mirror) rangeKey(ino schema.Ino, owner, start uint64) []byte {
	t.numberKey(keyRange, uint64(ino))
	t.key = binary.BigEndian.AppendUint64(t.key, owner)
	t.key = binary.BigEndian.AppendUint64(t.key, start)
	return t.key
}

func (t *mirror) putMeta(kv KV) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.Uint64(t.next)
	kv.Put(t.metaKey(), e.Bytes())
}

func (t *Budget) putBudget(kv KV) {
	t.mirror.value.Reset(t.mirror.value.Bytes()[:0])
	t.mirror.value.Uint64(uint64(t.limit))
	t.mirror.key = append(t.mirror.key[:0], keyBudget)
	kv.Put(t.mirror.key, t.mirror.value.Bytes())
}

func (t *mirror) putUnlogged(kv KV, opens *Opens) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.Bool(opens.unlogged)
	e.Uint32(opens.generation)
	for _, unfinished := range opens.unfinished {
		e.Bool(unfinished)
	}
	t.key = append(t.key[:0], keyUnlogged)
	kv.Put(t.key, e.Bytes())
}

func (t *mirror) putClient(kv KV, c *Client) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.String(c.owner)
	e.String(c.addr)
	e.Bool(c.ready)
	e.Int64(c.lapsedAt)
	e.Bool(c.late)
	kv.Put(t.clientKey(c.id), e.Bytes())
}

func (t *mirror) putOpen(kv KV, o *open) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.Uint64(uint64(o.client.id))
	e.Uint64(uint64(o.file.ino))
	e.Uint32(o.seqid)
	e.Uint32(uint32(o.combos))
	e.String(o.owner)
	e.Bool(o.adopted)
	e.Uint32(uint32(o.certainty))
	kv.Put(t.openKey(o.id), e.Bytes())
}

func (t *mirror) putLockState(kv KV, l *lockState) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.Uint64(l.open.id)
	e.Uint64(l.owner.id)
	e.Uint32(l.seqid)
	e.String(l.owner.owner)
	kv.Put(t.lockKey(l.id), e.Bytes())
}

func (t *mirror) putRange(kv KV, ino schema.Ino, l rangelock.Lock[*lockOwner]) {
	e := &t.value
	e.Reset(e.Bytes()[:0])
	e.Uint64(l.End)
	e.Bool(l.Write)
	kv.Put(t.rangeKey(ino, l.Owner.id, l.Start), e.Bytes())
}
