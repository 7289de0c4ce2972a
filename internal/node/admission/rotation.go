package admission

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/network/identity"
	"holdfast/internal/node/secretstore"
	"holdfast/internal/server/keyring"
)

const (
	// stepTimeout is how long one node may take for its part of a rotation.
	stepTimeout = 15 * time.Second
	// confirmPause is the pause before a node is asked again whether it has changed over.
	confirmPause = 100 * time.Millisecond
)

// Routes returns the routes by which this node gets new keys.
func (o *Service) Routes() []apiserver.Route {
	return []apiserver.Route{
		apiserver.Handle(peerapi.OpPrepareKeys, o.prepareKeys),
		apiserver.Handle(peerapi.OpSaveKeys, o.saveKeys),
		apiserver.Handle(peerapi.OpReturn, o.returnToCluster),
	}
}

// Rotate replaces the cluster's authority and keys; see cluster.Rotation. All nodes but those in
// without must take part. If Rotate fails, it can simply be called again. It implements
// workflow.Rotator.
func (o *Service) Rotate(ctx context.Context, requester string, without map[uint64]bool) error {
	generation, err := o.do(ctx, requester, cluster.Command{BeginRotation: &cluster.BeginRotation{}})
	if err != nil {
		return err
	}

	state := o.cluster.State()
	ca, err := identity.NewCAOfGeneration(state.Name, state.ID, generation, o.now())
	if err != nil {
		return err
	}
	clusterKey := identity.NewClusterKey()

	// The configuration may change while the nodes are asked, as it does constantly under a CSI
	// driver. Each round covers only what is new, so it is short.
	handed := map[uint64]cluster.RotatedNode{}
	for {
		state = o.cluster.State()
		rotate, err := o.newRotate(state, ca, clusterKey)
		if err != nil {
			return err
		}
		for i := range state.Nodes {
			node := &state.Nodes[i]
			if without[node.Number] {
				continue
			}
			if _, done := handed[node.Number]; !done {
				handed[node.Number], err = o.handKeys(ctx, node, ca, clusterKey)
			}
			if err != nil {
				return api.Errorf(http.StatusServiceUnavailable,
					"the old keys remain in use, because node %s did not take new ones: %v", node.Name, err)
			}
			rotate.Nodes = append(rotate.Nodes, handed[node.Number])
		}

		_, err = o.do(ctx, requester, cluster.Command{Rotate: rotate})
		current := o.cluster.State()
		if current.CA == rotate.CA {
			return nil // even if the reply was lost with the connections of the old keys
		}
		overtaken := cluster.IsRefusal(err) && current.Revision != rotate.Base
		if !overtaken || current.Rotation.Reserved != generation {
			return err
		}
	}
}

// do executes a command, and returns its Result.Number.
func (o *Service) do(ctx context.Context, requester string, cmd cluster.Command) (uint64, error) {
	result, err := o.cluster.Do(ctx, requester, cmd)
	if err != nil {
		return 0, err
	}
	return result.Number, result.Err()
}

// newRotate returns the command that changes over to ca and clusterKey, without its nodes.
func (o *Service) newRotate(state *cluster.State, ca *identity.CA, clusterKey []byte) (*cluster.Rotate, error) {
	oldKey := o.keys(state)
	sealedKey, err := ca.Seal(clusterKey)
	if err != nil {
		return nil, err
	}
	formerKey, err := identity.SealSecret(clusterKey, cluster.FormerKeyPurpose, oldKey)
	if err != nil {
		return nil, err
	}
	volumes, err := keyring.Reseal(state, oldKey, clusterKey)
	if err != nil {
		return nil, err
	}
	secrets, err := secretstore.Reseal(state.Secrets, oldKey, clusterKey)
	if err != nil {
		return nil, err
	}

	return &cluster.Rotate{
		Generation: ca.Generation(),
		Base:       state.Revision,
		CA:         string(ca.CertificatePEM()),
		SealedKey:  sealedKey,
		SealedBy:   cluster.NewSealer(clusterKey).Public(),
		FormerKey:  formerKey,
		Volumes:    volumes,
		Secrets:    secrets,
	}, nil
}

