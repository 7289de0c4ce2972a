// Package api is how programs and people talk to a running node: JSON over HTTP, on a Unix socket
// in the node's data folder, and with a certificate of the cluster on the node's port. The types
// here are what `-o json` prints.
package api

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
)

// SocketName is the name of the admin socket within a node's data folder.
const SocketName = "holdfast.sock"

// Status is the cluster as one node sees it: its own state, and what the other nodes said when they
// were asked.
type Status struct {
	Cluster   string    `json:"cluster"`
	ClusterID string    `json:"cluster_id"`
	Node      string    `json:"node"` // who answers
	ID        uint64    `json:"id"`
	Role      string    `json:"role"`
	Release   string    `json:"release"`
	Started   time.Time `json:"started"`
	// Time is what the clock of the node that answers said when it did. Older releases leave it
	// out.
	Time time.Time `json:"time,omitzero"`
	// ClusterVersion is what all nodes have agreed to; see package cluster.
	ClusterVersion uint32 `json:"cluster_version"`
	// Revision counts changes of the configuration.
	Revision uint64 `json:"revision"`
	// ClusterLeader leads the cluster's own group: without one nothing can be configured, but
	// volumes are served.
	ClusterLeader string         `json:"cluster_leader"`
	Group         ClusterGroup   `json:"cluster_group"`
	Maintenance   string         `json:"maintenance,omitempty"` // why and until when, empty outside of it
	Nodes         []NodeStatus   `json:"nodes"`
	Volumes       []VolumeStatus `json:"volumes"`
	// Groups are the failover groups.
	Groups []GroupStatus `json:"groups,omitempty"`
	// RSSBytes is the memory that the answering process holds.
	RSSBytes uint64 `json:"rss_bytes"`
	// Removed says what to do if the node that answers is no node of the cluster any more, as far
	// as it can tell; what it knows of the others is old then.
	Removed string `json:"removed,omitempty"`
	// DiskFreeBytes and DiskTotalBytes are those of the file system of the data folder of the node
	// that answers.
	DiskFreeBytes  uint64 `json:"disk_free_bytes,omitempty"`
	DiskTotalBytes uint64 `json:"disk_total_bytes,omitempty"`
	// Revoked: the certificate of the node that answers was revoked, as it knows itself.
	Revoked bool `json:"revoked,omitempty"`
	// Data is the data folder of the node that answers.
	Data string `json:"data,omitempty"`
	// NewestEvent is the time of the newest event that it knows of.
	NewestEvent time.Time `json:"newest_event,omitzero"`
	// Verdict and Alerts say how the cluster is and what a person should look at, worst first. They
	// follow from the rest; see package alert.
	Verdict Verdict `json:"verdict,omitzero"`
	Alerts  []Alert `json:"alerts,omitempty"`
	// Warnings are the alerts as text, for scripts that read them: to be removed after a release.
	Warnings []string `json:"warnings,omitempty"`
}

// CutOff reports whether certificates stand between the node that answers and others, and no other
// answers it.
func (s *Status) CutOff() bool {
	apart := false
	for i := range s.Nodes {
		switch s.Nodes[i].State {
		case NodeAnswers:
			return false
		case NodeRefuses, NodeExpired:
			apart = true
		}
	}
	return apart
}

// ClusterGroup is the cluster's own group, which decides what is configured: as its leader sees it
// where the leader could be asked, otherwise as the answering node does.
type ClusterGroup struct {
	// Pair: there are two nodes, of which one goes on alone when it has fenced the other.
	Pair    bool   `json:"pair,omitempty"`
	Role    string `json:"role"` // in the group, of the node that said this
	Term    uint64 `json:"term"`
	Serving bool   `json:"serving"` // it leads, and a majority is there
	// Changing: nodes come or go; until that is done, both the old and the new ones have to agree.
	Changing bool          `json:"changing,omitempty"`
	Voters   []VoterStatus `json:"voters"`
	// Majority is how many of the voters must be up and reach each other.
	Majority int `json:"majority"`
	// Leaderless is for how long no leader with a majority is known.
	Leaderless time.Duration `json:"leaderless_ns,omitempty"`
}

// VoterStatus is a node that votes in the cluster's own group.
type VoterStatus struct {
	Node string `json:"node"`
	ID   uint64 `json:"id"`
	// State is whether the leader hears of it or, where there is none, whether it answered.
	State NodeState `json:"state"`
}

