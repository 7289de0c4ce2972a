package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/test/bench/clients"
	"holdfast/test/lab"
	"holdfast/test/lab/control"
	"holdfast/test/lab/work"
)

// side is one of the clusters of a trial, in a lab of its own, with its clients.
type side struct {
	name   string
	copies int

	lab     *lab.Lab
	cluster *lab.Cluster
	// volumes has the names of the volumes, and addresses their host:port.
	volumes, addresses []string
	status             *statusWatch // nil before the trouble
	takeovers          []takeover   // oldest first

	// clients and guest are nil until they are needed.
	clients *lab.Process
	guest   *lab.Guest
	// tasks are running, and traces are their results, by name.
	tasks     map[string]*control.Task
	traces    map[string]work.Trace
	clientErr error
}

// form starts a cluster with the default timing and a node for each copy.
func (s *side) form(ctx context.Context, situation situation, binary string) (err error) {
	s.tasks = map[string]*control.Task{}
	s.traces = map[string]work.Trace{}
	if s.lab, err = lab.New(); err != nil {
		return err
	}

	s.cluster, err = s.lab.FormCluster(ctx, lab.ClusterOptions{
		Binary:      binary,
		Roles:       lab.DataNodes(s.copies),
		Copies:      s.copies,
		Tick:        lab.DefaultTick,
		SlowDisks:   !situation.hostDisk,
		Cgroups:     true,
		MemoryBytes: situation.memoryBytes,
	})
	if err != nil {
		return err
	}
	s.volumes = []string{"main"}
	s.addresses = []string{volumeAddr + ":2049"}
	return nil
}

func (s *side) holdfast(ctx context.Context, args ...string) error {
	_, err := s.cluster.Nodes[0].Holdfast(ctx, args...)
	return err
}

// addVolume creates another volume like the first.
func (s *side) addVolume(ctx context.Context) error {
	name := fmt.Sprint("v", len(s.volumes))
	addr := fmt.Sprint("10.94.0.", 100+len(s.volumes))
	s.volumes = append(s.volumes, name)
	s.addresses = append(s.addresses, addr+":2049")

	return s.holdfast(ctx, createVolume(name, addr, s.copies)...)
}

// createVolume returns the command that adds a volume like the first to a lab.Cluster.
func createVolume(name, addr string, copies int) []string {
	return []string{
		"volume", "create", name, "--address", addr + "/24", "--device", "eth0",
		"--reserve", "64MiB", "--copies", fmt.Sprint(copies),
		"--export", "/data", "--mode", "0777", "--client", "10.94.0.0/24:rw,no_root_squash",
	}
}

func (s *side) limitCPU(percent int) (err error) {
	for _, node := range s.cluster.Nodes {
		err = errors.Join(err, node.Cgroup.LimitCPU(percent))
	}
	return err
}

// startProgram runs a program that has the same claim to the CPUs as a node.
func (s *side) startProgram(name string, argv ...string) (*lab.Process, error) {
	group, err := s.lab.AddCgroup(name)
	if err != nil {
		return nil, err
	}
	return s.lab.Start("" /* in the hub */, name, group.Wrap(argv...)...)
}

// dialClients connects to the process that plays the clients, and starts it if necessary.
func (s *side) dialClients(ctx context.Context) (conn net.Conn, err error) {
	if s.clients == nil {
		if err := s.lab.Net.AddHubAddrs(clients.Addrs()); err != nil {
			return nil, err
		}
		s.clients, err = s.startProgram("clients", fmt.Sprintf("/proc/%d/exe", os.Getpid()), clients.Argument)
		if err != nil {
			return nil, err
		}
	}

	for {
		conn, err = s.lab.Net.Dial(ctx, clients.Address)
		if err == nil || wait.Ended(s.clients.Done()) || ctx.Err() != nil {
			return conn, err
		}
		wait.Pause(ctx, 20*time.Millisecond)
	}
}

// clientLoad is a task of package clients, and the name of its trace.
type clientLoad struct {
	name, task string
	args       clients.Args
}

