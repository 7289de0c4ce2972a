// Command run benchmarks Holdfast against other NFS servers and prints Markdown tables or, with
// -o json, all measurements. See package bench. `./dev bench` builds everything and runs it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"time"

	"holdfast/test/bench"
)

func main() {
	// Each slow disk and link blocks a thread, which must not wait for Go's scheduler.
	runtime.GOMAXPROCS(runtime.NumCPU() + 8)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	o, storage := bench.Options{Log: os.Stderr}, bench.StorageOptions{Log: os.Stderr}
	allProfiles, allServers, allWorkloads := bench.Names()
	profiles := flag.String("profiles", allProfiles[0], "`list` of profiles: "+strings.Join(allProfiles, ", "))
	flag.Func("servers", "`list` of servers, in place of the profile's: "+strings.Join(allServers, ", ")+"; guest is Holdfast in guests", func(list string) error {
		o.Servers = strings.Split(list, ",")
		return nil
	})
	workloads := flag.String("workloads", strings.Join(allWorkloads, ","), "`list` of workloads")
	flag.StringVar(&o.Holdfast, "holdfast", "./holdfast", "`binary` to measure")
	flag.StringVar(&o.Against, "against", "", "`binary` of another build that takes turns with this one; ./dev bench takes a commit")
	flag.StringVar(&o.Version, "nfs", "4.2", "NFS `version`: 4.1 or 4.2")
	flag.StringVar(&o.Delegations, "delegations", "none", "`setting` of Holdfast's volume")
	flag.DurationVar(&o.Duration, "duration", 2*time.Second, "duration of the workloads without a natural end")
	flag.IntVar(&o.Rounds, "rounds", 1, "turns of each server; the tables show medians")
	output := flag.String("o", "text", "`format` of the output: text or json")
	flag.StringVar(&storage.FileSystem, "storage", "", "instead, measure large files, scrubs and rebuilds on this `file system`: ext4 or xfs")
	flag.Int64Var(&storage.Bytes, "storage-bytes", 1<<30, "size of the file for -storage")
	flag.IntVar(&storage.Overwrites, "overwrites", 1_000_000, "number of random writes for -storage")
	failover := flag.Bool("failover", false, "print only the table of failover times, which otherwise ends a run of all servers and workloads")
	flag.Parse()
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; -help lists the flags", flag.Arg(0))
	}
	if storage.Holdfast, storage.Against = o.Holdfast, o.Against; storage.FileSystem != "" {
		return bench.Storage(ctx, storage, os.Stdout)
	}
	if *failover {
		return bench.Failover(ctx, o, os.Stdout)
	}
	if *output != "text" && *output != "json" {
		return fmt.Errorf("unknown output format %q: use -o text or -o json", *output)
	}
	o.Profiles, o.Workloads = strings.Split(*profiles, ","), strings.Split(*workloads, ",")
	reports, err := bench.Run(ctx, o)
	if *output == "json" {
		enc := json.NewEncoder(os.Stdout)
		enc.SetIndent("", "  ")
		return errors.Join(err, enc.Encode(reports))
	}
	for _, r := range reports {
		err = errors.Join(err, r.Print(os.Stdout))
	}
	if err == nil && o.Servers == nil && len(o.Workloads) == len(allWorkloads) {
		fmt.Println()
		return bench.Failover(ctx, o, os.Stdout)
	}
	return err
}