// NodeStatus is one member of the cluster.
type NodeStatus struct {
	Name    string    `json:"name"`
	ID      uint64    `json:"id"`
	Role    string    `json:"role"` // data or witness
	Peer    string    `json:"peer"`
	Zone    string    `json:"zone,omitempty"`
	State   NodeState `json:"state"`
	Release string    `json:"release,omitempty"`
	Started time.Time `json:"started,omitzero"` // where the node could be asked
	Standby bool      `json:"standby,omitempty"`
	Leaving bool      `json:"leaving,omitempty"` // it is being removed or replaced
	// Expires is when its certificate ends; nodes renew theirs by themselves.
	Expires time.Time `json:"certificate_expires,omitzero"`
	// Faults are what is wrong with the machine, as it says itself, and as others see it.
	Faults []Fault `json:"faults,omitempty"`
	// ClockOffset is by how much its clock is ahead of that of the node that answers, in
	// nanoseconds; negative if it is behind. That is an estimate, wrong by ClockUncertainty
	// (nanoseconds) at most. It is absent of the answering node itself, and where the node did not
	// tell its time.
	ClockOffset      *time.Duration `json:"clock_offset_ns,omitempty"`
	ClockUncertainty time.Duration  `json:"clock_uncertainty_ns,omitempty"`
}

// NodeState is what the answering node knows of another's being there.
type NodeState string

// The values of NodeState.
const (
	NodeSelf    NodeState = "self"
	NodeAnswers NodeState = "answers"
	NodeSilent  NodeState = "silent"
	NodeUnknown NodeState = "unknown" // nobody has asked yet
	NodeRefuses NodeState = "refuses" // it does not accept the certificate of the node that asked
	NodeExpired NodeState = "expired" // its certificate has ended, as the clock of the node that asked says
)

// Safety says how many more losses a volume survives, in a word.
type Safety string

// The values of Safety.
const (
	// SafetyFull: every copy that is wanted is in sync.
	SafetyFull Safety = "safe"
	// SafetyReduced: a copy is missing or behind, but another loss is survived.
	SafetyReduced Safety = "reduced"
	// SafetyNone: the next loss stops the volume, or costs the newest data if one disk has it.
	SafetyNone Safety = "at risk"
	// SafetyDown: nobody serves it.
	SafetyDown Safety = "down"
	// SafetyUnknown: its leader, whom others know, cannot be asked.
	SafetyUnknown Safety = "unknown"
)

