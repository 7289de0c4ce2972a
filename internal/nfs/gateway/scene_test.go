package gateway

import (
	"errors"
	"math"
	"net/netip"
	"strings"
	"testing"

	"holdfast/internal/nfs/export"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// list holds values for XDR: an int is a word, a uint64 a hyper, a string has a length, and bytes
// have none.
type list []any

func (l list) bytes() []byte {
	var e xdr.Encoder
	for _, v := range l {
		switch v := v.(type) {
		case int:
			e.Uint32(uint32(v))
		case uint64:
			e.Uint64(v)
		case string:
			e.String(v)
		case []byte:
			e.Raw(v)
		default:
			e.Raw(v.(list).bytes())
		}
	}
	return e.Bytes()
}

// bitmap returns a bitmap4.
func bitmap(bits ...int) list {
	var words [3]int
	for _, b := range bits {
		words[b/32] |= 1 << (b % 32)
	}
	return list{3, words[0], words[1], words[2]}
}

// attribute returns a fattr4 with one attribute.
func attribute(number int, value ...any) list {
	return list{bitmap(number), string(list(value).bytes())}
}

const (
	zero, one = uint64(0), uint64(1)
	// rejected stands for the status of a call that the RPC layer has refused.
	rejected = nfsstatus.Status(math.MaxUint32)
)

var (
	noStateid = make([]byte, 16)
	noSattr   = list{0, 0, 0, 0, 0, 0}
	channel   = list{0, 1 << 20, 1 << 20, 4096, 16, 8, 0}
)

// scene is an export with files of each kind and a snapshot, and an NFSv4 client that has the file
// open and locked.
type scene struct {
	*harness
	root, dir, file, link, old, unsearchable string // handles
	minor, seq                               int
	client                                   uint64
	confirm, session, open, lock             []byte
	domain                                   string
}

func newScene(t *testing.T, minor int, auth rpc.Auth) *scene {
	s := &scene{harness: newHarness(t), minor: minor}
	s.root = string(s.fh)
	s.export(testExport, "sec=sys:krb5:krb5i:krb5p,rw,no_root_squash")
	s.createFiles(auth)
	s.openAndLock("client")
	return s
}

// createFiles creates the scene's files and its snapshot. Root owns the unsearchable directory. The
// other files, and all later calls, are those of auth.
func (s *scene) createFiles(auth rpc.Auth) {
	create := func(proc int, args ...any) string {
		d := s.ok(s.call3(proc, args...))
		d.Bool()
		return d.String(64)
	}
	mode := func(mode int) list { return list{1, mode, 0, 0, 0, 0, 0} }

	s.unsearchable = create(proc3Mkdir, s.root, "unsearchable", mode(0o744))
	create(proc3Mkdir, s.unsearchable, "d", mode(0o777))

	s.auth = auth
	s.dir = create(proc3Mkdir, s.root, "d", mode(0o777))
	s.file = create(proc3Create, s.root, "f", 0, mode(0o666))
	s.link = create(proc3Symlink, s.root, "l", noSattr, "f")
	s.ok(s.call3(proc3Write, s.file, zero, 5000, 0, strings.Repeat("x", 5000)))

	take := createSnapshotCommand()
	s.must(s.g.Command(volume.EntryDataset, netip.AddrPort{}, take.Encode()))
	s.applyAll()
	s.old = s.root
	for _, name := range []string{schema.SnapshotDir, "s", "f"} {
		s.old = s.ok(s.call3(proc3Lookup, s.old, name)).String(64)
	}
}

// register introduces the NFSv4 client to the server.
func (s *scene) register(name string) {
	if s.minor == 0 {
		d := s.ok(s.alone(op4SetClientID, one, name, 0, "tcp", "", 0))
		s.client = d.Uint64()
		s.confirm = d.Fixed(8)
		s.ok(s.alone(op4SetClientIDConfirm, s.client, s.confirm))
	} else {
		s.client = s.ok(s.alone(op4ExchangeID, one, name, 0, 0, 0)).Uint64()
		s.session = s.ok(s.alone(op4CreateSession, s.client, 1, 0, channel, channel, 0, 0)).Fixed(16)
		s.ok(s.call4(list{op4ReclaimComplete, 0}))
	}
}

// openAndLock registers the NFSv4 client, which then opens and locks the file. With NFSv4.2, it
// also sets an extended attribute.
func (s *scene) openAndLock(name string) {
	s.register(name)
	s.open = s.ok(s.on(s.root, op4Open, 0, 3, 0, s.client, "o", 0, 0, "f")).Fixed(16)
	if s.minor == 0 {
		s.open = s.ok(s.on(s.file, op4OpenConfirm, s.open, 1)).Fixed(16)
	}
	s.lock = s.ok(s.on(s.file, op4Lock, 1, 0, uint64(100), one, 1, 2, s.open, 0, s.client, "l")).Fixed(16)
	if s.minor == 2 {
		s.ok(s.on(s.file, op4SetXattr, 0, "a", "value"))
	}
}

// export gives all clients one export with options, or none if path is empty.
func (s *scene) export(path, options string) {
	parsed, err := exportfs.ParseOptions(strings.Split(options, ","))
	s.must(err)

	table := export.NewTable(nil)
	if path != "" {
		anyone := exportfs.Client{Match: exportfs.Match{Kind: exportfs.MatchAnyone}, Options: parsed}
		s.must(table.Set([]exportfs.Export{{Path: path, Clients: []exportfs.Client{anyone}}}))
	}
	s.g.cfg.Rules = table.RulesFrom
}

// ok returns the results of a call, which must have succeeded.
func (s *scene) ok(status nfsstatus.Status, d *xdr.Decoder) *xdr.Decoder {
	s.t.Helper()
	if status != nfsstatus.OK {
		s.t.Fatalf("the status is %v, want OK", status)
	}
	return d
}

// send makes a call, and returns OK and its results, or rejected.
func (s *scene) send(prog, vers uint32, proc int, args ...any) (nfsstatus.Status, *xdr.Decoder) {
	s.xid++
	var req Request
	call := rpc.Call{XID: s.xid, Prog: prog, Vers: vers, Proc: uint32(proc), Auth: s.auth, Args: list(args).bytes()}
	reply, err := s.g.DecodeVerified(s.conn, &call, true, &req)
	s.must(err)

	req.Domain = s.domain
	for reply == nil {
		var e xdr.Encoder
		switch {
		case req.PendingLookup != nil:
			s.g.ResolveIDs(&req)
		case req.Mutates && !req.Bypass:
			err = s.g.Propose(s.conn, &req, call.Args, func(b []byte) { reply = b })
		default:
			if err = s.g.Read(s.conn, &req, &e); err == nil {
				reply = e.Bytes()
			}
		}

		tryAgain := errors.Is(err, ErrNeedsLog) || errors.Is(err, AwaitOpens) || errors.Is(err, AwaitIdentities)
		if !tryAgain {
			s.must(err)
		}
		s.applyAll()
	}

	_, results, err := rpc.ParseReply(reply)
	if err != nil {
		return rejected, xdr.NewDecoder(nil)
	}
	return nfsstatus.OK, xdr.NewDecoder(results)
}

// withStatus reads the status with which results start. A rejected call stays rejected, because no
// status is higher.
func withStatus(status nfsstatus.Status, d *xdr.Decoder) (nfsstatus.Status, *xdr.Decoder) {
	return max(status, nfsstatus.Status(d.Uint32())), d
}

func (s *scene) call3(proc int, args ...any) (nfsstatus.Status, *xdr.Decoder) {
	return withStatus(s.send(rpc.ProgNFS, 3, proc, args...))
}

// alone sends one operation without a session.
func (s *scene) alone(op ...any) (nfsstatus.Status, *xdr.Decoder) {
	status, d := withStatus(s.send(rpc.ProgNFS, 4, proc4Compound, "", s.minor, 1, list(op)))
	d.Fixed(16) // the empty tag, the number of results, and the operation's number and status
	return status, d
}

// call4 sends operations. The decoder is at the last result if the others have only a status.
func (s *scene) call4(ops ...any) (nfsstatus.Status, *xdr.Decoder) {
	const tagAndCountBytes, opAndStatusBytes, sequenceResultBytes = 8, 8, 44
	skip := tagAndCountBytes + opAndStatusBytes*len(ops)
	if s.minor > 0 {
		s.seq++
		ops = append(list{list{op4Sequence, s.session, s.seq, 0, 0, 0}}, ops...)
		skip += sequenceResultBytes
	}

	status, d := withStatus(s.send(rpc.ProgNFS, 4, proc4Compound, "", s.minor, len(ops), list(ops)))
	d.Fixed(skip)
	return status, d
}

// on sends one operation for a file.
func (s *scene) on(fh string, op ...any) (nfsstatus.Status, *xdr.Decoder) {
	return s.call4(list{op4PutFH, fh}, list(op))
}

// NFSv3 procedures (RFC 1813 section 3.3).
const (
	proc3GetAttr     = 1
	proc3SetAttr     = 2
	proc3Lookup      = 3
	proc3Access      = 4
	proc3Readlink    = 5
	proc3Read        = 6
	proc3Write       = 7
	proc3Create      = 8
	proc3Mkdir       = 9
	proc3Symlink     = 10
	proc3Mknod       = 11
	proc3Remove      = 12
	proc3Rmdir       = 13
	proc3Rename      = 14
	proc3Link        = 15
	proc3Readdir     = 16
	proc3ReaddirPlus = 17
	proc3FSStat      = 18
	proc3FSInfo      = 19
	proc3PathConf    = 20
	proc3Commit      = 21
)

// NFSv4 operations. They are untyped, so that a list encodes them as words.
const (
	op4Access             = 3
	op4Close              = 4
	op4Commit             = 5
	op4Create             = 6
	op4DelegReturn        = 8
	op4GetAttr            = 9
	op4GetFH              = 10
	op4Link               = 11
	op4Lock               = 12
	op4LockT              = 13
	op4LockU              = 14
	op4Lookup             = 15
	op4LookupP            = 16
	op4NVerify            = 17
	op4Open               = 18
	op4OpenConfirm        = 20
	op4OpenDowngrade      = 21
	op4PutFH              = 22
	op4PutPubFH           = 23
	op4PutRootFH          = 24
	op4Read               = 25
	op4Readdir            = 26
	op4Readlink           = 27
	op4Remove             = 28
	op4Rename             = 29
	op4Renew              = 30
	op4RestoreFH          = 31
	op4SaveFH             = 32
	op4SecInfo            = 33
	op4SetAttr            = 34
	op4SetClientID        = 35
	op4SetClientIDConfirm = 36
	op4Verify             = 37
	op4Write              = 38
	op4ReleaseLockOwner   = 39
	op4BackchannelCtl     = 40
	op4BindConnToSession  = 41
	op4ExchangeID         = 42
	op4CreateSession      = 43
	op4DestroySession     = 44
	op4FreeStateid        = 45
	op4GetDirDelegation   = 46
	op4SecInfoNoName      = 52
	op4Sequence           = 53
	op4TestStateid        = 55
	op4DestroyClientID    = 57
	op4ReclaimComplete    = 58
	op4Allocate           = 59
	op4Copy               = 60
	op4Deallocate         = 62
	op4IOAdvise           = 63
	op4ReadPlus           = 68
	op4Seek               = 69
	op4Clone              = 71
	op4GetXattr           = 72
	op4SetXattr           = 73
	op4ListXattrs         = 74
	op4RemoveXattr        = 75
)

// NLM procedures.
const (
	nlmTest       = 1
	nlmLock       = 2
	nlmCancel     = 3
	nlmUnlock     = 4
	nlmTestMsg    = 6
	nlmLockMsg    = 7
	nlmCancelMsg  = 8
	nlmUnlockMsg  = 9
	nlmTestRes    = 11
	nlmLockRes    = 12
	nlmCancelRes  = 13
	nlmUnlockRes  = 14
	nlmGrantedRes = 15
	nlmShare      = 20
	nlmUnshare    = 21
	nlmNMLock     = 22
	nlmFreeAll    = 23
)

// Procedures of the other protocols.
const (
	proc4Compound = 1
	mountMnt      = 1
	aclGet        = 1
	aclSet        = 2
)

// The access that an OPEN asks for, and that it denies to others.
const (
	shareRead, shareWrite, shareBoth = 1, 2, 3
	denyNone, denyWrite              = 0, 2
)
