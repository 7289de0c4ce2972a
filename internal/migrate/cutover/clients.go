package cutover

import (
	"context"
	"fmt"
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/migrate/console"
	"holdfast/internal/wire/predecessor"
)

// clientTimeout limits the wait for a client's first request, after which it counts as idle.
const clientTimeout = 5 * time.Second

// admitClients opens the gate. Without one, the clients have already followed the address.
func (s *Switch) admitClients(ctx context.Context) error {
	if !s.record.usesGate() || s.record.in(stageServed) {
		return nil
	}

	if err := s.env.Gate.Open(s.record.Gate); err != nil {
		return err
	}
	s.env.Console.Step("letting the clients in")
	s.env.Gate.Wake(ctx, s.record.Gate)
	return nil
}

// awaitClients waits until the clients have come back and reclaimed their locks, as far as they do,
// and reports on them.
func (s *Switch) awaitClients(ctx context.Context) error {
	missed := func(claim api.FormerClaim) bool { return claim.State == api.ClaimMissed }
	locksLost := false
	s.report.Switched = map[string]*api.PredecessorStatus{}

	for _, volume := range s.record.Volumes {
		name := volume.Spec.Name
		if pass := s.report.Copies[name]; pass != nil {
			s.env.Console.ShowProblems(pass)
		}

		status, err := s.awaitReclaims(ctx, name)
		if err != nil {
			return fmt.Errorf("volume %s is served, and `holdfast switch status` describes its clients: %w", name, err)
		}
		s.report.Switched[name] = status
		if slices.ContainsFunc(status.Claims, missed) {
			locksLost = true
		}

		// A write rules out an undo, so what an adoption has kept for one can go.
		if volume.isAdopted() && status.Written {
			if err := s.strip(ctx, &volume, true /* written */); err != nil {
				return err
			}
		}
		if err := s.env.Console.ShowClients(status); err != nil {
			return err
		}
	}

	if locksLost {
		return AttentionError("the switch is complete, but not all locks were reclaimed: " +
			"check the programs that held them")
	}
	return s.checkDisabled(ctx)
}

// awaitReclaims waits until a volume expects no more reclaims, and all known clients have sent a
// request. An idle client sends none, so the second condition is dropped after clientTimeout.
func (s *Switch) awaitReclaims(ctx context.Context, volume string) (*api.PredecessorStatus, error) {
	began := time.Now()
	var status api.PredecessorStatus
	err := s.env.Console.Await(ctx, func(ctx context.Context) (waitsFor string, done bool, err error) {
		status, err = s.env.Cluster.Predecessor(ctx, volume)
		if err != nil {
			return "", false, err
		}

		someIdle := slices.ContainsFunc(status.Clients, func(c api.FormerClient) bool { return c.First.IsZero() })
		allBack := status.ClaimsKnown && !someIdle
		waitedEnough := allBack || time.Since(began) > clientTimeout
		done = status.Pending == 0 && waitedEnough
		if status.Pending == 0 {
			return "volume " + volume + " is served; waiting for the clients to reconnect", done, nil
		}
		locks := count(status.Pending, "lock", "locks")
		return "volume " + volume + " is served; waiting for clients to reclaim " + locks, done, nil
	})
	return &status, err
}

// checkDisabled fails if the switch has used a gate, and an old server would start at boot.
func (s *Switch) checkDisabled(ctx context.Context) error {
	if !s.record.usesGate() {
		return nil // only the administrator knows how to control the old server
	}
	enabled := s.env.Machine.Predecessors(ctx, s.options.Spec)
	if len(enabled) == 0 {
		return nil
	}

	s.warnOf(enabled...)
	return AttentionError("the switch is complete, but the old server would get in the way after a restart: disable it")
}