// VolumeStatus is one volume, as its leader sees it where the leader could be asked, otherwise as
// the answering node does.
type VolumeStatus struct {
	Name    string `json:"name"`
	ID      uint32 `json:"id"`
	Address string `json:"address,omitempty"` // where clients mount
	Role    string `json:"role"`              // of the node that gave these figures: leader, follower, candidate, ...
	Leader  string `json:"leader"`            // name of the leader, empty if none is known
	Safety  Safety `json:"safety"`
	Term    uint64 `json:"term"`
	Commit  uint64 `json:"commit_index"`
	Applied uint64 `json:"applied_index"`
	First   uint64 `json:"first_index"`
	Last    uint64 `json:"last_index"`
	// Serving tells that the leader answers clients now: it holds the lease and has applied an
	// entry of its own term.
	Serving bool `json:"serving"`
	// Group is the failover group on whose storage it is. Members may run that, then.
	Group string `json:"group,omitempty"`
	// Down: its clients get no answer, as an alert says.
	Down bool `json:"down,omitempty"`
	// OneCopy: of two data nodes one is lost, and the newest data is on the other only.
	OneCopy bool `json:"one_copy,omitempty"`
	// Unserved is for how long no node is known that serves it.
	Unserved time.Duration `json:"unserved_ns,omitempty"`
	// Waiting is how long the oldest request has waited at a leader that does not answer as it
	// should, 0 if it does; leader only.
	Waiting time.Duration `json:"waiting_ns,omitempty"`
	// WaitingRequests is how many requests wait then.
	WaitingRequests int `json:"waiting_requests,omitempty"`
	// Answers are what nodes got that asked Address as a client does.
	Answers []Answer `json:"answers,omitempty"`
	// Faults are what is wrong with replicas, by node.
	Faults []Fault `json:"faults,omitempty"`
	// Changing: members come or go; until that is done, both the old and the new ones have to
	// agree.
	Changing bool `json:"changing,omitempty"`
	// LeaseMS is how long the lease still runs, in milliseconds; leader only.
	LeaseMS  int64           `json:"lease_ms"`
	Copies   int             `json:"copies"` // wanted
	Members  []string        `json:"members"`
	Replicas []ReplicaStatus `json:"replicas,omitempty"` // as the leader sees them; leader only
	Clients  []ClientStatus  `json:"clients,omitempty"`  // leader only
	Refused  []Refused       `json:"refused,omitempty"`  // clients that met a limit; leader only
	// Namesakes are clients that throw each other out; leader only.
	Namesakes []Namesakes `json:"namesakes,omitempty"`
	Exports   []string    `json:"exports"`
	// Published are the exports that this node's copy knows of; they follow Exports in moments.
	Published []string `json:"published,omitempty"`
	Prefer    []string `json:"prefer,omitempty"`
	// Placement says why the volume is led where it is.
	Placement string `json:"placement,omitempty"`
	// Problems say on which nodes the volume's copy is damaged or could not be opened, and why.
	Problems []string `json:"problems,omitempty"`
	// Gone names the nodes at which the files of the volume's copy were gone when they started, and
	// that have not got them again.
	Gone []string `json:"gone,omitempty"`
	// NoRoom says which nodes have too little room for the copy that they should get, and what is
	// missing.
	NoRoom []string `json:"no_room,omitempty"`
	// Check says how far a comparison of the copies is, while there is one.
	Check string `json:"check,omitempty"`
	// Addresses are all that clients can mount, Address first.
	Addresses []AddressStatus `json:"addresses,omitempty"`
	// AddressProblem is why Address is not where it should be.
	AddressProblem string `json:"address_problem,omitempty"`
	// AddressGone is for how long that has been so.
	AddressGone time.Duration `json:"address_gone_ns,omitempty"`
	SizeBytes   uint64        `json:"size_bytes,omitempty"` // the limit; 0: none
	UsedBytes   uint64        `json:"used_bytes"`
	Space       SpaceStatus   `json:"space"`
	Log         LogStatus     `json:"log"`
	// MissedTicks counts ticks that came late since the node started: a loaded or paused machine.
	MissedTicks uint64 `json:"missed_ticks"`
}

// ReplicaStatus is one copy of a volume as the leader sees it.
type ReplicaStatus struct {
	Node   string `json:"node"`
	ID     uint64 `json:"id"`
	Role   string `json:"role"`
	Match  uint64 `json:"match_index"`
	Lag    uint64 `json:"lag_entries"`
	Active bool   `json:"active"`
	InSync bool   `json:"in_sync"`
	// Behind is how old the newest data is that it has, when newer data was committed meanwhile.
	Behind time.Duration `json:"behind_ns,omitempty"`
	// Learner: it is catching up and has no vote yet. Witness: it votes and keeps no data.
	Learner bool `json:"learner,omitempty"`
	Witness bool `json:"witness,omitempty"`
	// Ahead: it has what the others lack (FaultAhead).
	Ahead bool `json:"ahead,omitempty"`
	// Snapshot: it is sent the whole state, of which SentBytes are over, at Rate bytes a second.
	Snapshot  bool    `json:"snapshot,omitempty"`
	SentBytes int64   `json:"sent_bytes,omitempty"`
	Rate      float64 `json:"rate,omitempty"`
	// Remaining is how long it will take at that rate, in seconds; 0: not known.
	Remaining float64 `json:"remaining_seconds,omitempty"`
	// Reasons are what speaks against it as the next leader, the worst first.
	Reasons []Reason `json:"reasons,omitempty"`
}

// Eligible reports whether the leader would choose the copy's node in a planned transfer.
func (r *ReplicaStatus) Eligible() bool {
	// A leader of the last release gives no reasons, but the other figures.
	follows := r.Role != "leader" && r.Active && r.InSync && !r.Learner && !r.Witness
	return follows && !slices.ContainsFunc(r.Reasons, func(x Reason) bool { return x.Effect != EffectAvoided })
}

// Reason is one reason against a node as the leader of a volume.
type Reason struct {
	Code   string `json:"code"` // for programs, such as "damaged"
	Effect Effect `json:"effect"`
	Text   string `json:"text"`
}

// Codes of reasons that the command line treats specially.
const (
	ReasonStandby    = "standby"
	ReasonCatchingUp = "catching-up"
)

// Effect is what follows from a Reason.
type Effect string

