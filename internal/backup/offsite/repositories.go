package offsite

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/server/backing"
	"holdfast/internal/server/feature"
)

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

	var responding []uint64
	for _, node := range nodes {
		contact := status.NodeNamed(state.NodeName(node))
		if contact != nil && (contact.State == api.NodeSelf || contact.State == api.NodeAnswers) {
			responding = append(responding, node)
		} else {
			silent = append(silent, state.NodeName(node))
		}
	}
	if len(responding) == 0 {
		return silent, errors.New("no node of the volume is responding")
	}

	// The directory of existing backups is missing only if its storage is.
	create := state.Version >= clusterversion.CreatedDirectories && !takeOver && isNewLocation(state, change, job)
	request.Create = create
	first := responding[0]
	if err := r.checkOn(ctx, state, first, request); err != nil {
		return silent, err
	}

	request.First = false
	request.Create = false
	outcomes := wait.Each(responding[1:], func(node uint64) error { return r.checkOn(ctx, state, node, request) })
	if i := slices.IndexFunc(outcomes, func(err error) bool { return err != nil }); i >= 0 {
		err = outcomes[i]
	}

	// The probe must be removed even if a node has failed or the caller has gone.
	takesEffect := !change.DryRun && err == nil
	request.Remove = true
	request.TakeOver = takeOver && takesEffect
	request.Abandon = create && !takesEffect
	removeErr := r.checkOn(context.WithoutCancel(ctx), state, first, request)
	if err != nil {
		return silent, err
	}
	return silent, removeErr
}

// isNewLocation reports whether a job does not use its location yet.
func isNewLocation(state *cluster.State, change *api.VolumeRequest, job *config.Backup) bool {
	vol := state.Volume(change.Spec.Name)
	if vol == nil {
		return true
	}
	old := vol.Spec.Backup(job.Name)
	return old == nil || old.Repository.Location != job.Repository.Location
}

// checkOn runs Host.Check on the given node.
func (r Repositories) checkOn(
	ctx context.Context, state *cluster.State, node uint64, request api.RepositoryCheck,
) error {
	// A node that gives up still has to clean up.
	ctx, cancel := context.WithTimeout(ctx, repositoryTimeout+openTimeout+peers.AnswerTimeout)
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
	err := r.Host.Check(ctx, r.Node.Cluster.State(), &request)
	return api.None{}, Classify(err)
}
