package nfs3

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

// The duplicate-request cache makes mutating calls execute exactly once. A client that lost its
// connection repeats the call with the same xid, possibly to another node, and gets the recorded
// reply. The cache is part of the replicated state: only applied calls read or change it, and
// eviction depends only on the order of the log. Its limits are therefore part of the state
// machine, and changing a limit requires a new cluster version.
const (
	// drcEntries bounds the cache of a volume. With replies of about 300 bytes, that is about 10
	// MiB. Those of NFSv4.0 may have up to 2 KiB.
	drcEntries = 16384
	// drcClientEntries limits the entries per client address. A Linux client can have 16
	// connections (nconnect) to a node, each with rpc.DefaultMaxInflight calls in flight. The limit
	// covers them all, so that even the oldest call is recognized after a failover. WRITEs are
	// cached too, and a client can really have that many in flight.
	drcClientEntries = 4096
	// drcFairClients limits the cost of fair eviction. With more clients than this, a full cache
	// evicts its oldest entry instead of searching for the client with the most entries.
	drcFairClients = 256
	// drcProgram is the prefix of the cache's keys in the volume's protocol state.
	drcProgram = 3
)

// drcKey identifies a call. It omits the client's port, which may change when the client
// reconnects.
type drcKey struct {
	client [16]byte
	xid    uint32
	proc   uint32
	length uint32 // of the arguments
	// sum is a CRC-32C of the credentials and arguments. It includes the client's host name,
	// because the address may be reassigned to another machine.
	sum uint32
}

const drcKeyBytes = 32

// datagramClient, a multicast address, stands for the clients of all calls over UDP. Their sources
// can be forged, so their entries do not count toward drcEntries, and evict only each other.
var datagramClient = [16]byte{0: 0xff}

// drcEntry is a recorded reply. Each entry is in a global list and in its client's list, both in
// log order.
type drcEntry struct {
	key        drcKey
	index      uint64 // log index
	reply      []byte
	prev, next *drcEntry // links in the global list
	newer      *drcEntry // the client's next entry
}

// drcClient is the list of one client's entries, oldest first.
type drcClient struct {
	oldest, newest *drcEntry
	count          int
}

// replyCache is the duplicate-request cache of one volume.
type replyCache struct {
	entries        map[drcKey]*drcEntry
	clients        map[[16]byte]*drcClient
	oldest, newest *drcEntry
}

