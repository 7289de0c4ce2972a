//go:build !race

package volumeserver

import (
	"bytes"
	"encoding/binary"
	"os"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/storage/wal"
	"holdfast/internal/wire/nfsclient"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

const (
	recordMarkBytes = 4
	appendTime      = time.Millisecond
)

// slowLogHost makes appends take virtual time, so that the sizes of batches do not depend on the
// scheduler.
type slowLogHost struct{ Host }

func (h slowLogHost) NewReplica(vol *cluster.Volume, cfg replica.Config) (*replica.Replica, error) {
	cfg.Log = slowLog{Log: cfg.Log}
	return h.Host.NewReplica(vol, cfg)
}

type slowLog struct{ durable.Log }

func (l slowLog) Append(batch wal.Batch) error {
	time.Sleep(appendTime)
	return l.Log.Append(batch)
}

// writeRounds returns rounds of calls that each repeat a client's small WRITE on all slots, as new
// requests.
func (r *readRig) writeRounds(count int) (rounds [][]byte) {
	ctx := r.t.Context()
	file, err := r.client.Open(ctx, r.client.Root(), "f", nfsclient.OpenOptions{Write: true})
	r.check(err)
	r.check(file.Write(ctx, r.data, testReadBytes))

	record := *r.machine.last.Load()
	call := rpctest.MustParse(record[recordMarkBytes:])
	sequence := make([]byte, 12) // sa_sequenceid, sa_slotid and sa_highest_slotid
	if call.Vers == 4 {
		d := xdr.NewDecoder(call.Args)
		d.Opaque(100)     // the tag
		d.Fixed(3*4 + 16) // the minor version, the number of operations, SEQUENCE and its session
		sequence = record[len(record)-d.Remaining():]
	}
	var lastSeq [testSlots]uint32
	lastSeq[binary.BigEndian.Uint32(sequence[4:])] = binary.BigEndian.Uint32(sequence)

	for range count {
		var round bytes.Buffer
		for slot := range uint32(testSlots) {
			call.XID++
			lastSeq[slot]++
			binary.BigEndian.PutUint32(record[recordMarkBytes:], call.XID)
			binary.BigEndian.PutUint32(sequence, lastSeq[slot])
			binary.BigEndian.PutUint32(sequence[4:], slot)
			binary.BigEndian.PutUint32(sequence[8:], testSlots-1)
			round.Write(record)
		}
		rounds = append(rounds, round.Bytes())
	}
	return rounds
}

// successes returns the number of replies with the status OK that the server has sent.
func (r *readRig) successes() (count int) {
	sent, err := os.ReadFile(r.socket.output.Name())
	r.check(err)

	for len(sent) > 0 {
		const lastFragment = 1 << 31
		end := recordMarkBytes + binary.BigEndian.Uint32(sent)&^lastFragment
		_, results, err := rpc.ParseReply(sent[recordMarkBytes:end])
		r.check(err)
		if binary.BigEndian.Uint32(results) == 0 {
			count++
		}
		sent = sent[end:]
	}
	return count
}

// TestWriteAllocations counts the allocations of a small WRITE with a full queue, from the socket
// through the log and the store to the reply. Followers would add some for each batch.
func TestWriteAllocations(t *testing.T) {
	for _, version := range []string{"3", "4.1"} {
		t.Run(version, func(t *testing.T) {
			slowDown := func(cfg *Config) { cfg.Host = slowLogHost{Host: cfg.Host} }
			withReadRig(t, version, testReadBytes, checkWriteAllocations, slowDown)
		})
	}
}

func checkWriteAllocations(t *testing.T, rig *readRig) {
	const runs, limit = 10, 30
	rounds := rig.writeRounds(runs + 1) // AllocsPerRun warms up with one more

	allocations := testing.AllocsPerRun(runs, func() {
		rig.send(rounds[0])
		rounds = rounds[1:]
		time.Sleep(3 * appendTime)
	}) / testSlots

	if got, want := rig.successes(), (runs+1)*testSlots; got != want {
		t.Fatalf("%d WRITEs have succeeded, want %d", got, want)
	}
	t.Logf("%.1f allocations for each WRITE", allocations)
	if allocations > limit {
		t.Errorf("want at most %d allocations", limit)
	}
}
