package state

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/xdr"
)

// Tables holds the replicated client records and sessions of one volume.
type Tables struct {
	limits Limits
	locks  *locks.Table

	nextCounter uint64 // counter for session IDs
	clients     map[locks.ClientID]*client
	owners      map[string]records
	sessions    map[SessionID]*session
	// v40ClientCount is the number of NFSv4.0 clients.
	v40ClientCount int
	// replyBytes is the total size of the recorded replies.
	replyBytes int

	// Scratch space for methods that change the tables.
	key   []byte
	value xdr.Encoder
}

// records holds a client owner's records: at most one confirmed and one unconfirmed (RFC 8881
// section 18.35.4).
type records struct {
	confirmed, unconfirmed *client
}

// client is one client record. Its opens, locks and delegations are in the lock table.
type client struct {
	*locks.Client
	verifier  [8]byte
	principal Principal
	protected bool // see Tables.MachineCredential
	impl      string
	confirmed bool

	// The following fields are the one-slot reply cache of CREATE_SESSION. Initially createSeq is 0
	// and createUsed is false.
	createSeq    uint32
	createUsed   bool
	createResult []byte

	sessions   []*session // oldest first
	replyBytes int        // in the slots of all sessions

	v40 *Client40 // nil unless it is an NFSv4.0 client
}

// These are the amounts, in bytes, that sessions are charged in the lock table's budget.
const (
	sessionBytes = 1024
	slotBytes    = 64 // plus the recorded reply

	// smallReplyBytes is the size up to which replies are always recorded, so that one client's
	// large replies cannot prevent the detection of another client's retries.
	smallReplyBytes = 512
)

// LimitSessions is the limit on the number of sessions.
const LimitSessions locks.Limit = "sessions"

// NewTables returns empty tables whose clients keep their opens and locks in table.
func NewTables(limits Limits, table *locks.Table) *Tables {
	return &Tables{
		limits:      limits,
		locks:       table,
		nextCounter: 1,
		clients:     make(map[locks.ClientID]*client),
		owners:      make(map[string]records),
		sessions:    make(map[SessionID]*session),
	}
}

// NextCounter returns the counter value that the next session's ID will contain.
func (t *Tables) NextCounter() uint64 { return t.nextCounter }

// ClientView describes one client for a status display.
type ClientView struct {
	locks.ClientView
	Impl      string
	Principal Principal
	Confirmed bool
	Sessions  []SessionView
}

// SessionView describes a session for status output.
type SessionView struct {
	ID         SessionID
	Slots      uint32
	ReplyBytes int // size of the recorded replies
	BackChan   bool
}

// Clients returns all clients with their sessions, in the order of locks.Table.Clients.
func (t *Tables) Clients() (views []ClientView) {
	for _, holder := range t.locks.Clients() {
		// An NFSv3 client has no record here, and needs no confirmation.
		view := ClientView{ClientView: holder, Confirmed: true}
		if client := t.clients[holder.ID]; client != nil && !holder.V3 {
			view.Impl = client.impl
			view.Principal = client.principal
			view.Confirmed = client.confirmed
			for _, session := range client.sessions {
				view.Sessions = append(view.Sessions, session.view())
			}
		}
		views = append(views, view)
	}
	return views
}

func (s *session) view() SessionView {
	view := SessionView{ID: s.id, Slots: uint32(len(s.slots)), BackChan: s.flags&SessionBackChan != 0}
	for _, slot := range s.slots {
		view.ReplyBytes += len(slot.reply())
	}
	return view
}