// The values of Effect.
const (
	// EffectAvoided: the node takes over if no better one can.
	EffectAvoided Effect = "avoided"
	// EffectLastResort: the node takes over only from a leader that is lost or fails its clients.
	EffectLastResort Effect = "last resort"
	// EffectUnable: the node could not serve the volume's clients.
	EffectUnable Effect = "unable"
)

// ClientStatus is one NFSv4 client, or one of NFSv3 that has locks.
type ClientStatus struct {
	ID       string `json:"id"`
	Owner    string `json:"owner"`
	Address  string `json:"address"`
	Sessions int    `json:"sessions"`
	Opens    int    `json:"opens"`
	Locks    int    `json:"locks"`
	// Delegations are the files of which the client was promised that they stay as they are.
	Delegations int `json:"delegations"`
	// Silent is since when the client's lease has run out. It keeps what it has until somebody else
	// wants it, or a day has passed. One of NFSv3 has no lease: it may be well although nothing was
	// heard of it for more than a minute, and keeps what it has.
	Silent time.Time `json:"silent_since,omitzero"`
	// V3: it is one of NFSv3.
	V3 bool `json:"v3,omitempty"`
}

// Values of LockStatus.Kind.
const (
	KindLock       = "lock"
	KindShare      = "share"
	KindDelegation = "delegation"
)

// LockStatus is something that can keep a client out of a file, or a client that waits for a lock.
type LockStatus struct {
	// Kind is lock (of a range of bytes), share (a share reservation) or delegation.
	Kind string `json:"kind"`
	// Path is one of the file's names, empty if none was found in time; Inode is what `ls -i`
	// shows.
	Path  string `json:"path,omitempty"`
	Inode uint64 `json:"inode"`
	// Client, Owner and Address are those of ClientStatus.
	Client  string    `json:"client"`
	Owner   string    `json:"owner"`
	Address string    `json:"address"`
	Silent  time.Time `json:"silent_since,omitzero"`
	V3      bool      `json:"v3,omitempty"`
	Write   bool      `json:"write"` // exclusive
	Offset  uint64    `json:"offset"`
	// Length is in bytes; absent if the lock reaches to the end of the file.
	Length uint64 `json:"length,omitempty"`
	// Access and Deny are what a share reservation uses and what it denies to others: none, read,
	// write or both.
	Access string `json:"access,omitempty"`
	Deny   string `json:"deny,omitempty"`
	// Recalled: the client has been asked to return the delegation.
	Recalled bool `json:"recalled,omitempty"`
	// Waits: the client does not have the lock, but waits for it. WaitsFor and WaitsForAddress are
	// the client in its way; empty if it is the next to have it.
	Waits           bool   `json:"waits,omitempty"`
	WaitsFor        string `json:"waits_for,omitempty"`
	WaitsForAddress string `json:"waits_for_address,omitempty"`
}

// SpaceStatus is the room on the file system that holds the volume; on the leader, that of the copy
// with the least.
type SpaceStatus struct {
	Node       string `json:"node,omitempty"` // where that is
	FreeBytes  uint64 `json:"free_bytes"`
	TotalBytes uint64 `json:"total_bytes"`
	// ReserveBytes stay free: with less growth is refused.
	ReserveBytes uint64 `json:"reserve_bytes,omitempty"`
	Full         bool   `json:"full"` // growth is refused: a replica is below its reserve
	// Low are the nodes whose replicas are below it, as far as the leader knows.
	Low []string `json:"low,omitempty"`
	// FewInodes are those of them whose file systems have too few free inodes.
	FewInodes []string `json:"few_inodes,omitempty"`
}

// LogStatus is the raft log's size here.
type LogStatus struct {
	Segments   int    `json:"segments"`
	Bytes      uint64 `json:"bytes"`
	LastSyncUS int64  `json:"last_sync_us"`
}

// ReplicaDigest is the state of one copy at one index.
type ReplicaDigest struct {
	Node  string `json:"node"`
	Index uint64 `json:"index"`
	// Digest is a SHA-256 of the whole state, file data included, in hex; empty if Error is set.
	Digest string `json:"digest,omitempty"`
	Error  string `json:"error,omitempty"`
	// Damaged: there is no digest because the copy could not be read.
	Damaged bool `json:"damaged,omitempty"`
}

