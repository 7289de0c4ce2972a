package gateway

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"

	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/rquota"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// rights is a set of things that a caller may do.
type rights int

const (
	connects rights = 1 << iota // some export has the client in its list
	listed                      // this export has
	examines                    // reads the attributes of the export's directory by NFSv3
	releases                    // closes and unlocks its NFSv4 files
	reads
	writes
	excludes  // takes exclusive NLM locks
	browses   // reaches snapshots
	overrides // is the superuser
	asksQuota

	unprotected = connects | listed | excludes | browses
	reader      = connects | listed | examines | releases | reads | browses | asksQuota
	writer      = reader | writes | excludes
)

// probe is a valid call, which must succeed exactly for the callers that have some rights.
type probe struct {
	protocol string
	proc     int
	needs    rights
	// args are those of the procedure. For NFSv4, before has the preceding operations.
	args, before list
	// also is a status that counts as success, because the scene has no state for the call.
	also nfsstatus.Status
}

// probes returns the probes for the scene's minor version. The last one also has those of the other
// protocols.
func (s *scene) probes() (all []probe) {
	var protocol string
	var before list
	add := func(proc int, needs rights, args ...any) *probe {
		all = append(all, probe{protocol: protocol, proc: proc, needs: needs, args: args, before: before})
		return &all[len(all)-1]
	}

	for _, protocol = range []string{"MOUNT", "NLM", "NFSACL", "RQUOTA", "NFSv3"} {
		add(procNull, 0)
	}

	protocol = "MOUNT"
	add(mountMnt, listed, "/data")
	add(mountMnt, reads, "/data/d")
	add(mountMnt, reads, "/data/f").also = nfsstatus.ErrNotDir
	add(mountMnt, reads, "/data/l").also = nfsstatus.ErrNotDir
	add(mountMnt, reads, "/data/missing").also = nfsstatus.ErrNoEnt
	add(mountMnt, reads|browses, "/data/.snapshot/s")
	add(mountMnt, overrides, "/data/unsearchable/d")
	add(mountMnt, overrides, "/data/unsearchable/missing").also = nfsstatus.ErrNoEnt
	for proc := 2; proc <= 5; proc++ { // DUMP, UMNT, UMNTALL and EXPORT
		add(proc, 0, "/data")
	}

	protocol = "NLM"
	lock := func(fh string) list { return list{"host", fh, "owner", 1, zero, one, 0, 1} }
	add(nlmTest, listed, "", 0, lock(s.file))
	add(nlmTest, listed|browses, "", 0, lock(s.old))
	for _, proc := range []int{nlmLock, nlmLockMsg, nlmNMLock} {
		add(proc, listed, "", 0, 0, lock(s.file))
		add(proc, excludes, "", 0, 1, lock(s.file))
	}

	// A client may always release what is its own, and the other calls have no results.
	add(nlmCancel, connects, "", 0, 0, lock(s.file)).also = 1
	add(nlmUnlock, connects, "", lock(s.file))
	add(nlmTestMsg, connects, "", 0, lock(s.file))
	add(nlmCancelMsg, connects, "", 0, 0, lock(s.file))
	for _, proc := range []int{
		nlmUnlockMsg, nlmTestRes, nlmLockRes, nlmCancelRes, nlmUnlockRes, nlmGrantedRes, nlmFreeAll,
	} {
		add(proc, connects, "", lock(s.file))
	}

	add(nlmShare, reads, "", "host", s.file, "owner", 0, 1, 0)
	add(nlmShare, writes, "", "host", s.file, "owner", 0, 2, 0)
	add(nlmShare, writes, "", "host", s.file, "owner", 3, 1, 0).also = 1 // the open conflicts with it
	add(nlmUnshare, connects, "", "host", s.file, "owner", 0, 1, 0)

	protocol = "NFSACL"
	add(aclGet, reads, s.file, 1)
	add(aclGet, reads|browses, s.old, 1)
	add(aclSet, writes, s.file, 1, 0, 0, 0, 0)

	protocol = "RQUOTA"
	for proc := 1; proc <= 2; proc++ { // GETQUOTA and GETACTIVEQUOTA
		add(proc, asksQuota, "/data", 0, int(s.auth.UID))
		add(proc, overrides, "/data", 0, 999)
	}

	protocol = "NFSv3"
	for _, proc := range []int{proc3GetAttr, proc3FSStat, proc3FSInfo, proc3PathConf} {
		add(proc, examines, s.root)
		add(proc, reads, s.dir)
	}
	add(proc3SetAttr, writes, s.file, noSattr, 0)
	add(proc3Lookup, reads, s.root, "f")
	add(proc3Lookup, reads|browses, s.root, schema.SnapshotDir)
	add(proc3Lookup, overrides, s.unsearchable, "d")
	add(proc3Access, reads, s.root, 1)
	add(proc3Readlink, reads, s.link)
	add(proc3Read, reads, s.file, zero, 1)
	add(proc3Read, reads|browses, s.old, zero, 1)
	add(proc3Write, writes, s.file, zero, 1, 0, "x")
	add(proc3Create, writes, s.root, "new", 0, noSattr)
	add(proc3Mkdir, writes, s.root, "new", noSattr)
	add(proc3Symlink, writes, s.root, "new", noSattr, "f")
	add(proc3Mknod, writes, s.root, "new", 7, noSattr)
	add(proc3Remove, writes, s.root, "l")
	add(proc3Rmdir, writes, s.root, "d")
	add(proc3Rename, writes, s.root, "l", s.dir, "new")
	add(proc3Link, writes, s.file, s.root, "new")
	add(proc3Readdir, reads, s.root, zero, zero, 4096)
	add(proc3ReaddirPlus, reads, s.root, zero, zero, 4096, 4096)
	add(proc3Commit, reads, s.file, zero, 0)
	if s.minor < 2 {
		all = nil // these protocols need only one round
	}

	protocol = "NFSv4"
	add(op4PutPubFH, connects)
	add(op4PutRootFH, connects)
	if s.minor == 0 {
		add(op4Renew, connects, s.client)
		add(op4SetClientID, connects, one, "other", 0, "tcp", "", 0)
		add(op4SetClientIDConfirm, connects, s.client, s.confirm)
		add(op4ReleaseLockOwner, connects, s.client, "other")
	}
	add(op4BackchannelCtl, connects, 0, 1, 0)
	add(op4BindConnToSession, connects, s.session, 1, 0)
	add(op4ExchangeID, connects, one, "other", 0, 0, 0)
	add(op4CreateSession, connects, s.client, 2, 0, channel, channel, 0, 0)
	add(op4DestroySession, connects, s.session).also = nfsstatus.ErrConnNotBound
	add(op4FreeStateid, connects, s.lock).also = nfsstatus.ErrLocksHeld
	add(op4Sequence, connects, s.session, 1, 1, 1, 0)
	add(op4TestStateid, connects, 1, s.lock)
	add(op4DestroyClientID, connects, s.client).also = nfsstatus.ErrClientIDBusy
	add(op4ReclaimComplete, connects, 0).also = nfsstatus.ErrCompleteAlready
	add(op4PutFH, listed, s.file)
	add(op4PutFH, listed|browses, s.old)

	before = list{list{op4PutRootFH}}
	add(op4Lookup, reads, "data")
	add(op4SecInfo, listed, "data")

	before = list{list{op4PutFH, s.root}}
	add(op4Create, writes, 2, "new", 0, 0)
	add(op4Lookup, reads, "f")
	add(op4Lookup, reads, "missing").also = nfsstatus.ErrNoEnt
	add(op4Lookup, reads|browses, schema.SnapshotDir)
	add(op4Open, reads, 0, 1, 0, s.client, "p", 0, 0, "f")
	add(op4Open, writes, 0, 2, 0, s.client, "p", 0, 0, "f")
	add(op4Open, writes, 0, 1, 3, s.client, "p", 0, 0, "f").also = nfsstatus.ErrShareDenied
	add(op4Open, writes, 0, 1, 0, s.client, "p", 1, 0, 0, 0, 0, "new")
	add(op4Readdir, reads, zero, zero, 4096, 4096, 0)
	add(op4Remove, writes, "l")
	add(op4GetDirDelegation, reads, 0, 0, zero, 0, zero, 0, 0, 0)
	add(op4SecInfoNoName, listed, 0)

	before = list{list{op4PutFH, s.dir}}
	add(op4LookupP, reads)

	before = list{list{op4PutFH, s.link}}
	add(op4Readlink, reads)

	before = list{list{op4PutFH, s.file}}
	add(op4Access, reads, 1)
	add(op4Close, releases, 3, s.open).also = nfsstatus.ErrLocksHeld
	add(op4Commit, reads, zero, 0)
	add(op4DelegReturn, releases, s.open).also = nfsstatus.ErrBadStateID
	add(op4GetAttr, reads, bitmap(4))
	add(op4GetFH, reads)
	add(op4Lock, reads, 1, 0, zero, one, 0, s.lock, 1)
	add(op4LockT, reads, 1, zero, one, s.client, "m")
	add(op4LockU, releases, 1, 1, s.lock, uint64(100), one)
	add(op4NVerify, reads, attribute(1, 2))
	if s.minor == 0 {
		add(op4OpenConfirm, reads, s.open, 3).also = nfsstatus.ErrBadStateID
	}
	add(op4OpenDowngrade, releases, s.open, 3, 3, 0)
	add(op4Read, reads, s.open, zero, 1)
	add(op4SaveFH, reads)
	add(op4SetAttr, writes, noStateid, attribute(33, 0o600))
	add(op4Verify, reads, attribute(1, 1))
	add(op4Write, writes, s.open, zero, 0, "x")
	add(op4Allocate, writes, s.open, zero, one)
	add(op4Deallocate, writes, s.open, zero, one)
	add(op4IOAdvise, reads, s.open, zero, one, 0)
	add(op4ReadPlus, reads, s.open, zero, 1)
	add(op4Seek, reads, s.open, zero, 0)
	add(op4GetXattr, reads, "a")
	add(op4SetXattr, writes, 0, "b", "value")
	add(op4ListXattrs, reads, zero, 4096)
	add(op4RemoveXattr, writes, "a")

	before = list{list{op4PutFH, s.file}, list{op4SaveFH}, list{op4PutFH, s.dir}}
	add(op4Link, writes, "new")
	add(op4RestoreFH, reads)

	before = list{list{op4PutFH, s.root}, list{op4SaveFH}}
	add(op4Rename, writes, "l", "new")

	before = list{list{op4PutFH, s.old}, list{op4SaveFH}, list{op4PutFH, s.file}}
	add(op4Copy, writes|browses, noStateid, s.open, zero, one, zero, 1, 1, 0)
	add(op4Clone, writes|browses, noStateid, s.open, zero, zero, zero)

	return slices.DeleteFunc(all, func(p probe) bool { return p.proc > lastOperation[s.minor] })
}

