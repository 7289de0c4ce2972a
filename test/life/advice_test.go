package life

import (
	"context"
	"slices"
	"strings"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/platform/platformtest"
)

const (
	// adviceTimeout is how long an alert may outlast its advice. A node takes a minute to count as
	// lost.
	adviceTimeout = 3 * time.Minute
	// waitTimeout replaces it if the advice is to wait, as for schedules after a step of a clock.
	waitTimeout = 15 * time.Minute
	// persistsAfter is when the administrator concludes that the first steps have not helped.
	persistsAfter = 30 * time.Second
)

// awaitOK waits until the status says OK by itself.
func (t *turn) awaitOK() {
	var status api.Status
	for began := time.Now(); time.Since(began) < time.Minute; t.sleep(100 * time.Millisecond) {
		status, _ = t.status(t.someDataNode())
		if isOK(&status) {
			return
		}
	}
	t.fail(ruleStatus, "a new cluster is not OK: %q", status.Warnings())
}

// followAdvice does what the alerts say, and nothing else, until the status says OK.
func (t *turn) followAdvice() {
	advisor := advisor{turn: t, firstSeen: map[string]time.Time{}}
	began := time.Now()

	for {
		status, err := t.status(advisor.node())
		if err == nil && isOK(&status) {
			t.say("%s# holdfast status  # %v", status.Node, status.Verdict)
			t.settle(&status)
			return
		}
		if time.Since(began) > advisor.timeout(&status) {
			verdict := status.Verdict.String()
			if err != nil {
				verdict = err.Error()
			}
			t.fail(ruleAdvice, "following the advice for %v has not helped (%s):\n%s",
				time.Since(began), verdict, strings.Join(status.Warnings(), "\n"))
		}

		if err != nil {
			advisor.startServices()
		}
		for i := range status.Alerts {
			advisor.follow(&status, &status.Alerts[i])
		}

		// The administrator looks less often the longer it takes.
		t.sleep(max(time.Second, time.Since(began)/4))
	}
}

// An advisor is the administrator while following the advice.
type advisor struct {
	*turn
	// at is the node whose status is read, until the advice is to ask another.
	at *machine
	// firstSeen holds when each alert was first shown.
	firstSeen map[string]time.Time
}

// node returns the node to ask, or nil if no data node runs.
func (a *advisor) node() *machine {
	if a.at == nil || !a.at.up || a.at.leaving {
		a.at = a.someDataNode()
	}
	return a.at
}

// timeout returns how long following the advice may take in all.
func (a *advisor) timeout(status *api.Status) time.Duration {
	onlyWaits := func(alert api.Alert) bool { return len(alert.Steps) == 1 && alert.Steps[0].Action == api.ActionWait }
	if slices.ContainsFunc(status.Alerts, onlyWaits) {
		return waitTimeout
	}
	return adviceTimeout
}

// startServices does what the command line program says if it finds no running node.
func (a *advisor) startServices() {
	a.at = nil
	if a.someDataNode() != nil {
		return
	}
	for _, m := range a.dataMachines() {
		a.start(m)
	}
}

// follow takes the steps of an alert whose conditions hold.
func (a *advisor) follow(status *api.Status, alert *api.Alert) {
	key := strings.Join([]string{alert.Code, alert.Node, alert.Volume}, " ")
	if _, seen := a.firstSeen[key]; !seen {
		a.firstSeen[key] = time.Now()
		a.say("%s# holdfast status  # %s: %v", status.Node, alert.Code, alert)
	}

	// This alert says to fix the cause that it reports, which is the device's own error.
	if alert.Code == "pair-unready" && a.fencingBroken {
		a.say("# the administrator repairs the fencing devices")
		a.fencingBroken = false
	}

	// The advice leaves the new size to the administrator.
	for _, v := range a.volumes {
		if alert.Volume != v.name {
			continue
		}
		if alert.Code == "size-limit" || (alert.Code == "space-low" && status.Volume(v.name).SizeLevel() > 0) {
			a.resize(v, ampleSize)
		}
	}

	if advisesRecovery(alert) && a.mayRecover(alert.Volume) {
		a.runCommand([]string{"holdfast", "recover", alert.Volume}, nil /* on */)
	}

	for _, next := range alert.Steps {
		if a.holds(next.If, alert, &next, time.Since(a.firstSeen[key])) && len(next.Placeholders) == 0 {
			a.take(&next)
		}
	}
}

// advisesRecovery reports whether an alert's detail names the last resort for its volume.
func advisesRecovery(alert *api.Alert) bool {
	return strings.Contains(alert.Detail, "`holdfast recover "+alert.Volume+"`")
}

// mayRecover reports whether a volume may have lost its majority permanently. Random stories lose a
// machine only while the status says OK, so that takes a volume that was placed on that machine
// afterward, and whose creation has failed.
func (a *advisor) mayRecover(name string) bool {
	for _, v := range a.volumes {
		if v.name == name {
			return v.recoverable
		}
	}
	return slices.ContainsFunc(a.machines, func(m *machine) bool { return m.lost })
}

