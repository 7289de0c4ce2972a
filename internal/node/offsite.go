package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/backup/offsite"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/leader"
)

// repositoryTimeout limits one node's check of a repository.
const repositoryTimeout = 10 * time.Second

// CheckRepository implements workflow.Repositories. The first node leaves a probe for the others.
func (n *Node) CheckRepository(ctx context.Context, change *api.VolumeRequest, job *config.Backup) (silent []string, err error) {
	state, status := n.state(), n.Status(ctx, false)
	spec, takeOver := &change.Spec, change.TakeOver == job.Name
	q := api.RepositoryCheck{Volume: spec.Name, Job: *job, Probe: rand.Text(), First: true, TakeOver: takeOver, Confirm: change.Confirm}
	ask := func(ctx context.Context, node uint64) error {
		ctx, cancel := context.WithTimeout(ctx, repositoryTimeout+peers.AnswerTimeout)
		defer cancel()
		check := n.checkRepository
		if node != n.id.Node {
			c, err := n.peers.Client(node, "")
			if err != nil {
				return err
			}
			check = peerapi.OpCheckRepository.At(c.Conn)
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
	return api.None{}, offsite.Classify(n.offsite.Check(ctx, n.state(), &q))
}

// mirrorRoutes returns the routes for other clusters.
func (n *Node) mirrorRoutes() []apiserver.Route {
	return offsite.Routes(func(name string) (*offsite.Jobs, error) {
		v := n.state().Volume(name)
		if v == nil { // the caller may not learn the names of the volumes
			return nil, api.ErrorFrom(cause.Missing("volume", name, "volume %.80q not found", name))
		}
		if s := n.server(v.ID); s != nil {
			return s.Offsite()
		}
		return nil, api.Errorf(leader.StatusNotLeader, "the node does not lead volume %s", name)
	})
}
