package volume

import (
	"net/netip"
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// Rule returns the rule for an export, and false if the client has no access to it or the request
// lacks the protection that the export demands.
func (r *Request) Rule(export uint32) (exportfs.Rule, bool) {
	listed, ok := r.ListedRule(export)
	if !ok {
		return exportfs.Rule{}, false
	}
	return r.EffectiveRule(listed)
}

// EffectiveRule returns a rule from ListedRule with the options for the request's security flavor.
// It returns false if the rule refuses that flavor or the request's transport.
func (r *Request) EffectiveRule(listed exportfs.Rule) (exportfs.Rule, bool) {
	if rule, ok := listed.For(r.Call.Auth.Flavor); ok && !listed.Security.Refused.Has(r.Transport) {
		return rule, true
	}
	return exportfs.Rule{}, false
}

// ListedRule returns the client's rule for an export, and false if the export's client list lacks
// the client. It checks neither the security flavor nor the transport, so the result alone gives no
// right to the export's files. If r.Rules is long, it must be sorted by export, as the leader's
// rules are.
func (r *Request) ListedRule(export uint32) (exportfs.Rule, bool) {
	// A long list is bisected until the rest is short enough to scan.
	const maxScanned = 16
	rules := r.Rules
	for len(rules) > maxScanned {
		if half := len(rules) / 2; rules[half].Export <= export {
			rules = rules[half:]
		} else {
			rules = rules[:half]
		}
	}

	for i := range rules {
		if rules[i].Export == export {
			return rules[i], true
		}
	}
	return exportfs.Rule{}, false
}

// Request is one RPC call as a Program sees it. It holds everything that the outcome may depend on,
// apart from the volume's state.
type Request struct {
	Call   rpc.Call
	Client netip.AddrPort
	// Transport is the protection of the client's connection.
	Transport exportfs.Transport
	Time      int64           // nanoseconds since the epoch, stamped by the leader
	Index     uint64          // log index; 0 for a read-only request
	Rules     []exportfs.Rule // for the exports that the client may use
	// Groups lists all of the caller's groups if the leader has looked them up. If it is nil, the
	// groups in the call apply.
	Groups []uint32

	// Decoded is what the Program has already made of the call on the leader. It is nil in Apply.
	Decoded any
	// ServerAddr is the server's address to which the client has connected. It is not logged, so it
	// is the zero value in Apply.
	ServerAddr netip.Addr
	// FormerXID, if set, is the XID with which the client has sent the same call before.
	FormerXID *uint32
	// Bypass asks Volume.Read to try a mutating call that may change only the leader's memory. Read
	// sets NeedsLog if the call has to be logged after all. It has then had no effect, and its
	// reply must be discarded. The test for a lock can set NeedsLog without Bypass.
	Bypass, NeedsLog bool
	// LacksSpace, with Bypass, means that the call's WRITE must wait for space. Read then only asks
	// the client to send it again.
	LacksSpace bool
	// Random is entropy drawn by the leader, for confirm verifiers and the like.
	Random uint64
	// RefusingExport is set by a Program to an export that has refused one of its file handles,
	// for the client's address, flavor or transport.
	RefusingExport uint32
	// Denial is set by a Program if an export's rules have kept the call from something else.
	Denial Denial
	// MountsReferral is set by the MOUNT program if it has refused a path for being a referral.
	MountsReferral bool
	// Metered asks a Program whose calls have several operations to add up their Costs.
	Metered bool
	Costs   Costs
	// BytesRead is set by Volume.Read to the amount of file data in the reply.
	BytesRead uint32
	// Audit is set by Volume.Read to the request's records for the audit log.
	Audit []schema.AuditRecord
}

// Denial describes what an export's rules have kept a call from. It serves only to tell
// administrators, and has no effect on the volume.
type Denial struct {
	Kind DenialKind
	// Export is 0 if the call does not show which export its client wants.
	Export uint32
}

// DenialKind is what a call was kept from. The zero value means nothing.
type DenialKind uint8

// The values of DenialKind.
const (
	DeniedEntry      DenialKind = iota + 1 // mounting or entering the export
	DeniedChange                           // changing a read-only export
	DeniedRootChange                       // a change by root, who is squashed
)

// NoteFailedChange sets r.Denial if the client's rule explains why a change has failed.
func (r *Request) NoteFailedChange(export uint32, status nfsstatus.Status) {
	forbidden := status == nfsstatus.ErrAccess || status == nfsstatus.ErrPerm
	if !forbidden && status != nfsstatus.ErrROFS {
		return
	}
	rule, admitted := r.Rule(export)
	if !admitted {
		return
	}

	byRoot := r.Call.Auth.HasUser() && r.Call.Auth.UID == 0
	switch {
	case rule.ReadOnly:
		r.Denial = Denial{Kind: DeniedChange, Export: export}
	case forbidden && byRoot && rule.Squash != exportfs.SquashNone && rule.AnonUID != 0:
		r.Denial = Denial{Kind: DeniedRootChange, Export: export}
	}
}

// Cred returns the identity that the request runs as within an export: that of the caller,
// squashed according to the rule.
func (r *Request) Cred(rule exportfs.Rule) schema.Cred {
	auth := &r.Call.Auth
	if !auth.HasUser() || rule.Squash == exportfs.SquashAll {
		return schema.Cred{UID: rule.AnonUID, GID: rule.AnonGID, Export: rule.Export, NoSnapshotDir: rule.NoSnapshotDir}
	}

	cred := schema.Cred{
		UID:           auth.UID,
		GID:           auth.GID,
		Groups:        auth.Groups,
		Export:        rule.Export,
		NoSnapshotDir: rule.NoSnapshotDir,
	}
	// The groups that the leader has looked up apply, unless the export has no_manage_gids.
	if r.Groups != nil && !rule.NamedGroups {
		cred.Groups = r.Groups
	}
	if rule.Squash == exportfs.SquashNone {
		return cred
	}

	// Only root's user and group are squashed.
	if cred.UID == 0 {
		cred.UID = rule.AnonUID
	}
	if cred.GID == 0 {
		cred.GID = rule.AnonGID
	}
	if slices.Contains(cred.Groups, 0) {
		// The slice belongs to the request, which other rules may be applied to.
		cred.Groups = slices.Clone(cred.Groups)
		for i, gid := range cred.Groups {
			if gid == 0 {
				cred.Groups[i] = rule.AnonGID
			}
		}
	}
	return cred
}
