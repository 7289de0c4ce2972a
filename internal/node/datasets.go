package node

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/workflow"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/datasets"
	"holdfast/internal/node/volumeserver"
	"holdfast/internal/volume"
)

const (
	// failoverTimeout is how long a step waits for a volume to have a leader again.
	failoverTimeout = 12 * time.Second
	// leaderWatch is how often a node that waits for a leader's response checks for a successor.
	leaderWatch = 500 * time.Millisecond
)

// datasetSteps returns the steps that workflows take on a volume's leader, and the routes through
// which other nodes take them on this one.
func (n *Node) datasetSteps() (workflow.Datasets, []apiserver.Route) {
	var routes []apiserver.Route
	steps := workflow.Datasets{
		Exec: leaderStep(n, &routes, "exec", func(s *volumeserver.Server, ctx context.Context, cmd volume.Command) (api.None, error) {
			return api.None{}, s.Exec(ctx, volume.EntryDataset, cmd.Encode())
		}),
		CheckExports: leaderStep(n, &routes, "check-exports", func(s *volumeserver.Server, ctx context.Context, c workflow.ExportsChange) (api.None, error) {
			return api.None{}, s.CheckExports(ctx, c)
		}),
		AwaitExport: leaderStep(n, &routes, "await-export", (*volumeserver.Server).AwaitExport),
		List:        leaderStep(n, &routes, "list", reading(datasets.List)),
		Snapshots:   leaderStep(n, &routes, "snapshots", reading(datasets.Snapshots)),
		Owners:      leaderStep(n, &routes, "owners", reading(datasets.Owners)),
		Diff:        leaderStep(n, &routes, "diff", reading(datasets.Diff)),
		Health:      leaderStep(n, &routes, "health", (*volumeserver.Server).Health),
		Record:      n.recordEvent,
	}
	return steps, routes
}

func reading[O, T any](read func(context.Context, datasets.Volume, O) (T, error)) func(*volumeserver.Server, context.Context, O) (T, error) {
	return func(s *volumeserver.Server, ctx context.Context, o O) (result T, err error) {
		err = s.ReadAsLeader(ctx, func(ctx context.Context, v *volume.Volume) (err error) {
			result, err = read(ctx, v, o)
			return err
		})
		return result, err
	}
}

// leaderStep returns a step that calls f on a volume's leader, and adds its route. If the leader
// fails, f is called again on the next one, so it must be safe to repeat.
func leaderStep[O, T any](n *Node, routes *[]apiserver.Route, name string, f func(*volumeserver.Server, context.Context, O) (T, error)) workflow.Step[O, T] {
	path := func(volume string) string { return peerapi.Prefix + "/volumes/" + volume + "/datasets/" + name }
	here := func(ctx context.Context, name string, o O) (result T, err error) {
		err = gateway.ErrNotServing
		if v := n.state().Volume(name); v != nil {
			if s := n.server(v.ID); s != nil {
				result, err = f(s, ctx, o)
			}
		}
		return result, refusalOf(err)
	}
	*routes = append(*routes, apiserver.HandleNamed("POST "+path("{volume}"), cluster.RightCommand, here))
	try := func(ctx context.Context, v *cluster.Volume, o O) (result T, err error) {
		leader, err := n.findLeader(ctx, v)
		if err != nil {
			return result, err
		}
		if leader == n.id.Node {
			return here(ctx, v.Spec.Name, o)
		}
		c, err := n.peers.Client(leader, "")
		if err != nil {
			return result, err
		}
		// A leader that hangs or has lost its power never closes the connection.
		ctx, stop := wait.While(ctx, leaderWatch, func(ctx context.Context) bool {
			now, _ := n.findLeader(ctx, v)
			return now == leader
		})
		defer stop()
		if result, err = api.Call[T](ctx, c.Conn, http.MethodPost, path(url.PathEscape(v.Spec.Name)), o); err != nil && !isAnswer(err) {
			err = api.Errorf(statusNotLeader, "%v", err)
		}
		return result, err
	}
	return func(ctx context.Context, name string, o O) (result T, err error) {
		var failing time.Time
		for {
			v, err := n.cluster.Volume(name)
			if err != nil {
				return result, err
			}
			began := time.Now()
			if result, err = try(ctx, v, o); time.Since(began) > failoverTimeout {
				failing = time.Time{} // a leader was working on it
			}
			if !hasStatus(err, statusNotLeader) && !hasStatus(err, http.StatusServiceUnavailable) {
				return result, err
			}
			failing = cmp.Or(failing, time.Now())
			if wait.Pause(ctx, clustergroup.LeaderPoll); ctx.Err() != nil || time.Since(failing) > failoverTimeout {
				return result, api.Errorf(http.StatusServiceUnavailable, "volume %s is not being served (see `holdfast status`): %v", name, err)
			}
			apiserver.Progress(ctx, "waiting until volume "+name+" is served")
		}
	}
}

// refusalOf gives the error of a step its HTTP status.
func refusalOf(err error) error {
	for kind, status := range map[error]int{
		gateway.ErrNotServing: statusNotLeader,
		volume.ErrBadCommand:  http.StatusBadRequest,
		volume.ErrNotFound:    http.StatusNotFound,
		volume.ErrConflict:    http.StatusConflict,
		volume.ErrBusy:        workflow.StatusBusy,
		volume.ErrFull:        http.StatusInsufficientStorage,
	} {
		if errors.Is(err, kind) {
			return api.Errorf(status, "%v", err)
		}
	}
	return err
}
