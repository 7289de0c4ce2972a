// Command run benchmarks Holdfast against NFS-Ganesha and prints a table or, with -o json, a JSON
// object. See package bench. `./dev bench` builds everything and runs it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"holdfast/test/bench"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	if slices.Equal(os.Args[1:], []string{bench.GeneratorArg}) {
		err = bench.Generate(ctx, os.Stdin, os.Stdout)
	} else {
		err = run(ctx)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	storage := bench.StorageOptions{Log: os.Stderr}
	flag.StringVar(&storage.FileSystem, "storage", "", "instead, measure throttled disks, scrubs and rebuilds on this `file system`: ext4 or xfs; needs root")
	flag.Int64Var(&storage.Bytes, "storage-bytes", 1<<30, "size of the file for -storage")
	flag.IntVar(&storage.Overwrites, "overwrites", 1_000_000, "number of random writes for -storage")
	o, output := options()
	if storage.Holdfast, storage.Against = o.Holdfast, o.Against; storage.FileSystem != "" {
		return bench.Storage(ctx, storage, os.Stdout)
	}
	if output != "text" && output != "json" && output != "counts" && output != "summary" {
		return fmt.Errorf("unknown output format %q: use -o text, -o summary or -o json", output)
	}
	o.Log = os.Stderr
	report, err := bench.Run(ctx, o)
	switch output {
	case "text":
		return errors.Join(err, report.Print(os.Stdout))
	case "summary":
		return errors.Join(err, report.PrintSummary(os.Stdout))
	case "counts":
		return errors.Join(err, report.PrintCounts(os.Stdout))
	}
	enc := json.NewEncoder(os.Stdout)
	enc.SetIndent("", "  ")
	return errors.Join(err, enc.Encode(report))
}

// options parses the flags. Unset flags keep the defaults of the full or quick run.
func options() (bench.Options, string) {
	o := bench.Defaults()
	if slices.Contains(os.Args[1:], "-quick") || slices.Contains(os.Args[1:], "--quick") {
		o = bench.Quick()
	}
	list := func(p *[]string) func(string) error {
		return func(s string) error {
			*p = strings.Split(s, ",")
			return nil
		}
	}
	output := flag.String("o", "text", "`format` of the output: text, summary (ratios, as Markdown) or json")
	flag.Bool("quick", false, "less of everything, version 4.1 and no Linux client: under a minute")
	flag.StringVar(&o.Holdfast, "holdfast", "./holdfast", "`binary` to measure")
	flag.Func("clients", "`list` of clients: loadgen, linux", list(&o.Clients))
	flag.Func("servers", "`list` of servers: ganesha, holdfast-1, holdfast-3; -against adds before-1 and before-3 unless one is named", list(&o.Servers))
	flag.Func("versions", "`list` of NFS versions for the load generator: 4.1, 3", list(&o.Versions))
	flag.Func("linux-versions", "`list` of NFS versions for the Linux client: 4.2, 4.1, 3", list(&o.LinuxVersions))
	flag.Func("cases", "`list` of the load generator's cases (default all)", list(&o.Cases))
	flag.Func("phases", "`list` of the Linux client's phases, such as untar (default all)", list(&o.Phases))
	flag.IntVar(&o.Size.InFlight, "in-flight", 16, "requests at once, where the load generator has several")
	flag.Int64Var(&o.Size.Bytes, "bytes", o.Size.Bytes, "size of the file for sequential I/O")
	flag.Int64Var(&o.Size.Warm, "warm", o.Size.Warm, "bytes written before anything is measured")
	flag.DurationVar(&o.Size.Duration, "duration", o.Size.Duration, "duration of the cases without a natural end")
	flag.IntVar(&o.Size.Files, "files", o.Size.Files, "number of small files")
	flag.IntVar(&o.Size.LinuxFiles, "linux-files", o.Size.LinuxFiles, "the same for the Linux client")
	flag.IntVar(&o.Size.Entries, "entries", o.Size.Entries, "entries of the large directory")
	flag.StringVar(&o.Against, "against", "", "`binary` of another build that takes turns with this one; `./dev bench` takes a commit")
	flag.IntVar(&o.Rounds, "rounds", 1, "how often all is done but the load generator's large directory; figures are medians")
	counts := flag.Bool("counts", false, "print what an operation costs in switches of threads, system calls, bytes and page faults, not in time")
	flag.Parse()
	if *counts && *output == "text" {
		*output = "counts"
	}
	if o.Against != "" && !slices.Contains(o.Servers, bench.ServerOneBefore) && !slices.Contains(o.Servers, bench.ServerThreeBefore) {
		o.Servers = bench.WithBefore(o.Servers)
	}
	return o, *output
}
