package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/bench/clients"
	"holdfast/test/lab"
	"holdfast/test/lab/control"
	"holdfast/test/lab/slow"
	"holdfast/test/lab/work"
)

// situation is a kind of trouble, with its load and its figures.
type situation struct {
	name, title string
	measure     func(context.Context, *trial) error

	// cpuPercent limits each node during the trouble, and memoryBytes from its start.
	cpuPercent  int
	memoryBytes int64
	// hostDisk puts the data on the machine's disk. The default, a disk in memory, keeps that disk
	// out of the figures, but needs free CPUs, and memory for all that is ever written.
	hostDisk bool
	// light is set if the situation leaves most of the machine free.
	light bool
	// untroubled is set for the baseline, which has no single copy and needs no rest.
	untroubled bool
}

func (s situation) String() string { return s.name }

// Every other situation is light, so that it can run while the one before it rests.
var situations = []situation{
	{
		name:     "storm",
		title:    "10,000 clients, the leader killed, two busy loops for each CPU",
		measure:  measureStorm,
		hostDisk: true,
	},
	{name: "copy", title: "a large copy at 5 % of a CPU", measure: measureCopy, cpuPercent: 5, light: true},
	{
		name:        "memory",
		title:       "256 MiB, heavy writes, a backup and a rebuild",
		measure:     memoryLoad{volumes: 1, machines: []int{0, 1, 2, 3}, inFlightMiB: 256, fileMiB: 128}.measure,
		memoryBytes: 256 << 20,
		hostDisk:    true,
	},
	{
		name:       "crowd",
		title:      "3,000 clients, 10 % of a CPU, one pause of 0.5 s",
		measure:    measureCrowd,
		cpuPercent: 10,
		light:      true,
	},
	{
		name:        "memory-20",
		title:       "256 MiB, and 20 volumes that each have heavy writes, a backup and a rebuild",
		measure:     memoryLoad{volumes: 20, machines: []int{3}, inFlightMiB: 16, fileMiB: 32}.measure,
		memoryBytes: 256 << 20,
		hostDisk:    true,
	},
	{name: "pauses", title: "all nodes pause for 1 s every 3 s", measure: measurePauses, light: true},
	{name: "flushes", title: "flushes slow down to 30 ms", measure: measureFlushes},
	{
		name:       "fresh",
		title:      "a killed leader on a fresh cluster",
		measure:    measureFresh,
		hostDisk:   true,
		light:      true,
		untroubled: true,
	},
}

const troubleTime = 30 * time.Second

// The names of the traces.
const (
	filesTrace  = "files"
	streamTrace = "MiB"
	crowdTrace  = "crowd"
	linuxTrace  = "Linux"
)

var (
	// pacedFiles offers 60 files a second, trickle 2 MiB/s, and largeCopy 40 MiB/s.
	pacedFiles = clientLoad{
		name: filesTrace,
		task: clients.Files,
		args: clients.Args{Count: 6, Machines: []int{0, 1, 2}},
	}
	trickle   = streamLoad(1, 500*time.Millisecond)
	largeCopy = streamLoad(16, 400*time.Millisecond)
)

// streamLoad writes a large file from a machine that has no other load.
func streamLoad(inFlightMiB int, every time.Duration) clientLoad {
	args := clients.Args{Count: inFlightMiB, Every: every, Machines: []int{3}, FileMiB: 128}
	return clientLoad{name: streamTrace, task: clients.Stream, args: args}
}

func crowdLoad(task string, count int) clientLoad {
	return clientLoad{name: crowdTrace, task: task, args: clients.Args{Count: count}}
}

// compareMix adds the rows for small files beside a stream.
func (t *trial) compareMix(filesAim, waitAim string) {
	t.compareRates("small files per second", filesAim, filesTrace, t.began, t.ended)
	t.compareRates("large writes, MiB/s", "", streamTrace, t.began, t.ended)
	t.compareWaits("longest wait, s", waitAim, filesTrace, streamTrace)
}

func pauseNode(ctx context.Context, node *lab.Node, length time.Duration) error {
	if err := node.Process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	wait.Pause(ctx, length)
	return node.Process.Signal(syscall.SIGCONT)
}

