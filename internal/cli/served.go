package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// forceFlag adds --force, which lets the administrator override the nodes' checks.
func forceFlag(cmd *cobra.Command, force *bool) {
	cmd.Flags().BoolVar(force, "force", false, "proceed even if no node can serve the volume now, or another machine has its address")
}

// checkServe asks the nodes whether they could serve a volume as configured in spec, before the
// change is made. Unless force is set, it refuses a configuration that would leave clients without
// a response.
func (o *options) checkServe(ctx context.Context, c *api.Client, spec *config.VolumeSpec, force bool) error {
	if force {
		return nil
	}
	return askServe(ctx, c, spec, o.errOut)
}

// maxConcurrentChecks is how many volumes are checked at a time. Each check waits for half a
// second.
const maxConcurrentChecks = 16

// checkServeAll runs checkServe for the named volumes of a file.
func (o *options) checkServeAll(ctx context.Context, c *api.Client, spec *config.Spec, names []string, force bool) error {
	if force {
		return nil
	}
	for some := range slices.Chunk(names, maxConcurrentChecks) {
		warnings, errs := make([]strings.Builder, len(some)), make([]error, len(some))
		var all sync.WaitGroup
		for i, name := range some {
			all.Go(func() { errs[i] = askServe(ctx, c, spec.Volume(name), &warnings[i]) })
		}
		all.Wait()
		for i, err := range errs {
			if err != nil {
				return err
			}
			fmt.Fprint(o.errOut, warnings[i].String())
		}
	}
	return nil
}

func askServe(ctx context.Context, c *api.Client, spec *config.VolumeSpec, warnings io.Writer) error {
	ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
	defer cancel()
	all, err := c.CanServe(ctx, *spec, false)
	var refused *api.Error
	if errors.As(err, &refused) && refused.Status == http.StatusNotFound {
		return nil // the node runs an earlier release
	}
	if err != nil {
		return withCause(ctx, err)
	}
	for _, n := range all {
		for _, p := range n.Problems {
			if p.Kind == api.ServeAddressOwn { // the other nodes see that node as another machine using the address
				return fmt.Errorf("nothing was changed: %s", p.Detail)
			}
		}
	}
	able := 0
	var texts []string
	for _, n := range all {
		if len(n.Problems) == 0 {
			able++
		}
		for _, p := range n.Problems {
			if p.Kind == api.ServeAddressInUse {
				return fmt.Errorf("nothing was changed, because clients would reach another machine: %s. If that is about to change, add --force", p.Detail)
			}
			texts = append(texts, p.Detail)
		}
	}
	switch {
	case len(texts) == 0:
		return nil
	case able == 0:
		return fmt.Errorf("nothing was changed, because no node could serve volume %s at %s:\n  %s\nIf that is about to change, add --force", spec.Name, list(mounts(spec)), strings.Join(texts, "\n  "))
	}
	for _, text := range texts {
		fmt.Fprintf(warnings, "warning: volume %s: not every node could serve it: %s\n", spec.Name, text)
	}
	return nil
}

// warnOfLimits warns, after volumes are created, about nodes with too many volumes and disks that
// are too full.
func (o *options) warnOfLimits(cmd *cobra.Command) {
	s, err := ask(cmd, o, o.status)
	if err != nil {
		return // the requested change has been made regardless
	}
	for _, a := range s.Alerts {
		if a.Code == alert.CodeCrowded {
			fmt.Fprintf(o.errOut, "warning: %s\n", a.Text)
		}
	}
	for i := range s.Volumes {
		if text := belowReserve(&s.Volumes[i]); text != "" {
			fmt.Fprintf(o.errOut, "warning: %s\n", text)
		}
	}
}

// belowReserve returns a warning if a volume's disk has less free space than its reserve, and ""
// otherwise.
func belowReserve(v *api.VolumeStatus) string {
	if v.Space.FreeBytes >= v.Space.ReserveBytes {
		return ""
	}
	return fmt.Sprintf("clients cannot write to volume %s: its disk has %s free, but the reserve is %s. Free up space, or lower the reserve: `holdfast volume set %s --reserve SIZE`",
		v.Name, bytesText(v.Space.FreeBytes), bytesText(v.Space.ReserveBytes), v.Name)
}

// checkEffect warns about settings that are not in effect after a change, for the named volume or
// for all volumes if the name is empty. It fails if the change added an export that clients cannot
// mount. before is the state before the change.
func (o *options) checkEffect(ctx context.Context, c *api.Client, before *cluster.State, volume string) error {
	s, err := o.status(ctx, c)
	if err != nil {
		return nil // the change has been made regardless, and the status will show any problem later
	}
	for i := range s.Volumes {
		v := &s.Volumes[i]
		if volume != "" && v.Name != volume {
			continue
		}
		var old []string
		if was := before.Volume(v.Name); was != nil {
			old = paths(&was.Spec)
		}
		if err := unexported(v, old); err != nil {
			return err
		}
		for _, f := range v.Faults {
			if f.Kind == api.FaultNotInEffect && f.Node == "" {
				fmt.Fprintf(o.errOut, "warning: volume %s: %s is not in effect: %s\n", v.Name, f.Setting, f.Detail)
			}
		}
	}
	return nil
}

// unexported returns an error if clients cannot mount one of a volume's exports, other than those
// in except.
func unexported(v *api.VolumeStatus, except []string) error {
	for _, path := range v.Exports {
		if why := v.ExportProblem(path); why != "" && !slices.Contains(except, path) {
			return fmt.Errorf("volume %s: export %s is configured, but clients cannot mount it: %s. To undo it, run `holdfast export remove %[1]s %[2]s`", v.Name, path, why)
		}
	}
	return nil
}

// awaitServed waits until the volume responds to clients, which means that a node serves it as
// configured and another node, if there is one, has probed its address. done describes the
// preceding step for error messages.
func (o *options) awaitServed(cmd *cobra.Command, volume, done string) error {
	c, err := o.client()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeoutCause(cmd.Context(), serveTimeout,
		fmt.Errorf("%s, but no node is serving it after %v: see `holdfast status` and `holdfast explain %s`", done, serveTimeout, volume))
	defer cancel()
	var served time.Time // when the volume was first seen served
	return o.await(ctx, func(ctx context.Context) (string, bool, error) {
		state, err := o.state(ctx, c)
		if err != nil {
			return "", false, err
		}
		s, err := o.status(ctx, c)
		if err != nil {
			return "", false, err
		}
		v, want := volumeStatus(&s, volume), state.Volume(volume)
		if v == nil || want == nil {
			return "waiting until volume " + volume + " is served", false, nil
		}
		if what := v.Pending(&want.Spec); what != "" {
			return "waiting until volume " + volume + " is served: " + what, false, nil
		}
		if err := unexported(v, nil); err != nil {
			return "", false, fmt.Errorf("%s, but %w", done, err)
		}
		if served.IsZero() {
			served = time.Now()
		}
		what, known := v.Unreachable(&want.Spec)
		if time.Since(served) <= addressPolls*o.poll {
			return "waiting until clients get a response from volume " + volume, known && what == "", nil
		}
		if what != "" {
			return "", false, fmt.Errorf("%s, but clients cannot reach it: %s. To change the address, run `holdfast volume set %s --address IP/LENGTH`", done, what, volume)
		}
		return "", true, nil // no node probes the address, as with nodes on an earlier release
	})
}
