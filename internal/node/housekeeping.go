package node

import (
	"context"
	"fmt"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/raft/replica"
)

const (
	// housekeepingInterval is how often a node checks whether the cluster's record of it is current
	// and whether its certificate needs renewal.
	housekeepingInterval = 10 * time.Second
	// housekeepingTimeout limits the duration of one attempt.
	housekeepingTimeout = 15 * time.Second
)

// housekeeping reports this node's release and disks to the cluster and renews its certificate,
// until the node stops.
func (n *Node) housekeeping() {
	t := time.NewTicker(housekeepingInterval)
	defer t.Stop()
	for n.ctx.Err() == nil {
		changed := n.cluster.Changes.Next()
		ctx, cancel := context.WithTimeout(n.ctx, housekeepingTimeout)
		if err := n.housekeepingOnce(ctx); err != nil && n.ctx.Err() == nil {
			n.log.Info("failed to update the cluster's record of this node; retrying", "err", err)
		}
		cancel()
		if !replica.IsWitness(n.id.Node) { // a witness holds no data and should stay small
			if err := n.data.space.KeepBallast(); err != nil {
				n.log.Info("failed to create the ballast; retrying", "err", err)
			}
		}
		select {
		case <-changed:
		case <-t.C:
		case <-n.ctx.Done():
		}
	}
}

func (n *Node) housekeepingOnce(ctx context.Context) error {
	self := n.state().Node(n.id.Node)
	if self == nil {
		return nil // there is no state yet, or this node was removed
	}
	n.peers.Resolve(ctx)
	if err := n.reportDropped(ctx); err != nil {
		return err
	}
	if n.platform.Now().After(identity.RenewAt(n.creds.Certificate())) {
		if err := n.renew(ctx); err != nil {
			return err
		}
	}
	cert, disks := n.creds.Self(), n.workingDiskNames()
	report := cluster.ReportNode{
		Number: n.id.Node, Peer: n.id.PeerAddress, Release: n.release, MaxVersion: clusterversion.Newest,
		Serial: cert.Serial, Expires: n.creds.Certificate().NotAfter, Disks: &disks,
	}
	if self.Peer == report.Peer && self.Release == report.Release && self.MaxVersion == report.MaxVersion && self.Serial == report.Serial && slices.Equal(self.Disks, disks) {
		return nil
	}
	cmd := cluster.Command{ReportNode: &report}
	if self.Peer != report.Peer && n.cluster.Leader() == 0 {
		if n.doOnAnyPeer(ctx, cmd) {
			return nil
		}
	}
	r, err := n.cluster.Do(ctx, self.Name, cmd)
	if err != nil {
		return err
	}
	return r.Err()
}

// doOnAnyPeer executes a command on any other reachable node. It is needed when this node's address
// has changed: no peer can reach this node, so it cannot learn which node is the leader.
func (n *Node) doOnAnyPeer(ctx context.Context, cmd cluster.Command) bool {
	s := n.state()
	for i := range s.Nodes {
		if s.Nodes[i].Number == n.id.Node {
			continue
		}
		c, err := n.peers.Client(s.Nodes[i].Number, "")
		if err != nil {
			continue
		}
		if _, err := c.Do(ctx, cmd); err == nil {
			return true
		}
	}
	return false
}

// reportDropped notifies the cluster of replicas that this node has discarded so that they can be
// rebuilt.
func (n *Node) reportDropped(ctx context.Context) error {
	s := n.state()
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if _, has := n.ledger.Get(uint64(v.ID)); has || !slices.Contains(v.Rebuild, n.id.Node) && !slices.Contains(v.Excluded, n.id.Node) || slices.Contains(v.ReplicaNodes(), n.id.Node) {
			continue
		}
		r, err := n.cluster.Do(ctx, n.id.Name, cluster.Command{CopyDropped: &cluster.CopyDropped{Volume: v.ID, Node: n.id.Node}})
		if err == nil {
			err = r.Err()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkRenewed returns an error if a new certificate must not be stored. The node must be able to
// start with it, and it must not expire before the current certificate.
func checkRenewed(creds *identity.Credentials, r api.CertificateResult) error {
	next, err := identity.NewCredentials([]byte(r.Certificate), creds.Key(), []byte(r.CA))
	if err != nil {
		return fmt.Errorf("the new certificate of this node cannot be used: %w", err)
	}
	if had, has := creds.Certificate().NotAfter, next.Certificate().NotAfter; has.Before(had) {
		return fmt.Errorf("the new certificate of this node would expire on %s, before its current certificate (%s): the clock of the data node that signed it is behind; correct that clock",
			has.Local().Format(time.DateTime), had.Local().Format(time.DateTime))
	}
	return nil
}

// renew obtains a new certificate for this node from a data node.
func (n *Node) renew(ctx context.Context) error {
	request, err := identity.NewRequest(n.creds.Key(), n.id.Name)
	if err != nil {
		return err
	}
	r, err := n.joinService.NodeCertificate(ctx, n.id.Node, string(request))
	if err != nil {
		return err
	}
	if err := checkRenewed(n.creds, r); err != nil {
		return err
	}
	n.id.Certificate, n.id.CA = []byte(r.Certificate), []byte(r.CA)
	if err := n.id.Save(identity.Dir(n.local.Data)); err != nil {
		return err
	}
	if err := n.creds.Update(n.id.Certificate, n.id.CA); err != nil {
		return err
	}
	n.log.Info("this node has a new certificate", "expires", r.Expires)
	return nil
}