// lastOperation has the highest operation of each minor version.
var lastOperation = [...]int{op4ReleaseLockOwner, op4ReclaimComplete, op4RemoveXattr}

// try sends a probe, and returns its status.
func (s *scene) try(call probe) nfsstatus.Status {
	switch call.protocol {
	case "MOUNT":
		status, d := s.send(rpc.ProgMount, mount.Version, call.proc, call.args)
		if call.proc == mountMnt {
			status, _ = withStatus(status, d)
		}
		return status

	case "NLM":
		status, d := s.send(rpc.ProgNLM, nlm.Version, call.proc, call.args)
		if call.proc == nlmLockMsg {
			// LOCK_MSG has no results. It has succeeded if another client's TEST is denied, so
			// granted (0) and denied (1) change places.
			s.export(testExport, "insecure")
			test := probe{protocol: "NLM", proc: nlmTest, args: list{"", 1, "other", s.file, "", 2, zero, one}}
			return s.try(test) ^ 1
		}
		d.Uint32() // the cookie
		status, _ = withStatus(status, d)
		return status

	case "NFSACL":
		status, _ := withStatus(s.send(rpc.ProgNFSACL, 3, call.proc, call.args))
		return status

	case "RQUOTA":
		status, _ := withStatus(s.send(rpc.ProgRquota, rquota.ExtendedVersion, call.proc, call.args))
		if status == 1 { // Q_OK
			return nfsstatus.OK
		}
		return status

	case "NFSv3":
		status, _ := s.call3(call.proc, call.args)
		return status
	}

	switch call.proc {
	case op4BindConnToSession, op4ExchangeID, op4CreateSession, op4DestroySession, op4Sequence, op4DestroyClientID:
		status, _ := s.alone(call.proc, call.args)
		return status
	default:
		op := list{call.proc, call.args}
		status, _ := s.call4(slices.Concat(call.before, list{op})...)
		return status
	}
}

