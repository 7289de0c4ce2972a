package schema

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/wire/predecessor"
)

// Predecessor is the server whose clients a volume takes over, and the state of that switch. A
// published one is immutable. The methods that only ask accept nil, for a volume without one.
type Predecessor struct {
	*predecessor.Server // the record under KeyPredecessor
	Switch              // the record under KeySwitch

	claimsByFile      map[uint64][]int  // positions in Claims, by the number of their file
	pseudoViaByHandle map[string]uint16 // Handle.Via of the directories of the pseudo file system, by old handle
}

// Switch is the part of a Predecessor that changes.
type Switch struct {
	Stage predecessor.Stage `json:"stage"`
	// Index is the log index at which the switch took effect, with the files and the exports in
	// place, or 0 until then. Any later entry that makes the volume's own handles stale does the
	// same to the old ones. Losses is State.Losses at that index.
	Index  uint64 `json:"index,omitempty"`
	Losses uint32 `json:"losses,omitempty"`
	// Written means that a client has changed a file, so that the predecessor's are outdated.
	Written bool `json:"written,omitempty"`
	// Reclaimed has a bit for each of Claims, and Finished one for each of Clients.
	Reclaimed Bits `json:"reclaimed,omitempty"`
	Finished  Bits `json:"finished,omitempty"`
	// Reports is the number of records under ReclaimKey.
	Reports uint32 `json:"reports,omitempty"`
}

// Bits is an immutable set of small numbers.
type Bits []byte

// Has reports whether i is in the set.
func (b Bits) Has(i int) bool { return i/8 < len(b) && b[i/8]&(1<<(i%8)) != 0 }

// With returns the set with i added.
func (b Bits) With(i int) Bits {
	more := make(Bits, max(len(b), i/8+1))
	copy(more, b)
	more[i/8] |= 1 << (i % 8)
	return more
}

// ReclaimKey returns the key of a volume.Reclaim, in JSON.
func ReclaimKey(i uint32) []byte { return AppendNumbers([]byte("mreclaim"), uint64(i)) }

// NewPredecessor returns the Predecessor with the given records.
func NewPredecessor(server *predecessor.Server, state Switch) *Predecessor {
	p := &Predecessor{
		Server:            server,
		Switch:            state,
		claimsByFile:      map[uint64][]int{},
		pseudoViaByHandle: map[string]uint16{},
	}

	for i, claim := range server.Claims {
		p.claimsByFile[claim.Number] = append(p.claimsByFile[claim.Number], i)
	}
	for i := range server.Exports {
		// Only a directory of the pseudo file system has a Handle. Positions count from 1.
		if export := &server.Exports[i]; len(export.Handle) > 0 {
			p.pseudoViaByHandle[string(export.Handle)] = uint16(i + 1)
		}
	}
	return p
}

// LoadPredecessor returns the stored Predecessor, or nil.
func LoadPredecessor(s store.Store) (*Predecessor, error) {
	var server predecessor.Server
	if found, err := loadPredecessorRecord(s, KeyPredecessor, &server); !found {
		return nil, err
	}

	var state Switch
	if found, err := loadPredecessorRecord(s, KeySwitch, &state); !found {
		return nil, err
	}
	return NewPredecessor(&server, state), nil
}

// loadPredecessorRecord decodes the JSON under key. found is false if there is none, or on an
// error.
func loadPredecessorRecord(s store.Store, key []byte, into any) (found bool, err error) {
	record, err := Get(s, key)
	if record == nil || err != nil {
		return false, err
	}
	if err := json.Unmarshal(record, into); err != nil {
		return false, fmt.Errorf("%w: the record of the old server: %w", content.ErrCorrupt, err)
	}
	return true, nil
}

// In reports whether the switch is in one of the given stages.
func (p *Predecessor) In(stages ...predecessor.Stage) bool {
	return p != nil && slices.Contains(stages, p.Stage)
}

// Export returns the export with the position Handle.Via, which counts from 1, or nil.
func (p *Predecessor) Export(via uint16) *predecessor.Export {
	if p == nil || via == 0 || int(via) > len(p.Exports) {
		return nil
	}
	return &p.Exports[via-1]
}

// Adjacent reports whether one of two exports of the predecessor is the parent of the other. a and
// b are values of Handle.Via.
func (p *Predecessor) Adjacent(a, b uint16) bool {
	exportA := p.Export(a)
	exportB := p.Export(b)
	if exportA == nil || exportB == nil {
		return false
	}
	return exportA.Parent == b || exportB.Parent == a
}

// PseudoHandle translates the predecessor's handle of a directory of the pseudo file system to the
// volume's own. It returns false for any other handle.
func (p *Predecessor) PseudoHandle(old []byte) (Handle, bool) {
	via, ok := p.pseudoViaByHandle[string(old)]
	if !ok {
		return Handle{}, false
	}
	return Handle{Via: via, Ino: PseudoIno(p.Export(via).Path)}, true
}

