package nfs4

import (
	"slices"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc/rpctest"
)

func TestCosts(t *testing.T) {
	type list = []nfsv4.NfsArgop4
	var anonymous nfsv4.Stateid4

	server := newServer(t)
	server.setExports(
		schema.ExportSpec{Path: testDir, Mode: 0o777},
		schema.ExportSpec{Path: "/other", Mode: 0o777})
	here := exportfs.ID(testDir)
	there := exportfs.ID("/other")

	client := server.newClient("a")
	small := client.fill("small", "tiny")
	large := client.fill("large", strings.Repeat("x", 3*4096))
	near := client.create("near", "")
	create := open("o", "far", 2, 0, unchecked(modeAttr(0o666)))
	far := fhOf(client.ok(putrootfh(), lookup("other"), create, getfh())[3])
	client.cache = false
	server.logged = true

	for _, tc := range []struct {
		name    string
		ops     list
		want    volume.Costs
		crosses bool
	}{{
		name: "an ordinary write",
		ops:  list{putfh(near), write(anonymous, 0, "abc"), getattr()},
		want: volume.Costs{{Export: here, Ops: 1, Bytes: 3}},
	}, {
		name: "an ordinary lookup",
		ops:  list{putfh(client.data()), lookup("small"), getfh(), getattr()},
		want: volume.Costs{{Export: here, Ops: 1}},
	}, {
		name: "long reads of a short file",
		ops:  list{putfh(small), read(anonymous, 0, 1<<20), readPlusOp(0, 1<<20)},
		want: volume.Costs{{Export: here, Ops: 2, Bytes: 8}},
	}, {
		name: "many operations",
		ops:  list{putfh(small), getattr(), getattr(), getattr()},
		want: volume.Costs{{Export: here, Ops: 3}},
	}, {
		name: "an unaligned copy",
		ops:  list{putfh(large), savefh(), putfh(near), copyOp(1, 0, 5000)},
		want: volume.Costs{{Export: here, Ops: 1, Bytes: 5000}},
	}, {
		name:    "a copy to another export",
		ops:     list{putfh(large), savefh(), putfh(far), copyOp(1, 0, 5000)},
		want:    volume.Costs{{Export: there, Ops: 1, Bytes: 5000}, {Export: here, Ops: 1, Bytes: 5000}},
		crosses: true,
	}, {
		name:    "a walk",
		ops:     list{putrootfh(), lookup("other"), lookup("far"), write(anonymous, 0, "abc")},
		want:    volume.Costs{{Ops: 1}, {Export: there, Ops: 2, Bytes: 3}},
		crosses: true,
	}} {
		args := encodeCompound(t, 2, append(list{&nfsv4.NfsArgop4_OP_SEQUENCE{}}, tc.ops...))
		demand := summarize(&volume.Request{Call: rpctest.MustParse(server.record(procCompound, args))}).Demand()
		if demand.Crosses != tc.crosses {
			t.Errorf("%s has the demand %+v, want Crosses to be %v", tc.name, demand, tc.crosses)
		}

		client.ok(tc.ops...)
		if got := server.volume.AppliedCosts(); !slices.Equal(got, tc.want) {
			t.Errorf("%s costs %+v, want %+v", tc.name, got, tc.want)
		}
	}

	client.ok(putfh(large), savefh(), putfh(near), cloneOp(0, 0, 0))
	if got := server.volume.AppliedCosts().Total().Bytes; got == 0 || got >= 3*4096 {
		t.Errorf("a clone costs %d bytes, want some, but fewer than it shares", got)
	}
}

// TestDemandWithLateHandle checks that an operation before the first file handle does not hide the
// export from its rate limit.
func TestDemandWithLateHandle(t *testing.T) {
	var anonymous nfsv4.Stateid4
	s := newServer(t)
	file := s.newClient("a").fill("file", "data")

	for _, first := range []nfsv4.NfsArgop4{
		&nfsv4.NfsArgop4_OP_TEST_STATEID{},
		&nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{},
	} {
		args := encodeCompound(t, 2, []nfsv4.NfsArgop4{
			&nfsv4.NfsArgop4_OP_SEQUENCE{}, first, putfh(file), read(anonymous, 0, 4),
		})
		demand := summarize(&volume.Request{Call: rpctest.MustParse(s.record(procCompound, args))}).Demand()
		if want := exportfs.ID(testDir); demand.Export != want {
			t.Errorf("a read after %T counts for export %d, want %d", first, demand.Export, want)
		}
	}
}
