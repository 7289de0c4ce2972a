package rquota

import (
	"slices"
	"testing"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	replyHeader = 24
	callHeader  = 40 // without credentials
	nobody      = 65534
)

// newVolume returns a volume in which each limit on files tells whose it is.
func newVolume(t testing.TB) *volume.Volume {
	t.Helper()
	vol, err := volume.Open(volume.Config{
		ID:       7,
		Name:     "test",
		Store:    store.NewMem(),
		Programs: []volume.Program{Program{Version}, Program{ExtendedVersion}},
	})
	if err != nil {
		t.Fatal(err)
	}

	home := exportfs.Quota{
		EachUser: exportfs.Usage{Files: 10},
		Users: map[uint32]exportfs.Usage{
			1000:   {Bytes: 1 << 20, Files: 11},
			1001:   {Bytes: 8 << 40, Files: 1 << 40},
			nobody: {Files: 13},
		},
		Groups: map[uint32]exportfs.Usage{100: {Files: 20}, 101: {Files: 21}, nobody: {Files: 23}},
	}
	specs := []schema.ExportSpec{
		{Path: "/srv", NFS4Root: true, Quota: exportfs.Quota{EachUser: exportfs.Usage{Files: 30}}},
		{Path: "/srv/home", UID: 1000, Quota: home},
		{Path: "/hidden"},
	}

	for i, e := range []volume.Entry{
		{Kind: volume.EntryVersion, Payload: volume.VersionPayload(clusterversion.Newest, schema.Secret{1})},
		{Kind: volume.EntryExports, Payload: schema.EncodeExports(specs)},
	} {
		if _, err := vol.Apply(uint64(i+1), e.Encode()); err != nil {
			t.Fatal(err)
		}
	}
	return vol
}

// call returns the words of the reply after its header.
func call(vol *volume.Volume, c rpc.Call, squash exportfs.SquashMode) (words []uint32) {
	c.Prog = rpc.ProgRquota
	req := volume.Request{Call: c}
	for _, path := range []string{"/srv", "/srv/home"} {
		req.Rules = append(req.Rules, exportfs.Rule{
			Export:  exportfs.ID(path),
			Squash:  squash,
			AnonUID: nobody,
			AnonGID: nobody,
		})
	}

	var reply xdr.Encoder
	_ = vol.Read(&req, &reply) // a failure shows in the reply

	for d := xdr.NewDecoder(reply.Bytes()[replyHeader:]); d.Remaining() > 0; {
		words = append(words, d.Uint32())
	}
	return words
}

func arguments(path string, words ...uint32) []byte {
	var e xdr.Encoder
	e.String(path)
	for _, w := range words {
		e.Uint32(w)
	}
	return e.Bytes()
}

