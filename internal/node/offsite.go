package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/node/backing"
	"holdfast/internal/node/offsite"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/volume"
	"holdfast/internal/volume/repository"
)

// offsiteJobs implements publicapi.Offsite.
type offsiteJobs struct{ n *Node }

func (o offsiteJobs) Backups(ctx context.Context, name string, q api.BackupListOptions) ([]api.Backup, error) {
	return onJobs(ctx, o.n, name, q, (*offsite.Jobs).List, (*client.Client).Backups)
}

func (o offsiteJobs) RunBackup(ctx context.Context, name string, q api.BackupRequest) (api.Backup, error) {
	return onJobs(ctx, o.n, name, q, (*offsite.Jobs).Backup, (*client.Client).RunBackup)
}

func (o offsiteJobs) VerifyBackup(ctx context.Context, name string, q api.BackupSource) (api.Verification, error) {
	return onJobs(ctx, o.n, name, q, (*offsite.Jobs).Verify, (*client.Client).VerifyBackup)
}

func (o offsiteJobs) RestoreBackup(ctx context.Context, name string, q api.BackupRestoreRequest) (api.RestoredBackup, error) {
	return onJobs(ctx, o.n, name, q, (*offsite.Jobs).Restore, (*client.Client).RestoreBackup)
}

func (o offsiteJobs) Mirror(ctx context.Context, name string, q api.MirrorRequest) (api.MirrorResult, error) {
	return onJobs(ctx, o.n, name, q, (*offsite.Jobs).Mirror, (*client.Client).Mirror)
}

// repositoryTimeout limits one node's check of a repository.
const repositoryTimeout = 10 * time.Second

// CheckRepository implements workflow.Repositories. The first node leaves a probe for the others.
func (o offsiteJobs) CheckRepository(ctx context.Context, change *api.VolumeRequest, job *config.Backup) (silent []string, err error) {
	state, status := o.n.state(), o.n.Status(ctx, false)
	spec, takeOver := &change.Spec, change.TakeOver == job.Name
	q := api.RepositoryCheck{Volume: spec.Name, Job: *job, Probe: rand.Text(), First: true, TakeOver: takeOver, Confirm: change.Confirm}
	ask := func(ctx context.Context, node uint64) error {
		ctx, cancel := context.WithTimeout(ctx, repositoryTimeout+peers.AnswerTimeout)
		defer cancel()
		check := o.n.checkRepository
		if node != o.n.id.Node {
			c, err := o.n.peers.Client(node, "")
			if err != nil {
				return err
			}
			check = c.CheckRepository
		}
		if _, err := check(ctx, q); err != nil {
			return fmt.Errorf("on node %s, %w", state.NodeName(node), err)
		}
		return nil
	}
	var first uint64
	for _, node := range backing.Of(spec).Candidates(state) {
		if n := status.NodeNamed(state.NodeName(node)); n == nil || n.State != api.NodeSelf && n.State != api.NodeAnswers {
			silent = append(silent, state.NodeName(node))
		} else if err = ask(ctx, node); err != nil {
			break
		} else if q.First {
			first, q.First = node, false
		}
	}
	if first == 0 {
		return silent, cmp.Or(err, errors.New("no node of the volume is responding"))
	}
	q.Remove, q.TakeOver = true, takeOver && !change.DryRun && err == nil
	return silent, cmp.Or(err, ask(context.WithoutCancel(ctx), first))
}

func (n *Node) checkRepository(ctx context.Context, q api.RepositoryCheck) (api.None, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, repositoryTimeout, fmt.Errorf("%s has not responded for %v", q.Job.Repository.Location, repositoryTimeout))
	defer cancel()
	return api.None{}, explainOffsite(n.offsite.Check(ctx, n.state(), &q))
}

// maxInterruptions limits how often an operation is repeated after its leader has failed.
const maxInterruptions = 10

// onJobs runs an operation on a volume's leader, and continues it on the next one. It reports the
// progress once a second.
func onJobs[Q, T any](ctx context.Context, n *Node, name string, q Q,
	here func(*offsite.Jobs, context.Context, Q, func(string)) (T, error), there func(*client.Client, context.Context, string, Q) (T, error),
) (v T, err error) {
	reports, done := make(chan string), make(chan struct{})
	say := func(text string) {
		select {
		case reports <- text:
		default:
		}
	}
	go func() {
		defer close(done)
		for try := 0; ; try++ {
			answered := true
			v, err = onLeader(ctx, n, apiserver.CallerOf(ctx).Name, name,
				func(s *volumeserver.Server) (v T, err error) {
					jobs, err := jobsOf(s, name)
					if err == nil {
						v, err = here(jobs, ctx, q, say)
					}
					return v, explainOffsite(err)
				},
				func(c *peerapi.Client) (T, error) {
					v, err := there(c.Client, client.WithProgress(ctx, say), name, q)
					answered = err == nil || isAnswer(err)
					return v, err
				})
			if answered && !hasStatus(err, statusNotLeader) || try == maxInterruptions || apiserver.Forwarded(ctx) || ctx.Err() != nil {
				return
			}
			wait.Pause(ctx, time.Second)
		}
	}()
	for listen, pause := reports, (<-chan time.Time)(nil); ; {
		select {
		case <-done:
			return v, err
		case text := <-listen:
			apiserver.Progress(ctx, text)
			listen, pause = nil, time.After(time.Second/2)
		case <-pause:
			listen = reports
		}
	}
}

func jobsOf(s *volumeserver.Server, name string) (*offsite.Jobs, error) {
	if s != nil && s.IsServing() {
		if jobs := s.Offsite(); jobs != nil {
			return jobs, nil
		}
	}
	return nil, api.Errorf(statusNotLeader, "the node does not lead volume %s", name)
}

// mirrorRoutes returns the routes for other clusters.
func (n *Node) mirrorRoutes() []apiserver.Route {
	return offsite.Routes(func(name string) (*offsite.Jobs, error) {
		v := n.state().Volume(name)
		if v == nil { // the caller may not learn the names of the volumes
			return nil, api.Errorf(http.StatusNotFound, "volume %.80q not found", name)
		}
		return jobsOf(n.server(v.ID), name)
	}, explainOffsite)
}

// explainOffsite gives an error its HTTP status.
func explainOffsite(err error) error {
	status := http.StatusConflict
	switch {
	case err == nil || isAnswer(err):
		return err
	case errors.Is(err, gateway.ErrNotServing):
		return offsite.ErrInterrupted
	case errors.Is(err, volume.ErrNotFound), errors.Is(err, repository.ErrNotFound), errors.Is(err, repository.ErrNone):
		status = http.StatusNotFound
	case errors.Is(err, volume.ErrBadCommand):
		status = http.StatusBadRequest
	case errors.Is(err, volume.ErrFull):
		status = http.StatusInsufficientStorage
	}
	return api.Errorf(status, "%v", err)
}