func measureCrowd(ctx context.Context, t *trial) error {
	const beforePause = 12 * time.Second
	err := t.each(func(s *side) error {
		if err := s.bootGuest(ctx, t.options.Version); err != nil {
			return err
		}
		if err := s.start(ctx, crowdLoad(clients.Idle, 3000), pacedFiles, trickle); err != nil {
			return err
		}
		return s.startTask(linuxTrace, func(onEvent func(json.RawMessage)) (*control.Task, error) {
			return s.guest.Start(ctx, "paced-files", "/mnt", onEvent)
		})
	})
	if err != nil {
		return err
	}

	err = t.trouble(ctx, func(s *side) error {
		if err := sleepUntil(ctx, t.began.Add(beforePause)); err != nil {
			return err
		}
		leader, err := s.leader()
		if err != nil {
			return err
		}
		if err := pauseNode(ctx, leader, 500*time.Millisecond); err != nil {
			return err
		}
		return sleepUntil(ctx, t.began.Add(beforePause+troubleTime))
	})
	if err != nil {
		return err
	}

	paused := t.began.Add(beforePause)
	t.compareRates("small files per second before the pause", "", filesTrace, t.began, paused)
	t.compareRates("the same in the 30 s after it", "", filesTrace, paused, t.ended)
	t.compareRates("the same without the first 10 s", "as before", filesTrace, paused.Add(10*time.Second), t.ended)
	t.list("back at 90 % of the earlier rate", "within 10 s", func(s *side) string {
		return recovery(s.traces[filesTrace], t.began, paused, t.ended)
	})
	t.compareWaits("longest wait, s", "", filesTrace, streamTrace)

	t.compareRates("the 3,000: requests per second after the pause", "", crowdTrace, paused, t.ended)
	t.compareWaits("the 3,000: longest wait, s", "", crowdTrace)
	t.compareRates("Linux client: files per second before the pause", "", linuxTrace, t.began, paused)
	t.compareRates("Linux client: the same after it", "", linuxTrace, paused, t.ended)
	t.compareWaits("Linux client: longest wait, s", "", linuxTrace)
	t.listTakeovers("at most 1")
	return nil
}

// recovery says how long after a pause the rate was back at 90 % of the earlier one. The rate must
// hold over the next seconds, and on average until the end, so that one burst does not count.
func recovery(trace work.Trace, began, paused, ended time.Time) string {
	const window = 3 * time.Second
	enough := 0.9 * trace.Rate(began, paused)
	for at := paused; !at.Add(window).After(ended); at = at.Add(time.Second) {
		if min(trace.Rate(at, at.Add(window)), trace.Rate(at, ended)) > enough {
			return fmt.Sprintf("after %.0f s", at.Sub(paused).Seconds())
		}
	}
	return "never"
}

func measureStorm(ctx context.Context, t *trial) (err error) {
	if err := t.each(func(s *side) error { return s.start(ctx, crowdLoad(clients.Rush, 10_000)) }); err != nil {
		return err
	}

	var loops []*lab.Process
	defer func() {
		for _, loop := range loops {
			err = errors.Join(err, loop.Kill())
		}
	}()
	for i := range 2 * runtime.NumCPU() {
		loop, err := t.sides[0].startProgram(fmt.Sprint("loop", i), "sh", "-c", "while :; do :; done")
		if err != nil {
			return err
		}
		loops = append(loops, loop)
	}

	if err := t.trouble(ctx, func(s *side) error { return s.killBeforeRush(ctx) }); err != nil {
		return err
	}

	t.list("clients that got their reply", "10000", func(s *side) string {
		unanswered := func(call work.Call) bool { return !call.Completes }
		return fmt.Sprint(len(slices.DeleteFunc(slices.Clone(s.traces[crowdTrace]), unanswered)))
	})
	t.compareWaits("longest wait, s", "", crowdTrace)
	t.listTakeovers("1")
	t.note("The single node is restarted at once, and the leader of the three after the trouble.")

	for _, node := range t.sides[0].cluster.Nodes {
		if wait.Ended(node.Process.Done()) {
			return node.Start()
		}
	}
	return nil
}

// killBeforeRush kills the leader, and waits until every client has made its request.
func (s *side) killBeforeRush(ctx context.Context) error {
	// The trouble outlasts a short rush, whose consequences may come late.
	end := time.Now().Add(15 * time.Second)
	leader, err := s.leader()
	if err != nil {
		return err
	}

	// The rush does not wait for the process to exit, which takes long with so many connections.
	if err := leader.Process.Signal(syscall.SIGKILL); err != nil {
		return err
	}
	s.tasks[crowdTrace].Stop()
	<-leader.Process.Done()
	if s.copies == 1 {
		if err := leader.Start(); err != nil {
			return err
		}
	}

	s.stopTasks()
	return sleepUntil(ctx, end)
}

func measureCopy(ctx context.Context, t *trial) error {
	if err := t.each(func(s *side) error { return s.start(ctx, pacedFiles) }); err != nil {
		return err
	}

	err := t.trouble(ctx, func(s *side) error {
		if err := s.start(ctx, largeCopy); err != nil {
			return err
		}
		return sleepUntil(ctx, t.began.Add(troubleTime))
	})
	if err != nil {
		return err
	}

	t.compareMix("a ratio of at least 0.5", "a ratio of at most 1.5")
	t.listTakeovers("")
	return nil
}

func measurePauses(ctx context.Context, t *trial) error {
	if err := t.each(func(s *side) error { return s.start(ctx, pacedFiles, trickle) }); err != nil {
		return err
	}

	// Each node runs for 2 to 4 s between its pauses, independently of the others.
	pauseOften := func(node *lab.Node) error {
		ctx, cancel := context.WithDeadline(ctx, t.began.Add(troubleTime))
		defer cancel()

		random := rand.New(rand.NewPCG(1, uint64(node.Name[0])))
		for wait.Pause(ctx, time.Duration(2000+random.IntN(2000))*time.Millisecond) {
			if err := pauseNode(ctx, node, time.Second); err != nil {
				return err
			}
		}
		return nil
	}
	err := t.trouble(ctx, func(s *side) error { return errors.Join(wait.Each(s.cluster.Nodes, pauseOften)...) })
	if err != nil {
		return err
	}

	t.compareMix("", "")
	t.listTakeovers("at most 2")
	return nil
}

