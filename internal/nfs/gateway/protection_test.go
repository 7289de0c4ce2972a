package gateway

import (
	"bytes"
	"cmp"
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

func (s *scene) probes() (all []probe) {
	var protocol string
	var before list
	add := func(proc int, needs rights, args ...any) *probe {
		all = append(all, probe{protocol: protocol, proc: proc, needs: needs, args: args, before: before})
		return &all[len(all)-1]
	}
	for _, protocol = range []string{"MOUNT", "NLM", "NFSACL", "RQUOTA", "NFSv3"} {
		add(0, 0)
	}

	protocol = "MOUNT"
	add(1, listed, "/data")
	add(1, reads, "/data/d")
	add(1, reads, "/data/f").also = nfsstatus.ErrNotDir
	add(1, reads, "/data/l").also = nfsstatus.ErrNotDir
	add(1, reads, "/data/missing").also = nfsstatus.ErrNoEnt
	add(1, reads|browses, "/data/.snapshot/s")
	add(1, overrides, "/data/unsearchable/d")
	add(1, overrides, "/data/unsearchable/missing").also = nfsstatus.ErrNoEnt
	for proc := 2; proc <= 5; proc++ {
		add(proc, 0, "/data")
	}

	protocol = "NLM"
	lock := func(fh string) list { return list{"host", fh, "owner", 1, zero, one, 0, 1} }
	add(1, listed, "", 0, lock(s.file))
	add(1, listed|browses, "", 0, lock(s.old))
	for _, proc := range []int{2, 7, 22} {
		add(proc, listed, "", 0, 0, lock(s.file))
		add(proc, excludes, "", 0, 1, lock(s.file))
	}
	// A client may always release what is its own, and the other calls have no results.
	add(3, connects, "", 0, 0, lock(s.file)).also = 1
	add(4, connects, "", lock(s.file))
	add(6, connects, "", 0, lock(s.file))
	add(8, connects, "", 0, 0, lock(s.file))
	for _, proc := range []int{9, 11, 12, 13, 14, 15, 23} {
		add(proc, connects, "", lock(s.file))
	}
	add(20, reads, "", "host", s.file, "owner", 0, 1, 0)
	add(20, writes, "", "host", s.file, "owner", 0, 2, 0)
	add(20, writes, "", "host", s.file, "owner", 3, 1, 0).also = 1 // the open conflicts with it
	add(21, connects, "", "host", s.file, "owner", 0, 1, 0)

	protocol = "NFSACL"
	add(1, reads, s.file, 1)
	add(1, reads|browses, s.old, 1)
	add(2, writes, s.file, 1, 0, 0, 0, 0)

	protocol = "RQUOTA"
	for proc := 1; proc <= 2; proc++ {
		add(proc, asksQuota, "/data", 0, int(s.auth.UID))
		add(proc, overrides, "/data", 0, 999)
	}

	protocol = "NFSv3"
	for _, proc := range []int{1, 18, 19, 20} {
		add(proc, examines, s.root)
		add(proc, reads, s.dir)
	}
	add(2, writes, s.file, noSattr, 0)
	add(3, reads, s.root, "f")
	add(3, reads|browses, s.root, schema.SnapshotDir)
	add(3, overrides, s.unsearchable, "d")
	add(4, reads, s.root, 1)
	add(5, reads, s.link)
	add(6, reads, s.file, zero, 1)
	add(6, reads|browses, s.old, zero, 1)
	add(7, writes, s.file, zero, 1, 0, "x")
	add(8, writes, s.root, "new", 0, noSattr)
	add(9, writes, s.root, "new", noSattr)
	add(10, writes, s.root, "new", noSattr, "f")
	add(11, writes, s.root, "new", 7, noSattr)
	add(12, writes, s.root, "l")
	add(13, writes, s.root, "d")
	add(14, writes, s.root, "l", s.dir, "new")
	add(15, writes, s.file, s.root, "new")
	add(16, reads, s.root, zero, zero, 4096)
	add(17, reads, s.root, zero, zero, 4096, 4096)
	add(21, reads, s.file, zero, 0)
	if s.minor < 2 {
		all = nil // these protocols need only one round
	}

	protocol = "NFSv4"
	add(23, connects)
	add(24, connects)
	if s.minor == 0 {
		add(30, connects, s.client)
		add(35, connects, one, "other", 0, "tcp", "", 0)
		add(36, connects, s.client, s.confirm)
		add(39, connects, s.client, "other")
	}
	add(40, connects, 0, 1, 0)
	add(41, connects, s.session, 1, 0)
	add(42, connects, one, "other", 0, 0, 0)
	add(43, connects, s.client, 2, 0, channel, channel, 0, 0)
	add(44, connects, s.session).also = nfsstatus.ErrConnNotBound
	add(45, connects, s.lock).also = nfsstatus.ErrLocksHeld
	add(53, connects, s.session, 1, 1, 1, 0)
	add(55, connects, 1, s.lock)
	add(57, connects, s.client).also = nfsstatus.ErrClientIDBusy
	add(58, connects, 0).also = nfsstatus.ErrCompleteAlready
	add(22, listed, s.file)
	add(22, listed|browses, s.old)
	before = list{list{24}}
	add(15, reads, "data")
	add(33, listed, "data")
	before = list{list{22, s.root}}
	add(6, writes, 2, "new", 0, 0)
	add(15, reads, "f")
	add(15, reads, "missing").also = nfsstatus.ErrNoEnt
	add(15, reads|browses, schema.SnapshotDir)
	add(18, reads, 0, 1, 0, s.client, "p", 0, 0, "f")
	add(18, writes, 0, 2, 0, s.client, "p", 0, 0, "f")
	add(18, writes, 0, 1, 3, s.client, "p", 0, 0, "f").also = nfsstatus.ErrShareDenied
	add(18, writes, 0, 1, 0, s.client, "p", 1, 0, 0, 0, 0, "new")
	add(26, reads, zero, zero, 4096, 4096, 0)
	add(28, writes, "l")
	add(46, reads, 0, 0, zero, 0, zero, 0, 0, 0)
	add(52, listed, 0)
	before = list{list{22, s.dir}}
	add(16, reads)
	before = list{list{22, s.link}}
	add(27, reads)
	before = list{list{22, s.file}}
	add(3, reads, 1)
	add(4, releases, 3, s.open).also = nfsstatus.ErrLocksHeld
	add(5, reads, zero, 0)
	add(8, releases, s.open).also = nfsstatus.ErrBadStateID
	add(9, reads, bitmap(4))
	add(10, reads)
	add(12, reads, 1, 0, zero, one, 0, s.lock, 1)
	add(13, reads, 1, zero, one, s.client, "m")
	add(14, releases, 1, 1, s.lock, uint64(100), one)
	add(17, reads, attribute(1, 2))
	if s.minor == 0 {
		add(20, reads, s.open, 3).also = nfsstatus.ErrBadStateID
	}
	add(21, releases, s.open, 3, 3, 0)
	add(25, reads, s.open, zero, 1)
	add(32, reads)
	add(34, writes, noStateid, attribute(33, 0o600))
	add(37, reads, attribute(1, 1))
	add(38, writes, s.open, zero, 0, "x")
	add(59, writes, s.open, zero, one)
	add(62, writes, s.open, zero, one)
	add(63, reads, s.open, zero, one, 0)
	add(68, reads, s.open, zero, 1)
	add(69, reads, s.open, zero, 0)
	add(72, reads, "a")
	add(73, writes, 0, "b", "value")
	add(74, reads, zero, 4096)
	add(75, writes, "a")
	before = list{list{22, s.file}, list{32}, list{22, s.dir}}
	add(11, writes, "new")
	add(31, reads)
	before = list{list{22, s.root}, list{32}}
	add(29, writes, "l", "new")
	before = list{list{22, s.old}, list{32}, list{22, s.file}}
	add(60, writes|browses, noStateid, s.open, zero, one, zero, 1, 1, 0)
	add(71, writes|browses, noStateid, s.open, zero, zero, zero)
	return slices.DeleteFunc(all, func(p probe) bool { return p.proc > lastOperation[s.minor] })
}

var lastOperation = [...]int{39, 58, 75}

// try sends a probe, and returns its status.
func (s *scene) try(p probe) (st nfsstatus.Status) {
	var d *xdr.Decoder
	switch p.protocol {
	case "MOUNT":
		st, d = s.send(rpc.ProgMount, mount.Version, p.proc, p.args)
		if p.proc == 1 {
			st, _ = withStatus(st, d)
		}
	case "NLM":
		st, d = s.send(rpc.ProgNLM, nlm.Version, p.proc, p.args)
		if p.proc == 7 { // LOCK_MSG shows in a TEST
			s.export(testExport, "insecure")
			return s.try(probe{protocol: "NLM", proc: 1, args: list{"", 1, "other", s.file, "", 2, zero, one}}) ^ 1
		}
		d.Uint32() // the cookie
		st, _ = withStatus(st, d)
	case "NFSACL":
		st, _ = withStatus(s.send(rpc.ProgNFSACL, 3, p.proc, p.args))
	case "RQUOTA":
		st, _ = withStatus(s.send(rpc.ProgRquota, rquota.ExtendedVersion, p.proc, p.args))
		if st == 1 { // Q_OK
			return nfsstatus.OK
		}
	case "NFSv3":
		st, _ = s.call3(p.proc, p.args)
	default:
		if slices.Contains([]int{41, 42, 43, 44, 53, 57}, p.proc) {
			st, _ = s.alone(p.proc, p.args)
		} else {
			st, _ = s.call4(slices.Concat(p.before, list{list{p.proc, p.args}})...)
		}
	}
	return st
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
		{"no Kerberos", testExport, "sec=krb5p,rw,no_root_squash", caller(rpc.AuthSys, 0), 0, 0, unprotected | examines},
		{"the lesser flavor", testExport, "sec=krb5p,rw,no_root_squash,sec=sys,ro,all_squash", caller(rpc.AuthSys, 0), 0, 0, reader | excludes},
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
					s.conn.transport, s.conn.addr = tc.transport, netip.AddrPortFrom(s.conn.addr.Addr(), cmp.Or(tc.port, s.conn.addr.Port()))
					st := s.try(p)
					if want := p.needs&^tc.has == 0; want != (st == nfsstatus.OK || st == p.also) {
						t.Errorf("%s %d (minor version %d) with %.16q: %v, but success should be %t", p.protocol, p.proc, minor, p.args, st, want)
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
				if slices.ContainsFunc(s.probes(), func(p probe) bool { return p.protocol == protocol && p.proc == proc }) {
					continue
				}
				if st := s.try(probe{protocol: protocol, proc: proc, args: list{make([]byte, 64)}}); !slices.Contains(refusals, st) {
					t.Errorf("%s %d (minor version %d) has no probe, and gives %v", protocol, proc, minor, st)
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
	s.ok(s.on(s.root, 18, 0, 1, 2, s.client, "p", 0, 0, "f"))
	s.ok(s.try(probe{protocol: "NLM", proc: 20, args: list{"", "host", s.file, "owner", 2, 1, 0}}), nil)
	s.export(testExport, "rw")
	s.ok(s.on(s.root, 18, 0, 2, 0, s.client, "q", 0, 0, "f"))
}

func TestListingsNeedSearchPermissionForHandles(t *testing.T) {
	s := newScene(t, 1, caller(rpc.AuthSys, 0))
	fh := s.ok(s.call3(3, s.unsearchable, "d")).Opaque(64)
	for _, s.auth.UID = range []uint32{0, 7} {
		for i, d := range []*xdr.Decoder{
			s.ok(s.call3(17, s.unsearchable, zero, zero, 4096, 4096)), s.ok(s.on(s.unsearchable, 26, zero, zero, 4096, 4096, bitmap(19))),
		} {
			if bytes.Contains(d.Rest(), fh) != (s.auth.UID == 0) || !bytes.Contains(d.Rest(), list{"d"}.bytes()) {
				t.Errorf("version %d gives user %d the listing %x", 3+i, s.auth.UID, d.Rest())
			}
		}
	}
}

func TestRootMountsBelowPrivateDirectories(t *testing.T) {
	s := newScene(t, 1, caller(rpc.AuthSys, 7))
	s.ok(s.call3(9, s.dir, "sub", noSattr))
	s.ok(s.on(s.dir, 34, noStateid, attribute(33, 0o700)))
	s.auth = caller(rpc.AuthSys, 0)
	for options, want := range map[string]nfsstatus.Status{"root_squash": nfsstatus.OK, "all_squash": nfsstatus.ErrAccess} {
		s.export(testExport, options)
		if got := s.try(probe{protocol: "MOUNT", proc: 1, args: list{"/data/d/sub"}}); got != want {
			t.Errorf("%s: %v, want %v", options, got, want)
		}
	}
}
