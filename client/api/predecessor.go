package api

import (
	"net/netip"
	"time"

	"holdfast/internal/cluster/right"
	"holdfast/internal/wire/predecessor"
)

// The operations on a volume that takes over the mounted clients of another NFS server. Each
// returns the resulting status.
var (
	// OpPredecessor describes the switch from the old server, with the locks that were reclaimed.
	OpPredecessor = public[None, PredecessorStatus]("GET /v1/volumes/{volume}/predecessor", right.Read, Costly)
	// OpSetPredecessor ends the copy from the old server, and starts the grace period for its
	// clients. The volume must have all its exports, and should get the address right afterward.
	OpSetPredecessor = public[predecessor.State, PredecessorStatus]("POST /v1/volumes/{volume}/predecessor",
		right.Change, WithoutMajority)
	// OpWithdraw stops serving the clients, so that the old server can have them back. It fails
	// with 409 if a client has changed a file.
	OpWithdraw = public[None, PredecessorStatus]("POST /v1/volumes/{volume}/predecessor/withdraw",
		right.Change, WithoutMajority)
	// OpRetire makes the old server's file handles stale permanently. Clients that have not
	// mounted again since the switch get errors.
	OpRetire = public[None, PredecessorStatus]("POST /v1/volumes/{volume}/predecessor/retire",
		right.Change, WithoutMajority)
)

// OpHoldListings makes new directory listings on mounts of the old server wait for a minute, so
// that those in progress can end. The old server would continue them at the wrong place. Repeat it
// until they have ended, and then withdraw the volume.
var OpHoldListings = public[None, HeldListings]("POST /v1/volumes/{volume}/predecessor/hold-listings",
	right.Change, WithoutMajority)

// HeldListings describes the directory listings that were in progress when new ones were held back.
type HeldListings struct {
	// Ended means that no client has continued a listing for ten seconds.
	Ended bool `json:"ended"`
	// Clients lists the machines that have continued one in that time.
	Clients []netip.Addr `json:"clients,omitempty"`
}

// OpReportHold records which volumes' clients a switch is holding back. The nodes cannot see that,
// because the packets are dropped at the old server.
var OpReportHold = public[Hold, Change]("PUT /v1/switch/hold", right.Change)

// AlertClientsHeld is the code of the alert about a Hold.
const AlertClientsHeld = "clients-held"

// Hold says that a switch from another server is keeping clients waiting.
type Hold struct {
	// Machine is the host name of the machine on which the switch runs.
	Machine string `json:"machine"`
	// Volumes need not exist yet. An empty list ends the machine's hold.
	Volumes []string `json:"volumes,omitempty"`
}

// PredecessorStatus describes the switch of a volume from another NFS server.
type PredecessorStatus struct {
	Name string `json:"name"` // of the old server
	// Stage is copying, grace, switched, retired or withdrawn.
	Stage predecessor.Stage `json:"stage"`
	// Stopped is when the old server stopped answering its clients.
	Stopped time.Time `json:"stopped,omitzero"`
	// Files is the number of files that have a handle of the old server.
	Files uint64 `json:"files"`
	// Written means that a client has changed a file, so that the switch cannot be undone.
	Written bool `json:"written"`
	// Clients lists the machines that the old server had, and those that have used its handles
	// since Since. Each leader starts that record anew.
	Clients []FormerClient `json:"clients,omitempty"`
	Since   time.Time      `json:"since"`
	// Pending is the number of locks, share reservations and delegations that may still be
	// reclaimed. ClaimsKnown is false if the old server's were not known; Claims then has only
	// those that were reclaimed.
	Pending     int  `json:"pending"`
	ClaimsKnown bool `json:"claims_known"`
	// Claims lists the locks and share reservations. The status of the cluster omits it.
	Claims []FormerClaim `json:"claims,omitempty"`
}

// FormerClient is a machine that has mounted the old server.
type FormerClient struct {
	Address netip.Addr `json:"address"`
	// First and Last are when a request on such a mount first and last succeeded. They are absent
	// if none has, as for an idle mount.
	First time.Time `json:"first,omitzero"`
	Last  time.Time `json:"last,omitzero"`
}

// FormerClaim is a lock or a share reservation that a client held on the old server.
type FormerClaim struct {
	predecessor.Claim
	// Path is known only for a claim that was reclaimed.
	Path  string     `json:"path,omitempty" names:"files"`
	State ClaimState `json:"state"`
}

// ClaimState says what has become of a FormerClaim.
type ClaimState string

// The values of ClaimState.
const (
	ClaimReclaimed ClaimState = "reclaimed"
	ClaimPending   ClaimState = "pending"
	// ClaimMissed means that the client has not asked for it in time. It has lost the claim, unless
	// it was about to release it anyway.
	ClaimMissed ClaimState = "missed"
)
