package grouprunner

import (
	"bytes"
	"context"
	"fmt"
	"strings"
)

// drbd is a resource of DRBD. Its agent promotes it; that no older copy is ever promoted, and no
// primary writes alone unknown to the cluster, is for DRBD's own fencing, which asks the cluster
// (`holdfast group fence-peer`).
//
// While clients wait for a move, drbdadm is tried first: the agent runs the same command among
// dozens of others. Whatever does not succeed at once is left to the agent.
type drbd struct {
	promotable
	name string
}

func newDRBD(s starts, name, instance string) drbd {
	return drbd{newPromotable(s, "linbit", "drbd", instance, []string{"drbd_resource=" + name, "ignore_missing_notifications=true"}), name}
}

// checkFencing refuses a DRBD that would continue alone, and so lose what it writes when the other
// copy takes over.
func (d drbd) checkFencing(ctx context.Context) error {
	out, err := output(ctx, agentPath, "drbdadm", "dump", d.name)
	if err != nil {
		return &unableError{err.Error()}
	}
	if text := string(out); !strings.Contains(text, "resource-and-stonith") || !strings.Contains(text, "holdfast group fence-peer") {
		return &unableError{fmt.Sprintf("the configuration of the DRBD resource %s lets it go on alone: it needs `fencing resource-and-stonith;` and, among the handlers, `fence-peer \"/usr/bin/holdfast group fence-peer\";`", d.name)}
	}
	return nil
}

// attend implements attendant.
func (d drbd) attend(ctx context.Context) (unfit string, err error) {
	if err := d.checkFencing(ctx); err != nil {
		return err.Error(), err
	}
	return d.promotable.attend(ctx)
}

func (d drbd) start(ctx context.Context) error {
	if err := d.checkFencing(ctx); err != nil {
		return err
	}
	if code, _, err := d.starts.run(ctx, agentPath, "drbdadm", "primary", d.name); err != nil || code == 0 {
		return err
	}
	return d.promotable.start(ctx)
}

func (d drbd) stop(ctx context.Context) error {
	if d.starts.try(ctx, "drbdadm", "secondary", d.name) {
		return nil
	}
	return d.promotable.stop(ctx)
}

func (d drbd) check(ctx context.Context) (condition, error) {
	// This machine's role comes first.
	if out, err := output(ctx, agentPath, "drbdadm", "role", d.name); err == nil && bytes.HasPrefix(out, []byte("Secondary")) {
		return down, errNotPromoted
	}
	return d.promotable.check(ctx)
}

// whole reports whether all copies are complete and connected.
func (d drbd) whole(ctx context.Context) bool {
	code, out, err := run(ctx, agentPath, "drbdadm", "dstate", d.name)
	return err == nil && code == 0 && out == "UpToDate/UpToDate"
}
