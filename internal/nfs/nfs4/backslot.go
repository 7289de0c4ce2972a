package nfs4

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"

	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/wire/xdr"
)

const (
	// cbSequenceBytes is the length of CB_SEQUENCE4resok: a session and four numbers.
	cbSequenceBytes = 16 + 4*4
	// noteCallsEvery is after how many callbacks of a session the replicas are told their number.
	noteCallsEvery = 16
	// maxSeqProbes bounds one search for that number. The next callback goes on with it.
	maxSeqProbes = 4096
)

// backSlot is the first slot of a session's back channel. Callbacks are sent one at a time.
//
// Callbacks are not in the log, so only the client knows exactly at which number an earlier leader
// has left the slot. The tables know a number that is not far before it (Front.called).
type backSlot struct {
	busy chan struct{} // has an element while a callback is under way, and guards exact
	// last is a number that the client has seen; exact says that it has seen no later one.
	last  atomic.Uint32
	exact bool
}

// call sends a CB_COMPOUND of CB_SEQUENCE and op. Where the slot's number is not certain it is
// found by CB_SEQUENCE alone: a client may answer a number that it has seen with the reply that it
// gave then, which would look as if it had executed op (RFC 8881 section 2.10.6.1).
func (b *backSlot) call(ctx context.Context, conn BackChannel, id state.SessionID, info *state.SessionInfo, op []byte) ([]byte, error) {
	select {
	case b.busy <- struct{}{}:
		defer func() { <-b.busy }()
	case <-ctx.Done():
		return nil, errCallbackBusy
	}
	for range maxSeqProbes {
		var sent []byte
		if b.exact {
			sent = op
		}
		b.exact = false
		st, overall, result, err := b.try(ctx, conn, id, info, sent)
		if err != nil {
			return nil, err
		}
		switch st {
		case statusOK, errSeqFalseRetry, errRetryUncachedRep, errSeqMisordered:
			b.last.Add(1)
			b.exact = st != errSeqMisordered
		default:
			return nil, fmt.Errorf("%w: CB_SEQUENCE: %w", errCallbackRefused, st)
		}
		switch {
		case sent == nil || st != statusOK:
		case overall != statusOK:
			return nil, fmt.Errorf("%w: %w", errCallbackRefused, overall)
		default:
			return result, nil
		}
	}
	return nil, fmt.Errorf("%w: the number of its slot is not found yet", errCallbackRefused)
}

// try sends the compound once and returns the status of its CB_SEQUENCE, that of the whole, and the
// result of op, which may be nil (RFC 8881 sections 20.2 and 20.9).
func (b *backSlot) try(ctx context.Context, conn BackChannel, id state.SessionID, info *state.SessionInfo, op []byte) (seq, overall status, result []byte, err error) {
	minor, auth := decodeCallbackSec(info.CBSec)
	e := xdr.NewEncoder(make([]byte, 0, 128+len(op)))
	e.String("") // tag
	e.Uint32(minor)
	e.Uint32(0)                           // callback_ident
	e.Uint32(uint32(1 + min(len(op), 1))) // how many operations
	e.Uint32(opnumCBSequence)
	e.Fixed(id[:])
	e.Uint32(b.last.Load() + 1)
	e.Uint32(0)   // csa_slotid
	e.Uint32(0)   // csa_highest_slotid
	e.Bool(false) // csa_cachethis
	e.Uint32(0)   // csa_referring_call_lists
	e.Raw(op)
	reply, err := conn.Call(ctx, info.CBProgram, callbackVersion, cbProcCompound, &auth, e.Bytes())
	if err != nil {
		return 0, 0, nil, fmt.Errorf("nfs4: callback: %w", err)
	}
	d := xdr.NewDecoder(reply)
	overall = status(d.Uint32())
	d.Opaque(maxTagBytes)
	if n := d.Uint32(); d.Err() == nil && n == 0 {
		return 0, 0, nil, fmt.Errorf("%w: CB_COMPOUND: %w", errCallbackRefused, overall)
	}
	opnum, seq := d.Uint32(), status(d.Uint32())
	if d.Err() != nil || opnum != opnumCBSequence {
		return 0, 0, nil, fmt.Errorf("%w: malformed reply", errCallbackRefused)
	}
	if seq == statusOK && overall == errRetryUncachedRep { // Linux says so on the operation after CB_SEQUENCE
		seq = overall
	}
	if seq == statusOK {
		d.Fixed(cbSequenceBytes)
	}
	return seq, overall, d.Rest(), nil
}

// called returns the command that tells the replicas how far the callbacks of busy sessions have
// come, nil if there are none. The tables' lock and f.mu are held.
func (f *Front) called() (command []byte) {
	var busy []state.SessionID
	for id, s := range f.sessions {
		if info, st := f.p.tables.Session(id); st == statusOK && s.back.last.Load()-info.CBSeq >= noteCallsEvery {
			busy = append(busy, id)
		}
	}
	if busy == nil {
		return nil
	}
	slices.SortFunc(busy, func(a, b state.SessionID) int { return bytes.Compare(a[:], b[:]) })
	command = []byte{commandCalled}
	for _, id := range busy {
		command = binary.BigEndian.AppendUint32(append(command, id[:]...), f.sessions[id].back.last.Load())
	}
	return command
}