// handKeys makes new keys for a node, and returns when the node has stored them. The keys go to the
// node's address. If nodes fetched them, so could anyone with a copy of a node's disk, without a
// trace.
func (o *Service) handKeys(
	ctx context.Context, node *cluster.Node, ca *identity.CA, clusterKey []byte,
) (cluster.RotatedNode, error) {
	apiserver.Progress(ctx, "handing new keys to node "+node.Name)
	keys, request, err := identity.NewKeys(node.Name)
	if err != nil {
		return cluster.RotatedNode{}, err
	}
	signed, err := ca.SignNode(request, identity.NodeInfo{Number: node.Number, Name: node.Name}, o.now())
	if err != nil {
		return cluster.RotatedNode{}, err
	}
	cert, err := certificateResult(ca, signed)
	if err != nil {
		return cluster.RotatedNode{}, err
	}

	keys.Certificate = cert.Certificate
	keys.CA = cert.CA
	if node.Role == cluster.RoleData {
		keys.ClusterKey = clusterKey
	}

	limited, cancel := context.WithTimeout(ctx, stepTimeout+pace.From(ctx).Slack())
	defer cancel()
	err = onNode(limited, o, node.Number, peerapi.OpPrepareKeys, o.prepareKeys, keys)
	return cluster.RotatedNode{Number: node.Number, Serial: cert.Serial, Expires: cert.Expires}, err
}

// onNode runs an operation on a node. local is its implementation, for when that is this node.
func onNode[In any](
	ctx context.Context, o *Service, node uint64, op api.Op[In, api.None],
	local func(context.Context, In) (api.None, error), options In,
) error {
	call := local
	if node != o.id.Node {
		client, err := o.cluster.AnyPeer(node)
		if err != nil {
			return err
		}
		call = op.At(client.Conn)
	}

	_, err := call(ctx, options)
	return err
}

// prepareKeys implements peerapi.OpPrepareKeys.
func (o *Service) prepareKeys(ctx context.Context, keys identity.Keys) (api.None, error) {
	creds, err := keys.Credentials()
	if err != nil {
		return api.None{}, api.Errorf(http.StatusBadRequest, "%v", err)
	}

	begun := func(state *cluster.State) bool { return state.Rotation.Reserved >= creds.Self().Generation }
	if err := o.awaitState(ctx, begun); err != nil {
		return api.None{}, err
	}
	return api.None{}, o.vault.Prepare(ctx, o.cluster, keys)
}

// saveKeys implements peerapi.OpSaveKeys.
func (o *Service) saveKeys(ctx context.Context, revision uint64) (api.None, error) {
	reached := func(state *cluster.State) bool { return state.Revision >= revision && o.vault.Follows(state) }
	if err := o.awaitState(ctx, reached); err != nil {
		return api.None{}, err
	}
	return api.None{}, o.vault.Save(ctx, o.cluster)
}

// awaitState waits until this node's cluster state meets a condition.
func (o *Service) awaitState(ctx context.Context, met func(*cluster.State) bool) error {
	for {
		changed := o.cluster.Next()
		if met(o.cluster.State()) {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("node %s is behind the cluster: %w", o.id.Name, ctx.Err())
		}
	}
}

// ConfirmKeys waits until a node accepts exactly the keys that this node does, and has saved them.
// It implements workflow.Rotator.
func (o *Service) ConfirmKeys(ctx context.Context, node uint64) error {
	limited, cancel := context.WithTimeout(ctx, stepTimeout+pace.From(ctx).Slack())
	defer cancel()

	// A node that changes over closes the connections that were made with the old keys.
	revision := o.cluster.State().Revision
	for {
		err := onNode(limited, o, node, peerapi.OpSaveKeys, o.saveKeys, revision)
		if err == nil {
			return nil
		}
		wait.Pause(limited, confirmPause)
		if limited.Err() != nil {
			return err
		}
	}
}
