package offsite

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/feature"
)

// repositoryTimeout limits one node's check of a repository.
const repositoryTimeout = 10 * time.Second

// Repositories tries out the repository of a backup job on the nodes of its volume.
type Repositories struct {
	Host *Host
	Node *feature.Node
	// Status returns the status of the cluster, or with local only that of this node.
	Status func(ctx context.Context, local bool) api.Status
}

// CheckRepository implements workflow.Repositories. The first node leaves a probe for the others.
// silent lists the nodes that were skipped because they do not respond.
func (r Repositories) CheckRepository(
	ctx context.Context, change *api.VolumeRequest, job *config.Backup, nodes ...uint64,
) (silent []string, err error) {
	state := r.Node.Cluster.State()
	if len(nodes) == 0 {
		nodes = backing.Of(&change.Spec).Candidates(state)
	}

	status := r.Status(ctx, false /* local */)
	takeOver := change.TakeOver == job.Name
	request := api.RepositoryCheck{
		Volume:   change.Spec.Name,
		Job:      *job,
		Probe:    rand.Text(),
		First:    true,
		TakeOver: takeOver,
		Confirm:  change.Confirm,
	}

	var first uint64 // the node that has left the probe
	for _, node := range nodes {
		contact := status.NodeNamed(state.NodeName(node))
		responds := contact != nil && (contact.State == api.NodeSelf || contact.State == api.NodeAnswers)
		if !responds {
			silent = append(silent, state.NodeName(node))
			continue
		}

		err = r.checkOn(ctx, state, node, request)
		if err != nil {
			break
		}
		if request.First {
			first = node
			request.First = false
		}
	}

	if first == 0 {
		if err == nil {
			err = errors.New("no node of the volume is responding")
		}
		return silent, err
	}

	// The probe must be removed even if a node has failed or the caller has gone.
	request.Remove = true
	request.TakeOver = takeOver && !change.DryRun && err == nil
	removeErr := r.checkOn(context.WithoutCancel(ctx), state, first, request)
	if err != nil {
		return silent, err
	}
	return silent, removeErr
}

// checkOn runs Host.Check on the given node.
func (r Repositories) checkOn(
	ctx context.Context, state *cluster.State, node uint64, request api.RepositoryCheck,
) error {
	ctx, cancel := context.WithTimeout(ctx, repositoryTimeout+peers.AnswerTimeout)
	defer cancel()

	check := r.checkHere
	if node != r.Node.Number {
		client, err := r.Node.Peers.Client(node, "")
		if err != nil {
			return err
		}
		check = peerapi.OpCheckRepository.At(client.Conn)
	}

	if _, err := check(ctx, request); err != nil {
		return fmt.Errorf("on node %s, %w", state.NodeName(node), err)
	}
	return nil
}

// checkHere implements peerapi.OpCheckRepository.
func (r Repositories) checkHere(ctx context.Context, request api.RepositoryCheck) (api.None, error) {
	timedOut := fmt.Errorf("%s has not responded for %v", request.Job.Repository.Location, repositoryTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, repositoryTimeout, timedOut)
	defer cancel()

	err := r.Host.Check(ctx, r.Node.Cluster.State(), &request)
	return api.None{}, Classify(err)
}
