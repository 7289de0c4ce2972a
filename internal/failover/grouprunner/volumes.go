package grouprunner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

const (
	// volumesEvery is how often volumes are checked. That costs little, and is how a node that was
	// started again learns of them.
	volumesEvery = time.Second
	// volumesStart bounds their start: a log may have to be repeated, and files given to a user.
	volumesStart = 30 * time.Minute
	// volumesRetry is the pause before an order is repeated.
	volumesRetry = 50 * time.Millisecond
)

// volumes are those of Holdfast on a group's storage. The node serves them, without the rights of
// root. This process gives it their folder, and takes that back.
type volumes struct {
	node   func(ctx context.Context, group string, o api.StorageOrder) (api.StorageStatus, error)
	group  string
	epoch  uint64
	may    func() bool
	folder volumesFolder
	given  bool // the node is to have the folder
	// hangs: their disk has done nothing for longer than patience.
	hangs    atomic.Bool
	patience time.Duration
}

func (r *Runner) volumes(g *group, c *config.GroupResource) *volumes {
	name := g.order.Spec.Name
	return &volumes{
		node: r.cfg.Storage, group: name, epoch: g.order.Epoch, may: g.may, folder: newVolumesFolder(c.Volumes, r.cfg.VolumeMounts, name, r.cfg.Log),
		patience: cmp.Or(time.Duration(c.Timeout), config.DefaultResourceTimeout),
	}
}

// tell gives the node an order. It is an error if the node does not answer.
func (v *volumes) tell(ctx context.Context, want api.StorageState) (api.StorageStatus, error) {
	s, err := v.node(ctx, v.group, api.StorageOrder{Want: want, At: now(), Folder: v.folder.shown, Epoch: v.epoch})
	if err == nil || noNode(err) {
		v.hangs.Store(s.Stands >= v.patience)
	}
	return s, err
}

// insist repeats an order until its outcome is final, or ctx ends.
func (v *volumes) insist(ctx context.Context, want api.StorageState, final func(api.StorageStatus, error) bool) (api.StorageStatus, error) {
	why := errors.New("the service holdfast does not answer")
	for ; ctx.Err() == nil; wait.Pause(ctx, volumesRetry) {
		s, err := v.tell(ctx, want)
		switch {
		case final(s, err):
			return s, nil
		case err == nil:
			why = fmt.Errorf("the volumes are still %s: does their disk hang?", s.State)
		case ctx.Err() == nil:
			why = err
		}
	}
	return api.StorageStatus{}, why
}

// noNode reports whether an error says that the node's process does not run.
func noNode(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT)
}

func (v *volumes) start(ctx context.Context) error {
	s, err := v.insist(ctx, "", func(_ api.StorageStatus, err error) bool { return err == nil })
	if err != nil {
		return err
	}
	if s.Problem != "" {
		return errors.New(s.Problem)
	}
	if err := v.folder.give(ctx, s.UID, s.GID); err != nil {
		return err
	}
	v.given = true
	s, err = v.insist(ctx, api.StorageOpen, func(s api.StorageStatus, _ error) bool { return s.State == api.StorageOpen || s.Problem != "" })
	if s.Problem != "" {
		return errors.New(s.Problem)
	}
	return err
}

// stop succeeds only when the node has closed its files. Otherwise the agent that unmounts would
// kill the node, with all its other volumes.
func (v *volumes) stop(ctx context.Context) error {
	v.given = false
	if _, err := v.insist(ctx, api.StorageClosed, func(s api.StorageStatus, err error) bool { return s.State == api.StorageClosed || noNode(err) }); err != nil {
		return err
	}
	return v.folder.takeBack(ctx)
}

func (v *volumes) check(ctx context.Context) (condition, error) {
	var want api.StorageState
	if v.given && v.may() {
		want = api.StorageOpen
	}
	s, err := v.tell(ctx, want)
	switch {
	case v.given && s.Problem != "":
		return ailing, errors.New(s.Problem)
	case v.given:
		// A node that starts again opens them again. While it is away the group gets no more time.
		return up, nil
	case err != nil && !noNode(err):
		return ailing, err
	case s.State == api.StorageOpen:
		v.given = v.may() // by a process before this one
		return up, nil
	case err == nil && s.State != api.StorageClosed:
		return up, fmt.Errorf("the volumes are %s", s.State)
	case v.folder.inUse():
		return ailing, errors.New("the folder of the volumes is still in use")
	}
	return down, errors.New("the volumes are closed")
}

func (*volumes) limit(action string) time.Duration {
	if action == "start" {
		return volumesStart
	}
	return config.DefaultResourceTimeout
}
