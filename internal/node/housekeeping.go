package node

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/clock"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/admission"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/disk"
	"holdfast/internal/node/vault"
	"holdfast/internal/storage/ledger"
)

const (
	// housekeepingInterval is how often a node checks whether the cluster's record of it is current
	// and whether its certificate needs renewal.
	housekeepingInterval = 10 * time.Second
	// housekeepingTimeout limits the duration of one attempt.
	housekeepingTimeout = 15 * time.Second
	// housekeepingBackoff is the first pause after an attempt that has failed or sent a report.
	housekeepingBackoff = 50 * time.Millisecond
	// futileRenewalPause follows a renewal whose certificate is already due, as happens when this
	// node's clock is months ahead of the signer's.
	futileRenewalPause = time.Hour
)

// housekeeper keeps the cluster's record of this node, and the node's certificate, up to date.
type housekeeper struct {
	id          *identity.Identity
	creds       *identity.Credentials
	vault       *vault.Vault
	release     string
	cluster     *clustergroup.Member
	peers       *peers.Peers
	joinService *admission.Service
	ledger      *ledger.Ledger
	disks       *disk.Set
	clock       clock.Clock
	log         *slog.Logger

	nextRenewal time.Time // the earliest, on the monotonic clock
	sentReport  bool      // whether the current attempt has sent a report
}

