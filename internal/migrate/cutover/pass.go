package cutover

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/console"
)

// passAttempts limits how often a pass is started, if changes of the leader keep interrupting it.
const passAttempts = 3

// Copy makes one pass that copies the old server's files into volume, which is one of the volumes
// in the configuration file. If necessary, it first creates the volume, without the clients'
// addresses. The pass reads at most rate bytes per second, or without limit if rate is 0. Copy
// needs only the Cluster and the Console.
func (e *Env) Copy(
	ctx context.Context, file *config.Spec, volume *config.VolumeSpec, rate uint64,
) (*api.CopyResult, error) {
	if err := e.parkForCopy(ctx, file, volume); err != nil {
		return nil, err
	}
	began := time.Now()
	result, err := e.pass(ctx, volume, "copying", api.CopyRequest{Rate: rate})
	if err != nil {
		return nil, err
	}
	result.Took = time.Since(began) // a leader knows only its own part
	return result, nil
}

// parkForCopy is like park, but refuses to take the addresses from a volume.
func (e *Env) parkForCopy(ctx context.Context, file *config.Spec, volume *config.VolumeSpec) error {
	current, err := e.config(ctx)
	if err != nil {
		return err
	}
	if err := file.CheckCluster(current.Spec.Cluster); err != nil {
		return console.Usagef("%w", err)
	}
	if existing := current.Spec.Volume(volume.Name); existing != nil && !existing.Parked() {
		return fmt.Errorf("volume %s exists and has its address, so nothing is copied into it: "+
			"give the volume in the file another name", volume.Name)
	}
	return e.park(ctx, &current, volume)
}

// park creates or updates a volume so that it has its settings, but listens on a loopback port
// instead of the clients' addresses. current is the cluster's present configuration.
func (e *Env) park(ctx context.Context, current *api.Config, volume *config.VolumeSpec) error {
	existing := current.Spec.Volume(volume.Name)
	request := api.VolumeRequest{Spec: current.Spec.Park(volume), Base: current.Revision}
	if existing != nil && existing.Parked() {
		// Park picks the first free loopback port, but a parked volume keeps the one that it has.
		request.Spec.Listen = existing.Listen
	}

	change, err := console.Change(ctx, e.Console, func(ctx context.Context) (api.Change, error) {
		if existing == nil {
			return e.Cluster.CreateVolume(ctx, request)
		}
		return e.Cluster.UpdateVolume(ctx, volume.Name, request)
	})
	if err != nil {
		return err
	}

	if slices.Contains(change.NewAddresses, volume.Name) {
		return e.awaitServed(ctx, volume.Name, "volume "+volume.Name+" exists")
	}
	return nil
}

// passOnce makes one pass: the volume's leader walks the old server's exports, and copies what has
// changed. doing is the progress message.
func (e *Env) passOnce(
	ctx context.Context, volume *config.VolumeSpec, doing string, request api.CopyRequest,
) (*api.CopyResult, error) {
	request.From = volume.CopyFrom
	result, err := console.Doing(ctx, e.Console, doing, func(ctx context.Context) (api.CopyResult, error) {
		return e.Cluster.Copy(ctx, volume.Name, request)
	})
	if api.HTTPStatus(err) == http.StatusServiceUnavailable {
		return nil, fmt.Errorf("the pass for volume %s was interrupted, but what has been copied is kept: %w",
			volume.Name, err)
	}
	if err != nil {
		return nil, fmt.Errorf("volume %s: %w", volume.Name, err)
	}
	// Each node that has led during a pass has mounted the old server.
	result.Mounts = slices.DeleteFunc(result.Mounts, e.isNode(ctx, &result))
	return &result, nil
}

// isNode returns a function that reports whether an address is known to be that of a node.
func (e *Env) isNode(ctx context.Context, pass *api.CopyResult) func(netip.Addr) bool {
	nodes := []netip.Addr{pass.Source}
	if len(pass.Mounts) > 0 {
		status, _ := e.Cluster.BriefStatus(ctx, true /* local */) // a client too many does no harm
		for _, node := range status.Nodes {
			host, _, _ := net.SplitHostPort(node.Peer)
			addrs, _ := platform.Lookup(ctx, host)
			nodes = append(nodes, addrs...)
		}
	}
	return func(addr netip.Addr) bool { return slices.Contains(nodes, addr.Unmap()) }
}

// pass is like passOnce, but starts again after a change of the leader.
func (e *Env) pass(
	ctx context.Context, volume *config.VolumeSpec, doing string, request api.CopyRequest,
) (*api.CopyResult, error) {
	for range passAttempts {
		result, err := e.passOnce(ctx, volume, doing, request)
		if api.HTTPStatus(err) != http.StatusServiceUnavailable {
			return result, err
		}

		// The node has given up on finding a leader, but there may be one by now.
		if err := e.awaitServed(ctx, volume.Name, "what has been copied is kept"); err != nil {
			return nil, err
		}
	}
	return nil, api.Errorf(http.StatusServiceUnavailable, "the pass was interrupted %d times, because volume %s "+
		"keeps losing its leader. What has been copied is kept. `holdfast events` shows the reasons",
		passAttempts, volume.Name)
}
