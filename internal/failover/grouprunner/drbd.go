package grouprunner

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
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
	name             string
	hasFencingPolicy *atomic.Bool // see enforceFencing
}

// fencingPolicy makes DRBD suspend writes until its fence-peer handler has answered.
const fencingPolicy = "resource-and-stonith"

func newDRBD(tracker programTracker, name, instance string) drbd {
	with := []string{"drbd_resource=" + name, "ignore_missing_notifications=true"}
	return drbd{
		promotable:       newPromotable(tracker, "linbit", "drbd", instance, with),
		name:             name,
		hasFencingPolicy: new(atomic.Bool),
	}
}

// checkFencing rejects a configuration in which DRBD keeps writing without its peer, because those
// writes would be lost when the other copy takes over.
func (d drbd) checkFencing(ctx context.Context) error {
	out, err := output(ctx, agentEnv, "drbdadm", "dump", d.name)
	if err != nil {
		return &unableError{err.Error()}
	}
	if !hasFencing(string(out)) {
		return &unableError{
			fmt.Sprintf("DRBD resource %s is configured to continue without its peer; "+
				"add `fencing resource-and-stonith;` and, in the handlers section, "+
				"`fence-peer \"/usr/bin/holdfast group fence-peer\";`", d.name),
		}
	}
	return nil
}

// hasFencing reports whether the output of `drbdadm dump` makes DRBD consult the cluster.
func hasFencing(dump string) bool {
	return strings.Contains(dump, fencingPolicy) && strings.Contains(dump, "holdfast group fence-peer")
}

// enforceFencing applies the configuration file to a resource that was brought up before the file
// had the fencing policy, as it is when another cluster manager hands it over.
func (d drbd) enforceFencing(ctx context.Context) error {
	if d.hasFencingPolicy.Load() {
		return nil
	}
	if err := d.checkFencing(ctx); err != nil {
		return err
	}

	out, err := output(ctx, agentEnv, "drbdsetup", "show", d.name)
	if err != nil {
		// This must not keep the agent from loading DRBD's module, without which drbdsetup fails.
		// The policy is still unknown, so the next call asks again.
		return nil
	}

	isUp := len(bytes.TrimSpace(out)) > 0
	if isUp && !bytes.Contains(out, []byte(fencingPolicy)) {
		code, why, err := d.programTracker.run(ctx, agentEnv, "drbdadm", "adjust", d.name)
		if err != nil {
			return err
		}
		if code != 0 {
			return exitError("drbdadm adjust", code, why)
		}
	}

	d.hasFencingPolicy.Store(true) // a resource that is down gets the policy when it is brought up
	return nil
}

// unproven implements replicatedResource. The local copy is trusted if it is already the primary,
// or if DRBD knows the state of the peer's disk and has therefore compared the two.
func (d drbd) unproven(ctx context.Context) string {
	role, _ := output(ctx, agentEnv, "drbdadm", "role", d.name)
	disks, err := output(ctx, agentEnv, "drbdadm", "dstate", d.name)

	primary := bytes.HasPrefix(role, []byte("Primary"))
	peerKnown := !bytes.Contains(disks, []byte("DUnknown"))
	trusted := primary || peerKnown
	if err == nil && trusted {
		return ""
	}
	return fmt.Sprintf("DRBD resource %s has not reached the other copy, which may be newer; "+
		"if it is lost, choose this copy with `holdfast recover GROUP --on NODE`", d.name)
}

// outdatePeer implements replicatedResource. If the peer's disk is unknown or outdated, it runs
// DRBD's fence-peer handler, which informs the cluster. DRBD itself calls that handler only when it
// loses its peer or is promoted without knowing the peer's state, but the resource may have been
// primary without its peer before the group started.
func (d drbd) outdatePeer(ctx context.Context) error {
	const peerOutdated = 4 // the handler's exit code

	disks, err := output(ctx, agentEnv, "drbdadm", "dstate", d.name)
	if err != nil {
		return err
	}
	// The output has the form LOCAL/PEER.
	alone := bytes.Contains(disks, []byte("/DUnknown")) || bytes.Contains(disks, []byte("/Outdated"))
	if !alone {
		return nil
	}

	code, why, err := run(ctx, agentEnv, "drbdadm", "fence-peer", d.name)
	if err != nil {
		return err
	}
	if code != peerOutdated {
		return exitError("drbdadm fence-peer", code, why)
	}
	return nil
}

// runUnpromoted implements clonedResource.
func (d drbd) runUnpromoted(ctx context.Context) (unfit string, err error) {
	// enforceFencing does nothing once it has succeeded, but DRBD's configuration file may have
	// been edited since, so the file is checked each time.
	checkErr := d.checkFencing(ctx)
	enforceErr := d.enforceFencing(ctx)
	if checkErr != nil {
		return checkErr.Error(), checkErr
	}
	if enforceErr != nil {
		return enforceErr.Error(), enforceErr
	}

	return d.promotable.runUnpromoted(ctx)
}

// start promotes the resource. It tries drbdadm first, which is much faster than the agent.
func (d drbd) start(ctx context.Context) error {
	if err := d.checkFencing(ctx); err != nil {
		return err
	}

	code, _, err := d.programTracker.run(ctx, agentEnv, "drbdadm", "primary", d.name)
	if err != nil {
		return err
	}
	if code == 0 {
		return nil
	}
	return d.promotable.start(ctx)
}

// stop demotes the resource. It tries drbdadm first, which is much faster than the agent.
func (d drbd) stop(ctx context.Context) error {
	if d.programTracker.try(ctx, "drbdadm", "secondary", d.name) {
		return nil
	}
	return d.promotable.stop(ctx)
}

// check asks the slow agent only if drbdadm does not show the resource as secondary. A secondary
// counts as down, because the resource runs for the group only where it is promoted.
func (d drbd) check(ctx context.Context) (condition, error) {
	// The output starts with this machine's role.
	out, err := output(ctx, agentEnv, "drbdadm", "role", d.name)
	if err == nil && bytes.HasPrefix(out, []byte("Secondary")) {
		return down, errNotPromoted
	}
	return d.promotable.check(ctx)
}

// inSync reports whether all copies are up to date and connected.
func (d drbd) inSync(ctx context.Context) bool {
	out, err := output(ctx, agentEnv, "drbdadm", "dstate", d.name)
	if err != nil {
		return false
	}

	states := strings.Fields(string(out)) // one line for each volume
	outdated := slices.ContainsFunc(states, func(state string) bool { return state != "UpToDate/UpToDate" })
	return len(states) > 0 && !outdated
}
