package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

const (
	// volumesEvery is how often volumes are checked. The check is cheap, and it also prompts a
	// restarted node to reopen the volumes.
	volumesEvery = time.Second
	// volumesStartTimeout is the start timeout for volumes. It is long because a log may have to be
	// replayed and file ownership may have to change.
	volumesStartTimeout = 30 * time.Minute
	// volumesRetryDelay is the pause before an order is repeated.
	volumesRetryDelay = 50 * time.Millisecond
)

// volumes represents the Holdfast volumes on a group's storage. The node serves them without root
// privileges, so this process grants and revokes the node's access to their directory.
type volumes struct {
	askNode       func(ctx context.Context, group string, o api.StorageOrder) (api.StorageStatus, error)
	group         string
	epoch         uint64
	mayRun        func() bool
	dir           volumesDir
	nodeHasAccess bool // the node has been given access to the directory
	// hangs means that the volumes' disk has been stalled for longer than timeout.
	hangs   atomic.Bool
	timeout time.Duration
}

func (r *Runner) newVolumes(g *group, spec *config.GroupResource) *volumes {
	name := g.order.Spec.Name
	return &volumes{
		askNode: r.cfg.Storage,
		group:   name,
		epoch:   g.order.Epoch,
		mayRun:  g.mayRun,
		dir:     newVolumesDir(spec.Volumes, r.cfg.VolumeMounts, name, r.cfg.Log),
		timeout: cmp.Or(time.Duration(spec.Timeout), config.DefaultResourceTimeout),
	}
}

// send sends the node an order, or only asks for the status if want is empty. It returns an error
// if the node does not respond. It also updates v.hangs from the reply.
func (v *volumes) send(ctx context.Context, want api.StorageState) (api.StorageStatus, error) {
	status, err := v.askNode(ctx, v.group, api.StorageOrder{Want: want, At: now(), Dir: v.dir.bindPath, Epoch: v.epoch})
	// A node that is not running has no stall to report, which clears the flag. Any other error
	// says nothing about the disk.
	if err == nil || noNode(err) {
		v.hangs.Store(status.StalledFor >= v.timeout)
	}
	return status, err
}

// sendUntil repeats an order until final accepts the outcome, and then returns the status without
// an error, even if the accepted outcome was an error. If ctx is canceled first, the error
// describes the last outcome.
func (v *volumes) sendUntil(
	ctx context.Context, want api.StorageState, final func(api.StorageStatus, error) bool,
) (api.StorageStatus, error) {
	why := errors.New("the holdfast service is not responding")
	for ctx.Err() == nil {
		status, err := v.send(ctx, want)
		switch {
		case final(status, err):
			return status, nil
		case err == nil:
			why = fmt.Errorf("the volumes are still %s; their disk may be hung", status.State)
		case ctx.Err() == nil:
			why = err
		}
		wait.Pause(ctx, volumesRetryDelay)
	}
	return api.StorageStatus{}, why
}

// noNode reports whether err means that the node's process is not running.
func noNode(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT)
}

// start gives the node access to the directory, and waits until it has opened the volumes.
func (v *volumes) start(ctx context.Context) error {
	// The node's status names the user that must own the directory.
	answered := func(_ api.StorageStatus, err error) bool { return err == nil }
	status, err := v.sendUntil(ctx, "" /* status only */, answered)
	if err != nil {
		return err
	}
	if status.Problem != "" {
		return errors.New(status.Problem)
	}

	if err := v.dir.give(ctx, status.UID, status.GID); err != nil {
		return err
	}
	v.nodeHasAccess = true

	openedOrFailed := func(status api.StorageStatus, _ error) bool {
		return status.State == api.StorageOpen || status.Problem != ""
	}
	status, err = v.sendUntil(ctx, api.StorageOpen, openedOrFailed)
	if status.Problem != "" {
		return errors.New(status.Problem)
	}
	return err
}

// stop succeeds only once the node has closed its files. Otherwise the agent that unmounts the file
// system would kill the node, along with all of its other volumes.
func (v *volumes) stop(ctx context.Context) error {
	v.nodeHasAccess = false

	closed := func(status api.StorageStatus, err error) bool {
		return status.State == api.StorageClosed || noNode(err)
	}
	if _, err := v.sendUntil(ctx, api.StorageClosed, closed); err != nil {
		return err
	}
	return v.dir.takeBack(ctx)
}

// check implements resource. Once the node has been given access, the volumes count as up unless
// the node reports a problem. Otherwise they count as down only if the node has closed them or is
// not running, and their directory is no longer in use.
func (v *volumes) check(ctx context.Context) (condition, error) {
	// While the volumes should be open, the order is repeated for a node that has restarted.
	// Otherwise this only asks for the status.
	var want api.StorageState
	if v.nodeHasAccess && v.mayRun() {
		want = api.StorageOpen
	}

	status, err := v.send(ctx, want)
	switch {
	case v.nodeHasAccess && status.Problem != "":
		return failing, errors.New(status.Problem)
	case v.nodeHasAccess:
		// A restarted node reopens the volumes. While the node is down, the group's lease is not
		// renewed.
		return up, nil
	case err != nil && !noNode(err):
		return failing, err
	case status.State == api.StorageOpen:
		v.nodeHasAccess = v.mayRun() // the volumes were opened at the request of an earlier runner process
		return up, nil
	case err == nil && status.State != api.StorageClosed:
		return up, fmt.Errorf("the volumes are %s", status.State)
	case v.dir.inUse():
		return failing, errors.New("the volumes directory is still in use")
	}
	return down, errors.New("the volumes are closed")
}

func (*volumes) limit(action string) time.Duration {
	if action == "start" {
		return volumesStartTimeout
	}
	return config.DefaultResourceTimeout
}
