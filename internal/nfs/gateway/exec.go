package gateway

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

// ErrInterrupted is returned by Exec if the node stopped leading after the entry was proposed. The
// entry may still be applied. It wraps ErrNotServing, because the remedy is the same: repeat the
// request on the next leader.
var ErrInterrupted = fmt.Errorf("%w any longer, and the request may or may not have taken effect", ErrNotServing)

// Exec proposes an entry, waits until it has been applied, and returns the error that its reply
// holds, if any. kind must be one whose replies volume.Outcome can decode. If ctx ends first, the
// entry may still be applied. It can return AwaitLog.
func (g *Gateway) Exec(ctx context.Context, kind volume.EntryKind, payload []byte) error {
	_, err := g.ExecAll(ctx, kind, [][]byte{payload})
	return err
}

// ExecAll is like Exec for several entries, which it proposes in order before it waits for any. It
// returns the first error, and the number of entries before that one. Those after it may have been
// applied too.
func (g *Gateway) ExecAll(ctx context.Context, kind volume.EntryKind, payloads [][]byte) (succeeded int, err error) {
	var outcomes []func(context.Context) error
	for _, payload := range payloads {
		outcome, proposeErr := g.beginExec(kind, payload)
		if proposeErr != nil {
			err = proposeErr
			break
		}
		outcomes = append(outcomes, outcome)
	}

	// Every outcome is awaited, so that no entry is still on its way when the caller repeats it.
	succeeded = len(outcomes)
	for i, outcome := range outcomes {
		if failure := outcome(ctx); failure != nil && i < succeeded {
			succeeded = i
			err = failure
		}
	}
	return succeeded, err
}

// beginExec proposes an entry. Unless that fails, the caller must call outcome, which waits for it.
func (g *Gateway) beginExec(kind volume.EntryKind, payload []byte) (outcome func(context.Context) error, _ error) {
	budget := g.cfg.Budget()

	// Entries of the other kinds need no reservation: they are small, and may be what frees space.
	reserved := 0
	if kind == volume.EntryReceive || kind == volume.EntryAudit {
		if budget.Exhausted {
			return nil, schema.DiskFull(g.cfg.Volume.Name())
		}
		reserved = len(payload)
		if err := g.reserve(&budget, reserved); err != nil {
			return nil, err
		}
	}

	entry := volume.Entry{
		Kind:     kind,
		Proposal: g.nextProposal(),
		Time:     g.cfg.Clock.WallNS(),
		Random:   g.cfg.Clock.Random(),
		Room:     budget.Room,
		Payload:  payload,
	}

	replied := make(chan []byte, 1)
	done := func(reply []byte) { replied <- bytes.Clone(reply) }
	g.register(entry.Proposal, waiter{reservedBytes: reserved, done: done})

	// The waiter is registered first, so that no Follow after this check can miss it.
	if g.servingLeadership() == nil {
		g.takeWaiter(entry.Proposal)
		return nil, ErrNotServing
	}
	if err := g.cfg.Raft.Propose(entry.Encode()); err != nil {
		g.takeWaiter(entry.Proposal)
		return nil, errors.Join(ErrNotServing, err)
	}

	return func(ctx context.Context) error {
		defer g.takeWaiter(entry.Proposal)
		select {
		case reply := <-replied:
			if reply == nil {
				// Follow has dropped the waiter.
				return ErrInterrupted
			}
			return volume.Outcome(reply)
		case <-ctx.Done():
			return ctx.Err()
		}
	}, nil
}