// CheckResult is the outcome of comparing a volume's replicas.
type CheckResult struct {
	Volume   string          `json:"volume"`
	Equal    bool            `json:"equal"`
	Replicas []ReplicaDigest `json:"replicas"`
	// Missing names the nodes that could not be asked.
	Missing []string `json:"missing,omitempty"`
	// Files are those whose data differs, at most MaxDifferences of them, and Differ is how many
	// there are. Both are empty where copies differ in something else, or it cannot be said in
	// what.
	Files  []FileDifference `json:"files,omitempty"`
	Differ int              `json:"differ,omitempty"`
}

// ReplicateRequest asks to take a volume off the storage of its failover group.
type ReplicateRequest struct {
	Copies int `json:"copies"`
}

// Replicated is a volume that has left the storage of its failover group.
type Replicated struct {
	Volume string `json:"volume"`
	Node   string `json:"node"` // that has the first copy
	Kept   string `json:"kept"` // the folder on the group's storage that gets the old files
}

// TransferResult is the outcome of a planned move of a volume's leadership.
type TransferResult struct {
	Volume  string  `json:"volume"`
	From    string  `json:"from"`
	To      string  `json:"to"`
	Seconds float64 `json:"seconds"`
}

// LeaderResult is who leads a volume, as a node that keeps it knows.
type LeaderResult struct {
	ID   uint32 `json:"id"`   // the volume's
	Node uint64 `json:"node"` // its number; 0: nobody
	Term uint64 `json:"term"` // in which that was so
}

// Error is what the API answers when it cannot do what was asked; Message says why and what to do.
type Error struct {
	Status  int    `json:"-"`
	Message string `json:"error"`
}

// Error returns Message.
func (e *Error) Error() string { return e.Message }

// Errorf makes an Error with an HTTP status.
func Errorf(status int, format string, args ...any) *Error {
	return &Error{Status: status, Message: fmt.Sprintf(format, args...)}
}

// TokenRequest asks for a join token.
type TokenRequest struct {
	Role     string        `json:"role"`               // data or witness
	Lifetime time.Duration `json:"lifetime_ns"`        // how long it can be used
	Replaces string        `json:"replaces,omitempty"` // the node whose place the new one takes
	Issuer   string        `json:"-"`                  // the certificate that whoever asks has shown
}

// TokenResult is a new join token.
type TokenResult struct {
	ID      string    `json:"id"`
	Token   string    `json:"token"` // to be given to `holdfast join`; it is shown once
	Expires time.Time `json:"expires"`
	// Address is where the new node can join: the answering node's peer address.
	Address string `json:"address"`
}

// CertificateRequest asks for an administrator's certificate, with which the API can be used from
// elsewhere.
type CertificateRequest struct {
	Name     string        `json:"name"`
	Lifetime time.Duration `json:"lifetime_ns"`
	// Request is a certificate signing request (PEM); its key stays with whoever asks.
	Request string `json:"request"`
	// ReadOnly: its bearer may look and change nothing.
	ReadOnly bool   `json:"read_only,omitempty"`
	Issuer   string `json:"-"` // the certificate that whoever asks has shown
}

// CertificateResult is a certificate with those of the authority, in PEM.
type CertificateResult struct {
	Certificate string    `json:"certificate"`
	CA          string    `json:"ca"`
	Serial      string    `json:"serial"`
	Expires     time.Time `json:"expires"`
}

// Explanation says why a volume is where it is.
type Explanation struct {
	Volume    string    `json:"volume"`
	Leader    string    `json:"leader"`
	Since     time.Time `json:"since,omitzero"` // when this leader took over
	Placement string    `json:"placement"`      // why it is led there now
	Members   []string  `json:"members"`
	// Successors are the other data nodes, with the reasons against each as the next leader.
	Successors []Successor     `json:"successors,omitempty"`
	Plan       string          `json:"plan,omitempty"` // what the cluster is about to do with it
	Events     []cluster.Event `json:"events"`         // of this volume, the newest last
}

// Successor is a node that keeps a volume and does not lead it.
type Successor struct {
	Node    string   `json:"node"`
	Reasons []Reason `json:"reasons,omitempty"` // none: it is fit to lead
}

// BackupOptions say what a backup holds.
type BackupOptions struct {
	// Since is the index of the backup that this one continues; 0 for a full one.
	Since uint64
	// Here: read the asked node's own copy, and no other.
	Here bool
	// AsIs: read the asked node's own copy, although nobody can tell whether it is the newest.
	AsIs bool
	// Kept names the folder of a copy that the asked node has put aside: read that.
	Kept string
}

