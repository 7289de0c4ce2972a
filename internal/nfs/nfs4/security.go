package nfs4

import (
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// inExport returns the filehandle of handle, given the result of Request.ListedRule for its export.
// If the request lacks the flavor or transport that the export demands, the filehandle is
// unprotected: its rule has no rights, and keeps the demands for SECINFO.
func (c *compound) inExport(handle schema.Handle, listed exportfs.Rule) filehandle {
	rule, ok := c.req.EffectiveRule(listed)
	if !ok {
		rule = exportfs.Rule{
			Export:   listed.Export,
			ReadOnly: true,
			Squash:   exportfs.SquashAll,
			AnonUID:  rpc.NoID,
			AnonGID:  rpc.NoID,
			Security: listed.Security,
		}
	}
	return filehandle{isSet: true, handle: handle, rule: rule, unprotected: !ok}
}

// replacesFH reports whether an operation sets the current filehandle without using it.
func replacesFH(op uint32) bool {
	switch op {
	case opnumPutFH, opnumPutRootFH, opnumPutPubFH, opnumRestoreFH:
		return true
	}
	return false
}

// mayRunUnprotected reports whether an operation may run although the request lacks the
// authentication flavor or transport that the export of the current filehandle demands.
func (c *compound) mayRunUnprotected(op uint32) bool {
	asksSecurity := op == opnumSecinfo || op == opnumSecinfoNoName
	if replacesFH(op) || op == opnumLookup || asksSecurity {
		return true
	}

	// A GETATTR that may not see the attributes is let through only for the sake of an operation
	// such as CLOSE in the same compound; see opGetattr.
	if op == opnumGetAttr && c.hidesAttributes() && !c.program.Mutates(c.req) {
		return false
	}

	// A client's machine credential releases the state of users whose tickets have expired.
	releases := opOf(op, c.minor).flags&opReleases != 0
	return c.fromMachine && releases && !c.cur.rule.Security.Refused.Has(c.req.Transport)
}

// hidesAttributes reports whether the request may not learn the attributes of the current file.
// That is so if it lacks the flavor or transport that the export demands. The export's root is
// exempt, because its attributes are needed for mounting, as in NFSv3.
func (c *compound) hidesAttributes() bool {
	if !c.cur.unprotected {
		return false
	}
	export, _ := c.tx.Handles().Export(c.cur.handle.Export)
	return export.Root != c.cur.handle.Ino
}

// checkSecurity returns the status of an operation that has made an unprotected filehandle the
// current one (RFC 8881 section 2.6.3.1). An operation that replaces the filehandle leaves the
// error to the next operation, if that operation is allowed to report NFS4ERR_WRONGSEC.
func (c *compound) checkSecurity(op uint32) nfsstatus.Status {
	if !replacesFH(op) {
		return c.wrongSecurity()
	}

	d := xdr.NewDecoder(c.decoder.Rest())
	next := d.Uint32()
	if d.Err() != nil {
		return nfsstatus.OK // No operation follows.
	}

	// In NFSv4.0, an OPEN that fails this early would not advance its owner's sequence number.
	openReports := next == opnumOpen && c.minor > 0
	nextReportsError := next == opnumLookupP || openReports
	if nextReportsError || c.mayRunUnprotected(next) {
		return nfsstatus.OK
	}
	return c.wrongSecurity()
}

// wrongSecurity returns NFS4ERR_WRONGSEC, and notes in the request which export has refused it.
func (c *compound) wrongSecurity() nfsstatus.Status {
	c.req.RefusingExport = c.cur.handle.Export
	return nfsstatus.ErrWrongSec
}

// nestedExport looks a name up in the current directory, for a request that lacks the flavor or
// transport that the directory's export demands. It succeeds only if the name leads to another
// export that admits the client, because that export has its own demands. Other names stay hidden.
func (c *compound) nestedExport(name []byte) (filehandle, bool) {
	dir, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK || dir.Type != schema.TypeDir || checkName(name) != nfsstatus.OK {
		return filehandle{}, false
	}

	// The lookup is made as root, because the caller has no rights in this directory.
	inode, status := c.tx.Tree.Lookup(&schema.Cred{}, dir, string(name))
	if status != nfsstatus.OK {
		return filehandle{}, false
	}

	fh, status := c.childHandle(inode, c.cur.rule)
	leavesExport := fh.handle.Export != c.cur.handle.Export
	return fh, status == nfsstatus.OK && leavesExport
}

// opSecinfo is SECINFO (RFC 8881 section 18.29). Linux sends it with its machine credential, which
// the directory may not accept.
func opSecinfo(c *compound) nfsstatus.Status {
	fh, status := c.lookup(c.args.name)
	if status == nfsstatus.ErrWrongSec {
		// The client is told what the directory demands, so there is no refusal to report.
		c.req.RefusingExport = 0
		return c.secinfo(&c.cur)
	}
	if status != nfsstatus.OK {
		return status
	}
	return c.secinfo(&fh)
}

// styleParent is SECINFO_STYLE4_PARENT. The only other style, 0, asks about the current filehandle.
const styleParent = 1

// opSecinfoNoName is SECINFO_NO_NAME (RFC 8881 section 18.45).
func opSecinfoNoName(c *compound) nfsstatus.Status {
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}

	// An unprotected request may not look inside the export. Below its root, the parent is in the
	// same export and has the same flavors.
	export, _ := c.tx.Handles().Export(c.cur.handle.Export)
	hidesParent := c.cur.unprotected && export.Root != c.cur.handle.Ino
	if c.args.count != styleParent || hidesParent {
		return c.secinfo(&c.cur)
	}

	fh, status := c.parent()
	if status != nfsstatus.OK {
		return status
	}
	return c.secinfo(&fh)
}