// start starts loads, one after the other, and waits until they are ready.
func (s *side) start(ctx context.Context, loads ...clientLoad) error {
	for _, load := range loads {
		conn, err := s.dialClients(ctx)
		if err != nil {
			return fmt.Errorf("start the clients: %w", err)
		}

		load.args.Volumes = s.addresses
		load.args.Export = s.cluster.Export().Path
		err = s.startTask(load.name, func(onEvent func(json.RawMessage)) (*control.Task, error) {
			return control.Start(ctx, conn, load.task, load.args, onEvent)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// startTask starts a task that returns a trace, and waits for its only event.
func (s *side) startTask(name string, start func(onEvent func(json.RawMessage)) (*control.Task, error)) error {
	ready := make(chan struct{})
	task, err := start(func(json.RawMessage) { close(ready) })
	if err != nil {
		return err
	}

	select {
	case <-ready:
		s.tasks[name] = task
		return nil
	case <-task.Done():
		return fmt.Errorf("%s did not start: %w", name, task.Wait(nil))
	}
}

// stopTasks stops all tasks, and collects their traces. An error that a client has seen is kept for
// the end, because the figures are still of interest.
func (s *side) stopTasks() {
	for _, task := range s.tasks {
		task.Stop()
	}

	for name, task := range s.tasks {
		var trace work.Trace
		s.clientErr = errors.Join(s.clientErr, task.Wait(&trace))
		s.traces[name] = trace
	}
	clear(s.tasks)
}

// dismissClients ends the clients' process. The guest stays, because a machine that vanishes would
// be another trouble.
func (s *side) dismissClients() error {
	if s.clients == nil {
		return nil
	}
	return s.clients.Kill()
}

// bootGuest starts a Linux client, which mounts the first volume on /mnt, unless there is one.
func (s *side) bootGuest(ctx context.Context, version string) error {
	if s.guest != nil {
		return nil
	}

	guests, err := s.lab.Boot(ctx, 1)
	if err != nil {
		return err
	}
	s.guest = guests[0]
	return s.guest.Mount(ctx, s.cluster.Export(), version, "/mnt")
}

// startProbe starts the same client as Failover.
func (s *side) startProbe(ctx context.Context, version string) (*lab.Load, error) {
	if err := s.bootGuest(ctx, version); err != nil {
		return nil, err
	}
	return s.guest.StartLoad(ctx, work.LoadArgs{Dir: "/mnt", ProbeOnly: true})
}

// killLeader kills and restarts the leader, and returns how long the probe has waited.
func (s *side) killLeader(ctx context.Context, probe *lab.Load) (time.Duration, error) {
	waited, err := loss{how: lab.LossKill}.measure(ctx, s.cluster, probe)
	if errs := probe.Errors(); len(errs) > 0 {
		return 0, fmt.Errorf("the client saw errors: %q", errs)
	}
	return waited, err
}

// takeover is the moment at which a node began to serve a volume.
type takeover struct {
	at   time.Time
	node *lab.Node
}

var takeoverLine = regexp.MustCompile(`(?m)^time=(\S+) .*now serving the volume`)

// readTakeovers updates s.takeovers from the logs. Polling would miss some, and cost the nodes CPU.
func (s *side) readTakeovers() error {
	s.takeovers = nil
	for _, node := range s.cluster.Machines() {
		if node.Process == nil {
			continue // it has never joined
		}
		log, err := os.ReadFile(node.Process.LogPath)
		if err != nil {
			return err
		}

		for _, match := range takeoverLine.FindAllSubmatch(log, -1) {
			at, err := time.Parse(time.RFC3339, string(match[1]))
			if err != nil {
				return err
			}
			s.takeovers = append(s.takeovers, takeover{at: at, node: node})
		}
	}

	if len(s.takeovers) == 0 {
		return fmt.Errorf("no line of the logs matches %s", takeoverLine)
	}
	slices.SortFunc(s.takeovers, func(a, b takeover) int { return a.at.Compare(b.at) })
	return nil
}

func (s *side) countTakeovers(from, to time.Time) (count int) {
	for _, takeover := range s.takeovers {
		if !takeover.at.Before(from) && takeover.at.Before(to) {
			count++
		}
	}
	return count
}

// leader returns the node that was the last to take over a volume.
func (s *side) leader() (*lab.Node, error) {
	if err := s.readTakeovers(); err != nil {
		return nil, err
	}
	return s.takeovers[len(s.takeovers)-1].node, nil
}

// keep saves the logs, each status, and the rates in each second of the trouble.
func (s *side) keep(dir string, began, ended time.Time) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	save := func(name string, content []byte) error { return os.WriteFile(filepath.Join(dir, name), content, 0o644) }

	var errs []error
	logs, _ := filepath.Glob(filepath.Join(s.lab.Dir, "*.log")) // the pattern is valid
	for _, path := range logs {
		log, err := os.ReadFile(path)
		errs = append(errs, err, save(filepath.Base(path), log))
	}

	if s.status != nil {
		answers, err := json.MarshalIndent(s.status.stop(), "", "  ")
		errs = append(errs, err, save("status.json", answers), save("rates.tsv", s.rates(began, ended)))
	}
	return errors.Join(errs...)
}

// rates returns a table with a line for each second, and a column for each task.
func (s *side) rates(began, ended time.Time) []byte {
	tasks := slices.Sorted(maps.Keys(s.traces))
	text := fmt.Appendf(nil, "time\tsecond\ttakeovers\t%s\n", strings.Join(tasks, "\t"))
	for from := began; from.Before(ended); from = from.Add(time.Second) {
		to := from.Add(time.Second)
		text = fmt.Appendf(text, "%s\t%.0f\t%d",
			from.Format("15:04:05.000"), from.Sub(began).Seconds(), s.countTakeovers(from, to))
		for _, task := range tasks {
			text = fmt.Appendf(text, "\t%.0f", s.traces[task].Rate(from, to))
		}
		text = append(text, '\n')
	}
	return text
}
