package clustergroup

import (
	"context"
	"fmt"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// seal tracks the commands that this node has sealed as the cluster leader.
type seal struct {
	mu    wait.Mutex // serializes proposals, so that counts increase in log order
	count uint64     // sequence number of the last sealed command
	// rotation is the last cluster.Rotate that this node has proposed, or nil.
	rotation *command
}

// submit seals and proposes a command.
func (g *Member) submit(ctx context.Context, cmd cluster.Command, tracked *command) error {
	g.seal.mu.Lock()
	defer g.seal.mu.Unlock()

	// The outcome of a rotation decides which key must seal the next command.
	if g.seal.rotation != nil {
		select {
		case <-g.seal.rotation.done:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	g.seal.rotation = nil
	if cmd.Rotate != nil {
		g.seal.rotation = tracked
	}

	state := g.State()
	clusterKey := g.cfg.Vault.ClusterKey(state)
	sealed := clusterKey != nil
	if sealed {
		// The count must exceed those of the applied commands and of this node's commands in
		// flight, or the command is rejected as a replay.
		g.seal.count = max(g.seal.count, state.Count) + 1
		cmd.Count = g.seal.count
	}

	entry, err := cmd.Encode()
	if err != nil {
		return err
	}
	if sealed {
		entry = cluster.NewSealer(clusterKey).Seal(entry)
	}

	if len(entry) > maxEntryBytes {
		return fmt.Errorf("%w: the change is %d bytes and the limit is %d; split it into smaller changes",
			replica.ErrTooLarge, len(entry), maxEntryBytes)
	}
	return g.replica.Propose(ctx, entry)
}
