// Package denial remembers the clients that the rules of a volume's exports have refused, and says
// what would admit them.
//
// A Log holds only what a refused call has shown: numbers and flags, and nothing that a client
// could make longer. The explanation is derived from the present rules whenever it is needed, so a
// refusal disappears as soon as its cause is fixed. Allowed requests never reach this package.
package denial

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

const (
	// MaxRecords bounds a Log. One network can have maxPerNetwork of them, and one address
	// maxPerClient, so that a flood displaces mostly itself.
	MaxRecords    = 64
	maxPerNetwork = 16
	maxPerClient  = 4
	// retention is how long a refusal is remembered.
	retention = time.Hour
	// firstUnprivilegedPort is IPPORT_RESERVED.
	firstUnprivilegedPort = 1024
)

// Attempt is what a client has tried. Equal attempts share a Record.
type Attempt struct {
	volume.Denial
	Client    netip.Addr
	Flavor    uint32
	Transport exportfs.Transport
	// Unprivileged is set if only the option insecure admits the client's port.
	Unprivileged bool
}

// AttemptOf describes a request that has a Denial or a RefusingExport.
func AttemptOf(req *volume.Request) Attempt {
	attempt := Attempt{
		Denial:    req.Denial,
		Client:    exportfs.Canonical(req.Client.Addr()),
		Flavor:    req.Call.Auth.Flavor,
		Transport: req.Transport,
	}
	if req.RefusingExport != 0 {
		attempt.Denial = volume.Denial{Kind: volume.DeniedEntry, Export: req.RefusingExport}
	}

	provedByKerberos := req.Call.Auth.Principal != "" && req.Call.Prog != rpc.ProgMount
	attempt.Unprivileged = req.Client.Port() >= firstUnprivilegedPort && !provedByKerberos
	return attempt
}

// Record counts equal attempts.
type Record struct {
	Attempt
	Times       int
	First, Last time.Time

	// usable is the number of exports that admitted the client at the last attempt.
	usable int
	// network is the part of Client that one machine can hardly vary.
	network netip.Prefix
}

// Log holds the recent refusals. The zero value is ready for use, and is safe for concurrent use.
type Log struct {
	mu      sync.Mutex
	records []Record // the least recently refused first
}

// Add records a refusal. usable is the number of exports that admit the client.
func (l *Log) Add(attempt Attempt, usable int) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	record := Record{Attempt: attempt, First: now, network: networkOf(attempt.Client)}
	replaced := slices.IndexFunc(l.records, func(old Record) bool { return old.Attempt == attempt })
	if replaced >= 0 {
		record = l.records[replaced]
	} else {
		replaced = l.victimLocked(&record)
	}
	if replaced >= 0 {
		l.records = slices.Delete(l.records, replaced, replaced+1)
	}

	record.Times++
	record.Last = now
	record.usable = usable
	l.records = append(l.records, record)
}

// victimLocked returns the index of the record that must make room for a new one, or -1.
func (l *Log) victimLocked(added *Record) int {
	var ofClient, ofNetwork, oldestOfClient, oldestOfNetwork int
	for i := len(l.records) - 1; i >= 0; i-- {
		if l.records[i].Client == added.Client {
			ofClient++
			oldestOfClient = i
		}
		if l.records[i].network == added.network {
			ofNetwork++
			oldestOfNetwork = i
		}
	}

	switch {
	case ofClient >= maxPerClient:
		return oldestOfClient
	case ofNetwork >= maxPerNetwork:
		return oldestOfNetwork
	case len(l.records) >= MaxRecords:
		return 0
	}
	return -1
}

func networkOf(addr netip.Addr) netip.Prefix {
	bits := 48
	if addr.Is4() {
		bits = 24
	}
	network, _ := addr.Prefix(bits) // the length is valid
	return network
}

// Records returns the recent refusals, the latest first.
func (l *Log) Records() []Record {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.records = slices.DeleteFunc(l.records, func(old Record) bool { return time.Since(old.Last) > retention })
	records := slices.Clone(l.records)
	slices.Reverse(records)
	return records
}

// Forget drops the record of an attempt.
func (l *Log) Forget(attempt Attempt) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.records = slices.DeleteFunc(l.records, func(old Record) bool { return old.Attempt == attempt })
}
