package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/internal/cli/loadgen"
	"holdfast/test/lab"
	"holdfast/test/lab/work"
)

// runLinux measures with the Linux client. It runs one server at a time, each freshly started with
// a fresh guest, because a guest is too slow to share the machine.
func runLinux(ctx context.Context, o Options, r *Report) error {
	if reason := lab.Missing(); reason != "" {
		fmt.Fprintln(o.Log, "bench: without the Linux client:", reason)
		return nil
	}
	for _, version := range o.LinuxVersions {
		for _, name := range slices.Repeat(o.Servers, max(o.Rounds, 1)) {
			if reason := lab.GaneshaMissing(); name == ServerBaseline && reason != "" {
				fmt.Fprintln(o.Log, "bench: without the yardstick:", reason)
				continue
			}
			fmt.Fprintf(o.Log, "bench: Linux client, vers=%s, %s\n", version, name)
			if err := r.linux(ctx, o, name, version); err != nil {
				return fmt.Errorf("%s, vers=%s: %w", name, version, err)
			}
		}
	}
	return nil
}

func (r *Report) linux(ctx context.Context, o Options, name, version string) (err error) {
	l, err := lab.New()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	s, err := startInLab(ctx, l, o, name)
	if err != nil {
		return err
	}
	guests, err := l.Boot(ctx, 1)
	if err != nil {
		return err
	}
	if err := guests[0].Mount(ctx, s.Export(), version, "/mnt"); err != nil {
		return err
	}
	size := work.BenchSize{FileBytes: o.Size.Bytes, SyncWrites: o.Size.LinuxSyncWrites, SmallFiles: o.Size.LinuxFiles, Entries: o.Size.LinuxEntries}
	for _, p := range work.BenchPhases {
		if o.Phases != nil && !slices.Contains(o.Phases, p.Name) {
			continue
		}
		before := usage(s)
		var m work.Measure
		if err := guests[0].Run(ctx, "bench", work.BenchArgs{Dir: "/mnt", Phase: p.Name, Size: size}, &m); err != nil {
			return fmt.Errorf("phase %s: %w", p.Name, err)
		}
		used := usage(s).Since(before)
		r.add(ClientLinux, version, p.Name+": "+p.What, name, Measurement{
			Ops: m.Ops, Bytes: m.Bytes, Seconds: m.Seconds, P50: m.P50.Seconds() * 1e3, P99: m.P99.Seconds() * 1e3, Usage: used,
		})
	}
	return nil
}

func startInLab(ctx context.Context, l *lab.Lab, o Options, name string) (lab.Server, error) {
	switch name {
	case ServerBaseline:
		return l.StartGanesha(ctx)
	case ServerOne:
		return l.StartCluster(ctx, 1, o.Holdfast)
	case ServerThree:
		return l.StartCluster(ctx, 3, o.Holdfast)
	case ServerOneBefore:
		return l.StartCluster(ctx, 1, o.Against)
	case ServerThreeBefore:
		return l.StartCluster(ctx, 3, o.Against)
	}
	return nil, fmt.Errorf("there is no server %q", name)
}

// usage returns the resources used so far by all of the server's processes.
func usage(s lab.Server) loadgen.Usage {
	var pids loadgen.Processes
	for _, p := range s.Processes() {
		pids = append(pids, p.Pid())
	}
	return pids.Usage()
}