// RestoreOptions say how a restored volume continues.
type RestoreOptions struct {
	// TakeOver: it takes the place of the volume that was backed up, which is gone for good, and
	// mounts of that go on. Otherwise it is a new one to clients.
	TakeOver bool
}

// Backend is what the API needs of a node. Whatever has to be done by a leader elsewhere, the node
// passes on.
type Backend interface {
	// Status tells of the whole cluster, or of this node alone if local is set.
	Status(ctx context.Context, local bool) Status
	// State is what is configured, without secrets.
	State(ctx context.Context) (*cluster.State, error)
	// Events returns the events after a sequence number, and waits for one if wait is set and there
	// is none.
	Events(ctx context.Context, after uint64, wait bool) ([]cluster.Event, error)
	// Do executes a command of the cluster: it returns when this node has applied it, with what
	// became of it. by is who asks, for the events.
	Do(ctx context.Context, by string, cmd cluster.Command) (cluster.Result, error)
	// Token makes a token with which one machine can join.
	Token(ctx context.Context, by string, r TokenRequest) (TokenResult, error)
	// NodeCertificate renews a node's certificate; node is the one that asks.
	NodeCertificate(ctx context.Context, node uint64, request string) (CertificateResult, error)
	// AdminCertificate signs a certificate for an administrator.
	AdminCertificate(ctx context.Context, by string, r CertificateRequest) (CertificateResult, error)
	// Check compares the copies of a volume. Like Transfer and Explain it is passed on to the
	// volume's leader; by is who asks.
	Check(ctx context.Context, by, volume string) (CheckResult, error)
	// Replicate makes a replicated volume of one on the storage of a failover group.
	Replicate(ctx context.Context, by, volume string, q ReplicateRequest) (Replicated, error)
	// FileSums are the checksums of files, by their inodes, that this node's copy of a volume had
	// at the index of a check; nil if they are not known.
	FileSums(volume string, index uint64) map[uint64]uint32
	// Transfer moves the leadership of a volume to the named node, or to the best one if to is
	// empty, and returns when the new leader serves.
	Transfer(ctx context.Context, by, volume, to string) (TransferResult, error)
	// Explain says why a volume is where it is.
	Explain(ctx context.Context, by, volume string) (Explanation, error)
	// Locks lists the locks, share reservations and delegations in a volume.
	Locks(ctx context.Context, by, volume string) ([]LockStatus, error)
	// Release drops a client, or all clients of a machine, with all that they hold.
	Release(ctx context.Context, by, volume, client string) ([]ClientStatus, error)
	// Leader says who leads a volume that the asked node keeps a copy of, as soon as that is
	// somebody else than the node known; otherwise after a few seconds.
	Leader(ctx context.Context, volume string, known uint64) (LeaderResult, error)
	// Backup writes a backup of a volume to w.
	Backup(ctx context.Context, by, volume string, o BackupOptions, w io.Writer) error
	// Restore makes a volume from backups, a full one and those that continue it, which r yields
	// one after the other.
	Restore(ctx context.Context, by string, spec config.VolumeSpec, o RestoreOptions, r io.Reader) error
	// Copies are this node's copies of volumes, as they could continue without the others.
	Copies() []LastCopy
	// Recover lets volumes continue whose majority is lost for good, or says how.
	Recover(ctx context.Context, by string, r RecoverRequest) (Recovery, error)
	// CanServe asks the nodes that keep a volume, or may be given it, whether they could serve it
	// if it were configured so; here: only the one that is asked.
	CanServe(ctx context.Context, spec config.VolumeSpec, here bool) ([]ServeCheck, error)
	// Pair returns the node's part in a cluster of two.
	Pair() Pair
	// RunGroups says what a machine may run of failover groups, and takes what it tells of them.
	// node is its number, 0 for the one that is asked.
	RunGroups(ctx context.Context, node uint64, r failover.Report) (failover.Answer, error)
	// GroupStorage has this node open or close the volumes on the storage of a failover group.
	GroupStorage(ctx context.Context, group string, o StorageOrder) StorageStatus
	// ExplainGroup says why a failover group is where it is, and what would happen if nodes were
	// lost.
	ExplainGroup(ctx context.Context, name string, without []string) (GroupExplanation, error)
	// Doctor says what is wrong with this node's machine.
	Doctor(ctx context.Context) ([]doctor.Result, error)
}
