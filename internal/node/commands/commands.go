// Package commands submits commands to the cluster's Raft group, after the checks that its state
// machine cannot make because they depend on clocks, disks or a node's configuration file.
package commands

import (
	"context"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
	"holdfast/internal/node/clustergroup"
)

// Config configures a Submitter.
type Config struct {
	Self    uint64
	Name    string // of this node
	Health  string // see config.Local.Health
	Cluster *clustergroup.Member
	Peers   *peers.Peers
	Clock   clock.Clock
	// Note records an event in the background.
	Note   func(event.Event)
	Status func(ctx context.Context, local bool) api.Status
}

// Submitter submits commands from one node. It is safe for concurrent use.
type Submitter struct{ cfg Config }

// New returns a Submitter.
func New(cfg Config) *Submitter { return &Submitter{cfg: cfg} }

// Do checks an administrator's command, and executes it.
func (s *Submitter) Do(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error) {
	if err := cmd.Check(); err != nil {
		return cluster.Result{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}
	if err := s.CheckListeners(&cmd); err != nil {
		return cluster.Result{}, api.Errorf(http.StatusConflict, "%v", err)
	}
	if cmd.RebuildCopy != nil {
		if err := s.checkSpaceToKeep(ctx, cmd.RebuildCopy); err != nil {
			return cluster.Result{}, err
		}
	}

	// The event that records the command says what it changes.
	cmd.Description = s.cfg.Cluster.State().DescribeChanges(&cmd)
	result, err := s.DoUnlessLocked(ctx, requester, cmd)
	if err == nil && result.Error == "" && s.cfg.Cluster.Applied() < result.Index {
		apiserver.Warn(ctx, "the change is accepted, but node %s is behind and cannot tell whether it is in effect; "+
			"see `holdfast status`", s.cfg.Name)
	}
	return result, err
}

// DoUnlessLocked executes a command unless a locked snapshot forbids it. That depends on whether
// the requester is outside the nodes, and on the time that a majority of the nodes has reached. The
// first attempt treats every lock as in effect. Only if a lock refuses it is the command repeated
// with the agreed time. A refusal by the state machine is returned in the result, and not as an
// error.
func (s *Submitter) DoUnlessLocked(ctx context.Context, requester string, cmd cluster.Command) (cluster.Result, error) {
	// A time from the requester is not trusted. At the zero time, every lock is in effect.
	cmd.Agreed = time.Time{}
	cmd.Remote = cmd.Remote || apiserver.CallerOf(ctx).Party.Remote()

	if cmd.AddNode != nil {
		if err := s.checkTokenUse(ctx, requester, cmd.AddNode.Token); err != nil {
			return cluster.Result{}, err
		}
	}
	if cmd.AddCertificate != nil {
		if err := s.checkExpiries(ctx); err != nil {
			return cluster.Result{}, err
		}
	}

	result, err := s.cfg.Cluster.Do(ctx, requester, cmd)
	if result.Code != cluster.CodeLocked {
		return result, err
	}

	// Few commands meet a lock, so only these wait for the other nodes' clocks.
	cmd.Agreed, err = s.AgreedTime(ctx)
	if err != nil {
		// Without an agreed time, the refusal stands.
		result.Error += "; " + err.Error()
		err = nil
	} else {
		result, err = s.cfg.Cluster.Do(ctx, requester, cmd)
	}

	if result.Code == cluster.CodeLocked {
		s.cfg.Note(event.Event{Kind: event.Refused, By: requester, Text: result.Error})
	}
	return result, err
}

// checkTokenUse refuses a join token that a locked snapshot has suspended. The state machine does
// so too, but only from clusterversion.TokensObeyLocks on.
func (s *Submitter) checkTokenUse(ctx context.Context, requester, token string) error {
	// At the zero time every lock is in effect, so a token that passes needs no other node's clock.
	if s.cfg.Cluster.State().CheckTokenUse(token, time.Time{}) == nil {
		return nil
	}

	agreed, _ := s.AgreedTime(ctx) // without a majority, no lock has ended
	err := s.cfg.Cluster.State().CheckTokenUse(token, agreed)
	if err != nil {
		s.cfg.Note(event.Event{Kind: event.Refused, By: requester, Text: err.Error()})
	}
	return err
}

// expirySlack is how much too early the record of a certificate may be dropped.
const expirySlack = time.Minute

// checkExpiries returns an error if certificates have expired only by this node's clock. Issuing a
// certificate drops the records of the expired ones, which locks their bearers out permanently.
func (s *Submitter) checkExpiries(ctx context.Context) error {
	state := s.cfg.Cluster.State()
	now := s.cfg.Clock.Now()
	expired := state.CountExpiredCertificates(now)
	if expired == 0 {
		return nil
	}

	agreed, err := s.AgreedTime(ctx)
	if err != nil && state.IsPair() {
		return nil // a node of a pair may continue alone, and then has the only clock
	}
	confirmed := err == nil && state.CountExpiredCertificates(agreed.Add(expirySlack)) >= expired
	if confirmed {
		return nil
	}
	return api.Errorf(http.StatusConflict,
		"no certificate was issued, because most nodes do not confirm the time of node %s (%s); "+
			"check that they are up, and compare the clocks (`date`)",
		s.cfg.Name, now.UTC().Format(time.RFC3339))
}

// AgreedTime returns a time that the clocks of a majority of the nodes have reached.
func (s *Submitter) AgreedTime(ctx context.Context) (time.Time, error) {
	return s.cfg.Peers.AgreedTime(ctx, s.cfg.Cluster.State().Nodes, s.cfg.Clock.Now())
}

// CheckRemoteRecovery returns an error if locked snapshots forbid a recovery from outside the
// nodes.
func (s *Submitter) CheckRemoteRecovery(ctx context.Context) error {
	// At the zero time, every lock is in effect.
	hasLocks := s.cfg.Cluster.State().CheckRemoteRecovery(time.Time{}) != nil
	if !hasLocks {
		return nil
	}

	agreed, _ := s.AgreedTime(ctx) // without a majority, no lock has ended
	return s.cfg.Cluster.State().CheckRemoteRecovery(agreed)
}
