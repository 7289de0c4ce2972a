// Package housekeeping keeps the cluster's record of a node, and the node's certificate, up to
// date.
package housekeeping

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
	// checkInterval is how often a node checks whether the cluster's record of it is current
	// and whether its certificate needs renewal.
	checkInterval = 10 * time.Second
	// attemptTimeout limits the duration of one attempt.
	attemptTimeout = 15 * time.Second
	// firstBackoff is the first pause after an attempt that has failed or sent a report.
	firstBackoff = 50 * time.Millisecond
	// futileRenewalPause follows a renewal whose certificate is already due, as happens when this
	// node's clock is months ahead of the signer's.
	futileRenewalPause = time.Hour
)

// Config configures Run.
type Config struct {
	Identity  *identity.Identity
	Vault     *vault.Vault
	Release   string
	Cluster   *clustergroup.Member
	Peers     *peers.Peers
	Admission *admission.Service
	Ledger    *ledger.Ledger
	Disks     *disk.Set
	Clock     clock.Clock
	Log       *slog.Logger
}

// housekeeper is the state of Run.
type housekeeper struct {
	cfg   Config
	creds *identity.Credentials

	nextRenewal time.Time // the earliest, on the monotonic clock
	sentReport  bool      // whether the current attempt has sent a report
}