func caller(flavor, uid uint32) rpc.Auth {
	a := rpc.Auth{Flavor: flavor, UID: uid, GID: uid}
	if flavor != rpc.AuthSys && flavor != rpc.AuthNone {
		a.Principal = "alice@EXAMPLE.COM"
	}
	return a
}

// TestProtection crosses every procedure of every protocol with every kind of caller.
func TestProtection(t *testing.T) {
	user := caller(rpc.AuthSys, 7)
	for _, tc := range []struct {
		name, path, options string
		auth                rpc.Auth
		transport           exportfs.Transport
		port                uint16
		has                 rights
	}{
		{"a user", testExport, "rw", user, 0, 0, writer},
		{"root", testExport, "rw,no_root_squash", caller(rpc.AuthSys, 0), 0, 0, writer | overrides},
		{"squashed root", testExport, "ro", caller(rpc.AuthSys, 0), 0, 0, reader},
		{"anonymous", testExport, "rw", caller(rpc.AuthNone, 65534), 0, 0, writer},
		{"read-only", testExport, "ro", user, 0, 0, reader},
		{"without snapshots", testExport, "rw,no_snapdir", user, 0, 0, writer &^ browses},
		{"in no list", "", "rw", user, 0, 0, 0},
		{"in another list", "/other", "rw", user, 0, 0, connects | releases},
		{"an unprivileged port", testExport, "rw", user, 0, 5000, asksQuota},
		{"insecure", testExport, "rw,insecure", user, 0, 5000, writer},
		{"Kerberos", testExport, "sec=krb5p,rw", caller(rpc.AuthKrb5p, 7), 0, 0, writer},
		{"weaker Kerberos", testExport, "sec=krb5p,rw", caller(rpc.AuthKrb5i, 7), 0, 0, unprotected | examines},
		{
			"no Kerberos", testExport, "sec=krb5p,rw,no_root_squash", caller(rpc.AuthSys, 0), 0, 0,
			unprotected | examines,
		},
		{
			"the lesser flavor", testExport, "sec=krb5p,rw,no_root_squash,sec=sys,ro,all_squash",
			caller(rpc.AuthSys, 0), 0, 0, reader | excludes,
		},
		{"a certificate", testExport, "rw,xprtsec=mtls", user, exportfs.TransportMutualTLS, 0, writer},
		{"no certificate", testExport, "rw,xprtsec=mtls", user, exportfs.TransportTLS, 0, unprotected},
		{"no TLS", testExport, "rw,xprtsec=tls", user, 0, 0, unprotected},
		{"a datagram", testExport, "rw,xprtsec=tls", user, exportfs.TransportUDP, 0, unprotected},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			for minor := range lastOperation {
				for _, p := range newScene(t, minor, tc.auth).probes() {
					s := newScene(t, minor, tc.auth) // it has the same handles and stateids each time
					s.export(tc.path, tc.options)
					s.conn.transport = tc.transport
					if tc.port != 0 {
						s.conn.addr = netip.AddrPortFrom(s.conn.addr.Addr(), tc.port)
					}

					status := s.try(p)
					succeeded := status == nfsstatus.OK || status == p.also
					entitled := p.needs&^tc.has == 0
					if succeeded != entitled {
						t.Errorf("%s %d (minor version %d) with %.16q: got %v, want success: %t",
							p.protocol, p.proc, minor, p.args, status, entitled)
					}
				}
			}
		})
	}
}

