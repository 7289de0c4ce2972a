package nfs4

import (
	"encoding/binary"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

// benchRead measures a compound on the read path, from the parsed call to the encoded reply.
func benchRead(b *testing.B, bytes int64, ops func(c *client, fh []byte) []nfsv4.NfsArgop4) {
	client, req := benchRequest(b, ops)
	var e xdr.Encoder
	e.Reset(make([]byte, 0, 2<<20))
	buf := e.Bytes()

	b.SetBytes(bytes)
	b.ReportAllocs()
	for b.Loop() {
		e.Reset(buf)
		if client.program.Mutates(req) {
			b.Fatal("the compound counts as mutating, want read-only")
		}
		_ = client.volume.Read(req, &e) // checkBenchReply catches a failure
	}

	checkBenchReply(b, e.Bytes())
}

// benchRequest returns a new server's client, and its request with ops on a file of 1 MiB.
func benchRequest(b *testing.B, ops func(c *client, fh []byte) []nfsv4.NfsArgop4) (*client, *volume.Request) {
	b.Helper()
	s := newServer(b)
	caller := s.newClient("bench")
	fh := caller.create("f", string(make([]byte, 1<<20)))

	seq := caller.sequence()
	seq.Opsequence.SaCachethis = false // a READ is too large for that
	args := encodeCompound(b, 2, append([]nfsv4.NfsArgop4{seq}, ops(caller, fh)...))

	req := &volume.Request{Client: testClient, Time: s.now, Rules: s.rules}
	if err := rpc.ParseCall(s.record(procCompound, args), &req.Call); err != nil {
		b.Fatal(err)
	}
	return caller, req
}

func checkBenchReply(b *testing.B, reply []byte) {
	b.Helper()
	_, results, err := rpc.ParseReply(reply)
	if err != nil || binary.BigEndian.Uint32(results) != 0 {
		b.Fatalf("got the reply %x and error %v, want NFS4_OK", results[:min(len(results), 100)], err)
	}
}

func BenchmarkGetattr(b *testing.B) {
	benchRead(b, 0, func(_ *client, fh []byte) []nfsv4.NfsArgop4 {
		return []nfsv4.NfsArgop4{
			putfh(fh),
			getattr(attrType, attrChange, attrSize, attrFSID, attrFileID, attrMode, attrNumLinks, attrOwner,
				attrOwnerGroup, attrSpaceUsed, attrTimeAccess, attrTimeMetadata, attrTimeModify, attrMountedOnFileID),
		}
	})
}

func BenchmarkLookup(b *testing.B) {
	benchRead(b, 0, func(c *client, _ []byte) []nfsv4.NfsArgop4 {
		return []nfsv4.NfsArgop4{
			putfh(c.data()), lookup("f"), getfh(),
			getattr(attrType, attrChange, attrSize, attrFSID, attrFileID, attrMode),
		}
	})
}

func BenchmarkRead4K(b *testing.B) { benchReadBytes(b, 4<<10) }
func BenchmarkRead1M(b *testing.B) { benchReadBytes(b, 1<<20) }

func benchReadBytes(b *testing.B, n uint32) {
	benchRead(b, int64(n), func(_ *client, fh []byte) []nfsv4.NfsArgop4 {
		return []nfsv4.NfsArgop4{putfh(fh), read(nfsv4.Stateid4{}, 0, n)}
	})
}

// BenchmarkWrite4K measures classification and apply of a log entry.
func BenchmarkWrite4K(b *testing.B) {
	writer, req := benchRequest(b, func(_ *client, fh []byte) []nfsv4.NfsArgop4 {
		return []nfsv4.NfsArgop4{
			putfh(fh), write(nfsv4.Stateid4{}, 0, string(make([]byte, 4096))),
			getattr(attrChange, attrSize, attrTimeMetadata, attrTimeModify),
		}
	})

	// The entry is encoded once, and each round gives it the next sequence number in place.
	seqAt := len(encodeCompound(b, 2, nil)) + 4 + 16 // operation number, session id
	e := volume.Entry{
		Kind:   volume.EntryCall,
		Client: testClient,
		Rules:  writer.rules,
		Time:   writer.now,
		Call:   rpctest.MustParse(writer.record(procCompound, req.Call.Args)),
	}
	entry := e.Encode()
	args := entry[len(entry)-len(req.Call.Args):]
	index := writer.volume.Applied()

	b.SetBytes(4096)
	b.ReportAllocs()
	var reply []byte
	for b.Loop() {
		writer.seq++
		binary.BigEndian.PutUint32(args[seqAt:], writer.seq)
		if !writer.program.Mutates(req) {
			b.Fatal("the compound counts as read-only, want mutating")
		}

		index++
		var err error
		if reply, err = writer.volume.Apply(index, entry); err != nil {
			b.Fatal(err)
		}
	}

	checkBenchReply(b, reply)
}
