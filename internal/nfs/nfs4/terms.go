package nfs4

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
)

// The holder of a delegation opens and reads its file without a request, so a stricter rule reaches
// it only through a recall. Each delegation therefore records its terms, a digest of what has let
// the client read the file. The leader recalls it once those no longer hold. That needs no memory
// of the change, which may have happened under another leader, under none, or in the name service.

const (
	// termsRecorded is set in all terms, to tell them from those of an earlier release.
	termsRecorded locks.Terms = 1 << iota
	// termsInsecure means that the client was admitted only because of the option insecure.
	termsInsecure

	termsFlags = termsRecorded | termsInsecure
)

// terms returns the terms on which the request may read the files of an export.
func (c *compound) terms(export uint32) locks.Terms {
	if c.tx.Version() < clusterversion.DelegationTerms {
		return 0
	}

	rule, _ := c.req.ListedRule(export) // The request has a filehandle in that export.
	terms := termsOf(rule, c.tx.Handles())
	if !exportfs.IsPrivilegedPort(c.req.Client.Port()) && c.req.Call.Auth.Principal == "" {
		terms |= termsInsecure
	}
	return terms
}

// canWatchTerms reports whether the leader would notice if the request lost its access to a file of
// an export.
func (c *compound) canWatchTerms(export uint32) bool {
	if c.tx.Version() < clusterversion.DelegationTerms {
		return true
	}

	// The leader looks up the rule for the client's recorded address. A client that has reconnected
	// from another may have another rule there.
	recorded, err := netip.ParseAddrPort(c.program.table.AddrOf(c.client))
	if err == nil && exportfs.Canonical(recorded.Addr()) != exportfs.Canonical(c.req.Client.Addr()) {
		return false
	}

	// While the subtree check may be wrong about a file, a nested export can still take it away.
	return !c.tx.MarksSubtree(export)
}

// termsOf returns the digest of a client's rule, without its right to write, and of the boundaries
// of the rule's export. The result is replicated, so it is part of the format.
func termsOf(rule exportfs.Rule, handles *schema.Handles) locks.Terms {
	fields := []byte{
		byte(rule.Squash), schema.Bit(rule.NamedGroups), schema.Bit(rule.NoSnapshotDir), byte(rule.Security.Refused),
	}
	for _, grant := range rule.Security.Grants {
		fields = append(fields, byte(grant.Flavor), byte(grant.Squash))
	}
	fields = binary.BigEndian.AppendUint32(fields, rule.AnonUID)
	fields = binary.BigEndian.AppendUint32(fields, rule.AnonGID)
	fields = binary.BigEndian.AppendUint64(fields, handles.SubtreeSince(rule.Export))

	hash := fnv.New64a()
	_, _ = hash.Write(fields) // It cannot fail.
	return locks.Terms(hash.Sum64())&^termsFlags | termsRecorded
}

// termsHold reports whether an export still admits the holder of a delegation, and on the terms
// that the delegation records.
func (p *Program) termsHold(tx *volume.Tx, held locks.Holding) bool {
	client, err := netip.ParseAddrPort(held.Addr)
	if err != nil || p.cfg.Rule == nil {
		return true
	}

	// The client may have reconnected since, but from the same kind of port.
	const privilegedPort, unprivilegedPort = 1, 65535
	port := uint16(privilegedPort)
	if held.Terms&termsInsecure != 0 {
		port = unprivilegedPort
	}

	rule, admitted := p.cfg.Rule(netip.AddrPortFrom(client.Addr(), port), held.Export)
	if !admitted || tx.Version() < clusterversion.DelegationTerms {
		return admitted
	}
	return held.Terms&^termsInsecure == termsOf(rule, tx.Handles())
}
