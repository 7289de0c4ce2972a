package node

import (
	"context"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/node/disk"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
)

// noticeTimeout bounds the delivery of a notice, for which a failing node delays its exit.
const noticeTimeout = 300 * time.Millisecond

// announce tells the other data nodes why this node has stopped serving, for their reports of the
// failovers. It touches no disk.
func (n *Node) announce(notice peerapi.Notice) {
	ctx, cancel := context.WithTimeout(n.ctx, noticeTimeout+n.pace.Slack())
	defer cancel()

	var calls sync.WaitGroup
	for _, other := range n.state().Nodes {
		if other.Number == n.id.Node || other.Role != cluster.RoleData || !n.transport.Connected(other.Number) {
			continue
		}
		calls.Go(func() {
			if client, err := n.peers.Client(other.Number, "" /* by */); err == nil {
				_, _ = peerapi.OpNotice.Call(ctx, client.Conn, notice) // without it, a report is only less exact
			}
		})
	}
	calls.Wait()
}

// announceSoon is like announce, but does not block. It does nothing while the node is starting.
func (n *Node) announceSoon(notice peerapi.Notice) {
	if n.announces.Load() {
		n.work.Go(func() { n.announce(notice) })
	}
}

// receiveNotice implements peerapi.OpNotice.
func (n *Node) receiveNotice(ctx context.Context, notice peerapi.Notice) (api.None, error) {
	n.notices.Add(apiserver.CallerOf(ctx).Node, notice.Volume, notice.Cause)
	return api.None{}, nil
}

// diskFault describes an error as a fault of this node's disk, or returns "" if it is none.
func (n *Node) diskFault(err error) string {
	switch {
	case capacity.IsFull(err):
		return "the disk of node " + n.id.Name + " was full"
	case disk.IsBreakage(err):
		return "the disk of node " + n.id.Name + " failed"
	}
	return ""
}

// announceFailedCopy announces that a volume's replica has stopped. It leaves out the error, which
// may name files.
func (n *Node) announceFailedCopy(volume uint32, err error) {
	cause := n.diskFault(err)
	if cause == "" && volumeserver.DiskFailed(err) {
		cause = "the copy on node " + n.id.Name + " could not be read or written"
	} else if cause == "" {
		cause = "the copy on node " + n.id.Name + " stopped after an error"
	}
	n.announceSoon(peerapi.Notice{Volume: volume, Cause: cause})
}

// announceLostDisk implements disk.Config.OnLoss.
func (n *Node) announceLostDisk(failed bool) {
	what := " was no longer mounted or readable"
	if failed {
		what = " failed"
	}
	n.announceSoon(peerapi.Notice{Cause: "the disk of node " + n.id.Name + what})
}