// run reports this node's release and disks to the cluster and renews its certificate, until the
// node stops.
func (h *housekeeper) run(ctx context.Context) {
	ticker := time.NewTicker(housekeepingInterval)
	defer ticker.Stop()

	var backoff time.Duration
	for ctx.Err() == nil {
		changed := h.cluster.Changes.Next()
		began := time.Now()
		h.sentReport = false

		limited, cancel := context.WithTimeout(ctx, housekeepingTimeout+pace.From(ctx).Slack())
		err := h.once(limited)
		if err != nil && ctx.Err() == nil {
			h.log.Info("failed to update the cluster's record of this node; retrying", "err", err)
		}
		cancel()

		// Every command changes the state, even a refused one, and so wakes this loop again.
		// Without a pause, a report that has no effect would be repeated at full speed.
		if err != nil || h.sentReport {
			backoff = max(2*backoff, housekeepingBackoff)
			backoff = min(backoff, housekeepingInterval)
			wait.Pause(ctx, backoff-time.Since(began))
		} else {
			backoff = 0
		}

		select {
		case <-changed:
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// once makes one attempt at everything that is due.
func (h *housekeeper) once(ctx context.Context) error {
	self := h.cluster.State().Node(h.id.Node)
	if self == nil {
		return nil // there is no state yet, or this node was removed
	}

	if err := h.vault.Save(ctx, h.cluster); err != nil {
		h.log.Warn("failed to save this node's new keys; retrying", "err", err)
	}

	h.peers.Resolve(ctx)
	h.renewIfDue(ctx)
	if err := h.reportDropped(ctx); err != nil {
		return err
	}
	if err := h.reportChanges(ctx, self); err != nil {
		return err
	}
	return h.reportMoved(ctx)
}

// reportMoved notifies the cluster of replicas that are on another disk than it has on record.
func (h *housekeeper) reportMoved(ctx context.Context) error {
	state := h.cluster.State()
	if state.Version < clusterversion.DiskMoves {
		return nil
	}

	for i := range state.Volumes {
		vol := &state.Volumes[i]
		entry, held := h.ledger.Get(uint64(vol.ID))
		moved := held && entry.Disk != vol.DiskOn(h.id.Node)

		// The old directory goes once the replica has opened on its new disk.
		if entry.Leftover != nil && h.disks.InUse(*entry.Leftover) {
			continue
		}
		if !moved || !slices.Contains(vol.DataMembers(), h.id.Node) {
			continue
		}

		h.sentReport = true
		cmd := cluster.Command{CopyMoved: &cluster.CopyMoved{Volume: vol.ID, Node: h.id.Node, Disk: entry.Disk}}
		if err := h.do(ctx, h.id.Name, cmd); err != nil {
			return err
		}
	}
	return nil
}

// reportChanges updates self, the cluster's record of this node, if it is out of date.
func (h *housekeeper) reportChanges(ctx context.Context, self *cluster.Node) error {
	cert := h.creds.Self()
	disks := h.disks.NamesInUse()
	report := cluster.ReportNode{
		Number:     h.id.Node,
		Peer:       h.id.PeerAddress,
		Release:    h.release,
		MaxVersion: clusterversion.Newest,
		Serial:     cert.Serial,
		Expires:    cert.Expires,
		Generation: cert.Generation,
		Disks:      &disks,
		Encrypted:  h.disks.Encrypted(),
	}

	sameContact := self.Peer == report.Peer && self.Serial == report.Serial
	sameRelease := self.Release == report.Release && self.MaxVersion == report.MaxVersion
	sameDisks := slices.Equal(self.Disks, disks) && maps.Equal(self.Encrypted, report.Encrypted)
	if sameContact && sameRelease && sameDisks {
		return nil
	}

	h.sentReport = true // makes run pause before the next attempt
	cmd := cluster.Command{ReportNode: &report}

	// After a change of address, the leader cannot reach this node to make itself known.
	if self.Peer != report.Peer && h.cluster.Leader() == 0 {
		if done := h.doOnAnyPeer(ctx, cmd); done {
			return nil
		}
	}
	return h.do(ctx, self.Name, cmd)
}

// do executes a command, and returns its refusal as an error.
func (h *housekeeper) do(ctx context.Context, requester string, cmd cluster.Command) error {
	result, err := h.cluster.Do(ctx, requester, cmd)
	if err != nil {
		return err
	}
	return result.Err()
}

// doOnAnyPeer executes a command on any other reachable node. It is needed when this node's address
// has changed: no peer can reach this node, so it cannot learn which node is the leader. It reports
// whether a node has taken the command.
func (h *housekeeper) doOnAnyPeer(ctx context.Context, cmd cluster.Command) bool {
	state := h.cluster.State()
	for i := range state.Nodes {
		if state.Nodes[i].Number == h.id.Node {
			continue
		}

		client, err := h.peers.Client(state.Nodes[i].Number, "" /* by */)
		if err != nil {
			continue
		}

		// If this node is elected meanwhile, the peer cannot pass the command on to it.
		limited, cancel := pace.WithTimeout(ctx, 2*peers.AnswerTimeout)
		_, err = client.Do(limited, cmd)
		cancel()
		if err == nil {
			return true
		}
	}
	return false
}

// reportDropped notifies the cluster of replicas that this node has discarded so that they can be
// rebuilt.
func (h *housekeeper) reportDropped(ctx context.Context) error {
	state := h.cluster.State()
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		_, stillHeld := h.ledger.Get(uint64(vol.ID))
		dropAwaited := slices.Contains(vol.Rebuild, h.id.Node) || slices.Contains(vol.Excluded, h.id.Node)
		stillInGroup := slices.Contains(vol.ReplicaNodes(), h.id.Node)
		dropped := !stillHeld && !stillInGroup
		if mustReport := dropped && dropAwaited; !mustReport {
			continue
		}

		cmd := cluster.Command{CopyDropped: &cluster.CopyDropped{Volume: vol.ID, Node: h.id.Node}}
		if err := h.do(ctx, h.id.Name, cmd); err != nil {
			return err
		}
	}
	return nil
}

// checkRenewed returns an error if a new certificate must not be stored. The node must be able to
// start with it, and it must not expire before the current certificate.
func checkRenewed(creds *identity.Credentials, renewed api.CertificateResult) error {
	next, err := identity.NewCredentials([]byte(renewed.Certificate), creds.Key(), []byte(renewed.CA))
	if err != nil {
		return fmt.Errorf("the new certificate of this node cannot be used: %w", err)
	}

	oldExpiry := creds.Certificate().NotAfter
	newExpiry := next.Certificate().NotAfter
	if newExpiry.Before(oldExpiry) {
		return fmt.Errorf("the new certificate of this node would expire on %s, before its current certificate (%s): "+
			"the clock of the data node that signed it is behind; correct that clock",
			newExpiry.Local().Format(time.DateTime), oldExpiry.Local().Format(time.DateTime))
	}
	return nil
}

// renewalDue reports whether the certificate is old, or comes from a release whose serial numbers
// do not tell the cluster this node's key.
func (h *housekeeper) renewalDue() bool {
	old := h.clock.Now().After(identity.RenewAt(h.creds.Certificate()))
	return old || !identity.BindsKey(h.creds.Self().Serial)
}

// renewIfDue renews this node's certificate if that is due, with at most one attempt in each
// housekeepingInterval. A failure is only logged, so that it does not hold up the node's report, on
// which an upgrade or a new address depends.
func (h *housekeeper) renewIfDue(ctx context.Context) {
	if !h.renewalDue() || time.Now().Before(h.nextRenewal) {
		return
	}

	h.nextRenewal = time.Now().Add(housekeepingInterval)
	if err := h.renew(ctx); err != nil {
		h.log.Info("failed to renew this node's certificate; retrying", "err", err)
		return
	}

	// Even the new certificate is due if this node's clock is months ahead of the signer's.
	// Renewing it again soon would not help.
	if h.renewalDue() {
		h.nextRenewal = time.Now().Add(futileRenewalPause)
	}
}

// renew obtains a new certificate for this node from a data node.
func (h *housekeeper) renew(ctx context.Context) error {
	request, err := identity.NewRequest(h.creds.Key(), h.id.Name)
	if err != nil {
		return err
	}
	renewed, err := h.joinService.NodeCertificate(ctx, h.creds.Self(), string(request))
	if err != nil {
		return err
	}
	if err := checkRenewed(h.creds, renewed); err != nil {
		return err
	}

	if err := h.vault.Renew(ctx, h.cluster, renewed.Certificate); err != nil {
		return err
	}

	h.log.Info("this node has a new certificate", "expires", renewed.Expires)
	return nil
}
