package gateway

import (
	"errors"
	"math"
	"net/netip"
	"strings"
	"testing"

	"holdfast/internal/nfs/export"
	"holdfast/internal/volume"
	"holdfast/internal/volume/dataset"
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
	create := func(proc int, args ...any) string {
		d := s.ok(s.call3(proc, args...))
		d.Bool()
		return d.String(64)
	}
	mode := func(mode int) list { return list{1, mode, 0, 0, 0, 0, 0} }
	s.unsearchable = create(9, s.root, "unsearchable", mode(0o744))
	create(9, s.unsearchable, "d", mode(0o777))
	s.auth = auth
	s.dir, s.file, s.link = create(9, s.root, "d", mode(0o777)), create(8, s.root, "f", 0, mode(0o666)), create(10, s.root, "l", noSattr, "f")
	s.ok(s.call3(7, s.file, zero, 5000, 0, strings.Repeat("x", 5000)))
	take := dataset.Command{CreateSnapshot: &dataset.CreateSnapshot{SnapshotSpec: schema.SnapshotSpec{Name: "s", ID: "s"}}}
	s.must(s.g.Command(volume.EntryDataset, netip.AddrPort{}, take.Encode()))
	s.applyAll()
	s.old = s.root
	for _, name := range []string{schema.SnapshotDir, "s", "f"} {
		s.old = s.ok(s.call3(3, s.old, name)).String(64)
	}

	if minor == 0 {
		d := s.ok(s.alone(35, one, "client", 0, "tcp", "", 0))
		s.client, s.confirm = d.Uint64(), d.Fixed(8)
		s.ok(s.alone(36, s.client, s.confirm))
	} else {
		s.client = s.ok(s.alone(42, one, "client", 0, 0, 0)).Uint64()
		s.session = s.ok(s.alone(43, s.client, 1, 0, channel, channel, 0, 0)).Fixed(16)
		s.ok(s.call4(list{58, 0}))
	}
	s.open = s.ok(s.on(s.root, 18, 0, 3, 0, s.client, "o", 0, 0, "f")).Fixed(16)
	if minor == 0 {
		s.open = s.ok(s.on(s.file, 20, s.open, 1)).Fixed(16)
	}
	s.lock = s.ok(s.on(s.file, 12, 1, 0, uint64(100), one, 1, 2, s.open, 0, s.client, "l")).Fixed(16)
	if minor == 2 {
		s.ok(s.on(s.file, 73, 0, "a", "value"))
	}
	return s
}

// export gives all clients one export with options, or none if path is empty.
func (s *scene) export(path, options string) {
	parsed, err := exportfs.ParseOptions(strings.Split(options, ","))
	s.must(err)
	table := export.NewTable(nil)
	if path != "" {
		s.must(table.Set([]exportfs.Export{{Path: path, Clients: []exportfs.Client{{Match: exportfs.Match{Kind: exportfs.MatchAnyone}, Options: parsed}}}}))
	}
	s.g.cfg.Rules = table.RulesFrom
}

func (s *scene) ok(st nfsstatus.Status, d *xdr.Decoder) *xdr.Decoder {
	s.t.Helper()
	if st != nfsstatus.OK {
		s.t.Fatal(st)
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
	for req.Domain = s.domain; reply == nil; s.applyAll() {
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
		if !errors.Is(err, ErrNeedsLog) && !errors.Is(err, AwaitOpens) && !errors.Is(err, AwaitIdentities) {
			s.must(err)
		}
	}
	_, results, err := rpc.ParseReply(reply)
	if err != nil {
		return rejected, xdr.NewDecoder(nil)
	}
	return nfsstatus.OK, xdr.NewDecoder(results)
}

// withStatus reads the status with which results start.
func withStatus(st nfsstatus.Status, d *xdr.Decoder) (nfsstatus.Status, *xdr.Decoder) {
	return max(st, nfsstatus.Status(d.Uint32())), d
}

func (s *scene) call3(proc int, args ...any) (nfsstatus.Status, *xdr.Decoder) {
	return withStatus(s.send(rpc.ProgNFS, 3, proc, args...))
}

// alone sends one operation without a session.
func (s *scene) alone(op ...any) (nfsstatus.Status, *xdr.Decoder) {
	st, d := withStatus(s.send(rpc.ProgNFS, 4, 1, "", s.minor, 1, list(op)))
	d.Fixed(16)
	return st, d
}

// call4 sends operations. The decoder is at the last result if the others have only a status.
func (s *scene) call4(ops ...any) (nfsstatus.Status, *xdr.Decoder) {
	skip := 8 + 8*len(ops)
	if s.minor > 0 {
		s.seq++
		ops = append(list{list{53, s.session, s.seq, 0, 0, 0}}, ops...)
		skip = skip + 44
	}
	st, d := withStatus(s.send(rpc.ProgNFS, 4, 1, "", s.minor, len(ops), list(ops)))
	d.Fixed(skip)
	return st, d
}

// on sends one operation for a file.
func (s *scene) on(fh string, op ...any) (nfsstatus.Status, *xdr.Decoder) {
	return s.call4(list{22, fh}, list(op))
}
