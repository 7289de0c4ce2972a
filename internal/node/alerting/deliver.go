package alerting

import (
	"context"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/notify"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
)

// deliverFrom has a data node send a message.
func (s *Service) deliverFrom(
	ctx context.Context, node uint64, channel *config.Channel, message *api.Notification,
) api.Delivery {
	if node == s.cfg.Identity.Node {
		return s.Deliver(ctx, channel.Name, message)
	}

	// The margin lets the other node report a timeout of its own.
	ctx, cancel := context.WithTimeout(ctx, notify.SendTimeout+5*peers.AnswerTimeout)
	defer cancel()

	failed := func(err error) api.Delivery {
		return api.Delivery{Channel: channel.Name, Node: s.cfg.Cluster.State().NodeName(node), Error: err.Error()}
	}
	client, err := s.cfg.Peers.Client(node, "" /* by */)
	if err != nil {
		return failed(err)
	}
	delivery, err := peerapi.OpDeliver.CallNamed(ctx, client.Conn, channel.Name, *message)
	if err != nil {
		return failed(err)
	}
	return delivery
}

// Deliver implements peerapi.OpDeliver. It sends a message from this node to the named channel.
func (s *Service) Deliver(ctx context.Context, name string, message *api.Notification) api.Delivery {
	failed := func(why string) api.Delivery {
		return api.Delivery{Channel: name, Node: s.cfg.Identity.Name, Error: why}
	}
	if s.cfg.Identity.Role != identity.RoleData {
		return failed("a witness sends no notifications")
	}

	channel := s.cfg.Cluster.State().Channel(name)
	if channel == nil {
		return failed("the node does not know this channel yet")
	}
	if err := channel.Spec.CheckFiles(s.cfg.NotifyDir); err != nil {
		return failed(err.Error())
	}

	delivery := s.cfg.Sender.Send(ctx, &channel.Spec, message)
	delivery.Node = s.cfg.Identity.Name
	return delivery
}

// Test implements api.OpTestAlerts.
func (s *Service) Test(ctx context.Context, request api.AlertTestRequest) ([]api.Delivery, error) {
	status := s.cfg.Status(ctx, false /* local */)
	return s.notifier.Test(ctx, &status, request.Channel)
}

// RecentFailovers returns the failover reports, newest first.
func (s *Service) RecentFailovers() []api.Failover {
	all := []api.Failover{}
	for _, r := range slices.Backward(s.cfg.Cluster.State().Reports) {
		all = append(all, r.Failover)
	}
	return all
}