// kerberosOID is the content of the mechanism's object identifier (RFC 2623 section 4.2).
const kerberosOID = "\x2a\x86\x48\x86\xf7\x12\x01\x02\x02"

// secinfo appends the flavors of a filehandle, the preferred one first, and consumes the current
// filehandle.
func (c *compound) secinfo(fh *filehandle) nfsstatus.Status {
	flavors := fh.rule.Security.Flavors()
	if fh.pseudo() {
		flavors = pseudoFlavors(c.req.Rules, c.tx.Version())
	}

	c.reply.Uint32(uint32(len(flavors)))
	for _, flavor := range flavors {
		if !flavor.Kerberos() {
			c.reply.Uint32(flavor.Number())
			continue
		}
		c.reply.Uint32(rpc.AuthGSS)
		c.reply.String(kerberosOID)
		c.reply.Uint32(0) // the default quality of protection
		// rpc_gss_svc_t numbers the services of krb5, krb5i and krb5p from 1.
		c.reply.Uint32(uint32(flavor-exportfs.FlavorKrb5) + 1)
	}

	c.setCurrent(filehandle{})
	return nfsstatus.OK
}

// pseudoFlavors returns the flavors to offer for the pseudo file system, which accepts all. A
// client keeps its first choice until an export refuses it, so the order matters. It is that of the
// client's rules by choiceRank, and within a rule that of preference. AUTH_SYS is added last if no
// rule has it.
func pseudoFlavors(rules []exportfs.Rule, version uint32) (all []exportfs.Flavor) {
	var offers [][]exportfs.Flavor
	for i := range rules {
		offers = append(offers, rules[i].Security.Flavors())
	}
	if version >= clusterversion.PreferredFlavors {
		slices.SortStableFunc(offers, func(a, b []exportfs.Flavor) int { return choiceRank(a) - choiceRank(b) })
	}

	for _, flavor := range append(slices.Concat(offers...), exportfs.FlavorSys) {
		if !slices.Contains(all, flavor) {
			all = append(all, flavor)
		}
	}
	return all
}

// choiceRank is lower the more an export depends on a client's first choice. One with a single
// flavor corrects a wrong choice, whereas one with several would let the client stay on AUTH_SYS.
func choiceRank(flavors []exportfs.Flavor) int {
	switch {
	case len(flavors) == 1:
		return 2
	case flavors[0].Kerberos():
		return 0
	}
	return 1
}

// The operations of SP4_MACH_CRED (RFC 8881 section 2.10.8.3): those that only a client's machine
// credential may send, and those that it may send in place of a user.
var (
	mustEnforce = bitmapOf(opnumBindConn, opnumExchangeID, opnumCreateSession, opnumDestroySession,
		opnumDestroyClientID)
	mustAllow = bitmapOf(opnumClose, opnumOpenDowngrade, opnumLockU, opnumDelegReturn, opnumTestStateid,
		opnumFreeStateid)
)

// principalOf returns the principal of a call. Kerberos without integrity counts as another
// principal, because its arguments can be replaced on their way.
func principalOf(auth *rpc.Auth) state.Principal {
	switch auth.Flavor {
	case rpc.AuthSys:
		return state.Principal{Flavor: auth.Flavor, UID: auth.UID}
	case rpc.AuthKrb5i, rpc.AuthKrb5p:
		return state.Principal{Flavor: rpc.AuthGSS, Name: auth.Principal}
	}
	return state.Principal{Flavor: auth.Flavor, Name: auth.Principal}
}

func (c *compound) principal() state.Principal { return principalOf(&c.req.Call.Auth) }

// checkMachine returns NFS4ERR_WRONG_CRED if a client has state protection, and the request does
// not have its machine credential.
func (c *compound) checkMachine(id locks.ClientID) nfsstatus.Status {
	if machine, ok := c.program.sessions.MachineCredential(id); ok && machine != c.principal() {
		return nfsstatus.ErrWrongCred
	}
	return nfsstatus.OK
}

// admitProtected checks the first operation of a request against the state protection of its
// client, before the request can disturb the client's slots or connections.
func (f *Leader) admitProtected(req *volume.Request, op *firstOp, session *leaderSession) nfsstatus.Status {
	if session == nil || !session.hasStateProtection() {
		return nfsstatus.OK
	}

	// Only the machine credential may bind a connection. SEQUENCE then needs a bound one.
	if op.op != opnumSequence {
		if *session.machineCred != principalOf(&req.Call.Auth) {
			return nfsstatus.ErrWrongCred
		}
		return nfsstatus.OK
	}

	// A new connection is not bound. A request that was or is being executed must get its reply
	// there nonetheless, because the client would send it again on another slot.
	if session.conns.contains(req.Client) || f.leases.IsProposed(op.seq.session, op.seq.slot, op.seq.seqid) {
		return nfsstatus.OK
	}
	slots := slotRecorder{leader: f}
	slot, status := slots.Slot(op.seq.session, op.seq.slot)
	executed := slot.Used && slot.Seq == op.seq.seqid
	// An invalid session or slot is left for the slot check in admitSequence to report.
	if status != nfsstatus.OK || executed {
		return nfsstatus.OK
	}
	return nfsstatus.ErrConnNotBound
}
