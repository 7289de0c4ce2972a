package nfs4

import (
	"bytes"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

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
		s := newServer(t)
		c := s.newClient("a")
		fh := c.create("f", strings.Repeat("a", 2*schema.InlineBytes))
		if i == 1 {
			h, errno := s.v.Handles().Decode(fh)
			if errno != nfsstatus.OK {
				t.Fatal(errno)
			}
			if err := s.store.WriteObject(uint64(h.Ino), 0, []byte("from the future")); err != nil {
				t.Fatal(err)
			}
		}
		ops := []nfsv4.NfsArgop4{putfh(fh), setattr(nfsv4.Stateid4{}, modeAttr(0o600)), read(nfsv4.Stateid4{}, 0, 20)}
		c.want(nfsstatus.ErrRepTooBigToCache, ops...)
		c.cache = false
		if i == 1 {
			reply := s.execute(encodeCompound(t, c.minor, append([]nfsv4.NfsArgop4{c.sequence()}, ops...)))
			if _, _, err := rpc.ParseReply(reply); err == nil {
				t.Errorf("data that fails its checksum is answered with %x", reply)
			}
		} else if data, _ := dataOf(c.ok(ops...)[2]); len(data) != 20 {
			t.Errorf("read %q", data)
		}
		states[i] = s.keys()
		c.seq--
		if res := c.do(ops...); nfsstatus.Status(res.Status) != nfsstatus.ErrRetryUncachedRep {
			t.Errorf("the retry answers %d", res.Status)
		}
	}
	if states[0] != states[1] {
		t.Error("replicas differ by what they read")
	}
}