// refuseV3Locks fails if NFSv3 clients hold locks. A volume's lock manager is on the NFS port.
// Linux would reclaim there, where the old server has none, and would not tell its programs.
func (s *Switch) refuseV3Locks(ctx context.Context, volume string) error {
	locks, err := console.Ask(ctx, s.env.Console, func(ctx context.Context) ([]api.LockStatus, error) {
		return s.env.Cluster.Locks(ctx, volume)
	})
	if err != nil {
		return err
	}

	for _, lock := range locks {
		if lock.V3 && !lock.Waits {
			return fmt.Errorf("NFSv3 clients such as %s hold locks, which they would lose unnoticed: "+
				"stop the programs first (`holdfast volume locks %s`)", lock.Address, volume)
		}
	}
	return nil
}

// isFinal reports whether it is too late to undo the switch of a volume.
func isFinal(status *api.PredecessorStatus) bool {
	return status.Written || status.Stage == predecessor.Retired
}

// errFinal explains why it is too late for an undo.
func errFinal(volume string, status *api.PredecessorStatus) error {
	if !status.Written {
		return fmt.Errorf("`holdfast switch retire` has retired the old handles of volume %s, "+
			"so the switch cannot be undone", volume)
	}

	// A volume records only that there were writes.
	return fmt.Errorf("clients have changed files in volume %s, so the switch cannot be undone. "+
		"To list those files, run `find . -newerct '%s UTC'` in a mount",
		volume, status.Stopped.UTC().Format(time.DateTime))
}

// giveUpUndo ends an undo that cannot be completed. If all volumes still serve, it lets the clients
// back to them, and returns the journal to stageServed. If some have already stopped, turnForward
// decides. If the cluster does not answer, nothing changes, and the undo remains to be finished.
func (s *Switch) giveUpUndo(ctx context.Context) error {
	if !s.record.in(stageServed, stageUndoing) {
		return nil
	}
	serving, err := s.servingVolumes(ctx)
	if err != nil {
		return nil // the caller reports the error that has stopped the undo
	}
	if len(serving) < len(s.record.Volumes) {
		return s.turnForward(ctx, serving)
	}

	if s.record.usesGate() {
		if err := s.env.Gate.Open(s.record.Gate); err != nil {
			return err
		}
	}
	if err := s.writeStage(ctx, stageServed); err != nil {
		return err
	}

	// The undo may have restored the old names, which would hold the space of deleted files.
	// Removing them can fail, because a volume's group may be on another node.
	for _, volume := range s.adoptedVolumes {
		_ = s.strip(ctx, &volume, serving[volume.Spec.Name].Written)
	}
	return nil
}

// turnForward handles an undo that has already stopped one volume when it finds that a client has
// written to another. Such an undo can never finish, so the journal returns to stageStopped, from
// which the switch can be run again. The old server has not been started, because that follows the
// withdrawal of all volumes. serving is the result of servingVolumes.
func (s *Switch) turnForward(ctx context.Context, serving map[string]api.PredecessorStatus) error {
	if !s.record.in(stageUndoing) {
		return nil
	}

	for _, status := range serving {
		overtookUndo := status.Written && status.Stage != predecessor.Retired
		if overtookUndo {
			s.env.Console.Warn("the undo has already stopped a volume, whose clients wait until the switch is " +
				"run again. They may lose their locks: check the programs that hold any")
			s.record.forgetLocks()
			return s.writeStage(ctx, stageStopped)
		}
	}
	return nil
}

// servingVolumes returns the volumes that have taken over, and have not been withdrawn.
func (s *Switch) servingVolumes(ctx context.Context) (map[string]api.PredecessorStatus, error) {
	current, err := s.env.config(ctx)
	if err != nil {
		return nil, err
	}

	serving := map[string]api.PredecessorStatus{}
	for _, name := range s.record.volumeNames() {
		volume := current.Spec.Volume(name)
		if volume == nil {
			continue
		}
		status, err := s.env.predecessor(ctx, name)
		if err != nil {
			return nil, err
		}
		outOfService := volume.Parked() || status.Stage == predecessor.Withdrawn
		if isFinal(&status) || !outOfService {
			serving[name] = status
		}
	}
	return serving, nil
}
