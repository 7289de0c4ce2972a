// Package predecessor describes an NFS server whose mounted clients a volume takes over. To those
// clients, the switch looks like a restart of that server: they keep its file handles, and reclaim
// their opens and locks in a grace period (RFC 8881 section 8.4.2).
//
// The JSON of these types is part of the API, of a volume's state and of backups.
package predecessor

import (
	"errors"
	"fmt"
	"net/netip"
)

// Limits of a Server. If a list is longer, leave it out and mark it as unknown.
const (
	MaxExports      = 1<<16 - 1
	MaxClients      = 4096
	MaxClaims       = 4096
	MaxHandleBytes  = 128 // NFS4_FHSIZE
	maxOpaqueBytes  = 1024
	maxGraceSeconds = 3600
)

// Server is what a volume must know of its predecessor, apart from the identity of each file.
type Server struct {
	// Name identifies the server in messages.
	Name string `json:"name"`
	// Scope is the predecessor's eir_server_scope, without which NFSv4.1 clients do not reclaim.
	Scope []byte `json:"scope,omitempty"`
	// Change is the highest change attribute that the predecessor was seen to report.
	Change uint64 `json:"change,omitempty"`
	// Exports are referred to by their position, which starts at 1 and must never change.
	Exports []Export `json:"exports"`
	State
}

// Export is one set of the predecessor's file handles. The same file has different handles in an
// export and in one nested in it, and on some servers with NFSv3 and with NFSv4.
type Export struct {
	// Path is that of the top directory in the volume.
	Path string `json:"path"`
	// FSID is the fsid attribute of NFSv4, and FSID3 that of NFSv3.
	FSID  [2]uint64 `json:"fsid"`
	FSID3 uint64    `json:"fsid3"`
	// Parent is the position of the export from which LOOKUP leads into this one, or 0.
	Parent uint16 `json:"parent,omitempty"`
	// Top is the handle of the top directory, by which the next pass of a copy finds the Export.
	Top []byte `json:"top,omitempty"`
	// Handle and Number are set only for a directory of the pseudo file system, which is an Export
	// of its own. They are its file handle and its fileid.
	Handle []byte `json:"handle,omitempty"`
	Number uint64 `json:"number,omitempty"`
	// MountedOn is the mounted_on_fileid of the top directory, if that is not its fileid.
	MountedOn uint64 `json:"mounted_on,omitempty"`
}

// State is what the clients of the predecessor held when it stopped answering them.
type State struct {
	// Stopped is the time at which the predecessor stopped answering, in Unix nanoseconds.
	Stopped int64 `json:"stopped_unix_ns,omitempty"`
	// GraceSeconds limits the grace period. It must be at least the predecessor's lease time,
	// because an idle client may need that long to notice the switch.
	GraceSeconds uint32 `json:"grace_seconds,omitempty"`
	// LeaseSeconds is the predecessor's lease time, if that is known.
	LeaseSeconds uint32 `json:"lease_seconds,omitempty"`
	// If ClientsKnown is set, only the clients in Clients may reclaim, and the grace period ends
	// when they have finished.
	Clients      []Client `json:"clients,omitempty"`
	ClientsKnown bool     `json:"clients_known,omitempty"`
	// If ClaimsKnown is set, only requests for the files of Claims wait during the grace period.
	Claims      []Claim `json:"claims,omitempty"`
	ClaimsKnown bool    `json:"claims_known,omitempty"`
	// StatdNames are the names under which NFSv3 clients may monitor the predecessor, apart from
	// its addresses.
	StatdNames []string `json:"statd_names,omitempty"`
}

// Client is a client of the predecessor. A machine that uses several versions has one for each.
type Client struct {
	Addr netip.Addr `json:"address"`
	// Version is "3" for a host that statd monitors, "4.0", "4.1" or "4.2". It is empty for a
	// machine that is only known to have a connection.
	Version string `json:"version,omitempty"`
	// Owner is the client owner of NFSv4, if it is known.
	Owner []byte `json:"owner,omitempty"`
	// Ports are the client's ports of its connections to the NFS port.
	Ports []uint16 `json:"ports,omitempty"`
}

// ClaimKind is the type of a Claim.
type ClaimKind string

// The kinds of Claim. An open that denies nothing needs none.
const (
	ReadLock        ClaimKind = "read lock"
	WriteLock       ClaimKind = "write lock"
	Share           ClaimKind = "share reservation"
	ReadDelegation  ClaimKind = "read delegation"
	WriteDelegation ClaimKind = "write delegation"
)

// Claim is something that a client holds, and that keeps other clients out.
type Claim struct {
	Kind ClaimKind `json:"kind"`
	// Number is the fileid of the file.
	Number uint64 `json:"number"`
	// Client is the address of the holder, if it is known.
	Client netip.Addr `json:"client,omitzero"`
	// Offset is the first byte of a lock. Each range of each owner is a Claim of its own.
	Offset uint64 `json:"offset,omitempty"`
}

// Lock returns the Claim for a byte-range lock. number is the fileid of the locked file.
func Lock(number uint64, client netip.Addr, offset uint64, write bool) Claim {
	kind := ReadLock
	if write {
		kind = WriteLock
	}
	return Claim{Kind: kind, Number: number, Client: client, Offset: offset}
}

// Stage is how far a switch has got.
type Stage string

// The stages of a switch.
const (
	Copying   Stage = "copying"   // the files are being copied; clients can only read them
	Grace     Stage = "grace"     // clients are reclaiming their opens and locks
	Switched  Stage = "switched"  // the grace period is over
	Retired   Stage = "retired"   // the old handles are no longer accepted
	Withdrawn Stage = "withdrawn" // the clients were given back, and are not served
)

// IsLock reports whether the claim is a byte-range lock.
func (k ClaimKind) IsLock() bool { return k == ReadLock || k == WriteLock }

// Check returns an error if s exceeds the limits or contradicts itself.
func (s *Server) Check() error {
	switch {
	case len(s.Exports) > MaxExports || len(s.Clients) > MaxClients || len(s.Claims) > MaxClaims:
		return fmt.Errorf("the old server may have at most %d exports, %d clients and %d locks",
			MaxExports, MaxClients, MaxClaims)
	case len(s.Scope) > maxOpaqueBytes || len(s.Name) > maxOpaqueBytes:
		return errors.New("the old server's name or scope is too long")
	case s.GraceSeconds > maxGraceSeconds:
		return fmt.Errorf("the grace period may last at most %d seconds", maxGraceSeconds)
	}

	for i := range s.Exports {
		export := &s.Exports[i]
		position := i + 1
		badParent := int(export.Parent) > len(s.Exports) || int(export.Parent) == position
		if badParent || len(export.Handle) > MaxHandleBytes {
			return fmt.Errorf("the old server's export %s has an invalid parent or handle", export.Path)
		}
	}
	return nil
}