func TestAccess(t *testing.T) {
	vol := newVolume(t)
	for _, tc := range []struct {
		name, path    string
		uid, kind, id uint32
		squash        exportfs.SquashMode
		status, files uint32
	}{
		{name: "own", path: "/srv/home", uid: 1000, id: 1000, status: statusOK, files: 11},
		{name: "default", path: "/srv/home/sub/", uid: 5, id: 5, status: statusOK, files: 10},
		{name: "from the NFSv4 root", path: "/home", uid: 1000, id: 1000, status: statusOK, files: 11},
		{name: "without a slash", path: "home", uid: 1000, id: 1000, status: statusOK, files: 11},
		{name: "the NFSv4 root", path: "/", uid: 1000, id: 1000, status: statusOK, files: 30},
		{name: "not admitted", path: "/hidden", uid: 1000, id: 1000, status: statusNoQuota},
		{name: "another user", path: "/srv/home", uid: 5, id: 1000, status: statusDenied},
		{name: "squashed root", path: "/srv/home", id: 1000, status: statusDenied},
		{name: "root", path: "/srv/home", id: 1000, squash: exportfs.SquashNone, status: statusOK, files: 11},
		{
			name:   "all squashed",
			path:   "/srv/home",
			uid:    1000,
			id:     1000,
			squash: exportfs.SquashAll,
			status: statusOK,
			files:  13,
		},
		{name: "own group", path: "/srv/home", uid: 5, kind: typeGroup, id: 100, status: statusOK, files: 20},
		{name: "further group", path: "/srv/home", uid: 5, kind: typeGroup, id: 101, status: statusOK, files: 21},
		{name: "another group", path: "/srv/home", uid: 5, kind: typeGroup, id: 102, status: statusDenied},
		{
			name:   "squashed group",
			path:   "/srv/home",
			uid:    5,
			kind:   typeGroup,
			id:     101,
			squash: exportfs.SquashAll,
			status: statusNoQuota,
		},
		{name: "project", path: "/srv/home", kind: 2, squash: exportfs.SquashNone, status: statusNoQuota},
	} {
		auth := rpc.Auth{Flavor: rpc.AuthSys, UID: tc.uid, GID: 100, Groups: []uint32{101}}
		args := arguments(tc.path, tc.kind, tc.id)
		got := call(vol, rpc.Call{Vers: ExtendedVersion, Proc: procGetQuota, Auth: auth, Args: args}, tc.squash)
		if got[0] != tc.status || (tc.status == statusOK && got[6] != tc.files) {
			t.Errorf("%s: got %v, want status %d and a limit of %d files", tc.name, got, tc.status, tc.files)
		}
	}
}

func TestReplies(t *testing.T) {
	v := newVolume(t)
	root := rpc.Auth{Flavor: rpc.AuthSys}
	for _, tc := range []struct {
		name     string
		proc, id uint32
		want     []uint32
	}{
		{"beyond 32 bits", procGetActiveQuota, 1001, []uint32{statusOK, 4096, 1, 1 << 31, 0, 0, 1<<32 - 1, 0, 0, 0, 0}},
		{"set", procSetQuota, 1000, []uint32{statusDenied}},
	} {
		request := rpc.Call{Vers: Version, Proc: tc.proc, Auth: root, Args: arguments("/srv/home", tc.id)}
		if got := call(v, request, exportfs.SquashNone); !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}

// TestNoLimits checks that only the extended version reports the usage of a user without limits.
func TestNoLimits(t *testing.T) {
	vol := newVolume(t)
	root := rpc.Auth{Flavor: rpc.AuthSys}
	for _, tc := range []struct {
		name            string
		version, status uint32
		args            []byte
	}{
		{"no limits", Version, statusNoQuota, arguments("/srv/home", 0)},
		{"a limit on files", Version, statusOK, arguments("/srv/home", 5)},
		{"no limits, extended", ExtendedVersion, statusOK, arguments("/srv/home", typeUser, 0)},
	} {
		request := rpc.Call{Vers: tc.version, Proc: procGetQuota, Auth: root, Args: tc.args}
		if got := call(vol, request, exportfs.SquashNone); got[0] != tc.status {
			t.Errorf("%s: got %v, want status %d", tc.name, got, tc.status)
		}
	}
}

// FuzzExecute checks that no call panics, or gets a reply that would make the server an amplifier.
func FuzzExecute(f *testing.F) {
	vol := newVolume(f)
	f.Add(false, uint32(procGetQuota), arguments("", nobody))
	f.Add(true, uint32(procGetActiveQuota), arguments("/srv/home/../..", typeGroup, nobody))
	f.Add(true, uint32(procGetQuota), []byte{255, 255, 255, 255})

	f.Fuzz(func(t *testing.T, extended bool, proc uint32, args []byte) {
		c := rpc.Call{Vers: Version, Proc: proc, Args: args}
		if extended {
			c.Vers = ExtendedVersion
		}

		sent := callHeader + len(args)
		received := replyHeader + 4*len(call(vol, c, exportfs.SquashRoot))
		if received >= 2*sent {
			t.Errorf("a call of %d bytes gets a reply of %d, want less than twice as many", sent, received)
		}
	})
}
