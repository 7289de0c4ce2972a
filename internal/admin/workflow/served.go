package workflow

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

// maxConcurrentChecks is how many volumes are checked at a time. Each check waits for half a
// second.
const maxConcurrentChecks = 16

// checkServe asks the nodes whether they could serve the volumes as configured. Unless force is
// set, it refuses a configuration that would leave clients without a response.
func (w Volumes) checkServe(
	ctx context.Context, force bool, specs ...*config.VolumeSpec,
) (warnings []string, err error) {
	if force {
		return nil, nil
	}

	for batch := range slices.Chunk(specs, maxConcurrentChecks) {
		found := make([][]string, len(batch))
		errs := make([]error, len(batch))
		var checks sync.WaitGroup
		for i, spec := range batch {
			checks.Go(func() { found[i], errs[i] = w.askServe(ctx, spec) })
		}
		checks.Wait()

		for _, err := range errs {
			if err != nil {
				return nil, err
			}
		}
		warnings = append(warnings, slices.Concat(found...)...)
	}
	return warnings, nil
}

// askServe is checkServe for one volume. It returns an error if no node could serve the volume, or
// if a machine already uses its address. Problems that affect only some nodes are returned as
// warnings.
func (w Volumes) askServe(ctx context.Context, spec *config.VolumeSpec) ([]string, error) {
	checks, err := w.Checker.CanServe(ctx, *spec)
	if err != nil {
		return nil, err
	}

	var details, warnings []string
	var inUse error
	for _, check := range checks {
		for _, problem := range check.Problems {
			// Own takes precedence, because the other nodes report the same conflict as InUse.
			if problem.Own {
				return nil, api.Blame(conflict("nothing was changed: %s", problem.Detail), problem.Detail, "address")
			}
			if problem.InUse && inUse == nil {
				inUse = obstructed(problem.Detail,
					"nothing was changed, because clients would reach another machine: %s. "+
						"If that is about to change, add --force", problem.Detail)
			}

			details = append(details, problem.Detail)
			warnings = append(warnings,
				fmt.Sprintf("volume %s: not every node could serve it: %s", spec.Name, problem.Detail))
		}
	}
	if inUse != nil {
		return warnings, inUse
	}

	someNodeAble := slices.ContainsFunc(checks, func(c api.ServeCheck) bool { return len(c.Problems) == 0 })
	if len(details) > 0 && !someNodeAble {
		addresses := namesOf(spec.MountAddrs(), netip.AddrPort.String)
		return nil, obstructed(strings.Join(details, "; "),
			"nothing was changed, because no node could serve volume %s at %s:\n  %s\n"+
				"If that is about to change, add --force",
			spec.Name, api.List(addresses), strings.Join(details, "\n  "))
	}
	return warnings, nil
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
	ctx, cancel := context.WithTimeout(ctx, effectTimeout+pace.From(ctx).Slack())
	defer cancel()

	for ctx.Err() == nil {
		state, err := e.Cluster.State(ctx)
		if err != nil {
			return
		}

		pending := slices.ContainsFunc(e.status(ctx).Volumes, func(volume api.VolumeStatus) bool {
			want := state.VolumeByID(volume.ID)
			return want != nil && volume.Pending(&want.Spec) != ""
		})
		if !pending {
			return
		}
		wait.Pause(ctx, effectPoll)
	}
}

// checkMountable returns an error if clients cannot mount one of a volume's exports, other than
// those in except.
func checkMountable(volume *api.VolumeStatus, except []string) error {
	for _, fault := range volume.Faults {
		// The setting of an export's fault is a fixed prefix followed by the path.
		path, isExport := strings.CutPrefix(fault.Setting, api.ExportSetting(""))
		if isExport && fault.Kind == api.FaultNotInEffect && !slices.Contains(except, path) {
			return errUnexported(volume.Name, path, fault.Detail)
		}
	}
	return nil
}

func errUnexported(volume, path, why string) error {
	return conflict("volume %s: export %s is configured, but clients cannot mount it: %s. "+
		"To undo it, run `holdfast export remove %[1]s %[2]s`", volume, path, why)
}

// serveTimeout is how long to wait for a new volume to be served.
const serveTimeout = time.Minute

// addressPolls is how many polls to wait for a new volume's address to respond. The address
// normally comes up almost immediately.
const addressPolls = 25

// awaitServed waits until a node serves the volume as configured and another node, if there is one,
// has probed its addresses.
func (w Volumes) awaitServed(ctx context.Context, name string) error {
	timeout := serveTimeout + pace.From(ctx).Slack()
	ctx, cancel := withTimeout(ctx, timeout,
		"no node is serving it after %v (see `holdfast status` and `holdfast explain %s`)", timeout, name)
	defer cancel()

	var firstSeenServed time.Time
	return w.await(ctx, func(status *api.Status) (string, error) {
		_, want, err := w.volume(ctx, name)
		if err != nil {
			return "", err
		}

		volume := status.Volume(name)
		if volume == nil {
			return "waiting until volume " + name + " is served", nil
		}
		if pending := volume.Pending(&want.Spec); pending != "" {
			if short := volume.FaultTexts(api.FaultNoSpace); len(short) > 0 {
				pending += " (" + short[0] + ")"
			}
			return "waiting until volume " + name + " is served: " + pending, nil
		}
		if err := checkMountable(volume, nil /* except */); err != nil {
			return "", err
		}

		if firstSeenServed.IsZero() {
			firstSeenServed = time.Now()
		}
		problem, known := volume.Unreachable(&want.Spec)
		if known && problem == "" {
			return "", nil
		}

		waited := time.Since(firstSeenServed)
		publishing := volume.Publication != nil && waited <= publishTimeout
		switch {
		case waited <= addressPolls*w.Poll || publishing:
			return "waiting until clients get a response from volume " + name, nil
		case problem != "":
			return "", conflict(
				"clients cannot reach it: %s. To change the address, run `holdfast volume set %s --address IP/LENGTH`",
				problem, name)
		}

		// No probe has completed in time. The volume is served, and nothing is known to be wrong.
		return "", nil
	})
}

// publishTimeout is how long a resource agent may take to publish an address.
const publishTimeout = 20 * time.Second

// pendingPublication does not block: it is one poll of an Env.await. It describes the first address
// that its resource agent has not published yet, or returns "" if all are published. It fails
// instead if publishTimeout has passed since the given time. done is the beginning of that error's
// text, and says what has succeeded regardless.
func pendingPublication(done string, since time.Time, all ...api.Publication) (waitsFor string, err error) {
	for _, publication := range all {
		if publication.Published {
			continue
		}
		if time.Since(since) > publishTimeout {
			return "", conflict(
				"%s, but clients cannot reach it yet (%s). The node keeps trying; see `holdfast status`",
				done, publication.String())
		}
		return publication.String(), nil
	}
	return "", nil
}

// obstructed returns a conflict that also has its obstacle as a field, for callers that wait for it
// to go away and have no use for the advice. The obstacle is one for a volume's address.
func obstructed(obstacle, format string, args ...any) error {
	refusal := cause.Errorf(cause.Conflict, format, args...).With(cause.Fields{Obstacle: obstacle})
	return api.Blame(refusal, obstacle, "address")
}
