package nfs3

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

// The duplicate-request cache makes mutating calls execute exactly once. A client that lost its
// connection repeats the call with the same xid, possibly to another node, and gets the recorded
// reply. The cache is part of the replicated state: only applied entries change it, and eviction
// depends only on the order of the log. Its limits are therefore part of the state machine, and
// changing a limit requires a new cluster version.
const (
	// drcMaxEntries bounds the cache of a volume. That is about 2.5 MiB of memory. The replies
	// themselves are rarely needed, and stay in the metadata.
	drcMaxEntries = 16384
	// drcMaxClientEntries limits the entries per client address. A Linux client can have 16
	// connections (nconnect) to a node, each with rpc.DefaultMaxInflight calls in flight. The limit
	// covers them all, so that even the oldest call is recognized after a failover. WRITEs are
	// cached too, and a client can really have that many in flight.
	drcMaxClientEntries = 4096
	// drcFairClients limits the cost of fair eviction. With more clients than this, a full cache
	// evicts its oldest entry instead of searching for the client with the most entries.
	drcFairClients = 256
	// drcKeyPrefix is the prefix of the cache's keys in the volume's protocol state.
	drcKeyPrefix = 3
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

// logIndexBytes is the length of an encoded log index.
const logIndexBytes = 8

// drcKeyBytes is the length of an encoded drcKey.
const drcKeyBytes = 32

// datagramClient, a multicast address, stands for the clients of all calls over UDP. Their sources
// can be forged, so their entries do not count toward drcMaxEntries, and adding one never evicts
// the entry of a call over TCP.
var datagramClient = [16]byte{0: 0xff}

// drcEntry is a recorded reply. Each entry is in a global list and in its client's list, both in
// log order.
type drcEntry struct {
	key        drcKey
	index      uint64    // log index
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
	var caller [12]byte
	binary.BigEndian.PutUint32(caller[0:], call.Auth.Flavor)
	user, group := call.Auth.Caller()
	binary.BigEndian.PutUint32(caller[4:], user)
	binary.BigEndian.PutUint32(caller[8:], group)

	sum := crc32.Checksum(caller[:], castagnoli)
	sum = crc32.Update(sum, castagnoli, call.Args)
	sum = crc32.Update(sum, castagnoli, []byte(call.Auth.Machine))

	key := drcKey{
		xid:    call.XID,
		proc:   call.Proc,
		length: uint32(len(call.Args)),
		sum:    sum,
	}
	if addr := req.Client.Addr(); addr.IsValid() {
		key.client = addr.As16()
	}

	// Calls over UDP all belong to datagramClient, so the checksum must tell their sources apart.
	if req.Transport == exportfs.TransportUDP {
		source := key.client
		key.sum = crc32.Update(key.sum, castagnoli, source[:])
		key.client = datagramClient
	}
	return key
}

// reply reads the recorded reply from the volume's metadata. It returns nil if that fails the Tx.
func (e *drcEntry) reply(tx *volume.Tx) []byte {
	value, ok := tx.Get(drcKeyPrefix, e.recordKey())
	if !ok {
		return nil
	}
	return value[drcKeyBytes:]
}

// expire drops the cached replies whose log index is at most index.
func (rc *replyCache) expire(tx *volume.Tx, index uint64) {
	for rc.oldest != nil && rc.oldest.index <= index {
		rc.drop(tx, rc.oldest)
	}
}

// drop removes an entry, which must be its client's oldest.
func (rc *replyCache) drop(tx *volume.Tx, entry *drcEntry) {
	rc.unlink(entry)
	tx.Del(drcKeyPrefix, entry.recordKey())
}

// add records the reply to the call in the log entry at tx.Index.
func (rc *replyCache) add(tx *volume.Tx, key *drcKey, reply []byte) {
	value := make([]byte, 0, drcKeyBytes+len(reply))
	value = key.append(value)
	value = append(value, reply...)

	entry := &drcEntry{key: *key, index: tx.Index()}
	rc.link(entry)
	tx.Put(drcKeyPrefix, entry.recordKey(), value)

	sparesDatagrams := tx.Version() >= clusterversion.SparedDatagrams
	for {
		victim := rc.victim(key.client, sparesDatagrams)
		if victim == nil {
			return
		}
		rc.drop(tx, victim)
	}
}

// victim returns the entry to evict after the given client has added an entry, or nil if none must
// be evicted. When the whole cache is full, it picks the client with the most entries, so that busy
// clients cannot push out replies that a quiet client may still need.
func (rc *replyCache) victim(client [16]byte, sparesDatagrams bool) *drcEntry {
	// Entries of calls over UDP do not count toward drcMaxEntries; see datagramClient. Evicting one
	// therefore makes no room, and is done only in the cluster versions that have always done it.
	spared := func(client [16]byte) bool { return sparesDatagrams && client == datagramClient }
	datagrams := 0
	if list := rc.clients[datagramClient]; list != nil {
		datagrams = list.count
	}

	own := rc.clients[client]
	switch {
	case own.count > drcMaxClientEntries:
		return own.oldest
	case len(rc.entries)-datagrams <= drcMaxEntries:
		return nil
	case len(rc.clients) > drcFairClients:
		// Searching so many clients for each call would cost too much.
		oldest := rc.oldest
		for spared(oldest.key.client) {
			oldest = oldest.next
		}
		return oldest
	}

	// Map iteration order does not matter, because no two clients have the same oldest entry.
	var busiest *drcClient
	for client, list := range rc.clients {
		if spared(client) {
			continue
		}
		if busiest == nil || list.evictsBefore(busiest) {
			busiest = list
		}
	}
	return busiest.oldest
}

// evictsBefore reports whether c loses an entry before other does: it has more entries, or equally
// many and the older one.
func (c *drcClient) evictsBefore(other *drcClient) bool {
	if c.count != other.count {
		return c.count > other.count
	}
	return c.oldest.index < other.oldest.index
}

// link adds an entry to the in-memory lists, as the newest.
func (rc *replyCache) link(entry *drcEntry) {
	rc.entries[entry.key] = entry
	entry.prev = rc.newest
	if entry.prev != nil {
		entry.prev.next = entry
	} else {
		rc.oldest = entry
	}
	rc.newest = entry

	list := rc.clients[entry.key.client]
	if list == nil {
		list = &drcClient{oldest: entry}
		rc.clients[entry.key.client] = list
	} else {
		list.newest.newer = entry
	}
	list.newest = entry
	list.count++
}

// unlink removes entry from the in-memory lists. entry must be its client's oldest entry, which is
// true of every evicted entry.
func (rc *replyCache) unlink(entry *drcEntry) {
	delete(rc.entries, entry.key)
	if entry.prev != nil {
		entry.prev.next = entry.next
	} else {
		rc.oldest = entry.next
	}
	if entry.next != nil {
		entry.next.prev = entry.prev
	} else {
		rc.newest = entry.prev
	}

	list := rc.clients[entry.key.client]
	list.oldest = entry.newer
	list.count--
	if list.count == 0 {
		delete(rc.clients, entry.key.client)
	}
}

// load replaces the cache with the entries in the volume's metadata.
func (rc *replyCache) load(tx *volume.Tx) error {
	rc.reset()

	var last uint64
	return tx.ScanState(drcKeyPrefix, func(key, value []byte) error {
		if len(key) != logIndexBytes || len(value) < drcKeyBytes+statusBytes {
			return fmt.Errorf("nfs3: recorded reply %x is malformed", key)
		}
		index := binary.BigEndian.Uint64(key)
		if index <= last {
			return fmt.Errorf("nfs3: recorded reply %d follows %d", index, last)
		}
		last = index

		rc.link(&drcEntry{key: parseDRCKey(value), index: index})
		return nil
	})
}

// recordKey returns the entry's key in the volume's metadata.
func (e *drcEntry) recordKey() []byte { return binary.BigEndian.AppendUint64(nil, e.index) }

// append appends the key's stored form, which has drcKeyBytes.
func (k *drcKey) append(buf []byte) []byte {
	buf = append(buf, k.client[:]...)
	buf = binary.BigEndian.AppendUint32(buf, k.xid)
	buf = binary.BigEndian.AppendUint32(buf, k.proc)
	buf = binary.BigEndian.AppendUint32(buf, k.length)
	return binary.BigEndian.AppendUint32(buf, k.sum)
}

// parseDRCKey is the inverse of drcKey.append.
func parseDRCKey(buf []byte) drcKey {
	return drcKey{
		client: [16]byte(buf),
		xid:    binary.BigEndian.Uint32(buf[16:]),
		proc:   binary.BigEndian.Uint32(buf[20:]),
		length: binary.BigEndian.Uint32(buf[24:]),
		sum:    binary.BigEndian.Uint32(buf[28:]),
	}
}
