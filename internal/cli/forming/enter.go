package forming

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/join"
	"holdfast/internal/network/identity"
)

// Run is one run of the command on one machine.
type Run struct {
	Plan *Plan
	Self Machine
	Key  *Key
	// Poll is the pause between attempts to reach the other machines.
	Poll time.Duration
	// Progress is told what the run is waiting for.
	Progress func(text string)

	waitsFor string
}

// Action is what a run did to make its machine a node.
type Action string

// The actions.
const (
	ActionNone    Action = "none"
	ActionCreated Action = "created"
	ActionJoined  Action = "joined"
)

// maxJoinPause limits the pause after a failed attempt to join. Each attempt adds events to the
// cluster's history, so the pause doubles.
const maxJoinPause = time.Minute

// maxFailureRunes keeps a greeting below maxMessageBytes.
const maxFailureRunes = 500

// Enter makes this machine a node, unless it already is one. The plan supplies the node's name,
// address, zone and role, and the cluster's name.
func (r *Run) Enter(ctx context.Context, options join.Options) (*identity.Identity, Action, error) {
	options.Cluster = r.Plan.Cluster
	options.Name = r.Self.Name
	options.Peer = r.Self.Peer
	options.Zone = r.Self.Zone
	options.Role = r.Self.Role

	unlock, err := r.lock(ctx, options.Data)
	if err != nil {
		return nil, "", err
	}
	defer unlock()

	id, err := identity.Load(identity.Dir(options.Data))
	if err == nil {
		return id, ActionNone, r.checkIdentity(id, options.Data)
	}
	if !errors.Is(err, identity.ErrNone) {
		return nil, "", err
	}

	self := greeting{Machine: r.Self, Plan: r.Plan.digest(), Run: rand.Text()}
	for pause := r.Poll; ; pause = min(2*pause, maxJoinPause) {
		// This also refuses a directory that has data but no identity, which is not blank.
		if err := options.Check(ctx); err != nil {
			return nil, "", err
		}
		invited, err := r.awaitTurn(ctx, self)
		if err != nil {
			return nil, "", err
		}

		if isCreator := invited == nil; isCreator {
			id, err := join.Init(ctx, options)
			return id, ActionCreated, err
		}
		id, err := join.Join(ctx, invited.Address, invited.Token, options)
		if err == nil {
			return id, ActionJoined, nil
		}

		// The next greeting carries the failure, so that the inviting node can report it too.
		self.Failure = fmt.Sprintf("%.*s", maxFailureRunes, err)
		if err := r.pause(ctx, pause, "joining failed: "+self.Failure); err != nil {
			return nil, "", err
		}
	}
}

// lock excludes other runs on this machine, which could tell other machines that it is blank while
// this run is joining. The lock is on the data directory, data.
func (r *Run) lock(ctx context.Context, data string) (unlock func(), err error) {
	if err := os.MkdirAll(data, 0o700); err != nil {
		return nil, fmt.Errorf("create the data directory: %w", err)
	}
	dir, err := os.Open(data)
	if err != nil {
		return nil, fmt.Errorf("open the data directory: %w", err)
	}

	for {
		err := unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return func() { dir.Close() }, nil
		}
		if errors.Is(err, unix.EWOULDBLOCK) {
			err = r.pause(ctx, r.Poll, "waiting for another run of this command on this machine")
		}
		if err != nil {
			dir.Close()
			return nil, err
		}
	}
}

// checkIdentity returns an error if the node in the data directory is not the listed one.
func (r *Run) checkIdentity(id *identity.Identity, data string) error {
	peer := join.LoadMoves(data).AddressOf(id)
	switch {
	case id.ClusterName != r.Plan.Cluster:
		return fmt.Errorf("this machine is node %s of cluster %s, not of cluster %s: correct --cluster, "+
			"or stop the node and empty %s if its data is not needed", id.Name, id.ClusterName, r.Plan.Cluster, data)
	case id.Name != r.Self.Name:
		return fmt.Errorf("the list describes this machine as %s, but %s belongs to node %s. %s",
			r.Self.Name, data, id.Name, join.CloneRemedy(data))
	case peer != r.Self.Peer || string(id.Role) != string(r.Self.Role):
		return fmt.Errorf("node %s is a %s node at %s, but the list describes it as a %s node at %s: "+
			"correct the list or, if the node has moved, run `holdfast node set --peer` first",
			id.Name, id.Role, peer, r.Self.Role, r.Self.Peer)
	}
	return nil
}

