package grouprunner

import (
	"bytes"
	"context"
	"fmt"
	"strings"
)

// drbd is a DRBD resource that is promoted through its resource agent. DRBD's own fencing, which
// consults the cluster (`holdfast group fence-peer`), ensures that an outdated copy is never
// promoted and that no primary writes alone without the cluster's knowledge.
//
// Because clients wait during a move, drbdadm is first run directly; the agent would run the same
// command along with dozens of others. If that does not succeed immediately, the agent is used
// instead.
type drbd struct {
	promotable
	name string
}

func newDRBD(s programTracker, name, instance string) drbd {
	return drbd{newPromotable(s, "linbit", "drbd", instance, []string{"drbd_resource=" + name, "ignore_missing_notifications=true"}), name}
}

// checkFencing rejects a configuration in which DRBD keeps writing without its peer, because those
// writes would be lost when the other copy takes over.
func (d drbd) checkFencing(ctx context.Context) error {
	out, err := output(ctx, agentEnv, "drbdadm", "dump", d.name)
	if err != nil {
		return &unableError{err.Error()}
	}
	if text := string(out); !strings.Contains(text, "resource-and-stonith") || !strings.Contains(text, "holdfast group fence-peer") {
		return &unableError{fmt.Sprintf("DRBD resource %s is configured to continue without its peer; add `fencing resource-and-stonith;` and, in the handlers section, `fence-peer \"/usr/bin/holdfast group fence-peer\";`", d.name)}
	}
	return nil
}

// runUnpromoted implements clonedResource.
func (d drbd) runUnpromoted(ctx context.Context) (unfit string, err error) {
	if err := d.checkFencing(ctx); err != nil {
		return err.Error(), err
	}
	return d.promotable.runUnpromoted(ctx)
}

func (d drbd) start(ctx context.Context) error {
	if err := d.checkFencing(ctx); err != nil {
		return err
	}
	if code, _, err := d.programTracker.run(ctx, agentEnv, "drbdadm", "primary", d.name); err != nil || code == 0 {
		return err
	}
	return d.promotable.start(ctx)
}

func (d drbd) stop(ctx context.Context) error {
	if d.programTracker.try(ctx, "drbdadm", "secondary", d.name) {
		return nil
	}
	return d.promotable.stop(ctx)
}

func (d drbd) check(ctx context.Context) (condition, error) {
	// The output starts with this machine's role.
	if out, err := output(ctx, agentEnv, "drbdadm", "role", d.name); err == nil && bytes.HasPrefix(out, []byte("Secondary")) {
		return down, errNotPromoted
	}
	return d.promotable.check(ctx)
}

// inSync reports whether all copies are up to date and connected.
func (d drbd) inSync(ctx context.Context) bool {
	code, out, err := run(ctx, agentEnv, "drbdadm", "dstate", d.name)
	return err == nil && code == 0 && out == "UpToDate/UpToDate"
}