// TestProbesAreComplete checks that the procedures without a probe are those that the server does
// not offer. TestProtection thus also shows that it accepts all that it offers.
func TestProbesAreComplete(t *testing.T) {
	for minor, last := range lastOperation {
		s := newScene(t, minor, caller(rpc.AuthSys, 0))
		check := func(protocol string, procs int, refusals ...nfsstatus.Status) {
			for proc := range procs {
				matches := func(p probe) bool { return p.protocol == protocol && p.proc == proc }
				if slices.ContainsFunc(s.probes(), matches) {
					continue
				}
				status := s.try(probe{protocol: protocol, proc: proc, args: list{make([]byte, 64)}})
				if !slices.Contains(refusals, status) {
					t.Errorf("%s %d (minor version %d) has no probe: got %v, want one of %v",
						protocol, proc, minor, status, refusals)
				}
			}
		}

		check("NFSv4", last+2, nfsstatus.ErrNotSupp, nfsstatus.ErrOpIllegal, nfsstatus.ErrLayoutUnavailable)
		if minor == 2 {
			check("MOUNT", len(mount.ProcedureNames))
			check("NLM", len(nlm.ProcedureNames), rejected)
			check("NFSACL", len(nfs3.ACLProcedureNames))
			check("RQUOTA", len(rquota.ProcedureNames), 3) // Q_EPERM
			check("NFSv3", len(nfs3.ProcedureNames))
		}
	}
}

