package locks

import (
	"cmp"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/rangelock"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// Table is the replicated locking state of one volume.
type Table struct {
	V3          *V3
	Opens       *Opens
	Delegations *Delegations
	Queue       *Queue
	Budget      *Budget

	parts
	courtesy map[ClientID]*Client // the clients whose leases have expired
}

// parts holds the low-level components of a Table, which all other components share.
type parts struct {
	limits  *Limits
	index   *index
	budget  *Budget
	records *recordWriter
}

// V3 holds the locks and share reservations of NFSv3 clients.
type V3 struct {
	parts
	queue   *Queue
	clients map[v3Name]*Client // the clients that hold or wait for locks
}

// Opens holds the opens and lock states of clients that have a lease.
type Opens struct {
	parts
	queue       *Queue
	delegations *Delegations

	byID       map[uint64]*open
	lockStates map[uint64]*lockState
	// lockOf maps an open and a lock owner to their lock state, and lockStateCounts counts an
	// owner's lock states on a file. These maps avoid list scans when state is removed. One client
	// may have a hundred thousand opens and lock states, and applying an entry blocks the whole
	// volume.
	lockOf          map[ownerOnOpen]*lockState
	lockStateCounts map[ownerOnFile]int32
	opensPerTag     map[tagOnFile]int32 // a client's opens of a file, by owner tag

	// unloggedAllowed is set while a leader may have unlogged opens. generation counts the times it
	// was set.
	unloggedAllowed bool
	generation      uint32
	unfinished      [generationMask + 1]bool // by generation; see Unfinished
	// provisional holds the opens in byID whose CLOSE the leader may answer before logging it.
	provisional map[uint64]*open
}

// Delegations holds the delegations, and the stateids that were revoked.
type Delegations struct {
	parts
	byID            map[uint64]*delegation
	recalls         map[uint64]*delegation // recalled or revoked
	recentRecalls   map[schema.Ino]int64   // the time of each file's last recall
	overdueAtByAddr map[string]int64       // when each address failed to return a delegation in time
	hasNewRecalls   bool                   // a recall is due; cleared by TakeRecalling
	anyEnded        bool                   // a delegation has ended; cleared by TakeEnded
	courtesy        map[ClientID]*Client   // the same map as Table.courtesy
	grants          uint64                 // counts new delegations, for Scan
	// upgraded is true if the entry that is being applied has clusterversion.OldFileDelegations.
	upgraded bool
}

// Queue holds the requests of all protocols that wait for a lock.
type Queue struct {
	parts
	now int64 // see Table.SetTime

	v4Waits int                // number of NFSv4 waiters
	offers  map[uint64]*Waiter // the NFSv4 waiters that are expected to retry, by ID
	waits   map[waiterName][]*Waiter

	v3Waits      int                  // NFSv3 waiters, including those with a grant
	grants       map[uint64]*v3Waiter // granted locks whose clients may not have been notified
	hasNewGrants bool                 // grants has grown; cleared by TakeGranted
}

// index holds the files that are in use and the clients that have a lease.
type index struct {
	limits  *Limits
	budget  *Budget
	records *recordWriter
	history *history

	files      map[schema.Ino]*file
	clients    map[ClientID]*Client
	openCounts map[clientOnFile]int32 // the number of a client's opens of a file
	rangeCount int                    // locked byte ranges in all files
	// revocations lists the revocations since the last TakeRevocations. It is not replicated.
	revocations []Revocation
	changes     rangelock.Changes[*lockOwner] // scratch space
}

// Budget accounts for the memory that clients use.
type Budget struct {
	records    *recordWriter
	limitBytes int
	usedBytes  int
	hosts      map[string]*host
	limitHit   Limit // the limit that the last request hit
}

// recordWriter encodes the table's records and writes them to a KV. It also holds the counter from
// which the table's IDs come.
type recordWriter struct {
	nextCounter uint64 // counter for stateids, lock owners and waiters

	// Scratch space.
	key   []byte
	value xdr.Encoder
}

// NewTable returns an empty table.
func NewTable(limits Limits) *Table {
	records := &recordWriter{nextCounter: 1}
	budget := &Budget{records: records, limitBytes: DefaultBudget, hosts: make(map[string]*host)}
	index := &index{
		limits:     &limits,
		budget:     budget,
		records:    records,
		history:    newHistory(records, limits.OldAge),
		files:      make(map[schema.Ino]*file),
		clients:    make(map[ClientID]*Client),
		openCounts: make(map[clientOnFile]int32),
	}
	shared := parts{limits: &limits, budget: budget, records: records, index: index}

	queue := &Queue{
		parts:  shared,
		offers: make(map[uint64]*Waiter),
		waits:  make(map[waiterName][]*Waiter),
		grants: make(map[uint64]*v3Waiter),
	}
	delegations := &Delegations{
		parts:           shared,
		byID:            make(map[uint64]*delegation),
		recalls:         make(map[uint64]*delegation),
		courtesy:        make(map[ClientID]*Client),
		recentRecalls:   make(map[schema.Ino]int64),
		overdueAtByAddr: make(map[string]int64),
	}
	opens := &Opens{
		parts:           shared,
		queue:           queue,
		delegations:     delegations,
		byID:            make(map[uint64]*open),
		provisional:     make(map[uint64]*open),
		lockStates:      make(map[uint64]*lockState),
		lockOf:          make(map[ownerOnOpen]*lockState),
		lockStateCounts: make(map[ownerOnFile]int32),
		opensPerTag:     make(map[tagOnFile]int32),
	}

	return &Table{
		V3:          &V3{parts: shared, queue: queue, clients: make(map[v3Name]*Client)},
		Opens:       opens,
		Delegations: delegations,
		Queue:       queue,
		Budget:      budget,
		parts:       shared,
		courtesy:    delegations.courtesy,
	}
}

// InUse reports whether the inode is open, delegated, or locked by an NFSv3 client.
func (t *Table) InUse(ino schema.Ino) bool { return t.index.inUse(ino) }

func (t *index) inUse(ino schema.Ino) bool { return t.files[ino] != nil }

// SetTime sets the time of the entry that is about to change the table, as Unix time in
// nanoseconds.
func (t *Table) SetTime(now int64) { t.Queue.now = now }

// BeginEntry tells the table the time and the cluster version of the entry that is about to change
// it.
func (t *Table) BeginEntry(tx *volume.Tx) {
	t.SetTime(tx.Now())
	t.prepareDelegations(tx)
}

// prepareDelegations is the part of BeginEntry that may be repeated within an entry. The queue's
// time must not advance there, because it is stored, and release 1.0 stores the entry's first time.
func (t *Table) prepareDelegations(tx *volume.Tx) {
	t.Delegations.upgraded = tx.Version() >= clusterversion.OldFileDelegations
	if t.Delegations.upgraded {
		t.index.history.now = tx.Now()
	}
}

// Client is a holder of opens, locks and delegations. A client with a lease belongs to a Protocol.
// An NFSv3 client exists only while it holds or waits for something.
type Client struct {
	id       ClientID
	owner    string
	addr     string
	protocol Protocol
	// ready is set once the client may create state; see SetReady.
	ready bool
	// lapsedAt is the Unix time in nanoseconds at which the lease expired, or 0 if it has not.
	lapsedAt int64

	opens          map[openKey]*open
	lockOwners     map[string]*lockOwner
	lockStateCount int
	rangeCount     int
	host           *host
	bytes          int // total charged to the budget
	v3             *v3Client

	delegations   map[uint64]*delegation // nil until there are any
	revokedCount  int                    // number of revoked entries in delegations
	expiredCount  int                    // number of entries in delegations that stand for revoked opens and locks
	ignoredRecall bool                   // the client failed to return a delegation in time and is granted no more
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
	client *Client
}

type openKey struct {
	owner string
	ino   schema.Ino
	// An adopted open has a tag in place of its owner.
	adopted bool
	tag     Tag
}

// file is an inode that is open, delegated, or locked by an NFSv3 client. It is removed when none
// of these applies.
type file struct {
	ino          schema.Ino
	openCount    int
	accessCounts [2]int // number of opens with read access and with write access
	denyCounts   [2]int // number of opens that deny reading and that deny writing
	locks        *rangelock.Set[*lockOwner]
	v4Waiters    []*Waiter // NFSv4 waiters, in arrival order
	// v3Refs is the number of NFSv3 references to the file (locks, waits and share reservations).
	// v3Waiters holds the NFSv3 waiters, in arrival order.
	v3Refs    int
	v3Waiters []*v3Waiter
	// delegations is nil until there are any. recallCount counts the delegations being recalled.
	delegations map[*Client]*delegation
	recallCount int
}

// open is the state behind an open stateid. It merges all opens of one file by one open-owner (RFC
// 8881 section 9.8).
type open struct {
	id            uint64
	client        *Client
	owner         string
	file          *file
	seqid         uint32
	shareModeBits uint16 // share reservations in effect: bit access<<2|deny, see OPEN_DOWNGRADE
	access        uint32 // union over shareModeBits
	deny          uint32
	lockStates    []*lockState // unordered
	adopted       bool         // see UnloggedOpen

	certainty certainty
}

// lockOwner is an owner of byte-range locks. Its id is used to order the locks on a file.
type lockOwner struct {
	id          uint64
	client      *Client
	name        string
	stateCount  int        // number of lock states
	newestState *lockState // the head of the list of lock states
	// For NFSv3 clients only: the NSM state, the files that the owner has locked or waits for, and
	// its waits in arrival order.
	nsmState int32
	files    map[*file]int
	waits    []*v3Waiter
}

// lockState is the state behind a lock stateid: a lock owner on an open.
type lockState struct {
	id       uint64
	open     *open
	owner    *lockOwner
	seqid    uint32
	position int // index in open.lockStates
	// older and newer link the owner's lock states.
	older, newer *lockState
}

// HasOpen reports whether a client has the inode open.
func (t *Opens) HasOpen(id ClientID, ino schema.Ino) bool {
	key := clientOnFile{file: t.index.files[ino], client: t.index.clients[id]}
	return t.index.openCounts[key] > 0
}

// nextID returns the next counter value. The caller stores the counter with putCounter.
func (t *recordWriter) nextID() uint64 {
	n := t.nextCounter
	t.nextCounter++
	return n
}

// fileFor returns the entry for an inode, creating it if needed. The entry makes the file count as
// in use, so the caller must add state to it or call pruneFile.
func (t *index) fileFor(ino schema.Ino) *file {
	f := t.files[ino]
	if f == nil {
		f = &file{ino: ino, locks: rangelock.New(compareLockOwners)}
		t.files[ino] = f
	}
	return f
}

func compareLockOwners(a, b *lockOwner) int { return cmp.Compare(a.id, b.id) }

func compareOpens(a, b *open) int { return cmp.Compare(a.id, b.id) }

func compareLockStates(a, b *lockState) int { return cmp.Compare(a.id, b.id) }

// noOwner stands in for a lock owner that holds no locks.
var noOwner = &lockOwner{id: ^uint64(0)}

// mayLock checks a request that creates locking state. Unless it is a reclaim, the client must have
// sent RECLAIM_COMPLETE (RFC 8881 section 18.51.3).
func (c *Client) mayLock(reclaim bool) nfsstatus.Status {
	if !reclaim && !c.ready {
		return nfsstatus.ErrGrace
	}
	return nfsstatus.OK
}

// Ready reports whether the client may create state other than by reclaiming it.
func (c *Client) Ready() bool { return c.ready }