// PseudoVia returns the position of the directory of the pseudo file system at path, or 0.
func (p *Predecessor) PseudoVia(path string) uint16 {
	for i := range p.Exports {
		// Only a directory of the pseudo file system has a Handle. Positions count from 1.
		if export := &p.Exports[i]; len(export.Handle) > 0 && export.Path == path {
			return uint16(i + 1)
		}
	}
	return 0
}

// PseudoIno returns Handle.Ino for a directory of the pseudo file system. It has 63 bits, because
// some clients treat fileids as signed.
func PseudoIno(path string) Ino {
	hasher := fnv.New64a()
	hasher.Write([]byte(path))
	return Ino((hasher.Sum64() >> 1) | 1) // The lowest bit keeps it from being 0.
}

// changeMargin exceeds what a change attribute that is derived from a time in nanoseconds can have
// grown since it was last seen, by two years.
const changeMargin = 1 << 56

// ChangeBase returns what is added to all change attributes. A client that was told that they only
// grow ignores attributes with a lower one (RFC 7862 section 12.2.3).
func (p *Predecessor) ChangeBase() uint64 {
	if p == nil {
		return 0
	}
	return p.Change + changeMargin
}

// Reclaimer is a client in the grace period.
type Reclaimer struct {
	Addr    netip.Addr
	Version string // as in predecessor.Client
	Owner   string // empty for NFSv3
}

// Is reports whether r is the predecessor's client c. It compares the client owners if that of c is
// known. Otherwise it compares the address and the NFS version, which two clients may share.
func (r *Reclaimer) Is(c *predecessor.Client) bool {
	if len(c.Owner) > 0 {
		return r.Owner == string(c.Owner)
	}
	return r.Addr == c.Addr && r.Version == c.Version
}

// MayReclaim reports whether a client may reclaim state. It may only in the grace period, and if
// the list of the predecessor's clients is complete, only if it is on that list.
func (p *Predecessor) MayReclaim(reclaimer *Reclaimer) bool {
	if !p.In(predecessor.Grace) {
		return false
	}
	if !p.ClientsKnown {
		return true
	}

	return slices.ContainsFunc(p.Clients, func(client predecessor.Client) bool {
		sameAddrAndVersion := reclaimer.Addr == client.Addr && reclaimer.Version == client.Version
		return reclaimer.Is(&client) || sameAddrAndVersion
	})
}

// Pending reports whether p.Claims[claim] may still be reclaimed. That ends with the grace period,
// with the reclaim itself, or once every client that could hold the claim is known to have finished
// reclaiming.
func (p *Predecessor) Pending(claim int) bool {
	if p.Stage != predecessor.Grace || p.Reclaimed.Has(claim) {
		return false
	}

	// Any client on the holder's machine may reclaim it: the machine may have finished with NFSv4,
	// and still hold a lock with NFSv3.
	isLock := p.Claims[claim].Kind.IsLock()
	holderKnown := false
	for i := range p.Clients {
		client := &p.Clients[i]
		// A client without a version is only known to have had a connection.
		if client.Addr != p.Claims[claim].Client || client.Version == "" {
			continue
		}
		if client.Version == "3" && !isLock {
			continue // NFSv3 has nothing but locks.
		}
		if !p.Finished.Has(i) {
			return true
		}
		holderKnown = true
	}

	mayBeOfUnlistedClient := isLock && !p.ClientsKnown
	return !holderKnown || mayBeOfUnlistedClient
}

// MayBeOpen reports whether a client may still reclaim an open or a lock of inode.
func (p *Predecessor) MayBeOpen(inode *Inode) bool {
	if inode.Former == "" || !p.In(predecessor.Grace) {
		return false
	}

	for i := range p.Clients {
		// A client without a version is only known to have had a connection.
		if p.Clients[i].Version != "" && !p.Finished.Has(i) {
			return true
		}
	}
	return !p.ClientsKnown
}

// PendingClaim returns the position in p.Claims of the first pending claim that match accepts,
// among those on the file with the given Inode.Number. It returns -1 if there is none.
func (p *Predecessor) PendingClaim(number uint64, match func(c *predecessor.Claim) bool) int {
	for _, i := range p.claimsByFile[number] {
		if match(&p.Claims[i]) && p.Pending(i) {
			return i
		}
	}
	return -1
}

// Settled reports whether no client has anything left to reclaim. That is so if all of these hold:
//   - Each NFS client has finished reclaiming, which only NFSv4.1 and later announce. An NFSv3
//     client is exempt if all claims are known, because it has only locks, and those are claims.
//     An NFSv4.0 client is not exempt, because its opens are unknown.
//   - No claim is pending.
//   - The list of clients is complete.
func (p *Predecessor) Settled() bool {
	for i := range p.Clients {
		// A client without a version is only known to have had a connection.
		version := p.Clients[i].Version
		mayStillReclaim := version != "" && !p.Finished.Has(i)
		coveredByClaims := version == "3" && p.ClaimsKnown
		if mayStillReclaim && !coveredByClaims {
			return false
		}
	}

	for i := range p.Claims {
		if p.Pending(i) {
			return false
		}
	}

	// Unless the list is complete, another client may still come.
	return p.ClientsKnown
}