func (rc *replyCache) reset() {
	*rc = replyCache{entries: make(map[drcKey]*drcEntry), clients: make(map[[16]byte]*drcClient)}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// keyOf returns the key of a request.
func keyOf(req *volume.Request) drcKey {
	call := &req.Call
	var id [12]byte
	binary.BigEndian.PutUint32(id[0:], call.Auth.Flavor)
	user, group := call.Auth.Caller()
	binary.BigEndian.PutUint32(id[4:], user)
	binary.BigEndian.PutUint32(id[8:], group)
	k := drcKey{
		xid:    call.XID,
		proc:   call.Proc,
		length: uint32(len(call.Args)),
		sum:    crc32.Update(crc32.Checksum(id[:], castagnoli), castagnoli, call.Args),
	}
	k.sum = crc32.Update(k.sum, castagnoli, []byte(call.Auth.Machine))
	if addr := req.Client.Addr(); addr.IsValid() {
		k.client = addr.As16()
	}
	if req.Transport == exportfs.TransportUDP {
		source := k.client
		k.client, k.sum = datagramClient, crc32.Update(k.sum, castagnoli, source[:])
	}
	return k
}

// find returns the key of a call, and its recorded reply if there is one.
func (rc *replyCache) find(req *volume.Request) (k drcKey, reply []byte, recorded bool) {
	k = keyOf(req)
	if e, ok := rc.entries[k]; ok {
		return k, e.reply, true
	}
	return k, nil, false
}

// expire drops the cached replies whose log index is at most index.
func (rc *replyCache) expire(tx *volume.Tx, index uint64) {
	for e := rc.oldest; e != nil && e.index <= index; e = rc.oldest {
		rc.drop(tx, e)
	}
}

// drop removes an entry, which must be its client's oldest.
func (rc *replyCache) drop(tx *volume.Tx, e *drcEntry) {
	rc.unlink(e)
	tx.Del(drcProgram, e.recordKey())
}

// add records the reply to the call in the log entry at tx.Index.
func (rc *replyCache) add(tx *volume.Tx, k *drcKey, reply []byte) {
	value := make([]byte, 0, drcKeyBytes+len(reply))
	value = append(k.append(value), reply...)
	e := &drcEntry{key: *k, index: tx.Index(), reply: value[drcKeyBytes:]}
	rc.link(e)
	tx.Put(drcProgram, e.recordKey(), value)
	for victim := rc.victim(k.client); victim != nil; victim = rc.victim(k.client) {
		rc.drop(tx, victim)
	}
}

// victim returns the entry to evict after the given client has added an entry, or nil if none must
// be evicted. When the whole cache is full, it picks the client with the most entries, so that busy
// clients cannot push out replies that a quiet client may still need.
func (rc *replyCache) victim(client [16]byte) *drcEntry {
	datagrams := 0
	if c := rc.clients[datagramClient]; c != nil {
		datagrams = c.count
	}
	switch own := rc.clients[client]; {
	case own.count > drcClientEntries:
		return own.oldest
	case len(rc.entries)-datagrams <= drcEntries:
		return nil
	case len(rc.clients) > drcFairClients:
		return rc.oldest
	}
	// Map iteration order does not matter, because no two clients have the same oldest entry.
	var most *drcClient
	for _, cl := range rc.clients {
		if most == nil || cl.count > most.count || (cl.count == most.count && cl.oldest.index < most.oldest.index) {
			most = cl
		}
	}
	return most.oldest
}

func (rc *replyCache) link(e *drcEntry) {
	rc.entries[e.key] = e
	e.prev = rc.newest
	if e.prev != nil {
		e.prev.next = e
	} else {
		rc.oldest = e
	}
	rc.newest = e
	cl := rc.clients[e.key.client]
	if cl == nil {
		cl = &drcClient{oldest: e}
		rc.clients[e.key.client] = cl
	} else {
		cl.newest.newer = e
	}
	cl.newest = e
	cl.count++
}

// unlink removes e from the in-memory lists. e must be its client's oldest entry, which is true of
// every evicted entry.
func (rc *replyCache) unlink(e *drcEntry) {
	delete(rc.entries, e.key)
	if e.prev != nil {
		e.prev.next = e.next
	} else {
		rc.oldest = e.next
	}
	if e.next != nil {
		e.next.prev = e.prev
	} else {
		rc.newest = e.prev
	}
	cl := rc.clients[e.key.client]
	cl.oldest = e.newer
	cl.count--
	if cl.count == 0 {
		delete(rc.clients, e.key.client)
	}
}

// load replaces the cache with the entries in the volume's metadata.
func (rc *replyCache) load(tx *volume.Tx) error {
	rc.reset()
	var last uint64
	return tx.ScanState(drcProgram, func(key, value []byte) error {
		if len(key) != 8 || len(value) < drcKeyBytes+statusBytes {
			return fmt.Errorf("nfs3: recorded reply %x is malformed", key)
		}
		index := binary.BigEndian.Uint64(key)
		if index <= last {
			return fmt.Errorf("nfs3: recorded reply %d follows %d", index, last)
		}
		last = index
		value = append([]byte(nil), value...)
		rc.link(&drcEntry{key: parseDRCKey(value), index: index, reply: value[drcKeyBytes:]})
		return nil
	})
}

// recordKey returns the entry's key in the volume's metadata.
func (e *drcEntry) recordKey() []byte { return binary.BigEndian.AppendUint64(nil, e.index) }

func (k *drcKey) append(b []byte) []byte {
	b = append(b, k.client[:]...)
	b = binary.BigEndian.AppendUint32(b, k.xid)
	b = binary.BigEndian.AppendUint32(b, k.proc)
	b = binary.BigEndian.AppendUint32(b, k.length)
	return binary.BigEndian.AppendUint32(b, k.sum)
}

func parseDRCKey(b []byte) drcKey {
	return drcKey{
		client: [16]byte(b),
		xid:    binary.BigEndian.Uint32(b[16:]),
		proc:   binary.BigEndian.Uint32(b[20:]),
		length: binary.BigEndian.Uint32(b[24:]),
		sum:    binary.BigEndian.Uint32(b[28:]),
	}
}
