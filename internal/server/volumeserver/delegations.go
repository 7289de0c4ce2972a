package volumeserver

import (
	"context"
	"fmt"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume/schema"
)

// prepareHandover asks clients to return their delegations before a planned move, and logs the
// opens that only this node knows. It waits until ctx is done at most, while this node is still
// serving. Delegations that are not returned stay valid under the next leader.
func (cl *clientState) prepareHandover(ctx context.Context) {
	// The recall takes the volume's lock, which apply holds for as long as a disk hangs.
	done := make(chan struct{})
	cl.host.Run(func(context.Context) {
		defer close(done)
		if err := cl.gate.LogOpens(ctx); err != nil {
			cl.log.Info("not all opens were logged before the move; the next leader treats it as a failover",
				"err", err)
		}
		if err := cl.gate.RecallDelegations(ctx); err != nil {
			cl.log.Info("not all delegations were returned before the move; "+
				"clients that need these files may wait for the holders", "err", err)
		}
	})

	_ = wait.For(ctx, done)
}

// rereading returns what delegations of old files would save, or nil if that is little.
func (cl *clientState) rereading() *api.Rereading {
	estimate := cl.gate.Rereading()
	if estimate == nil {
		return nil
	}
	return &api.Rereading{Requests: estimate.Requests, Avoidable: estimate.Avoidable, Hours: estimate.Hours}
}

// reportLosses records events for the client locks and delegations that this node has revoked since
// the last call.
func (cl *clientState) reportLosses() {
	losses := cl.nfs4.TakeLosses()
	if len(losses) == 0 {
		return
	}

	cl.work.Go(func() {
		var inos []schema.Ino
		for _, loss := range losses {
			if loss.Ino != 0 {
				inos = append(inos, loss.Ino)
			}
		}

		// Without a path, the event names the inode.
		paths, _ := cl.namer.paths(cl.ctx, inos)
		for _, loss := range losses {
			text := lossText(&loss, paths[loss.Ino])
			cl.log.Warn(text)
			cl.host.Note(event.Event{
				Kind: event.Client, Severity: event.Warning, Volume: cl.name, Node: cl.node.Name, Text: text,
			})
		}
	})
}

// lossText describes revoked client state. path is the path of the first affected file, or empty if
// unknown.
func lossText(loss *nfs4.Loss, path string) string {
	client := fmt.Sprintf("client %q at %s", loss.Owner, loss.Addr)
	if loss.Kind == locks.RevokedAll {
		return client + " was silent, and all its locks and delegations were revoked"
	}

	file := fmt.Sprintf("%q", path)
	if path == "" {
		file = fmt.Sprintf("inode %d", loss.Ino)
	}
	if loss.Count > 1 {
		file += fmt.Sprintf(" and %d more", loss.Count-1)
	}

	if loss.Kind == locks.RevokedUnreturnable {
		return fmt.Sprintf("%s lost its delegation of %s, and any locks under it, because a user who had "+
			"the file open may no longer open it", client, file)
	}
	return fmt.Sprintf("%s did not respond, and its %s of %s was revoked because another client needed it",
		client, loss.Kind, file)
}
