package loadgen

import (
	"context"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/wire/nfsclient"
)

// BenchConfig configures Bench. Zero values select the defaults.
type BenchConfig struct {
	// Mount specifies the export to mount and the NFS version.
	Mount nfsclient.Config
	// Cases names the cases to run (see the function Cases). If nil, all cases run.
	Cases []string
	// Bytes is the size of the file for sequential I/O. Default 256 MiB.
	Bytes int64
	// Duration is how long to run each case that has no fixed number of operations. Default 5 s.
	Duration time.Duration
	// Files is the number of small files to create. Default 2000.
	Files int
	// Entries is the number of entries in the listed directory. Default 100000.
	Entries int
	// InFlight is the number of outstanding requests in the concurrent cases. Default 16.
	InFlight int
	// Settle is the delay between writing a large file and reading it, so that the server's
	// remaining work on the writes is not attributed to the reads. Default 0.
	Settle time.Duration
	// Pids lists the server's processes, whose resource usage is also measured.
	Pids Processes
	// Progress, if set, is called with each result.
	Progress func(Result)
	// Yield, if set, is called before each part of the large-directory case, so that the caller can
	// interleave measurements of other servers. Alternating whole runs of the case would take too
	// long.
	Yield func() error
}

// Sizes of the cases.
const (
	chunkBytes      = 1 << 20 // for sequential I/O
	chunksInFlight  = 8       // like a kernel's read-ahead and write-back
	smallBytes      = 4 << 10
	smallDirs       = 16 // small files are spread over this many directories
	prepareInFlight = 32
)

// A benchCase takes one or more measurements and leaves the directory unchanged, except for files
// that a later case needs.
type benchCase struct {
	name  string
	needs []string // cases that must run first
	run   func(b *bench, ctx context.Context) error
}

var benchCases = []benchCase{
	{"seq-write", nil, (*bench).seqWrite},
	{"seq-read", []string{"seq-write"}, (*bench).seqRead},
	{"sync-write", nil, (*bench).syncWrite},
	{"small-files", nil, (*bench).smallFiles},
	{"stat", []string{"small-files"}, (*bench).stat},
	{"remove", []string{"small-files"}, (*bench).remove},
	{"readdir", nil, (*bench).readDir},
}

// Cases returns the names of all cases, in the order in which they run.
func Cases() []string {
	names := make([]string, len(benchCases))
	for i, c := range benchCases {
		names[i] = c.name
	}
	return names
}

// bench holds the state of one run.
type bench struct {
	cfg     BenchConfig
	client  nfsclient.Client
	dir     nfsclient.Handle
	server  Processes
	results []Result

	file  nfsclient.File     // created by seqWrite
	dirs  []nfsclient.Handle // created by smallFiles
	files []nfsclient.Handle
}

// Bench runs the selected cases and their prerequisites in a temporary directory and returns the
// results in order.
func Bench(ctx context.Context, cfg BenchConfig) ([]Result, error) {
	setDefault(&cfg.Bytes, 256<<20)
	setDefault(&cfg.Duration, 5*time.Second)
	setDefault(&cfg.InFlight, 16)
	setDefault(&cfg.Files, 2000)
	setDefault(&cfg.Entries, 100_000)
	if cfg.Yield == nil {
		cfg.Yield = func() error { return nil }
	}
	cases, err := selectCases(cfg.Cases)
	if err != nil {
		return nil, err
	}
	if err := cfg.Pids.check(); err != nil {
		return nil, err
	}
	client, err := nfsclient.Mount(ctx, cfg.Mount)
	if err != nil {
		return nil, err
	}
	defer func() { _ = client.Close(ctx) }() // any state left on the server expires
	b := &bench{cfg: cfg, client: client, server: cfg.Pids}
	name := fmt.Sprintf("bench-%d", time.Now().UnixNano())
	if b.dir, err = client.Mkdir(ctx, client.Root(), name, 0o755); err != nil {
		return nil, fmt.Errorf("loadgen: preparing: %w", err)
	}
	for _, c := range cases {
		if err := c.run(b, ctx); err != nil {
			return b.results, fmt.Errorf("loadgen: %s: %w", c.name, err)
		}
	}
	if b.file != nil {
		if err := b.file.Close(ctx); err != nil {
			return b.results, fmt.Errorf("loadgen: cleaning up: %w", err)
		}
	}
	if err := removeTree(ctx, client, b.dir); err != nil {
		return b.results, fmt.Errorf("loadgen: cleaning up: %w", err)
	}
	if err := client.Rmdir(ctx, client.Root(), name); err != nil {
		return b.results, fmt.Errorf("loadgen: cleaning up: %w", err)
	}
	return b.results, nil
}

// selectCases returns the named cases and their prerequisites, in order.
func selectCases(names []string) ([]benchCase, error) {
	if len(names) == 0 {
		return benchCases, nil
	}
	wanted := make(map[string]bool)
	for _, name := range names {
		i := slices.IndexFunc(benchCases, func(c benchCase) bool { return c.name == name })
		if i < 0 {
			return nil, fmt.Errorf("loadgen: unknown case %q: valid cases are %v", name, Cases())
		}
		wanted[name] = true
		for _, need := range benchCases[i].needs {
			wanted[need] = true
		}
	}
	var cases []benchCase
	for _, c := range benchCases {
		if wanted[c.name] {
			cases = append(cases, c)
		}
	}
	return cases, nil
}

// run measures op and records the result under name. opBytes is the payload size of one operation.
func (b *bench) run(ctx context.Context, name string, p plan, opBytes int, op func(ctx context.Context, worker, i int) error) error {
	r, err := measure(ctx, p, b.server, op)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	r.Name, r.Version, r.Bytes = name, b.client.Version(), int64(r.Ops)*int64(opBytes)
	b.add(r)
	return nil
}

func (b *bench) add(r Result) {
	r.finish()
	b.results = append(b.results, r)
	if b.cfg.Progress != nil {
		b.cfg.Progress(r)
	}
}
