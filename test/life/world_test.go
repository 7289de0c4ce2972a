package life

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/base/wait"
	"holdfast/test/nodetest"
)

// The rules; see the package comment.
const (
	ruleData      = "data"
	ruleAccess    = "access"
	ruleRetention = "retention"
	ruleTruth     = "truth"
	ruleStatus    = "status"
	ruleAdvice    = "advice"
	ruleWait      = "wait"
)

// A world is a cluster with all that surrounds it, and the model of what it has acknowledged.
type world struct {
	test   *recorder
	layout layout
	site   *nodetest.Cluster
	guest  *platformtest.Machine
	began  time.Time

	// mu is held by the step that is running. A step releases it only to wait for the cluster (see
	// turn.outside), so the model needs no other lock.
	mu wait.Mutex
	// machines omits those that are known to have left the cluster.
	machines    []*machine
	bays        map[*nodetest.Node][]*bay
	volumes     []*volume
	credentials []*credential
	mirror      *mirror // nil until there is a second cluster
	// claimed holds the subjects that a running step has for itself.
	claimed map[string]bool
	// names counts the names that have been given out, so that none is used twice.
	names int
	// createdVolumes counts the attempts to create a volume.
	createdVolumes int
	// grown means that a volume may need more nodes, or other ones, than the layout has begun with.
	grown bool
	// daysPassed counts the days for which the site has been shut down.
	daysPassed int
	// broken holds the directions in which packets are lost.
	broken map[[2]*machine]bool
	// fencingBroken means that the fencing devices of a pair do not respond.
	fencingBroken bool
	// lastFault is when something has last broken, or will have recovered by itself.
	lastFault time.Time
	// desk, if set, is the only node at which the administrator types commands.
	desk *machine
	// calm means that nothing breaks, so that every command must succeed.
	calm bool
}

// newWorld forms a cluster.
func newWorld(test *recorder, shape layout) *world {
	const guestHost = 201

	tuning := nodetest.SmallLogs
	tuning.IsMountPoint = func(string) bool { return true }
	options := nodetest.Options{Roles: shape.roles, Version: shape.version, Tuning: tuning}
	bays := map[*nodetest.Node][]*bay{}
	if shape.drives {
		options.Prepare = func(n *nodetest.Node) { bays[n] = installDrives(n) }
	}
	site := nodetest.New(test, options)

	w := &world{
		test:    test,
		layout:  shape,
		site:    site,
		bays:    bays,
		guest:   site.NewMachine(guestHost),
		began:   time.Now(),
		claimed: map[string]bool{},
		broken:  map[[2]*machine]bool{},
	}
	for _, member := range site.Nodes {
		w.machines = append(w.machines, &machine{Node: member, up: true})
	}
	return w
}

// live takes the steps of a story, two at a time at most. In the end, the administrator follows the
// advice until all is well, and everything is checked.
func (w *world) live(steps []step) {
	var running sync.WaitGroup
	defer running.Wait()

	// Each running step holds one of the two places.
	places := make(chan struct{}, 2)
	previousAlone := false
	beginning := step{action: action{alone: true, do: setUp}}
	end := step{action: actionNamed("follow the advice")}

	for _, next := range slices.Concat([]step{beginning}, steps, []step{end}) {
		if !next.together || next.action.alone || previousAlone {
			running.Wait()
		}
		previousAlone = next.action.alone
		places <- struct{}{}
		time.Sleep(next.pause)
		if w.test.Failed() {
			return
		}

		running.Go(func() {
			defer func() { <-places }()
			w.take(next)
		})
	}
}

// take takes one step.
func (w *world) take(next step) {
	w.mu.Lock()
	defer w.mu.Unlock()

	t := &turn{world: w, rng: rand.New(rand.NewPCG(next.seed, 0))}
	defer t.release()
	t.superviseNodes()
	next.action.do(t)
}

// setUp gives a new cluster its first volume, with all that most steps need.
func setUp(t *turn) {
	t.say("# %s", t.layout.name)
	if t.layout.drives {
		t.say("# each has the disk %q with a fast part, and the disk %q", bigDisk, smallDisk)
	}
	t.calm = true
	t.site.AwaitAllRespond()
	if t.isPair() {
		t.installFencing()
	}

	if t.layout.drives {
		t.sleep(time.Second) // until the nodes have reported their disks
	}

	createVolume(t)
	t.release()
	t.awaitOK()
	writeFile(t)
	t.calm = false
}

// A turn is a step that is being taken.
type turn struct {
	*world
	rng *rand.Rand
	// releases gives back what the step has claimed.
	releases []func()
}

// release gives back all claims.
func (t *turn) release() {
	for _, release := range t.releases {
		release()
	}
	t.releases = nil
}

// claim reserves a subject until the end of the step. It returns false if another step has it.
func (t *turn) claim(subject string) bool {
	if t.claimed[subject] {
		return false
	}

	t.claimed[subject] = true
	t.releases = append(t.releases, func() { delete(t.claimed, subject) })
	return true
}

// outside calls f, which must not use the model, and lets the other step run meanwhile.
func (t *turn) outside(f func()) {
	t.mu.Unlock()
	defer t.mu.Lock()
	f()
}

// sleep lets time pass.
func (t *turn) sleep(duration time.Duration) { t.outside(func() { time.Sleep(duration) }) }

// oneIn returns true once in n calls.
func (t *turn) oneIn(n int) bool { return t.rng.IntN(n) == 0 }

// newName returns a name that has not been used.
func (w *world) newName(prefix string) string {
	w.names++
	return fmt.Sprint(prefix, w.names)
}

// path returns the path of a file that all machines share.
func (w *world) path(name string) string { return filepath.Join(w.site.Dir, name) }

// say adds a line to the story, and returns its number.
func (w *world) say(format string, args ...any) (line int) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), w.site.Dir, "/srv")
	result := w.test.result
	result.lines = append(result.lines, fmt.Sprintf("%10.3f  %s", time.Since(w.began).Seconds(), text))
	return len(result.lines) - 1
}

// fail records that a rule is broken, and ends the step.
func (t *turn) fail(rule, format string, args ...any) {
	t.test.record(rule, fmt.Sprintf("at %.3f, ", time.Since(t.began).Seconds())+fmt.Sprintf(format, args...))
	runtime.Goexit()
}
