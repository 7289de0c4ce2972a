package life

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/test/nodetest"
)

// An action is a kind of step.
type action struct {
	name string
	// weight is how often it is chosen, compared with the others.
	weight int
	// alone keeps any other step from running meanwhile.
	alone bool
	// do takes the step. It returns without doing anything if the step makes no sense at present.
	do func(*turn)
}

func (a action) is(other action) bool { return a.name == other.name }

// allActions returns everything that can happen in a story.
func allActions() []action {
	return slices.Concat(
		volumeActions, snapshotActions, backupActions, accessActions, nodeActions, clientActions, spaceActions,
		diskActions, faults, checks)
}

// actionNamed returns the action with the given name, which must exist.
func actionNamed(name string) action {
	all := allActions()
	return all[slices.IndexFunc(all, func(a action) bool { return a.name == name })]
}

// A step is one occurrence of an action.
type step struct {
	action action
	// seed decides the step's choices. Each step has its own, so that leaving out one changes the
	// others as little as possible.
	seed uint64
	// pause is the time before the step begins.
	pause time.Duration
	// together means that the step does not wait for the one before it.
	together bool
}

// A layout is the shape with which a cluster begins.
type layout struct {
	name  string
	roles []cluster.Role
	// copies is the number of copies of a new volume.
	copies int
	// version is the cluster version, or 0 for the newest.
	version uint32
	// drives means that each data node has named disks; see installDrives.
	drives bool
}

var (
	oneNode       = layout{name: "one node", roles: dataNodes(1), copies: 1}
	twoNodes      = layout{name: "a pair with fencing", roles: dataNodes(2), copies: 2}
	twoAndWitness = layout{name: "two nodes and a witness", roles: nodetest.TwoAndWitness, copies: 2}
	threeNodes    = layout{name: "three nodes", roles: dataNodes(3), copies: 3}
	fiveNodes     = layout{name: "five nodes", roles: dataNodes(5), copies: 3}
	upgraded      = layout{
		name: "three nodes that have been upgraded, but not finalized", roles: dataNodes(3), copies: 3,
		version: clusterversion.Newest - 1,
	}
)

func dataNodes(count int) []cluster.Role {
	return slices.Repeat([]cluster.Role{cluster.RoleData}, count)
}

// A story is the plan for one cluster's history.
type story struct {
	seed   uint64
	layout layout
	steps  []step
}

// storySteps is the length of a story. Many short stories find more than a few long ones, and are
// easier to read.
const storySteps = 30

// newStory returns the story of a seed.
func newStory(seed uint64) story {
	rng := rand.New(rand.NewPCG(seed, 0))
	layouts := []layout{
		oneNode, twoNodes, twoAndWitness, twoAndWitness, threeNodes, threeNodes, threeNodes, threeNodes, fiveNodes,
		upgraded,
	}
	plan := story{seed: seed, layout: pick(rng, layouts)}
	plan.layout.drives = rng.IntN(2) == 0

	// Each story uses only some of the actions, so that those meet each other often ("Swarm
	// Testing", Groce et al., 2012).
	var urn []action
	for _, candidate := range allActions() {
		applies := plan.layout.drives || !slices.ContainsFunc(diskActions, candidate.is)
		if rng.IntN(2) == 0 && applies {
			urn = append(urn, slices.Repeat([]action{candidate}, candidate.weight)...)
		}
	}

	pauses := []time.Duration{0, 0, 0, 10 * time.Millisecond, 200 * time.Millisecond, time.Second, 3 * time.Second}
	for range storySteps {
		plan.steps = append(plan.steps, step{
			action:   pick(rng, urn),
			seed:     rng.Uint64(),
			pause:    pick(rng, pauses),
			together: rng.IntN(3) == 0,
		})
	}
	return plan
}

// script returns a story that consists of the given actions, one after the other.
func script(shape layout, actions ...action) story {
	plan := story{layout: shape}
	for i, next := range actions {
		plan.steps = append(plan.steps, step{action: next, seed: uint64(i)})
	}
	return plan
}

// pick returns a random element of a list that is not empty.
func pick[T any](rng *rand.Rand, list []T) T { return list[rng.IntN(len(list))] }

// An outcome is what has become of a story.
type outcome struct {
	// rule is the first rule that was broken, or "" if none was. finding says how.
	rule, finding string
	// lines tells what happened.
	lines []string
	// logs holds the ends of the nodes' logs, if a rule was broken.
	logs []string
	// used holds the operations of the commands that have succeeded.
	used map[*api.Operation]bool
}

func (o *outcome) String() string {
	return fmt.Sprintf("%s\n\nThe rule %q is broken: %s", strings.Join(o.lines, "\n"), o.rule, o.finding)
}

// tell runs a story on a new cluster.
func tell(t *testing.T, plan story) *outcome {
	result := &outcome{used: map[*api.Operation]bool{}}
	nodetest.Run(t, func(t *testing.T) {
		test := newRecorder(t, plan.seed, result)
		test.run(func() { newWorld(test, plan.layout).live(plan.steps) })
	})
	return result
}

// shrinkRuns limits how often shrink runs a story.
const shrinkRuns = 60

// shrink returns the outcome of the shortest part of a story that it finds to break the same rule
// (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002). Go schedules
// the goroutines, so a step that does not matter may stay because of one lucky run.
func shrink(t *testing.T, plan story, failure *outcome) *outcome {
	runs := 0
	for chunk := (len(plan.steps) + 1) / 2; chunk > 0; chunk /= 2 {
		// Later steps are tried first, because those after the failure cannot matter.
		for end := len(plan.steps); end > 0 && runs < shrinkRuns; end -= chunk {
			shorter := plan
			shorter.steps = slices.Delete(slices.Clone(plan.steps), max(end-chunk, 0), end)

			runs++
			if again := tell(t, shorter); again.rule == failure.rule {
				plan = shorter
				failure = again
			}
		}
	}
	return failure
}
