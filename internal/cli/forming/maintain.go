package forming

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/login"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// Administered is the API of this machine's node, as Maintain needs it.
type Administered interface {
	Node
	Config(ctx context.Context) (api.Config, error)
	Apply(ctx context.Context, request api.ApplyRequest) (api.Change, error)
	AddUser(ctx context.Context, request api.UserRequest) (api.UserResult, error)
	SetUser(ctx context.Context, user string, request api.UserRequest) (api.UserResult, error)
}

// Setup is what a cluster without an administrator starts with.
type Setup struct {
	// Initial, if not nil, is applied if the cluster has no configuration yet. It has a volume.
	Initial *config.Spec
	// TokenFile, if set, holds the token of a provisioner for the first volume of Initial.
	TokenFile string

	initialApplied bool
	acceptedToken  string    // the content of TokenFile that the cluster has accepted
	acceptedAfter  time.Time // the last rotation of the cluster's keys before that
}

const (
	// maintainPolls is the pause between two calls of Complete, as a multiple of Run.Poll.
	maintainPolls = 5
	// setupTimeout limits one attempt to set the cluster up.
	setupTimeout = time.Minute
)

// Maintain repeats Complete and applies the setup until ctx is done. It logs failures and tries
// again, because none is a reason to stop serving. replace names the nodes whose place a blank
// machine may take.
func (r *Run) Maintain(ctx context.Context, node Administered, replace []string, setup Setup, log *slog.Logger) {
	// The node may still be starting.
	for {
		if _, err := node.Config(ctx); err == nil || ctx.Err() != nil {
			break
		}
		wait.Pause(ctx, r.Poll/maintainPolls)
	}

	var formed atomic.Bool
	var inviting sync.WaitGroup
	defer inviting.Wait()
	inviting.Go(func() {
		repeat(ctx, maintainPolls*r.Poll, log, func() error {
			done, err := r.Complete(ctx, node, replace)
			if len(done.Invited) > 0 {
				log.Info("machines have joined the cluster", "nodes", done.Invited)
			}
			formed.Store(err == nil)
			return err
		})
	})

	// The setup has its own loop, because Complete does not return until every listed machine has
	// joined, and a new token in TokenFile must not wait for that.
	repeat(ctx, r.Poll, log, func() error { return setup.apply(ctx, node, formed.Load()) })
}

// repeat calls step until ctx is done, and logs each new error.
func repeat(ctx context.Context, pause time.Duration, log *slog.Logger, step func() error) {
	last := ""
	for ctx.Err() == nil {
		err := step()
		isNewError := err != nil && err.Error() != last
		if isNewError && ctx.Err() == nil {
			log.Warn("failed to set up the cluster; retrying", "err", err)
		}
		last = fmt.Sprint(err)
		wait.Pause(ctx, pause)
	}
}

// apply gives the cluster its initial configuration and the provisioner's token, unless it has
// them. formed says whether all listed machines have joined. The first volume waits until the
// cluster is formed, so that it has all its copies from the start.
func (s *Setup) apply(ctx context.Context, node Administered, formed bool) error {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()

	for s.Initial != nil && !s.initialApplied {
		current, err := node.Config(ctx)
		if err == nil && isUnconfigured(&current.Spec) {
			if !formed {
				return nil
			}
			_, err = node.Apply(ctx, api.ApplyRequest{Base: current.Revision, Spec: *s.Initial, Confirm: true})
		}

		if hasStatus(err, http.StatusPreconditionFailed) {
			continue // another node was faster
		}
		if err != nil {
			return fmt.Errorf("apply the initial configuration: %w", err)
		}
		s.initialApplied = true
	}

	return s.applyToken(ctx, node)
}

func isUnconfigured(spec *config.Spec) bool {
	return len(spec.Volumes) == 0 && len(spec.Groups) == 0 && len(spec.Notify) == 0
}

// applyToken creates or updates the provisioner, unless the cluster has the token in TokenFile.
func (s *Setup) applyToken(ctx context.Context, node Administered) error {
	if s.TokenFile == "" {
		return nil
	}
	request, err := s.Provisioner()
	if err != nil {
		return err
	}

	// Only the file says which token is valid. It is set again after a rotation, whose end would
	// otherwise stop all claims.
	status, err := node.BriefStatus(ctx, true /* local */)
	if err != nil {
		return err
	}
	if request.ChosenToken == s.acceptedToken && status.Authority.Rotated.Equal(s.acceptedAfter) {
		return nil
	}

	// A conflict means that the user exists already.
	_, err = node.AddUser(ctx, request)
	if hasStatus(err, http.StatusConflict) {
		_, err = node.SetUser(ctx, request.Name, request)
	}
	if err != nil {
		return fmt.Errorf("set the token of user %s: %w", request.Name, err)
	}

	s.acceptedToken = request.ChosenToken
	s.acceptedAfter = status.Authority.Rotated
	return nil
}

// Provisioner reads TokenFile, and returns the user that it stands for.
func (s *Setup) Provisioner() (api.UserRequest, error) {
	text, err := os.ReadFile(s.TokenFile)
	if err != nil {
		return api.UserRequest{}, fmt.Errorf("read the provisioner's token: %w", err)
	}

	request := api.UserRequest{
		Role:        string(cluster.UserProvisioner),
		Volume:      s.Initial.Volumes[0].Name,
		Token:       true,
		ChosenToken: strings.TrimSpace(string(text)),
	}
	request.Name, err = login.UserOfToken(request.ChosenToken)
	if err != nil {
		return api.UserRequest{}, fmt.Errorf("%s: %w", s.TokenFile, err)
	}
	return request, nil
}

func hasStatus(err error, status int) bool {
	refused, ok := errors.AsType[*api.Error](err)
	return ok && refused.Status == status
}
