package nfs4

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"

	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

const (
	// cbSequenceBytes is the length of CB_SEQUENCE4resok: a session and four numbers.
	cbSequenceBytes = 16 + 4*4
	// callbackSeqInterval is the number of callbacks after which a session's callback sequence
	// number is replicated.
	callbackSeqInterval = 16
	// maxSeqProbes limits the probes that one callback sends to find the slot's sequence number.
	// The next callback continues the search.
	maxSeqProbes = 4096
)

// backSlot is the first slot of a session's back channel. Callbacks are sent one at a time.
//
// Callbacks are not logged, so only the client knows the exact sequence number at which an earlier
// leader left the slot. The tables hold a slightly older number (see Leader.callbackSeqCommand).
type backSlot struct {
	busy chan struct{} // holds a token while a callback is in flight; guards seqIsExact
	// lastSeq is a sequence number that the client has seen. seqIsExact is true if lastSeq is known
	// to be the highest such number.
	lastSeq    atomic.Uint32
	seqIsExact bool
}

// callback is an operation for a client. The zero value sends only CB_SEQUENCE.
type callback struct {
	op []byte
	// referring lists requests whose replies the client must have processed before it executes op.
	// Until then it should answer NFS4ERR_DELAY (RFC 8881 section 2.10.6.3).
	referring []state.Call
}

// encodeReferring appends csa_referring_call_lists.
func (c *callback) encodeReferring(e *xdr.Encoder, id state.SessionID) {
	if len(c.referring) == 0 {
		e.Uint32(0)
		return
	}

	e.Uint32(1)
	e.Fixed(id[:])
	e.Uint32(uint32(len(c.referring)))
	for _, call := range c.referring {
		e.Uint32(call.Seq)
		e.Uint32(call.Slot)
	}
}

// call sends a CB_COMPOUND consisting of CB_SEQUENCE and op. If the slot's sequence number is
// uncertain, call first probes for it with CB_SEQUENCE alone. Otherwise the client might answer a
// used number with a cached reply, which would look as if it had executed op (RFC 8881 section
// 2.10.6.1).
func (b *backSlot) call(
	ctx context.Context, conn BackChannel, id state.SessionID, info *state.SessionInfo, op callback,
) ([]byte, error) {
	select {
	case b.busy <- struct{}{}:
		defer func() { <-b.busy }()
	case <-ctx.Done():
		return nil, errCallbackBusy
	}

	for range maxSeqProbes {
		// Without op, the compound is a probe.
		var sent callback
		if b.seqIsExact {
			sent = op
		}

		// If no reply arrives, there is no telling whether the client has used up the number.
		b.seqIsExact = false
		seqStatus, overall, result, err := b.try(ctx, conn, id, info, sent)
		if err != nil {
			return nil, err
		}

		// The search counts up from an old number, so NFS4ERR_SEQ_MISORDERED means that the client
		// is still ahead. The other three statuses show that the number just sent is its latest.
		switch seqStatus {
		case nfsstatus.OK, nfsstatus.ErrSeqFalseRetry, nfsstatus.ErrRetryUncachedRep, nfsstatus.ErrSeqMisordered:
			b.lastSeq.Add(1)
			b.seqIsExact = seqStatus != nfsstatus.ErrSeqMisordered
		default:
			return nil, fmt.Errorf("%w: CB_SEQUENCE: %w", errCallbackRefused, seqStatus)
		}

		wasProbe := sent.op == nil
		executed := !wasProbe && seqStatus == nfsstatus.OK
		if !executed {
			continue
		}
		if overall != nfsstatus.OK {
			return nil, fmt.Errorf("%w: %w", errCallbackRefused, overall)
		}
		return result, nil
	}
	return nil, fmt.Errorf("%w: the slot's sequence number has not been found yet", errCallbackRefused)
}

// try sends the compound once. It returns the status of CB_SEQUENCE, the overall status, and the
// result of sent.op, which may be nil (RFC 8881 sections 19.2 and 20.9).
func (b *backSlot) try(
	ctx context.Context, conn BackChannel, id state.SessionID, info *state.SessionInfo, sent callback,
) (seq, overall nfsstatus.Status, result []byte, err error) {
	minor, auth := decodeCallbackSec(info.CBSec)
	ops := uint32(1)
	if len(sent.op) > 0 {
		ops++
	}

	e := xdr.NewEncoder(make([]byte, 0, 128+len(sent.op)))
	e.String("") // tag
	e.Uint32(minor)
	e.Uint32(0) // callback_ident
	e.Uint32(ops)
	e.Uint32(opnumCBSequence)
	e.Fixed(id[:])
	e.Uint32(b.lastSeq.Load() + 1) // csa_sequenceid
	e.Uint32(0)                    // csa_slotid
	e.Uint32(0)                    // csa_highest_slotid
	e.Bool(false)                  // csa_cachethis
	sent.encodeReferring(e, id)
	e.Raw(sent.op)

	reply, err := conn.Call(ctx, info.CBProgram, callbackVersion, cbProcCompound, &auth, e.Bytes())
	if err != nil {
		return 0, 0, nil, fmt.Errorf("nfs4: callback: %w", err)
	}

	d := xdr.NewDecoder(reply)
	overall = nfsstatus.Status(d.Uint32())
	d.Opaque(maxTagBytes)
	results := d.Uint32()
	if d.Err() == nil && results == 0 {
		return 0, 0, nil, fmt.Errorf("%w: CB_COMPOUND: %w", errCallbackRefused, overall)
	}
	opnum := d.Uint32()
	seq = nfsstatus.Status(d.Uint32())
	if d.Err() != nil || opnum != opnumCBSequence {
		return 0, 0, nil, fmt.Errorf("%w: malformed reply", errCallbackRefused)
	}

	// Linux reports this error on the operation after CB_SEQUENCE.
	if seq == nfsstatus.OK && overall == nfsstatus.ErrRetryUncachedRep {
		seq = overall
	}
	if seq == nfsstatus.OK {
		d.Fixed(cbSequenceBytes)
	}
	return seq, overall, d.Rest(), nil
}

// callbackSeqCommand returns the command that replicates the callback sequence numbers that are at
// least callbackSeqInterval ahead of the replicated ones, or nil if there are none. The caller
// holds the tables' lock and f.mu.
func (f *Leader) callbackSeqCommand() (command []byte) {
	var busy []state.SessionID
	for id, session := range f.sessions {
		info, status := f.program.sessions.Session(id)
		if status == nfsstatus.OK && session.back.lastSeq.Load()-info.CBSeq >= callbackSeqInterval {
			busy = append(busy, id)
		}
	}
	if busy == nil {
		return nil
	}

	slices.SortFunc(busy, func(a, b state.SessionID) int { return bytes.Compare(a[:], b[:]) })
	command = []byte{commandCallbackSeq}
	for _, id := range busy {
		command = append(command, id[:]...)
		command = binary.BigEndian.AppendUint32(command, f.sessions[id].back.lastSeq.Load())
	}
	return command
}