// holds reports whether the condition of a step is true. lasted is the age of its alert.
func (a *advisor) holds(condition api.Condition, alert *api.Alert, next *api.Step, lasted time.Duration) bool {
	// A command names the node that it is about.
	subjects := slices.DeleteFunc(slices.Clone(a.machines), func(m *machine) bool {
		return !slices.Contains(next.Command, m.Name)
	})
	if m := a.machineNamed(alert.Node); len(subjects) == 0 && m != nil {
		subjects = append(subjects, m)
	}
	all := func(is func(*machine) bool) bool {
		return len(subjects) > 0 && !slices.ContainsFunc(subjects, func(m *machine) bool { return !is(m) })
	}

	switch condition {
	case "", api.IfFinished, api.IfTrusted:
		return true
	case api.IfWanted:
		// The administrator wants the settings to be in effect, and has no use for old copies.
		return alert.Code == "not-in-effect" || alert.Code == "copies-kept"
	case api.IfPersists:
		return lasted >= persistsAfter
	case api.IfLost:
		return all(func(m *machine) bool { return m.lost })
	case api.IfPoweredOff:
		return all(func(m *machine) bool { return m.off })
	}
	return false
}

// take takes a step of the advice.
func (a *advisor) take(next *api.Step) {
	var machines []*machine
	for _, name := range next.Nodes {
		if m := a.machineNamed(name); m != nil && !m.lost {
			machines = append(machines, m)
		}
	}

	if next.Action == api.ActionStart && len(next.Nodes) == 0 {
		machines = slices.DeleteFunc(slices.Clone(a.machines), func(m *machine) bool { return m.lost || m.leaving })
	}

	switch next.Action {
	case api.ActionRun:
		a.runCommand(next.Command, machines)
	case api.ActionQuery:
		a.ask(machines)
	case api.ActionCheckNetwork:
		a.repairLinks(machines, len(next.Nodes) == 1)
	default:
		for _, m := range machines {
			a.repair(m, next.Action)
		}
	}
}

// ask chooses another node to read the status from, one of the given ones if there are any.
func (a *advisor) ask(candidates []*machine) {
	previous := a.at
	a.at = a.someMachine(func(m *machine) bool {
		suits := len(candidates) == 0 || slices.Contains(candidates, m)
		return suits && m != previous && !m.isWitness() && !m.leaving
	})
}

// repairLinks repairs the links between machines, or all of their links.
func (a *advisor) repairLinks(machines []*machine, all bool) {
	for _, m := range machines {
		for _, other := range a.machines {
			link := [2]*machine{m, other}
			if (all || slices.Contains(machines, other)) && (a.broken[link] || a.broken[[2]*machine{other, m}]) {
				a.say("# the administrator repairs the link between the nodes %s and %s", m.Name, other.Name)
				a.setLink(m, other, platformtest.Normal)
				a.disturb(m, 0)
			}
		}
	}
}

// repair does what an action asks for on a machine.
func (a *advisor) repair(m *machine, action api.Action) {
	switch action {
	case api.ActionStart:
		a.finishStart(m)
		a.start(m)
	case api.ActionStop:
		a.stop(m)
	case api.ActionCheckDisk:
		m.SystemDisk.Release()
		a.repairDrives(m)
	case api.ActionFreeSpace:
		m.Disk.Resize(0)
		a.emptyDrives(m)
	case api.ActionSetClock:
		m.Machine.SetSkew(0)
	case api.ActionDeleteKept:
		a.deleteKept(m)
	}
}

// finishStart repairs the disk of a node that hangs while it starts. The other nodes cannot know of
// that, but an administrator who is told to start the node sees `systemctl start` hang.
func (a *advisor) finishStart(m *machine) {
	if !m.up {
		return
	}

	_, err := query(a.turn, m, func(ctx context.Context, c *client.Client) (api.Status, error) {
		return c.BriefStatus(ctx, true /* local */)
	})
	if err != nil {
		m.SystemDisk.Release()
		m.Drives.ReleaseAll()
	}
}

// runCommand runs a command of the advice, and then the one that it prints for another machine.
func (a *advisor) runCommand(words []string, on []*machine) {
	if words[0] != "holdfast" {
		return // it only shows what is wrong, as journalctl does
	}
	at := a.node()
	if len(on) > 0 {
		at = on[0]
	}

	args := words[1:]
	switch strings.Join(args[:min(len(args), 2)], " ") {
	case "node replace":
		old := a.machineNamed(args[2])
		if old != nil && !old.leaving {
			issued := a.on(at, append(slices.Clone(args), "-o", "json")...)
			a.join(issued, old.Role)
			old.leaving = issued.ok && a.machines[len(a.machines)-1].up
		}

	case "volume set":
		a.grown = true
		a.on(at, args...)

	case "node readmit":
		issued := a.on(at, append(slices.Clone(args), "-o", "json")...)
		if issued.ok {
			var token api.TokenResult
			a.decode(issued, &token)
			a.on(a.machineNamed(args[2]), "join", token.Address, "--token", token.Token)
		}

	default:
		// The administrator answers "yes" if the command asks.
		if asked := a.on(at, args...); strings.Contains(asked.errOut, "--yes") {
			a.on(at, append(slices.Clone(args), "--yes")...)
		}
	}
}
