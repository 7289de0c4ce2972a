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
	a := &alerts{
		id:        n.id,
		cluster:   n.cluster,
		peers:     n.peers,
		status:    n.Status,
		sender:    notify.Sender{Stored: n.secrets.Open},
		notifyDir: n.local.NotifyDir(),
		log:       n.log,
		ctx:       n.ctx,
	}
	a.notifier = notify.New(notify.Config{
		State: n.state,
		Send:  a.deliverFrom,
		FS:    vfs.OS(),
		File:  filepath.Join(n.local.Data, notifiedFile),
		Log:   n.log,
		Record: func(ctx context.Context, sent *cluster.Notified) error {
			_, err := n.cluster.Do(ctx, n.id.Name, cluster.Command{Notified: sent})
			return err
		},
	})
	return a
}

// deliverFrom has a data node send a message.
func (a *alerts) deliverFrom(
	ctx context.Context, node uint64, channel *config.Channel, message *api.Notification,
) api.Delivery {
	if node == a.id.Node {
		return a.deliver(ctx, channel.Name, message)
	}

	// The margin lets the other node report a timeout of its own.
	ctx, cancel := context.WithTimeout(ctx, notify.SendTimeout+5*peers.AnswerTimeout)
	defer cancel()

	failed := func(err error) api.Delivery {
		return api.Delivery{Channel: channel.Name, Node: a.cluster.State().NodeName(node), Error: err.Error()}
	}
	client, err := a.peers.Client(node, "" /* by */)
	if err != nil {
		return failed(err)
	}
	delivery, err := peerapi.OpDeliver.CallNamed(ctx, client.Conn, channel.Name, *message)
	if err != nil {
		return failed(err)
	}
	return delivery
}

// deliver implements peerapi.OpDeliver. It sends a message from this node to the named channel.
func (a *alerts) deliver(ctx context.Context, name string, message *api.Notification) api.Delivery {
	failed := func(why string) api.Delivery {
		return api.Delivery{Channel: name, Node: a.id.Name, Error: why}
	}
	if a.id.Role != identity.RoleData {
		return failed("a witness sends no notifications")
	}

	channel := a.cluster.State().Channel(name)
	if channel == nil {
		return failed("the node does not know this channel yet")
	}
	if err := channel.Spec.CheckFiles(a.notifyDir); err != nil {
		return failed(err.Error())
	}

	delivery := a.sender.Send(ctx, &channel.Spec, message)
	delivery.Node = a.id.Name
	return delivery
}

// test implements api.OpTestAlerts.
func (a *alerts) test(ctx context.Context, request api.AlertTestRequest) ([]api.Delivery, error) {
	status := a.status(ctx, false /* local */)
	return a.notifier.Test(ctx, &status, request.Channel)
}

// recentFailovers returns the failover reports, newest first.
func (a *alerts) recentFailovers() []api.Failover {
	all := []api.Failover{}
	for _, r := range slices.Backward(a.cluster.State().Reports) {
		all = append(all, r.Failover)
	}
	return all
}
