package state

import (
	"cmp"

	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// Tables is the replicated protocol state of one volume.
type Tables struct {
	limits Limits

	next uint64 // counter behind session ids, stateids and lock owners

	clients  map[ClientID]*client
	courtesy map[ClientID]*client // those of clients whose lease has run out
	owners   map[string]records
	sessions map[SessionID]*session
	files    map[volume.Ino]*file
	opens    map[uint64]*open
	locks    map[uint64]*lockState
	// lockOf finds a lock owner's state on an open; holders and users count an owner's lock states,
	// and a client's opens, on one file. With them nothing that ends has to look through a list:
	// one client may have a hundred thousand of each, and the whole volume waits for an entry.
	lockOf  map[ownerOnOpen]*lockState
	holders map[ownerOnFile]int32
	users   map[clientOnFile]int32

	// v3 are the clients of NFSv3 that hold or want locks, grants the locks that some of them may
	// not know to have, and granted says that there are new ones; v3Waits counts the waiters, those
	// with a grant too. See v3.go.
	v3      map[v3Name]*client
	grants  map[uint64]*v3Waiter
	granted bool
	v3Waits int

	// See delegations.go: all delegations, those that are to be returned or were revoked, and when
	// a file's were recalled. recalling says that there are new recalls, returned that some have
	// ended.
	delegations map[uint64]*delegation
	recalls     map[uint64]*delegation
	disturbed   map[volume.Ino]int64
	overdue     map[string]int64 // addresses, and when they did not return one in time
	recalling   bool
	returned    bool
	writers     int // write delegations that have a file

	// revocations have happened since TakeRevocations; they are not replicated.
	revocations []Revocation

	// Totals over all clients, for the limits.
	ranges     int
	replyBytes int
	waiting    int
	turns      map[uint64]*Waiter // see Turns
	waits      map[waiterName][]*Waiter

	// See budget.go. met is the limit that the last request met.
	budget int
	bytes  int
	hosts  map[string]*host
	met    Limit

	now int64 // see At

	// Scratch of methods that change the tables.
	key     []byte
	value   xdr.Encoder
	changes rangelock.Changes[*lockOwner]
}

// records are a client owner's records: at most one of each kind (RFC 8881 section 18.35.4).
type records struct {
	confirmed, unconfirmed *client
}

// client is one client record and everything that hangs on it.
type client struct {
	id              ClientID
	owner           string
	verifier        [8]byte
	principal       Principal
	addr, impl      string
	confirmed       bool
	reclaimComplete bool
	// lapsed is when the lease ran out, in nanoseconds since the epoch; 0 if it has not.
	lapsed int64

	// The one-slot reply cache of CREATE_SESSION. The sequence number starts at 0, unused.
	createSeq    uint32
	createUsed   bool
	createResult []byte

	sessions   []*session // by age
	opens      map[openKey]*open
	lockOwners map[string]*lockOwner
	lockStates int
	ranges     int
	replyBytes int // in the slots of all sessions
	host       *host
	bytes      int // what all of it counts for
	v3         *v3Client

	delegations map[uint64]*delegation // nil until there are any
	revoked     int                    // of delegations
	expired     int                    // of delegations: records of revoked opens and locks
	late        bool                   // it has not returned one in time, and gets no more
}

type ownerOnOpen struct {
	open  *open
	owner *lockOwner
}

type ownerOnFile struct {
	file  *file
	owner *lockOwner
}

type clientOnFile struct {
	file   *file
	client *client
}

type openKey struct {
	owner string
	ino   volume.Ino
}

// file is an inode that somebody has open or delegated, or that a client of NFSv3 has locked. It
// goes with the last of them.
type file struct {
	ino     volume.Ino
	opens   int
	access  [2]int // opens with read, with write access
	deny    [2]int // opens that deny read, write
	locks   *rangelock.Set[*lockOwner]
	waiters []*Waiter // of NFSv4, first come first
	// held counts what clients of NFSv3 have of it, and queue are those who wait, first come first.
	held  int
	queue []*v3Waiter
	// delegations are nil until there are any; recalled counts those that are to be returned.
	delegations map[*client]*delegation
	recalled    int
	writer      *delegation // the write delegation; then it is the only one
}

// open is the state behind an open stateid: one open-owner's opens of one file, merged (RFC 8881
// section 9.8).
type open struct {
	id     uint64
	client *client
	owner  string
	file   *file
	seqid  uint32
	combos uint16 // share reservations in effect: bit access<<2|deny, see OPEN_DOWNGRADE
	access uint32 // union over combos
	deny   uint32
	locks  []*lockState // in no order
}

// lockOwner is a lock owner that has lock states. Its id gives it a place in the order of a file's
// locks.
type lockOwner struct {
	id     uint64
	client *client
	owner  string
	states int // lock states that it has
	// Of an NFSv3 client only: its NSM state, the files that it has locked or waits for, and its
	// waits, first come first.
	state int32
	files map[*file]int
	waits []*v3Waiter
}

// lockState is the state behind a lock stateid: a lock owner on an open.
type lockState struct {
	id    uint64
	open  *open
	owner *lockOwner
	seqid uint32
	at    int // where it is in open.locks
}

// NewTables returns empty tables.
func NewTables(limits Limits) *Tables {
	return &Tables{
		limits:   limits,
		budget:   DefaultBudget,
		hosts:    make(map[string]*host),
		next:     1,
		clients:  make(map[ClientID]*client),
		courtesy: make(map[ClientID]*client),
		owners:   make(map[string]records),
		sessions: make(map[SessionID]*session),
		files:    make(map[volume.Ino]*file),
		opens:    make(map[uint64]*open),
		locks:    make(map[uint64]*lockState),
		lockOf:   make(map[ownerOnOpen]*lockState),
		holders:  make(map[ownerOnFile]int32),
		users:    make(map[clientOnFile]int32),
		v3:       make(map[v3Name]*client),
		grants:   make(map[uint64]*v3Waiter),
		turns:    make(map[uint64]*Waiter),
		waits:    make(map[waiterName][]*Waiter),

		delegations: make(map[uint64]*delegation),
		recalls:     make(map[uint64]*delegation),
		disturbed:   make(map[volume.Ino]int64),
		overdue:     make(map[string]int64),
	}
}

// NextCounter returns the next number of the counter behind session ids and stateids.
func (t *Tables) NextCounter() uint64 { return t.next }

// InUse reports whether anybody has the inode open or delegated or, by NFSv3, locked.
func (t *Tables) InUse(ino volume.Ino) bool { return t.files[ino] != nil }

// HasOpen reports whether a client has the inode open.
func (t *Tables) HasOpen(id ClientID, ino volume.Ino) bool {
	return t.users[clientOnFile{t.files[ino], t.clients[id]}] > 0
}

// At tells the time of the entry that is about to change the tables, in nanoseconds since the
// epoch.
func (t *Tables) At(now int64) { t.now = now }

// take hands out the next counter. The caller mirrors it with putMeta.
func (t *Tables) take() uint64 {
	n := t.next
	t.next++
	return n
}

// file returns the entry of an inode that is about to be opened.
func (t *Tables) fileFor(ino volume.Ino) *file {
	f := t.files[ino]
	if f == nil {
		f = &file{ino: ino, locks: rangelock.New(compareLockOwners)}
		t.files[ino] = f
	}
	return f
}

func compareLockOwners(a, b *lockOwner) int { return cmp.Compare(a.id, b.id) }

// nobody stands for a lock owner that holds nothing anywhere.
var nobody = &lockOwner{id: ^uint64(0)}

// mayLock checks a request that creates locking state. No state is lost in a failover, so there is
// never a grace period and nothing to reclaim. A client must still send RECLAIM_COMPLETE first (RFC
// 8881 section 18.51.3).
func (c *client) mayLock(reclaim bool) Status {
	switch {
	case reclaim:
		return ErrNoGrace
	case !c.reclaimComplete:
		return ErrGrace
	}
	return OK
}
