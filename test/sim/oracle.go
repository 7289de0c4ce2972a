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
	w *World
	// truth maps each index to the entry and reply that some replica applied there.
	truth map[uint64][2]uint64
	// records has the last record of the audit log for each index with any.
	records map[uint64]string
	// acked is the highest index whose reply has left a server.
	acked   uint64
	highest uint64
	stamped int64             // the leader's timestamp on the latest entry; 0 if nothing more is known
	leaders map[uint64]uint64 // term -> node
	appends map[uint64]bool   // indexes of the entries that extended a block in place

	// reference is a replica on a disk that never fails, or nil in runs without corruption and
	// snapshots. marks
	// holds its digests at the check marks.
	reference *volume.Volume
	marks     map[uint64]volume.Digest

	tree  *tree
	setup *process // the process that created it
	// These fields record the clients' observations.
	stamp     int64
	values    uint64 // the last value written to a block; values are unique
	keys      []string
	histories map[string][]*record
	holders   map[string]*holder            // lock holders, by file handle
	claimed   map[string]map[*process]int64 // by file handle: the time until which each process may have held the lock
	deserted  map[string]bool               // by file handle: a process silently stopped waiting for the lock
	notes     notes
	last      bool // the final reads are in progress
}

func (o *oracle) init(w *World) {
	*o = oracle{w: w, records: map[uint64]string{}, appends: map[uint64]bool{}, truth: map[uint64][2]uint64{}, leaders: map[uint64]uint64{}, histories: map[string][]*record{}, holders: map[string]*holder{}, claimed: map[string]map[*process]int64{}, deserted: map[string]bool{}}
	o.notes = newNotes(w)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// digest combines two CRCs, which the processor computes much faster than any 64-bit hash.
func digest(b []byte) uint64 {
	return uint64(crc32.Checksum(b, castagnoli))<<32 | uint64(crc32.ChecksumIEEE(b))
}

// leads records that a node is ready to lead a term.
func (o *oracle) leads(node, term uint64) {
	if other, ok := o.leaders[term]; ok && other != node {
		o.w.fail("nodes %d and %d both lead term %d", other, node, term)
	}
	o.leaders[term] = node
}

// applied checks an entry and its reply against those of the other replicas.
func (o *oracle) applied(l *serverProcess, index uint64, entry, reply []byte) {
	o.audited(l, index)
	got := [2]uint64{digest(entry), digest(reply)}
	want, known := o.truth[index]
	if !known {
		o.truth[index] = got
		o.noteStamp(index, entry)
		o.highest = max(o.highest, index)
		o.w.note("applied", l.n.id, index, got[0], got[1])
		o.notes.applied(entry)
		o.refer(index, entry, reply)
		return
	}
	if got[0] != want[0] {
		o.w.fail("node %d applies another entry at %d than others did", l.n.id, index)
	} else if got[1] != want[1] && !readsFile(entry) {
		o.w.fail("node %d replies otherwise to entry %d than others did", l.n.id, index)
	}
}

// readsFile reports whether an entry is a READ, such as from a client that was silent for a long
// time. On a replica that is catching up, a large file may be newer than the entry, so these
// replies are neither sent nor recorded.
func readsFile(entry []byte) bool {
	var e volume.Entry
	if volume.DecodeEntry(entry, &e) != nil || e.Call.Prog != rpc.ProgNFS || e.Call.Vers != 4 {
		return false
	}
	d := xdr.NewDecoder(e.Call.Args)
	d.Opaque(100) // tag
	d.Uint32()    // minor version
	d.Uint32()    // operation count: perhaps SEQUENCE or RENEW, then PUTFH and the actual operation
	switch d.Uint32() {
	case opSequence:
		d.Fixed(32 + 4) // its arguments, PUTFH
	case opRenew:
		d.Fixed(8 + 4)
	}
	d.Opaque(128)
	return d.Uint32() == 25 && d.Err() == nil
}

// acknowledged records that the reply to an entry was sent.
func (o *oracle) acknowledged(index uint64) { o.acked = max(o.acked, index) }

// always checks the invariants that must hold at every moment.
func (o *oracle) always() {
	var first *serverProcess
	for _, n := range o.w.all {
		l := n.up
		if l == nil || l.failed != nil || !l.manual.Core.Serving(n.clock()) {
			continue
		}
		if first != nil {
			o.w.fail("nodes %d and %d both may serve", first.n.id, n.id)
			return
		}
		first = l
		if applied := l.volume.Applied(); applied < o.acked {
			o.w.fail("node %d may serve at index %d, but %d was acknowledged", n.id, applied, o.acked)
		}
	}
}

// leader returns the process that may serve, or nil.
func (w *World) leader() *serverProcess {
	for _, n := range w.nodes {
		if l := n.up; l != nil && l.failed == nil && l.manual.Core.Serving(n.clock()) {
			return l
		}
	}
	return nil
}

// converged reports whether all nodes are running and have applied the same entries.
func (w *World) converged() bool {
	lead := w.leader()
	if lead == nil || w.want != nil || (w.cfg.Kind == Witnessed && !lead.manual.Core.Status(lead.n.clock()).InSync) {
		return false
	}
	last := lead.manual.Core.Status(lead.n.clock()).Last
	for _, n := range w.nodes {
		if n.up == nil || n.up.failed != nil {
			return false
		}
		st := n.up.manual.Core.Status(n.clock())
		if st.Last != last || n.up.appliedIndex() != last || st.Recovering || st.Installing || n.up.incomplete() {
			return false
		}
	}
	return true
}

// noteStamp records the timestamp of the latest entry. The entry that raises the version still
// follows the old version's rules.
func (o *oracle) noteStamp(index uint64, entry []byte) {
	var e volume.Entry
	if index <= o.highest || len(entry) == 0 || volume.DecodeEntry(entry, &e) != nil || e.Time == 0 {
		return
	}
	o.stamped = e.Time
	if e.Kind == volume.EntryVersion {
		o.stamped = 0
	}
}

// checkTime checks that the last entry's time matches the clock that stamped it, however wrong
// earlier clocks were, within the skew allowed between correct clocks (clockSkew in package
// volume).
func (o *oracle) checkTime(lead *serverProcess) {
	var now int64
	lead.volume.View(func(tx *volume.Tx) { now = tx.Now() })
	if ahead := now - o.stamped; o.stamped != 0 && ahead > 60*sec {
		o.w.fail("the last entry's time is %v ahead of the clock that stamped it", time.Duration(ahead))
	}
}

// final compares the replicas and checks the clients' histories.
func (o *oracle) final() {
	w := o.w
	lead := w.leader()
	if lead.volume.Applied() < o.acked {
		w.fail("the log ends at %d, but %d was acknowledged", lead.volume.Applied(), o.acked)
		return
	}
	var want volume.Digest
	used, _ := lead.volume.Usage()
	for i, n := range w.dataNodes() {
		_, sum, err := n.up.volume.Checksum(context.Background())
		if err != nil {
			w.fail("checksum of node %d: %v", n.id, err)
			return
		}
		if i > 0 && sum != want {
			w.fail("replicas %d and %d differ at index %d", w.nodes[0].id, n.id, n.up.volume.Applied())
			return
		}
		want = sum
		if got, _ := n.up.volume.Usage(); got != used {
			w.fail("node %d counts %d bytes as used, and the leader %d", n.id, got, used)
		}
		n.checkData()
	}
	if o.reference != nil && o.referTo(lead.volume.Applied()) != want {
		w.fail("the replicas are equal, and all are wrong")
		return
	}
	w.note("checksum", digest(want[:]))
	o.checkTime(lead)
	o.judge()
}