// Run reports this node's release and disks to the cluster and renews its certificate, until ctx is
// done.
func Run(ctx context.Context, cfg Config) {
	h := &housekeeper{cfg: cfg, creds: cfg.Vault.Credentials()}
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()

	var backoff time.Duration
	for ctx.Err() == nil {
		changed := h.cfg.Cluster.Changes.Next()
		began := time.Now()
		h.sentReport = false

		limited, cancel := context.WithTimeout(ctx, attemptTimeout+pace.From(ctx).Slack())
		err := h.once(limited)
		if err != nil && ctx.Err() == nil {
			h.cfg.Log.Info("failed to update the cluster's record of this node; retrying", "err", err)
		}
		cancel()

		// Every command changes the state, even a refused one, and so wakes this loop again.
		// Without a pause, a report that has no effect would be repeated at full speed.
		if err != nil || h.sentReport {
			backoff = max(2*backoff, firstBackoff)
			backoff = min(backoff, checkInterval)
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
	self := h.cfg.Cluster.State().Node(h.cfg.Identity.Node)
	if self == nil {
		return nil // there is no state yet, or this node was removed
	}

	if err := h.cfg.Vault.Save(ctx, h.cfg.Cluster); err != nil {
		h.cfg.Log.Warn("failed to save this node's new keys; retrying", "err", err)
	}

	h.cfg.Peers.Resolve(ctx)
	h.renewIfDue(ctx)
	if err := h.reportDropped(ctx); err != nil {
		return err
	}
	if err := h.reportChanges(ctx, self); err != nil {
		return err
	}
	return h.reportDiskMoves(ctx)
}

// reportDiskMoves notifies the cluster of replicas that are on another disk than it has on record.
func (h *housekeeper) reportDiskMoves(ctx context.Context) error {
	state := h.cfg.Cluster.State()
	if state.Version < clusterversion.DiskMoves {
		return nil
	}

	for i := range state.Volumes {
		vol := &state.Volumes[i]
		entry, held := h.cfg.Ledger.Get(uint64(vol.ID))
		moved := held && entry.Disk != vol.DiskOn(h.cfg.Identity.Node)

		// The old directory goes once the replica has opened on its new disk.
		if entry.Leftover != nil && h.cfg.Disks.InUse(*entry.Leftover) {
			continue
		}
		if !moved || !slices.Contains(vol.DataMembers(), h.cfg.Identity.Node) {
			continue
		}

		h.sentReport = true
		report := &cluster.CopyMoved{Volume: vol.ID, Node: h.cfg.Identity.Node, Disk: entry.Disk}
		cmd := cluster.Command{CopyMoved: report}
		if err := h.do(ctx, h.cfg.Identity.Name, cmd); err != nil {
			return err
		}
	}
	return nil
}

// reportChanges updates self, the cluster's record of this node, if it is out of date.
func (h *housekeeper) reportChanges(ctx context.Context, self *cluster.Node) error {
	cert := h.creds.Self()
	disks := h.cfg.Disks.NamesInUse()
	report := cluster.ReportNode{
		Number:     h.cfg.Identity.Node,
		Peer:       h.cfg.Identity.PeerAddress,
		Release:    h.cfg.Release,
		MaxVersion: clusterversion.Newest,
		Serial:     cert.Serial,
		Expires:    cert.Expires,
		Generation: cert.Generation,
		Disks:      &disks,
		Encrypted:  h.cfg.Disks.Encrypted(),
	}

	sameContact := self.Peer == report.Peer && self.Serial == report.Serial
	sameRelease := self.Release == report.Release && self.MaxVersion == report.MaxVersion
	sameDisks := slices.Equal(self.Disks, disks) && maps.Equal(self.Encrypted, report.Encrypted)
	if sameContact && sameRelease && sameDisks {
		return nil
	}

	h.sentReport = true // makes Run pause before the next attempt
	cmd := cluster.Command{ReportNode: &report}

	// After a change of address, the leader cannot reach this node to make itself known.
	if self.Peer != report.Peer && h.cfg.Cluster.Leader() == 0 {
		if done := h.doOnAnyPeer(ctx, cmd); done {
			return nil
		}
	}
	return h.do(ctx, self.Name, cmd)
}

// do executes a command, and returns its refusal as an error.
func (h *housekeeper) do(ctx context.Context, requester string, cmd cluster.Command) error {
	result, err := h.cfg.Cluster.Do(ctx, requester, cmd)
	if err != nil {
		return err
	}
	return result.Err()
}

// doOnAnyPeer executes a command on any other reachable node. It is needed when this node's address
// has changed: no peer can reach this node, so it cannot learn which node is the leader. It reports
// whether a node has taken the command.
func (h *housekeeper) doOnAnyPeer(ctx context.Context, cmd cluster.Command) bool {
	state := h.cfg.Cluster.State()
	for i := range state.Nodes {
		if state.Nodes[i].Number == h.cfg.Identity.Node {
			continue
		}

		client, err := h.cfg.Peers.Client(state.Nodes[i].Number, "" /* by */)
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
	state := h.cfg.Cluster.State()
	self := h.cfg.Identity.Node
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		_, stillHeld := h.cfg.Ledger.Get(uint64(vol.ID))
		dropAwaited := slices.Contains(vol.Rebuild, self) || slices.Contains(vol.Excluded, self)
		stillInGroup := slices.Contains(vol.ReplicaNodes(), self)
		dropped := !stillHeld && !stillInGroup
		if mustReport := dropped && dropAwaited; !mustReport {
			continue
		}

		report := &cluster.CopyDropped{Volume: vol.ID, Node: self}
		cmd := cluster.Command{CopyDropped: report}
		if err := h.do(ctx, h.cfg.Identity.Name, cmd); err != nil {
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
	old := h.cfg.Clock.Now().After(identity.RenewAt(h.creds.Certificate()))
	return old || !identity.BindsKey(h.creds.Self().Serial)
}

// renewIfDue renews this node's certificate if that is due, with at most one attempt in each
// checkInterval. A failure is only logged, so that it does not hold up the node's report, on
// which an upgrade or a new address depends.
func (h *housekeeper) renewIfDue(ctx context.Context) {
	if !h.renewalDue() || time.Now().Before(h.nextRenewal) {
		return
	}

	h.nextRenewal = time.Now().Add(checkInterval)
	if err := h.renew(ctx); err != nil {
		h.cfg.Log.Info("failed to renew this node's certificate; retrying", "err", err)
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
	request, err := identity.NewRequest(h.creds.Key(), h.cfg.Identity.Name)
	if err != nil {
		return err
	}
	renewed, err := h.cfg.Admission.NodeCertificate(ctx, h.creds.Self(), string(request))
	if err != nil {
		return err
	}
	if err := checkRenewed(h.creds, renewed); err != nil {
		return err
	}

	if err := h.cfg.Vault.Renew(ctx, h.cfg.Cluster, renewed.Certificate); err != nil {
		return err
	}

	h.cfg.Log.Info("this node has a new certificate", "expires", renewed.Expires)
	return nil
}
