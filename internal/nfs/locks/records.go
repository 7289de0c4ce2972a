package locks

import (
	"encoding/binary"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume/schema"
)

// A key is one byte for the table followed by big-endian fields. A scan in key order therefore
// visits each record after the records that it refers to, and those keyed by a counter in creation
// order.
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
	keyHistory      = 'n' // bucket

	// ProtocolKeys is the start of the key range reserved for a Protocol: its keys start with this
	// byte or a greater one.
	ProtocolKeys = 'v'
)

func (t *recordWriter) counterKey() []byte {
	t.key = append(t.key[:0], keyMeta)
	return t.key
}

func (t *recordWriter) overdueKey(addr string) []byte {
	t.key = append(t.key[:0], keyOverdue)
	t.key = append(t.key, addr...)
	return t.key
}

// numberKey returns a key with one field. Like all keys, it is valid until the next one is built.
func (t *recordWriter) numberKey(table byte, n uint64) []byte {
	t.key = append(t.key[:0], table)
	t.key = binary.BigEndian.AppendUint64(t.key, n)
	return t.key
}

func (t *recordWriter) clientKey(id ClientID) []byte { return t.numberKey(keyClient, uint64(id)) }
func (t *recordWriter) openKey(id uint64) []byte     { return t.numberKey(keyOpen, id) }
func (t *recordWriter) lockKey(id uint64) []byte     { return t.numberKey(keyLock, id) }

func (t *recordWriter) rangeKey(ino schema.Ino, owner, start uint64) []byte {
	t.key = t.numberKey(keyRange, uint64(ino))
	t.key = binary.BigEndian.AppendUint64(t.key, owner)
	t.key = binary.BigEndian.AppendUint64(t.key, start)
	return t.key
}

// putCounter stores the counter behind nextID.
func (t *recordWriter) putCounter(kv KV) {
	e := t.resetValue()
	e.Uint64(t.nextCounter)
	kv.Put(t.counterKey(), e.Bytes())
}

func (t *Budget) putBudget(kv KV) {
	e := t.records.resetValue()
	e.Uint64(uint64(t.limitBytes))

	t.records.key = append(t.records.key[:0], keyBudget)
	kv.Put(t.records.key, e.Bytes())
}

func (t *recordWriter) putUnlogged(kv KV, opens *Opens) {
	e := t.resetValue()
	e.Bool(opens.unloggedAllowed)
	e.Uint32(opens.generation)
	for _, unfinished := range opens.unfinished {
		e.Bool(unfinished)
	}

	t.key = append(t.key[:0], keyUnlogged)
	kv.Put(t.key, e.Bytes())
}

func (t *recordWriter) putClient(kv KV, client *Client) {
	e := t.resetValue()
	e.String(client.owner)
	e.String(client.addr)
	e.Bool(client.ready)
	e.Int64(client.lapsedAt)
	e.Bool(client.ignoredRecall)
	kv.Put(t.clientKey(client.id), e.Bytes())
}

func (t *recordWriter) putOpen(kv KV, open *open) {
	e := t.resetValue()
	e.Uint64(uint64(open.client.id))
	e.Uint64(uint64(open.file.ino))
	e.Uint32(open.seqid)
	e.Uint32(uint32(open.shareModeBits))
	e.String(open.owner)
	e.Bool(open.adopted)
	e.Uint32(uint32(open.certainty))
	kv.Put(t.openKey(open.id), e.Bytes())
}

func (t *recordWriter) putLockState(kv KV, state *lockState) {
	e := t.resetValue()
	e.Uint64(state.open.id)
	e.Uint64(state.owner.id)
	e.Uint32(state.seqid)
	e.String(state.owner.name)
	kv.Put(t.lockKey(state.id), e.Bytes())
}

func (t *recordWriter) putRange(kv KV, ino schema.Ino, lock rangelock.Lock[*lockOwner]) {
	e := t.resetValue()
	e.Uint64(lock.End)
	e.Bool(lock.Write)
	kv.Put(t.rangeKey(ino, lock.Owner.id, lock.Start), e.Bytes())
}
