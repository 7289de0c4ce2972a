package sim

import (
	"context"
	"hash/crc32"
	"time"

	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// oracle tracks the invariants that must hold for every observer of the cluster.
type oracle struct {
	world *World
	// truth maps each index to the entry and reply that some replica applied there.
	truth map[uint64]appliedDigests
	// records has the last record of the audit log for each index with any.
	records map[uint64]string
	// acked is the highest index whose reply has left a server.
	acked   uint64
	highest uint64
	stamped int64             // the leader's timestamp on the latest entry; 0 if nothing more is known
	leaders map[uint64]uint64 // term -> node
	appends map[uint64]bool   // indexes of the entries that extended a block in place

	// reference is a replica on a disk that never fails, or nil in runs without corruption and
	// snapshots. marks holds its digests at the check marks.
	reference *volume.Volume
	marks     map[uint64]volume.Digest

	tree  *tree
	setup *clientProcess // the process that created it
	// These fields record the clients' observations.
	stamp     int64
	values    uint64 // the last value written to a block; values are unique
	keys      []string
	histories map[string][]*record
	holders   map[string]*holder // lock holders, by file handle
	// by file handle: the time until which each process may have held the lock
	claimed     map[string]map[*clientProcess]int64
	deserted    map[string]bool // by file handle: a process silently stopped waiting for the lock
	notes       notes
	readingBack bool // the final reads are in progress
}

// appliedDigests holds the digests of an entry and of its reply.
type appliedDigests struct{ entry, reply uint64 }

func (o *oracle) init(world *World) {
	*o = oracle{
		world:     world,
		records:   map[uint64]string{},
		appends:   map[uint64]bool{},
		truth:     map[uint64]appliedDigests{},
		leaders:   map[uint64]uint64{},
		histories: map[string][]*record{},
		holders:   map[string]*holder{},
		claimed:   map[string]map[*clientProcess]int64{},
		deserted:  map[string]bool{},
	}
	o.notes = newNotes(world)
}

// newValue returns a value that no client has written yet.
func (o *oracle) newValue() uint64 {
	o.values++
	return o.values
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// digest combines two CRCs, which the processor computes much faster than any 64-bit hash.
func digest(data []byte) uint64 {
	return uint64(crc32.Checksum(data, castagnoli))<<32 | uint64(crc32.ChecksumIEEE(data))
}

// leads records that a node is ready to lead a term.
func (o *oracle) leads(id, term uint64) {
	if other, ok := o.leaders[term]; ok && other != id {
		o.world.fail("nodes %d and %d both lead term %d", other, id, term)
	}
	o.leaders[term] = id
}

// applied checks an entry and its reply against those of the other replicas.
func (o *oracle) applied(server *serverProcess, index uint64, entry, reply []byte) {
	got := appliedDigests{entry: digest(entry), reply: digest(reply)}
	want, known := o.truth[index]
	if !known {
		// The first replica to apply an index defines what the others must match.
		o.truth[index] = got
		o.noteStamp(index, entry)
		o.highest = max(o.highest, index)
		o.world.note("applied", server.node.id, index, got.entry, got.reply)
		o.notes.applied(entry)
		o.refer(index, entry, reply)
		return
	}

	if got.entry != want.entry {
		o.world.fail("node %d applies another entry at %d than others did", server.node.id, index)
	} else if got.reply != want.reply && !readsFile(entry) {
		o.world.fail("node %d replies otherwise to entry %d than others did", server.node.id, index)
	}
}

// readsFile reports whether an entry is a READ, such as from a client that was silent for a long
// time. On a replica that is catching up, a large file may be newer than the entry, so these
// replies are neither sent nor recorded.
func readsFile(entry []byte) bool {
	var decoded volume.Entry
	if volume.DecodeEntry(entry, &decoded) != nil || decoded.Call.Prog != rpc.ProgNFS || decoded.Call.Vers != 4 {
		return false
	}

	d := xdr.NewDecoder(decoded.Call.Args)
	d.Opaque(100) // tag
	d.Uint32()    // minor version
	d.Uint32()    // operation count: perhaps SEQUENCE or RENEW, then PUTFH and the actual operation
	switch d.Uint32() {
	case opSequence:
		d.Fixed(32 + 4) // its arguments, PUTFH
	case opRenew:
		d.Fixed(8 + 4) // its client ID, PUTFH
	}

	d.Opaque(128) // file handle
	return d.Uint32() == opRead && d.Err() == nil
}

// acknowledged records that the reply to an entry was sent.
func (o *oracle) acknowledged(index uint64) { o.acked = max(o.acked, index) }

// always checks the invariants that must hold at every moment.
func (o *oracle) always() {
	var first *serverProcess
	for _, node := range o.world.all {
		server := node.up
		if server == nil || server.failed != nil || !server.manual.Core.Serving(node.clock()) {
			continue
		}
		if first != nil {
			o.world.fail("nodes %d and %d both may serve", first.node.id, node.id)
			return
		}

		first = server
		if applied := server.volume.Applied(); applied < o.acked {
			o.world.fail("node %d may serve at index %d, but %d was acknowledged", node.id, applied, o.acked)
		}
	}
}

// leader returns the process that may serve, or nil.
func (w *World) leader() *serverProcess {
	for _, node := range w.nodes {
		if server := node.up; server != nil && server.failed == nil && server.manual.Core.Serving(node.clock()) {
			return server
		}
	}
	return nil
}

// steadyLeader is like leader, but returns nil while the membership is changing, or while the
// replicas of a cluster with a witness are out of sync.
func (w *World) steadyLeader() *serverProcess {
	lead := w.leader()
	if lead == nil || w.wantedMembers != nil {
		return nil
	}
	if w.cfg.Kind == Witnessed && !lead.raftStatus().InSync {
		return nil
	}
	return lead
}

// converged reports whether all nodes are running and have applied the same entries.
func (w *World) converged() bool {
	lead := w.steadyLeader()
	if lead == nil {
		return false
	}

	last := lead.raftStatus().Last
	for _, node := range w.nodes {
		if !node.running() {
			return false
		}

		status := node.up.raftStatus()
		if status.Last != last || node.up.appliedIndex() != last || len(node.up.pipeline.unfinished) > 0 {
			return false
		}
		if status.Recovering || status.Installing || node.up.incomplete() {
			return false
		}
	}
	return true
}

// noteStamp records the timestamp of the latest entry for checkTime. An entry that raises the
// version is exempt from that check, because it still follows the old version's rules.
func (o *oracle) noteStamp(index uint64, entry []byte) {
	if index <= o.highest || len(entry) == 0 {
		return
	}

	var decoded volume.Entry
	if volume.DecodeEntry(entry, &decoded) != nil || decoded.Time == 0 {
		return
	}

	o.stamped = decoded.Time
	if decoded.Kind == volume.EntryVersion {
		o.stamped = 0
	}
}

// checkTime checks that the last entry's time matches the clock that stamped it, however wrong
// earlier clocks were, within the skew allowed between correct clocks (clockSkew in package
// schema).
func (o *oracle) checkTime(lead *serverProcess) {
	var now int64
	lead.volume.View(func(tx *volume.Tx) { now = tx.Now() })
	if ahead := now - o.stamped; o.stamped != 0 && ahead > 60*sec {
		o.world.fail("the last entry's time is %v ahead of the clock that stamped it", time.Duration(ahead))
	}
}

// final compares the replicas and checks the clients' histories.
func (o *oracle) final() {
	world := o.world
	lead := world.leader()
	if lead.volume.Applied() < o.acked {
		world.fail("the log ends at %d, but %d was acknowledged", lead.volume.Applied(), o.acked)
		return
	}

	if world.delegatesOld() {
		lead.checkLockHistory()
	}

	var want volume.Digest
	used, _ := lead.volume.Usage()
	for i, node := range world.dataNodes() {
		_, sum, err := node.up.volume.Checksum(context.Background())
		if err != nil {
			world.fail("checksum of node %d: %v", node.id, err)
			return
		}
		if i > 0 && sum != want {
			world.fail("replicas %d and %d differ at index %d", world.nodes[0].id, node.id, node.up.volume.Applied())
			return
		}
		want = sum

		if got, _ := node.up.volume.Usage(); got != used {
			world.fail("node %d counts %d bytes as used, and the leader %d", node.id, got, used)
		}
		node.checkData()
	}

	if o.reference != nil && o.referTo(lead.volume.Applied()) != want {
		world.fail("the replicas are equal, and all are wrong")
		return
	}

	world.note("checksum", digest(want[:]))
	o.checkTime(lead)
	o.judge()
}
