package nfs4

import (
	"bytes"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// keys returns the replicated metadata.
func (s *server) keys() string {
	var b bytes.Buffer
	err := s.store.Scan([]byte{0}, []byte{'x'}, func(key, value []byte) bool {
		b.Write(key)
		b.Write(value)
		return true
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return b.String()
}

// After a crash the objects may be newer than the metadata, so a replica that is catching up reads
// data written by later entries. That data must not appear in the recorded reply of a compound that
// both reads and mutates.
func TestRecordedReplyHoldsNoFileData(t *testing.T) {
	var states [2]string
	for i := range states {
		server := newServer(t)
		client := server.newClient("a")
		fh := client.create("f", strings.Repeat("a", 2*schema.InlineBytes))

		catchingUp := i == 1
		if catchingUp {
			handle, status := server.volume.Handles().Decode(fh)
			if status != nfsstatus.OK {
				t.Fatalf("decoding the handle: got %v, want NFS4_OK", status)
			}

			var object, off uint64
			err := server.volume.Blocks.ViewBlocks(func(records *content.Txn) {
				object, off = records.Plan(content.Range{File: uint64(handle.Ino), End: 1}).Locate(0)
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := server.store.WriteObject(object, int64(off), []byte("from the future")); err != nil {
				t.Fatal(err)
			}
		}

		ops := []nfsv4.NfsArgop4{putfh(fh), setattr(nfsv4.Stateid4{}, modeAttr(0o600)), read(nfsv4.Stateid4{}, 0, 20)}
		client.want(nfsstatus.ErrRepTooBigToCache, ops...)

		client.cache = false
		if catchingUp {
			reply := server.execute(encodeCompound(t, client.minor,
				append([]nfsv4.NfsArgop4{client.sequence()}, ops...)))
			if _, _, err := rpc.ParseReply(reply); err == nil {
				t.Errorf("data that fails its checksum is answered with %x, want no successful RPC reply", reply)
			}
		} else if data, _ := dataOf(client.ok(ops...)[2]); len(data) != 20 {
			t.Errorf("READ: got %q, want 20 bytes", data)
		}
		states[i] = server.keys()

		client.seq--
		if res := client.do(ops...); nfsstatus.Status(res.Status) != nfsstatus.ErrRetryUncachedRep {
			t.Errorf("the retry: got status %d, want NFS4ERR_RETRY_UNCACHED_REP", res.Status)
		}
	}

	if states[0] != states[1] {
		t.Error("replicas that have read different data have different metadata, want the same")
	}
}
