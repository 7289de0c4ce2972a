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

	next uint64 // counter for session IDs, stateids and lock owners

	clients  map[ClientID]*client
	courtesy map[ClientID]*client // the clients whose leases have expired
	owners   map[string]records
	sessions map[SessionID]*session
	files    map[volume.Ino]*file
	opens    map[uint64]*open
	locks    map[uint64]*lockState
	// lockOf finds a lock owner's state on an open. holders counts an owner's lock states on a
	// file, and users counts a client's opens of a file. These indexes avoid list scans when state
	// is removed: one client may have a hundred thousand of each, and an entry blocks the whole
	// volume.
	lockOf  map[ownerOnOpen]*lockState
	holders map[ownerOnFile]int32
	users   map[clientOnFile]int32

	// v3 holds the NFSv3 clients that have or want locks. grants holds the granted locks whose
	// clients may not have been notified, and granted is true if there are new grants. v3Waits
	// counts the waiters, including those with a grant. See v3.go.
	v3      map[v3Name]*client
	grants  map[uint64]*v3Waiter
	granted bool
	v3Waits int

	// delegations holds all delegations, recalls the recalled and revoked ones, and recentRecalls
	// the time of each file's last recall. recalling is true if there are new recalls, and returned
	// if delegations have ended. See delegations.go.
	delegations   map[uint64]*delegation
	recalls       map[uint64]*delegation
	recentRecalls map[volume.Ino]int64
	overdue       map[string]int64 // when each address failed to return a delegation in time
	recalling     bool
	returned      bool
	writers       int // write delegations that have a file

	// revocations lists the revocations since the last TakeRevocations. It is not replicated.
	revocations []Revocation

	// Totals over all clients, for the limits.
	ranges     int
	replyBytes int
	waiting    int
	offers     map[uint64]*Waiter // see Offers
	waits      map[waiterName][]*Waiter

	// See budget.go. limitHit is the limit that the last request hit.
	budget   int
	bytes    int
	hosts    map[string]*host
	limitHit Limit

	now int64 // see SetTime

	// Scratch space for methods that change the tables.
	key     []byte
	value   xdr.Encoder
	changes rangelock.Changes[*lockOwner]
}

// records are a client owner's records: at most one of each kind (RFC 8881 section 18.35.4).
type records struct {
	confirmed, unconfirmed *client
}

// client is one client record and all its state.
type client struct {
	id              ClientID
	owner           string
	verifier        [8]byte
	principal       Principal
	addr, impl      string
	confirmed       bool
	reclaimComplete bool
	// lapsed is the Unix time in nanoseconds at which the lease expired, or 0 if it has not.
	lapsed int64

	// The one-slot reply cache of CREATE_SESSION. The sequence number starts at 0, unused.
	createSeq    uint32
	createUsed   bool
	createResult []byte

	sessions   []*session // oldest first
	opens      map[openKey]*open
	lockOwners map[string]*lockOwner
	lockStates int
	ranges     int
	replyBytes int // in the slots of all sessions
	host       *host
	bytes      int // total charged to the budget
	v3         *v3Client

	delegations map[uint64]*delegation // nil until there are any
	revoked     int                    // number of revoked entries in delegations
	expired     int                    // number of entries in delegations that stand for revoked opens and locks
	late        bool                   // failed to return a delegation in time, and gets no more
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

// file is an inode that is open, delegated, or locked by an NFSv3 client. It is removed when none
// of these applies.
type file struct {
	ino     volume.Ino
	opens   int
	access  [2]int // number of opens with read access and with write access
	deny    [2]int // number of opens that deny reading and that deny writing
	locks   *rangelock.Set[*lockOwner]
	waiters []*Waiter // NFSv4 waiters, in arrival order
	// held counts the NFSv3 state on the file. queue holds the NFSv3 waiters, in arrival order.
	held  int
	queue []*v3Waiter
	// delegations is nil until there are any. recalled counts the delegations being recalled.
	delegations map[*client]*delegation
	recalled    int
	writer      *delegation // the write delegation, which excludes all other delegations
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
	locks  []*lockState // unordered
}

// lockOwner is a lock owner that has lock states. Its id determines its position in the order of a
// file's locks.
type lockOwner struct {
	id     uint64
	client *client
	owner  string
	states int // number of lock states
	// For NFSv3 clients only: the NSM state, the files that the owner has locked or waits for, and
	// its waits in arrival order.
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
	at    int // index in open.locks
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
		offers:   make(map[uint64]*Waiter),
		waits:    make(map[waiterName][]*Waiter),

		delegations:   make(map[uint64]*delegation),
		recalls:       make(map[uint64]*delegation),
		recentRecalls: make(map[volume.Ino]int64),
		overdue:       make(map[string]int64),
	}
}

// NextCounter returns the next value of the counter for session IDs and stateids.
func (t *Tables) NextCounter() uint64 { return t.next }

// InUse reports whether the inode is open, delegated, or locked by an NFSv3 client.
func (t *Tables) InUse(ino volume.Ino) bool { return t.files[ino] != nil }

// HasOpen reports whether a client has the inode open.
func (t *Tables) HasOpen(id ClientID, ino volume.Ino) bool {
	return t.users[clientOnFile{t.files[ino], t.clients[id]}] > 0
}

// SetTime sets the time of the entry that is about to change the tables, as Unix time in
// nanoseconds.
func (t *Tables) SetTime(now int64) { t.now = now }

// nextID returns the next counter value. The caller mirrors the counter with putMeta.
func (t *Tables) take() uint64 {
	n := t.next
	t.next++
	return n
}

// fileFor returns the entry for an inode that is about to be opened, creating it if needed.
func (t *Tables) fileFor(ino volume.Ino) *file {
	f := t.files[ino]
	if f == nil {
		f = &file{ino: ino, locks: rangelock.New(compareLockOwners)}
		t.files[ino] = f
	}
	return f
}

func compareLockOwners(a, b *lockOwner) int { return cmp.Compare(a.id, b.id) }

// noOwner stands in for a lock owner that holds no locks.
var noOwner = &lockOwner{id: ^uint64(0)}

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
