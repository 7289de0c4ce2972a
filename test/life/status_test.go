package life

import (
	"context"
	"slices"
	"time"

	"holdfast/client"
	"holdfast/client/api"
)

var checks = []action{
	{name: "trust the status", weight: 6, alone: true, do: trustStatus},
	{name: "follow the advice", weight: 2, alone: true, do: func(t *turn) {
		t.followAdvice()
		t.checkEverything()
	}},
}

const (
	// noticeTime is how long the status may take to notice a fault. The slowest is a broken link
	// between two followers, which is idle: 2 s pass until a keepalive, 1.5 s until it is overdue,
	// and 3 s until the silence is reported.
	noticeTime = 7 * time.Second
	// servedTimeout is how long a client waits for a volume that the status calls served, or that
	// has just lost a node.
	servedTimeout = 10 * time.Second
)

// status returns the status at a node, once it has had time to notice the last fault.
func (t *turn) status(at *machine) (api.Status, error) {
	t.sleep(time.Until(t.lastFault.Add(noticeTime)))
	t.superviseNodes()
	return query(t, at, func(ctx context.Context, c *client.Client) (api.Status, error) {
		return c.Status(ctx, false /* local */)
	})
}

// isOK reports whether a status says that nothing needs attention.
func isOK(status *api.Status) bool { return status.Verdict.Severity == api.SeverityOK }

// trustStatus checks all that the status promises, if it says OK.
func trustStatus(t *turn) {
	at := t.someDataNode()
	status, err := t.status(at)
	if err != nil {
		return
	}
	t.say("%s# holdfast status  # %v", at.Name, status.Verdict)
	if !isOK(&status) {
		return
	}

	t.checkNodesAreCurrent(at)
	t.settle(&status)
	t.checkServed("although the status says OK")

	// A pair needs its fencing devices, whose failure only shows when they are tried.
	if len(t.layout.roles) == 1 || t.fencingBroken {
		return
	}
	m := t.someNode()
	t.say("# node %s loses its power", m.Name)
	t.powerOff(m)
	t.awaitFencing(m)
	t.checkServed("without node " + m.Name + ", although the status said OK")
	if t.oneIn(2) {
		t.start(m)
	}
}

// awaitFencing waits until the other node of a pair has fenced m. It holds back for up to half a
// minute, in case m is alive and the better one.
func (t *turn) awaitFencing(m *machine) {
	before := m.fenced
	for began := time.Now(); t.isPair() && m.fenced == before && time.Since(began) < time.Minute; {
		t.sleep(fencePoll)
	}
}

// checkNodesAreCurrent fails if a node lacks the current settings, while the status at another one
// keeps saying OK.
func (t *turn) checkNodesAreCurrent(at *machine) {
	isCurrent := func(m *machine) bool {
		_, err := query(t, m, func(ctx context.Context, c *client.Client) (api.Config, error) {
			return c.Config(api.RequireCurrent(ctx))
		})
		return err == nil
	}

	for _, m := range t.dataMachines() {
		if !m.up || isCurrent(m) {
			continue
		}

		t.sleep(noticeTime)
		status, err := t.status(at)
		if err == nil && isOK(&status) && status.NodeNamed(m.Name) != nil && !isCurrent(m) {
			t.fail(ruleStatus, "node %s lacks the current settings, although the status says OK", m.Name)
		}
	}
}

// settle records that the status has said OK, so that all acknowledged settings are in force.
func (t *turn) settle(status *api.Status) {
	for _, v := range t.volumes {
		live := status.Volume(v.name)
		switch {
		case live == nil:
			t.fail(ruleStatus, "the status says OK, but lacks volume %s", v.name)
		case !slices.Contains(v.size.configured, live.SizeBytes):
			t.fail(ruleStatus, "the status says OK, but volume %s has the size %d, want one of %d",
				v.name, live.SizeBytes, v.size.configured)
		}

		v.size.settle()
		if v.job != nil {
			v.job.keep.settle()
		}
		for _, e := range v.exports {
			e.pending = false
			e.guest.settle()
			e.hourly.keep.settle()
		}
	}

	// The machines that the status does not list have left, or have never been admitted.
	for _, m := range slices.Clone(t.machines) {
		// A disk that hangs or is nearly full only shows when something is written to it.
		m.troubled = m.SystemDisk.Hangs() || m.Disk.Limited() || t.hasLimitedDrive(m)

		// The status can say OK during the last steps of a removal, when the other nodes no longer
		// keep that node informed.
		listed := status.NodeNamed(m.Name)
		m.leaving = listed != nil && listed.Leaving
		if listed == nil {
			t.discard(m)
		}
	}
}

// discard shuts down a machine that does not belong to the cluster.
func (t *turn) discard(m *machine) {
	if !m.off {
		t.say("# the machine of node %s is taken away", m.Name)
		t.powerOff(m)
	}
	t.machines = slices.DeleteFunc(slices.Clone(t.machines), func(other *machine) bool { return other == m })
}

// checkServed fails unless the clients of all volumes can do exactly what the settings allow.
func (t *turn) checkServed(although string) {
	for _, v := range t.volumes {
		if err := t.write(v, v.data(), servedTimeout); err != nil {
			t.fail(ruleStatus, "the auditor cannot write to %s %s: %v", v.name, although, err)
		}
		t.checkLock(v, servedTimeout)

		for _, e := range v.exports {
			if answered := t.checkGuest(v, e, servedTimeout); !answered {
				t.fail(ruleStatus, "the guest gets no answer from %s %s", v.name, although)
			}
			if e.retired {
				continue
			}
			if err := t.read(v, e, servedTimeout); err != nil {
				t.fail(ruleStatus, "the auditor cannot read %s of %s %s: %v", e.path, v.name, although, err)
			}
		}
	}
}

// checkEverything checks all rules, in a cluster whose status has just said OK.
func (t *turn) checkEverything() {
	t.checkServed("although the status says OK")

	for _, v := range t.volumes {
		t.checkTable(v, servedTimeout)
		for _, e := range v.exports {
			if !e.retired && !t.checkSnapshots(v, e, servedTimeout) {
				t.fail(ruleStatus, "the snapshots of %s in %s cannot be listed, although the status says OK",
					e.path, v.name)
			}
		}

		// A job that has just been added may not have made its repository yet.
		if v.job != nil && t.checkBackups(v) && !t.restore(v, servedTimeout) {
			t.checkBackups(v) // the backup may just have expired
		}
	}

	for _, c := range t.credentials {
		c.everywhere = c.withdrawn
		t.attackWith(c)
		t.release()
	}
}