var slowFlushes = slow.Speed{Flush: 30 * time.Millisecond, BytesPerSecond: 100e6}

func measureFlushes(ctx context.Context, t *trial) error {
	const phaseTime = 12 * time.Second
	phases := []int{64, 8} // MiB in flight
	traceOf := func(inFlightMiB int) string { return fmt.Sprintf("%d MiB in flight", inFlightMiB) }

	ddRate, err := measureDD(ctx, t.sides[0].lab)
	if err != nil {
		return err
	}

	// The leaders first get to know their disks as fast ones.
	err = t.each(func(s *side) error {
		if err := s.start(ctx, pacedFiles, largeCopy); err != nil {
			return err
		}
		defer s.stopTasks()
		return sleepUntil(ctx, time.Now().Add(2*time.Second))
	})
	if err != nil {
		return err
	}

	startOf := func(phase int) time.Time { return t.began.Add(time.Duration(phase) * phaseTime) }
	err = t.trouble(ctx, func(s *side) error {
		s.setDiskSpeed(slowFlushes)
		defer s.setDiskSpeed(slow.Speed{})

		for phase, inFlightMiB := range phases {
			load := streamLoad(inFlightMiB, 0 /* every */)
			load.name = traceOf(inFlightMiB)
			load.args.FileMiB = 2048 // more than the disk can write in a phase
			if err := s.start(ctx, load); err != nil {
				return err
			}
			if err := sleepUntil(ctx, startOf(phase+1)); err != nil {
				return err
			}
			s.stopTasks()
		}
		return nil
	})
	if err != nil {
		return err
	}

	for phase, inFlightMiB := range phases {
		name := traceOf(inFlightMiB)
		rate := func(s *side) float64 {
			// A phase begins late by the time that the writes of the previous one still take.
			first := slices.MinFunc(s.traces[name], func(a, b work.Call) int { return a.Start.Compare(b.Start) })
			return s.traces[name].Rate(first.Start, startOf(phase+1))
		}
		if slices.ContainsFunc(t.sides, func(s *side) bool { return len(s.traces[name]) == 0 }) {
			return fmt.Errorf("no write was sent with %s", name)
		}

		t.compare("large writes with "+name+", MiB/s", "", rate)
		t.list("the same, to `dd`", "0.7", func(s *side) string { return number(rate(s) / ddRate) })
		t.compareWaits("longest wait, s", "", name)
	}
	t.listTakeovers("")
	t.note("`dd conv=fsync` writes %.0f MiB/s to such a disk.", ddRate)
	return nil
}

func (s *side) setDiskSpeed(speed slow.Speed) {
	for _, node := range s.cluster.Nodes {
		node.SlowDisk.SetSpeed(speed)
	}
}

// measureDD returns the MiB/s of dd on a disk with slow flushes. It is not a node's disk, because
// the node would notice.
func measureDD(ctx context.Context, in *lab.Lab) (float64, error) {
	const sizeMiB = 128
	dir := filepath.Join(in.Dir, "dd")
	disk, err := in.MountSlowDisk(dir)
	if err != nil {
		return 0, err
	}
	disk.SetSpeed(slowFlushes)

	// The best run counts, because a disturbed one would flatter Holdfast.
	best := 0.0
	for run := range 3 {
		began := time.Now()
		dd := exec.CommandContext(ctx, "dd", "if=/dev/zero", "of="+filepath.Join(dir, fmt.Sprint(run)),
			"bs=1M", fmt.Sprint("count=", sizeMiB), "conv=fsync")
		if out, err := dd.CombinedOutput(); err != nil {
			return 0, fmt.Errorf("dd: %w: %s", err, out)
		}
		best = max(best, sizeMiB/time.Since(began).Seconds())
	}
	return best, nil
}

func measureFresh(ctx context.Context, t *trial) error {
	three := t.sides[0]
	probe, err := three.startProbe(ctx, t.options.Version)
	if err != nil {
		return err
	}

	began := time.Now()
	waits := make([]time.Duration, 5)
	for i := range waits {
		if waits[i], err = three.killLeader(ctx, probe); err != nil {
			return err
		}
	}
	if err := three.readTakeovers(); err != nil {
		return err
	}
	t.note("The waits were %v.", waits)

	slices.Sort(waits)
	t.row("median wait of a Linux client, s", "0.21", fmt.Sprintf("%.3f", waits[len(waits)/2].Seconds()))
	t.row("changes of leader", fmt.Sprint(len(waits)), fmt.Sprint(three.countTakeovers(began, time.Now())))
	return nil
}