// awaitTurn waits for an invitation. It returns nil instead if this machine is to create the
// cluster. Meanwhile it answers the other machines with the greeting self.
func (r *Run) awaitTurn(ctx context.Context, self greeting) (*invitation, error) {
	local := newBlank(self, r.Plan.Machines)
	stop, err := r.Key.listen(ctx, local)
	if err != nil {
		return nil, err
	}
	defer stop()

	// A machine that has failed to join was invited, so it knows that a cluster exists.
	failedToJoin := self.Failure != ""
	creator := r.Plan.Machines[0]
	mayCreate := r.Self == creator && !failedToJoin

	for {
		runs, obstacle := r.survey(ctx)
		if inviter := local.refusedInviter.Load(); inviter != nil {
			obstacle = fmt.Sprintf("a cluster at %q has invited this machine, but that is not a data node in its "+
				"list: use the same list on all machines", *inviter)
		}

		allBlank := obstacle == ""
		if mayCreate && allBlank {
			if decided := r.decideToCreate(ctx, local, runs); decided {
				return nil, r.checkWitness()
			}
		}

		switch {
		case failedToJoin:
			r.say(ctx, "joining failed: "+self.Failure)
		case allBlank:
			r.say(ctx, "waiting for "+creator.Name+" to create the cluster")
		default:
			r.say(ctx, obstacle)
		}

		select {
		case invited := <-local.acceptedInvitation:
			return &invited, nil
		case <-time.After(r.Poll):
		case <-ctx.Done():
			return nil, r.interruption(ctx)
		}
	}
}

// decideToCreate reports whether this machine is to create the cluster. runs holds the identifiers
// with which the other machines have answered a survey. If a second survey yields the same ones,
// there was a moment at which no machine was a node. This machine then stops accepting invitations
// and creates the cluster, unless it has received an invitation meanwhile.
func (r *Run) decideToCreate(ctx context.Context, local *blank, runs []string) bool {
	again, _ := r.survey(ctx)
	if !slices.Equal(runs, again) || local.refusedInviter.Load() != nil {
		return false
	}
	return local.decided.CompareAndSwap(false, true)
}

// checkWitness refuses to create a cluster that would not admit its witness.
func (r *Run) checkWitness() error {
	dataNodes := r.Plan.dataNodeCount()
	hasWitness := dataNodes < len(r.Plan.Machines)
	if hasWitness && dataNodes%2 == 1 {
		return fmt.Errorf("%d data nodes need no witness, and would refuse it: remove it from the list", dataNodes)
	}
	return nil
}

// survey asks all other machines whether they are blank and have the same list. For each listed
// machine, it returns the identifier of the run that confirmed this, or "". obstacle describes the
// machines that did not confirm it, and is empty if all did.
func (r *Run) survey(ctx context.Context) (runs []string, obstacle string) {
	runs = make([]string, len(r.Plan.Machines))
	errs := make([]error, len(runs))

	var asking sync.WaitGroup
	for i, machine := range r.Plan.Machines {
		if machine == r.Self {
			continue
		}
		asking.Go(func() {
			answer, err := r.Key.greet(ctx, machine)
			switch {
			case err != nil:
				errs[i] = err
			case answer.Plan != r.Plan.digest():
				errs[i] = errors.New("it has another list of machines")
			default:
				runs[i] = answer.Run
			}
		})
	}
	asking.Wait()

	var missing []string
	for i, err := range errs {
		machine := r.Plan.Machines[i]
		if _, isNode := errors.AsType[*nodeError](err); isNode {
			return runs, fmt.Sprintf("%s is already a node, so this machine is waiting for an invitation: "+
				"run this command on a data node too, with --replace %s if this machine replaces a lost node. "+
				"If most nodes are lost, `holdfast recover` must run there first", machine.Name, r.Self.Name)
		}
		if err != nil {
			missing = append(missing, describe(machine, err))
		}
	}
	if len(missing) > 0 {
		obstacle = "a cluster is created only when all machines confirm that they have none; waiting for " +
			strings.Join(missing, "; ")
	}
	return runs, obstacle
}

func describe(machine Machine, err error) string {
	return fmt.Sprintf("%s at %s: %v", machine.Name, machine.Peer, err)
}

// say reports what the run is waiting for. Once ctx is done, all requests fail, so the earlier
// report is the better one.
func (r *Run) say(ctx context.Context, text string) {
	if ctx.Err() == nil || r.waitsFor == "" {
		r.waitsFor = text
		r.Progress(text)
	}
}

// pause reports what the run is waiting for, and waits. It returns an error if ctx is done.
func (r *Run) pause(ctx context.Context, d time.Duration, text string) error {
	r.say(ctx, text)
	wait.Pause(ctx, d)
	return r.interruption(ctx)
}

// interruption returns nil until ctx is done, and then an error that says what the run waited for.
func (r *Run) interruption(ctx context.Context) error {
	if ctx.Err() == nil {
		return nil
	}
	return fmt.Errorf("%w: %s", context.Cause(ctx), r.waitsFor)
}
