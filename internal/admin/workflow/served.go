package workflow

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

// maxConcurrentChecks is how many volumes are checked at a time. Each check waits for half a
// second.
const maxConcurrentChecks = 16

// checkServe asks the nodes whether they could serve the volumes as configured. Unless force is
// set, it refuses a configuration that would leave clients without a response.
func (w Volumes) checkServe(ctx context.Context, force bool, specs ...*config.VolumeSpec) (warnings []string, err error) {
	if force {
		return nil, nil
	}
	for some := range slices.Chunk(specs, maxConcurrentChecks) {
		found := make([][]string, len(some))
		errs := make([]error, len(some))
		var all sync.WaitGroup
		for i, spec := range some {
			all.Go(func() { found[i], errs[i] = w.askServe(ctx, spec) })
		}
		all.Wait()
		if err := cmp.Or(errs...); err != nil {
			return nil, err
		}
		warnings = append(warnings, slices.Concat(found...)...)
	}
	return warnings, nil
}

func (w Volumes) askServe(ctx context.Context, spec *config.VolumeSpec) (warnings []string, err error) {
	all, err := w.Checker.CanServe(ctx, *spec)
	if err != nil {
		return nil, err
	}
	able := false
	var texts []string
	var inUse error
	for _, n := range all {
		able = able || len(n.Problems) == 0
		for _, p := range n.Problems {
			switch {
			case p.Own: // check this first, because the other nodes report the same conflict as InUse
				return nil, conflict("nothing was changed: %s", p.Detail)
			case p.InUse:
				inUse = cmp.Or(inUse, obstructed(p.Detail, "nothing was changed, because clients would reach another machine: %s. If that is about to change, add --force", p.Detail))
			}
			texts = append(texts, p.Detail)
			warnings = append(warnings, fmt.Sprintf("volume %s: not every node could serve it: %s", spec.Name, p.Detail))
		}
	}
	if inUse == nil && len(texts) > 0 && !able {
		return nil, obstructed(strings.Join(texts, "; "), "nothing was changed, because no node could serve volume %s at %s:\n  %s\nIf that is about to change, add --force",
			spec.Name, api.List(namesOf(spec.MountAddrs(), netip.AddrPort.String)), strings.Join(texts, "\n  "))
	}
	return warnings, inUse
}

const (
	// effectTimeout is how long a change waits for clients to see it. After a timeout the change is
	// still committed and takes effect later.
	effectTimeout = 3 * time.Second
	effectPoll    = 20 * time.Millisecond
)

// AwaitEffect waits briefly until clients see all volumes as configured, so that the caller's next
// action can rely on a change.
func (e Env) AwaitEffect(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, effectTimeout+e.slack(ctx))
	defer cancel()
	for ; ctx.Err() == nil; wait.Pause(ctx, effectPoll) {
		state, err := e.Cluster.State(ctx)
		if err != nil || !slices.ContainsFunc(e.status(ctx).Volumes, func(v api.VolumeStatus) bool {
			want := state.VolumeByID(v.ID)
			return want != nil && v.Pending(&want.Spec) != ""
		}) {
			return
		}
	}
}

// unexported returns an error if clients cannot mount one of a volume's exports, other than those
// in except.
func unexported(v *api.VolumeStatus, except []string) error {
	for _, f := range v.Faults {
		if path, ok := strings.CutPrefix(f.Setting, api.ExportSetting("")); ok && f.Kind == api.FaultNotInEffect && !slices.Contains(except, path) {
			return errUnexported(v.Name, path, f.Detail)
		}
	}
	return nil
}

func errUnexported(volume, path, why string) error {
	return conflict("volume %s: export %s is configured, but clients cannot mount it: %s. To undo it, run `holdfast export remove %[1]s %[2]s`", volume, path, why)
}

// serveTimeout is how long to wait for a new volume to be served.
const serveTimeout = time.Minute

// addressPolls is how many polls to wait for a new volume's address to respond. The address
// normally comes up almost immediately.
const addressPolls = 25

// awaitServed waits until a node serves the volume as configured and another node, if there is one,
// has probed its addresses.
func (w Volumes) awaitServed(ctx context.Context, name string) error {
	timeout := serveTimeout + w.slack(ctx)
	ctx, cancel := withTimeout(ctx, timeout, "no node is serving it after %v (see `holdfast status` and `holdfast explain %s`)", timeout, name)
	defer cancel()
	var served time.Time // when the volume was first seen served
	return w.await(ctx, func(s *api.Status) (string, error) {
		_, want, err := w.volume(ctx, name)
		if err != nil {
			return "", err
		}
		v := s.Volume(name)
		if v == nil {
			return "waiting until volume " + name + " is served", nil
		}
		if what := v.Pending(&want.Spec); what != "" {
			if short := v.FaultTexts(api.FaultNoSpace); len(short) > 0 {
				what += " (" + short[0] + ")"
			}
			return "waiting until volume " + name + " is served: " + what, nil
		}
		if err := unexported(v, nil); err != nil {
			return "", err
		}
		if served.IsZero() {
			served = time.Now()
		}
		what, known := v.Unreachable(&want.Spec)
		switch {
		case known && what == "":
		case time.Since(served) <= addressPolls*w.Poll, v.Publication != nil && time.Since(served) <= publishTimeout:
			return "waiting until clients get a response from volume " + name, nil
		case what != "":
			return "", conflict("clients cannot reach it: %s. To change the address, run `holdfast volume set %s --address IP/LENGTH`", what, name)
		}
		return "", nil
	})
}

// publishTimeout is how long a resource agent may take to publish an address.
const publishTimeout = 20 * time.Second

// awaitPublished is a poll function for addresses that have been due since the given time. done
// says what has been achieved regardless.
func awaitPublished(done string, since time.Time, all ...api.Publication) (waitsFor string, err error) {
	for _, p := range all {
		switch {
		case p.Published:
		case time.Since(since) > publishTimeout:
			return "", conflict("%s, but clients cannot reach it yet (%s). The node keeps trying; see `holdfast status`", done, p.String())
		default:
			return p.String(), nil
		}
	}
	return "", nil
}

// obstructed returns a conflict that also has its obstacle as a field, for callers that wait for it
// to go away and have no use for the advice.
func obstructed(obstacle, format string, args ...any) error {
	return cause.Errorf(cause.Conflict, format, args...).With(cause.Fields{Obstacle: obstacle})
}
