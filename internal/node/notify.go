package node

import (
	"context"
	"path/filepath"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/notify"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/storage/vfs"
)

// notifiedFile, in the data directory, is notify.Config.File.
const notifiedFile = "notified.json"

func (n *Node) newNotifier() *notify.Notifier {
	return notify.New(notify.Config{
		State: n.state, Send: n.deliverFrom, FS: vfs.OS(), File: filepath.Join(n.local.Data, notifiedFile), Log: n.log,
		Record: func(ctx context.Context, sent *cluster.Notified) error {
			_, err := n.cluster.Do(ctx, n.id.Name, cluster.Command{Notified: sent})
			return err
		},
	})
}

// deliverFrom has a data node send a message.
func (n *Node) deliverFrom(ctx context.Context, node uint64, ch *config.Channel, m *api.Notification) api.Delivery {
	if node == n.id.Node {
		return n.deliver(ctx, ch.Name, m)
	}
	ctx, cancel := context.WithTimeout(ctx, notify.SendTimeout+5*peers.AnswerTimeout)
	defer cancel()
	var d api.Delivery
	c, err := n.peers.Client(node, "")
	if err == nil {
		d, err = peerapi.OpDeliver.CallNamed(ctx, c.Conn, ch.Name, *m)
	}
	if err != nil {
		return api.Delivery{Channel: ch.Name, Node: n.nodeName(node), Error: err.Error()}
	}
	return d
}

// deliver implements peerapi.OpDeliver.
func (n *Node) deliver(ctx context.Context, channel string, m *api.Notification) api.Delivery {
	d := api.Delivery{Channel: channel, Error: "the node does not know this channel yet"}
	if ch := n.state().Channel(channel); n.id.Role != identity.RoleData {
		d.Error = "a witness sends no notifications"
	} else if ch != nil {
		if err := ch.Spec.CheckFiles(n.local.NotifyDir()); err != nil {
			d.Error = err.Error()
		} else {
			d = notify.Sender{}.Send(ctx, &ch.Spec, m)
		}
	}
	d.Node = n.id.Name
	return d
}

// testAlerts implements api.OpTestAlerts.
func (n *Node) testAlerts(ctx context.Context, q api.AlertTestRequest) ([]api.Delivery, error) {
	s := n.Status(ctx, false)
	return n.notifier.Test(ctx, &s, q.Channel)
}

// recentFailovers returns the failover reports, newest first.
func (n *Node) recentFailovers() []api.Failover {
	all := []api.Failover{}
	for _, r := range slices.Backward(n.state().Reports) {
		all = append(all, r.Failover)
	}
	return all
}
