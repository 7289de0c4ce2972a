// Command run benchmarks Holdfast against other NFS servers and prints Markdown tables or, with
// -o json, all measurements. See package bench. `./dev bench` builds everything and runs it.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"time"

	"holdfast/test/bench"
	"holdfast/test/bench/clients"
	"holdfast/test/bench/queue"
	"holdfast/test/bench/size"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == clients.Argument {
		fmt.Fprintln(os.Stderr, "clients:", clients.Serve())
		os.Exit(1)
	}
	if len(os.Args) == 3 && os.Args[1] == queue.FloorArgument {
		fmt.Fprintln(os.Stderr, "floor:", queue.ServeFloor(os.Args[2]))
		os.Exit(1)
	}
	if len(os.Args) == 3 && os.Args[1] == size.FillArgument {
		if err := size.Fill(os.Args[2], os.Stderr); err != nil {
			fmt.Fprintln(os.Stderr, "fill:", err)
			os.Exit(1)
		}
		return
	}

	// Each slow disk and link blocks a thread, which must not wait for Go's scheduler.
	runtime.GOMAXPROCS(runtime.NumCPU() + 8)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	options := bench.Options{Log: os.Stderr}
	storage := bench.StorageOptions{Log: os.Stderr}
	allProfiles, allServers, allWorkloads := bench.Names()
	queueServers, queueWorkloads := bench.QueueNames()

	profiles := flag.String("profiles", allProfiles[0], "`list` of profiles: "+strings.Join(allProfiles, ", "))
	serversUsage := "`list` of servers, in place of the profile's: " + strings.Join(allServers, ", ") +
		"\nwith -queue or -stream-losses: " + strings.Join(queueServers, ", ")
	flag.Func("servers", serversUsage, func(list string) error {
		options.Servers = strings.Split(list, ",")
		return nil
	})
	workloadsUsage := "`list` of workloads, in place of the profile's: " + strings.Join(allWorkloads, ", ") +
		"\nwith -queue: " + strings.Join(queueWorkloads, ", ")
	flag.Func("workloads", workloadsUsage, func(list string) error {
		options.Workloads = strings.Split(list, ",")
		return nil
	})

	flag.StringVar(&options.Holdfast, "holdfast", "./holdfast", "`binary` to measure")
	flag.StringVar(&options.Against, "against", "",
		"`binary` of another build that takes turns with this one; ./dev bench takes a commit")
	flag.StringVar(&options.Version, "nfs", "4.2", "NFS `version`: 4.1 or 4.2")
	flag.DurationVar(&options.Duration, "duration", 0,
		"duration of the workloads without a natural end (default: long enough to include a checkpoint)")
	flag.IntVar(&options.Rounds, "rounds", 0,
		"turns of each server; the tables show medians (default: 3, or 5 with -queue)")
	flag.IntVar(&options.LinkMegabits, "link", 0,
		"rate of each machine's link in `Mbit/s`, for a profile without delays, -queue or -stream-losses")
	flag.IntVar(&options.CPUPercent, "cpu", 0,
		"`percent` of one CPU that each server and each node gets, at least 10;\n"+
			"for a profile, -queue or -stream-losses")
	flag.Float64Var(&options.AtLeast, "at-least", 0,
		"fail if a rate of a profile or of -queue is below this `fraction` of the rate of -against;\n"+
			"in a profile, a close result gets up to four times the rounds")
	output := flag.String("o", "text", "`format` of the output: text or json")
	plot := flag.String("plot", "", "also draw the first profile's rates, or the costs of -size, into this SVG `file`")

	fullQueue := flag.Bool("queue", false, "instead, measure the CPU time of each request and stage with a full queue")
	flag.StringVar(&storage.FileSystem, "storage", "",
		"instead, measure large files, scrubs and rebuilds on this `file system`: ext4 or xfs")
	flag.Int64Var(&storage.Bytes, "storage-bytes", 1<<30, "size of the file for -storage")
	flag.IntVar(&storage.Overwrites, "overwrites", 1_000_000, "number of random writes for -storage")
	scans := flag.Int("scans", 0,
		"instead, measure a check, a backup and a rebuild of this many small `files` on hard disks")
	agedImage := flag.Bool("aged-image", false,
		"instead, measure the reading of an image that was overwritten after a snapshot, on hard disks")
	failover := flag.Bool("failover", false, "instead, measure how long a client waits when a node is lost")
	streamLosses := flag.Bool("stream-losses", false,
		"instead, measure how long a client waits when a follower that passes large writes on is lost")
	aging := flag.Int("aging", 0,
		"instead, measure the CPU time of workloads that run for this many `minutes` without a pause")
	scaling := flag.Bool("scaling", false, "instead, measure the total rate of up to nine volumes on up to nine nodes")
	neighbor := flag.Bool("neighbor", false,
		"instead, measure the latency of one export while another is busy, with and without a limit")

	overload := flag.Bool("overload", false, "instead, compare three copies with one on nodes that are overloaded")
	situations := flag.String("situations", strings.Join(bench.SituationNames(), ","),
		"`list` of situations for -overload")
	rest := flag.Duration("rest", 2*time.Minute,
		"time after a situation of -overload until the leader is killed; 0 omits that")
	keep := flag.String("keep", "",
		"`directory` in which -overload leaves logs, status and the rates of each second,\n"+
			"and -size its logs and results; it does not measure a volume again whose result is there")

	bySize := flag.Bool("size", false, "instead, measure how the costs of a volume grow with its number of files")
	millions := flag.String("millions", "0.2,2,20", "`list` of the numbers of files for -size, in millions")

	flag.Parse()
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; -help lists the flags", flag.Arg(0))
	}

	// A benchmark that ignored these flags would print figures for the wrong conditions.
	hasOwnConditions := storage.FileSystem != "" || *scans > 0 || *agedImage || *failover || *overload || *bySize ||
		*scaling || *neighbor || *aging > 0
	if hasOwnConditions && (options.LinkMegabits != 0 || options.CPUPercent != 0) {
		return errors.New("-link and -cpu apply only to a profile, -queue and -stream-losses")
	}
	if (hasOwnConditions || *streamLosses) && options.AtLeast != 0 {
		return errors.New("-at-least applies only to a profile and -queue")
	}

	storage.Holdfast = options.Holdfast
	storage.Against = options.Against
	if storage.FileSystem != "" {
		return bench.Storage(ctx, storage, os.Stdout)
	}
	if *scans > 0 {
		return bench.Scans(ctx, options, *scans, os.Stdout)
	}
	if *agedImage {
		return bench.AgedImage(ctx, options, os.Stdout)
	}
	if *fullQueue {
		return bench.Queue(ctx, options, os.Stdout)
	}
	if *failover {
		return bench.Failover(ctx, options, os.Stdout)
	}
	if *streamLosses {
		return bench.StreamLosses(ctx, options, os.Stdout)
	}
	if *overload {
		chosen := strings.Split(*situations, ",")
		overloadOptions := bench.OverloadOptions{Options: options, Situations: chosen, Rest: *rest, Keep: *keep}
		return bench.Overload(ctx, overloadOptions, os.Stdout)
	}
	if *bySize {
		sizeOptions := size.Options{Holdfast: options.Holdfast, Millions: *millions, Keep: *keep, Log: os.Stderr}
		report, err := size.Run(ctx, sizeOptions)
		report.Print(os.Stdout)
		if *plot != "" {
			err = errors.Join(err, writePlot(*plot, report.Plot))
		}
		return err
	}
	if *scaling {
		return bench.Scaling(ctx, options, os.Stdout)
	}
	if *neighbor {
		return bench.Neighbor(ctx, options, os.Stdout)
	}
	if *aging > 0 {
		return bench.Aging(ctx, options, *aging, os.Stdout)
	}

	if *output != "text" && *output != "json" {
		return fmt.Errorf("unknown output format %q: use -o text or -o json", *output)
	}
	options.Profiles = strings.Split(*profiles, ",")
	reports, err := bench.Run(ctx, options)
	if *plot != "" && err == nil {
		err = writePlot(*plot, reports[0].Plot)
	}

	// After an error, the measurements taken so far are still printed.
	if *output == "json" {
		enc := json.NewEncoder(os.Stdout)
		enc.SetIndent("", "  ")
		return errors.Join(err, enc.Encode(reports))
	}
	for _, r := range reports {
		err = errors.Join(err, r.Print(os.Stdout))
	}
	return err
}

func writePlot(file string, plot func(io.Writer) error) error {
	var svg bytes.Buffer
	if err := plot(&svg); err != nil {
		return err
	}
	return os.WriteFile(file, svg.Bytes(), 0o644)
}
