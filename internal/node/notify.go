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

func (n *Node) newAlerts() *alerts {
	a := &alerts{id: n.id, cluster: n.cluster, peers: n.peers, status: n.Status, dir: n.local.NotifyDir(), log: n.log, ctx: n.ctx}
	a.notifier = notify.New(notify.Config{
		State: n.state, Send: a.deliverFrom, FS: vfs.OS(), File: filepath.Join(n.local.Data, notifiedFile), Log: n.log,
		Record: func(ctx context.Context, sent *cluster.Notified) error {
			_, err := n.cluster.Do(ctx, n.id.Name, cluster.Command{Notified: sent})
			return err
		},
	})
	return a
}

// deliverFrom has a data node send a message.
func (a *alerts) deliverFrom(ctx context.Context, node uint64, ch *config.Channel, m *api.Notification) api.Delivery {
	if node == a.id.Node {
		return a.deliver(ctx, ch.Name, m)
	}
	ctx, cancel := context.WithTimeout(ctx, notify.SendTimeout+5*peers.AnswerTimeout)
	defer cancel()
	var d api.Delivery
	c, err := a.peers.Client(node, "")
	if err == nil {
		d, err = peerapi.OpDeliver.CallNamed(ctx, c.Conn, ch.Name, *m)
	}
	if err != nil {
		return api.Delivery{Channel: ch.Name, Node: a.cluster.State().NodeName(node), Error: err.Error()}
	}
	return d
}

// deliver implements peerapi.OpDeliver.
func (a *alerts) deliver(ctx context.Context, channel string, m *api.Notification) api.Delivery {
	d := api.Delivery{Channel: channel, Error: "the node does not know this channel yet"}
	if ch := a.cluster.State().Channel(channel); a.id.Role != identity.RoleData {
		d.Error = "a witness sends no notifications"
	} else if ch != nil {
		if err := ch.Spec.CheckFiles(a.dir); err != nil {
			d.Error = err.Error()
		} else {
			d = notify.Sender{}.Send(ctx, &ch.Spec, m)
		}
	}
	d.Node = a.id.Name
	return d
}

// test implements api.OpTestAlerts.
func (a *alerts) test(ctx context.Context, q api.AlertTestRequest) ([]api.Delivery, error) {
	s := a.status(ctx, false)
	return a.notifier.Test(ctx, &s, q.Channel)
}

// recentFailovers returns the failover reports, newest first.
func (a *alerts) recentFailovers() []api.Failover {
	all := []api.Failover{}
	for _, r := range slices.Backward(a.cluster.State().Reports) {
		all = append(all, r.Failover)
	}
	return all
}
