package bench

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"syscall"
	"time"

	"holdfast/internal/cli/loadgen"
	"holdfast/internal/wire/nfsclient"
)

// GeneratorArg is the argument on which a program that uses this package must call Generate and do
// nothing else. The load generator is a separate process so that it can run in its server's network
// namespace.
const GeneratorArg = "load-generator"

// job describes the work of a generator process. The process reads it from standard input and
// writes a []loadgen.Result to standard output. A null before the results means that the process is
// paused, and a null on its input resumes it.
type job struct {
	Address, MountAddress, Export, Version string
	Cases                                  []string
	Size                                   Size
	Pids                                   loadgen.Processes
}

// Generate is the main function of the load generator process.
func Generate(ctx context.Context, in io.Reader, out io.Writer) error {
	var j job
	from, to := json.NewDecoder(in), json.NewEncoder(out)
	if err := from.Decode(&j); err != nil {
		return fmt.Errorf("bench: read what to do: %w", err)
	}
	results, err := loadgen.Bench(ctx, loadgen.BenchConfig{
		Mount: nfsclient.Config{Address: j.Address, MountAddress: j.MountAddress, Export: j.Export, Version: j.Version},
		Cases: j.Cases, Bytes: j.Size.Bytes, Duration: j.Size.Duration, Files: j.Size.Files, Entries: j.Size.Entries, InFlight: j.Size.InFlight, Settle: settle, Pids: j.Pids,
		Yield: func() error { return errors.Join(to.Encode(nil), from.Decode(new(any))) },
	})
	if err != nil {
		return err
	}
	return to.Encode(results)
}

// settle is the pause between writing a large file and reading it.
const settle = 2 * time.Second

// groups lists cases that depend on each other and run back to back. The servers alternate between
// groups.
var groups = [][]string{{"seq-write", "seq-read"}, {"sync-write"}, {"small-files", "stat", "remove"}, {"readdir"}}

func runLoadgen(ctx context.Context, o Options, r *Report) (err error) {
	servers, err := startServers(ctx, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeServers(servers)) }()
	for _, s := range servers {
		if r.IdleRSS[s.name], _, err = s.pids.Memory(); err != nil {
			return err
		}
	}
	if err := r.idle(ctx, servers); err != nil {
		return err
	}
	for _, s := range servers {
		if o.Size.Warm == 0 || len(o.Versions) == 0 {
			break
		}
		fmt.Fprintf(o.Log, "bench: warming up %s\n", s.name)
		warm := generator{server: s, job: job{Version: o.Versions[0], Cases: []string{"seq-write"}, Size: Size{Bytes: o.Size.Warm}}}
		if _, err := warm.step(ctx); err != nil {
			return fmt.Errorf("warm up %s: %w", s.name, err)
		}
	}
	for _, version := range o.Versions {
		for _, group := range groups {
			for round := range max(o.Rounds, 1) {
				if round > 0 && group[0] == "readdir" {
					break // creating its files takes longer than everything else
				}
				first := round % max(len(servers), 1)
				if err := r.roundRobin(ctx, o, slices.Concat(servers[first:], servers[:first]), version, chosen(group, o.Cases)); err != nil {
					return err
				}
			}
		}
	}
	for _, s := range servers {
		if _, r.PeakRSS[s.name], err = s.pids.Memory(); err != nil {
			return err
		}
	}
	return nil
}

// roundRobin runs the cases against each server in turn.
func (r *Report) roundRobin(ctx context.Context, o Options, servers []*server, version string, cases []string) error {
	if len(cases) == 0 {
		return nil
	}
	fmt.Fprintf(o.Log, "bench: NFS %s: %v\n", version, cases)
	ctx, cancel := context.WithCancel(ctx) // stops the waiting generators if one fails
	defer cancel()
	var waiting []*generator
	for _, s := range servers {
		waiting = append(waiting, &generator{server: s, job: job{Version: version, Cases: cases, Size: o.Size}})
	}
	for ; len(waiting) > 0; waiting = waiting[1:] {
		g, s := waiting[0], waiting[0].server
		syscall.Sync() // so that no server pays for the previous server's dirty data
		results, err := g.step(ctx)
		if err != nil {
			return fmt.Errorf("%s, version %s: %w", s.name, version, err)
		}
		if results == nil {
			waiting = append(waiting, g)
		}
		for _, res := range results {
			r.add(ClientLoadgen, version, res.Name, s.name, Measurement{
				Ops: res.Ops, Bytes: res.Bytes, Seconds: res.Seconds, P50: res.P50, P99: res.P99, Usage: res.Usage,
			})
		}
	}
	return nil
}

// idleSeconds is how long idle servers are observed.
const idleSeconds = 5

// idle measures all servers over the same interval.
func (r *Report) idle(ctx context.Context, servers []*server) error {
	before := make([]loadgen.Usage, len(servers))
	for round := range 2 { // the first round absorbs startup activity
		select {
		case <-time.After(idleSeconds * time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
		for i, s := range servers {
			now := s.pids.Usage()
			if round > 0 {
				f := Measurement{Ops: idleSeconds, Seconds: idleSeconds, Usage: now.Since(before[i])}
				f.finish()
				r.Idle[s.name] = f
			}
			before[i] = now
		}
	}
	return nil
}

// chosen returns the members of group that are in wanted, or all members if wanted is nil.
func chosen(group, wanted []string) []string {
	if wanted == nil {
		return group
	}
	var out []string
	for _, c := range group {
		if slices.Contains(wanted, c) {
			out = append(out, c)
		}
	}
	return out
}

// generator is a process that runs cases against a server, in the server's network namespace.
type generator struct {
	server *server
	job    job

	cmd      *exec.Cmd // nil before the first step
	to       *json.Encoder
	from     *json.Decoder
	problems bytes.Buffer
}

// step lets the generator run. If there are no results, the generator is waiting for another step.
func (g *generator) step(ctx context.Context) (results []loadgen.Result, err error) {
	if g.cmd == nil {
		err = g.start(ctx)
	} else {
		err = g.to.Encode(nil)
	}
	if err != nil {
		return nil, fmt.Errorf("load generator: %w", err)
	}
	if err = g.from.Decode(&results); err == nil && results == nil {
		return nil, nil
	}
	if err := cmp.Or(g.cmd.Wait(), err); err != nil {
		return nil, fmt.Errorf("load generator: %w: %s", err, g.problems.Bytes())
	}
	return results, nil
}

func (g *generator) start(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	s, argv := g.server, []string{self, GeneratorArg}
	if s.namespaceOf != 0 {
		argv = append([]string{"nsenter", "--net", "--target", strconv.Itoa(s.namespaceOf)}, argv...)
	}
	g.cmd = exec.CommandContext(ctx, argv[0], argv[1:]...)
	g.cmd.Stderr, g.cmd.SysProcAttr = &g.problems, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	in, err := g.cmd.StdinPipe()
	if err != nil {
		return err
	}
	out, err := g.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := g.cmd.Start(); err != nil {
		return err
	}
	g.to, g.from = json.NewEncoder(in), json.NewDecoder(out)
	g.job.Address, g.job.MountAddress, g.job.Export, g.job.Pids = s.addr, s.mount, s.export, s.pids
	return g.to.Encode(g.job)
}