func TestReadersKeepNoWriterOut(t *testing.T) {
	s := newScene(t, 1, caller(rpc.AuthSys, 7))
	s.export(testExport, "ro")
	s.ok(s.on(s.root, op4Open, 0, 1, 2, s.client, "p", 0, 0, "f"))
	s.ok(s.try(probe{protocol: "NLM", proc: nlmShare, args: list{"", "host", s.file, "owner", 2, 1, 0}}), nil)

	s.export(testExport, "rw")
	s.ok(s.on(s.root, op4Open, 0, 2, 0, s.client, "q", 0, 0, "f"))
}

func TestListingsNeedSearchPermissionForHandles(t *testing.T) {
	s := newScene(t, 1, caller(rpc.AuthSys, 0))
	fh := s.ok(s.call3(proc3Lookup, s.unsearchable, "d")).Opaque(64)

	for _, uid := range []uint32{0, 7} {
		s.auth.UID = uid
		for i, d := range []*xdr.Decoder{
			s.ok(s.call3(proc3ReaddirPlus, s.unsearchable, zero, zero, 4096, 4096)),
			s.ok(s.on(s.unsearchable, op4Readdir, zero, zero, 4096, 4096, bitmap(19))),
		} {
			if bytes.Contains(d.Rest(), fh) != (s.auth.UID == 0) || !bytes.Contains(d.Rest(), list{"d"}.bytes()) {
				t.Errorf("version %d gives user %d the listing %x, want the name d, with its handle only for root",
					3+i, s.auth.UID, d.Rest())
			}
		}
	}
}

func TestRootMountsBelowPrivateDirectories(t *testing.T) {
	s := newScene(t, 1, caller(rpc.AuthSys, 7))
	s.ok(s.call3(proc3Mkdir, s.dir, "sub", noSattr))
	s.ok(s.on(s.dir, op4SetAttr, noStateid, attribute(33, 0o700)))

	s.auth = caller(rpc.AuthSys, 0)
	for options, want := range map[string]nfsstatus.Status{
		"root_squash": nfsstatus.OK,
		"all_squash":  nfsstatus.ErrAccess,
	} {
		s.export(testExport, options)
		if got := s.try(probe{protocol: "MOUNT", proc: mountMnt, args: list{"/data/d/sub"}}); got != want {
			t.Errorf("%s: %v, want %v", options, got, want)
		}
	}
}
