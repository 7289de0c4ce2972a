package cli

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"maps"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"holdfast/internal/base/systemd"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node"
)

func newServe(host *machine) *cobra.Command {
	var file, listen string
	var check bool
	var disks, fast []string

	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run the node on this machine",
		Long: `Run the node that ` + "`holdfast init`" + ` or ` + "`holdfast join`" + ` created.
On SIGTERM or SIGINT, it hands its volumes over to other nodes and stops.

Volumes are configured in the cluster. An optional file holds this machine's settings, such as the
data directory and the log level. If the file leaves out the cache or a limit, --check shows its
nominal size. The running node fits that size to its memory.

Exit code: 0 after a signal, 2 if the file is invalid, 1 if the node failed (see the log).`,
		Example: `  holdfast serve
  holdfast serve --data /srv/holdfast --listen :7430
  holdfast serve --disk bulk=/srv/hdd --fast bulk=/srv/ssd
  holdfast serve --config /etc/holdfast/holdfast.yaml --check   # check the file only`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			local, err := host.loadLocal(cmp.Or(file, host.o.localFile))
			if err != nil {
				return err
			}
			if listen != "" {
				local.Listen = listen
			}
			if err := addFast(local, fast); err != nil {
				return err
			}
			if err := addDisks(local, disks); err != nil {
				return err
			}

			if check {
				return host.o.print(local, func() error {
					host.o.sayf("no errors found; the data directory is %s", local.Data)
					return nil
				})
			}
			return host.serve(cmd.Context(), local, newLogger(local.Log))
		},
	}

	cmd.Flags().StringVarP(&file, "config", "c", "",
		"configuration `file` of this machine (default: "+config.DefaultLocalPath+", if it exists)")
	cmd.Flags().StringVar(&listen, "listen", "", "listen on this `host:port`; overrides the file")
	cmd.Flags().StringArrayVar(&disks, "disk", nil,
		"an additional disk for volumes, as `NAME=DIR`; can be repeated, and overrides that name in the file")
	cmd.Flags().StringArrayVar(&fast, "fast", nil,
		"keep a disk's logs and metadata on an SSD, as `NAME=DIR`; the name data is the data directory; "+
			"can be repeated")
	cmd.Flags().BoolVar(&check, "check", false, "check the file and exit; with -o json, also print the settings")
	return cmd
}

// loadLocal reads this machine's settings. --data and $HOLDFAST_DATA override the file.
func (m *machine) loadLocal(file string) (*config.Local, error) {
	local, err := config.LoadLocal(file)
	if err != nil {
		return nil, withCode(ExitUsage, err)
	}
	if m.o.data != "" || os.Getenv("HOLDFAST_DATA") != "" {
		local.Data = m.o.dataDir()
	}
	return local, nil
}

// serve runs the node until ctx is done.
func (m *machine) serve(ctx context.Context, local *config.Local, log *slog.Logger) error {
	warnOwner(log, local.Data)
	for _, name := range local.DiskNames() {
		warnOwner(log, local.Disks[name])
	}
	for _, dir := range local.Fast {
		warnOwner(log, dir)
	}
	if !isFlusher() {
		log.Info("heavy writes from this machine to its own volumes may hang it when memory is short; " +
			"preventing that requires Linux 5.6 and CAP_SYS_RESOURCE")
	}

	return node.Run(ctx, local, m.o.release, log, node.Tuning{})
}

// addFast adds the fast parts from --fast flags to the settings. addDisks validates them.
func addFast(local *config.Local, flags []string) error {
	fast := make(map[string]string) // Local.CheckFile needs the file's own map unchanged
	maps.Copy(fast, local.Fast)
	for _, text := range flags {
		name, dir, ok := strings.Cut(text, "=")
		if !ok {
			return usagef("--fast %s: specify a disk and a directory, such as data=/srv/ssd", text)
		}
		fast[name] = dir
	}

	local.Fast = fast
	return nil
}

// addDisks adds the disks from --disk flags to the settings.
func addDisks(local *config.Local, flags []string) error {
	disks := make(map[string]string) // Local.CheckFile needs the file's own map unchanged
	maps.Copy(disks, local.Disks)
	for _, text := range flags {
		name, dir, ok := strings.Cut(text, "=")
		if !ok {
			return usagef("--disk %s: specify a name and a directory, such as fast=/srv/nvme", text)
		}
		if err := cluster.CheckName("disk", name); err != nil {
			return usagef("--disk: %v", err)
		}
		disks[name] = dir
	}

	local.Disks = disks
	if err := local.CheckDisks(); err != nil {
		return withCode(ExitUsage, err)
	}
	return nil
}

// isFlusher reports whether this process is marked with PR_SET_IO_FLUSHER. The mark keeps the
// process's memory allocations from waiting for writes that only the process itself can complete.
// isFlusher reads /proc, because querying with prctl would require a capability that the process
// has dropped.
func isFlusher() bool {
	const (
		flagsField = 6       // index among the fields that follow the command name in proc_pid_stat(5)
		noIO       = 0x80000 // PF_MEMALLOC_NOIO
	)
	stat, err := os.ReadFile("/proc/thread-self/stat")
	if err != nil {
		return false
	}

	// The command name is in parentheses, and may itself contain spaces and parentheses.
	nameEnd := strings.LastIndexByte(string(stat), ')')
	fields := strings.Fields(string(stat[nameEnd+1:]))
	if len(fields) <= flagsField {
		return false
	}
	flags, err := strconv.ParseUint(fields[flagsField], 10, 64)
	return err == nil && flags&noIO != 0
}

// warnOwner warns if the node is run as root in a data directory that another user owns. The files
// that root creates there would prevent the service from starting again.
func warnOwner(log *slog.Logger, dir string) {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return
	}
	if uid, _, ok := ownerOf(info); ok && uid != 0 {
		log.Warn("the data directory belongs to another user, "+
			"and that user cannot access the files that root creates in it: "+
			"stop this process, restore the ownership with chown -R, and start the service (systemctl start holdfast)",
			"data", dir, "owner", uid)
	}
}

// newLogger returns the daemon's logger, which writes to standard error. If that is the systemd
// journal, each line is marked with its priority and has no timestamp, because the journal adds its
// own.
func newLogger(settings config.Logging) *slog.Logger {
	var level slog.Level
	// The configuration was validated, so the level parses.
	_ = level.UnmarshalText([]byte(settings.Level))

	opts := &slog.HandlerOptions{Level: level}
	handler := func(w io.Writer) slog.Handler {
		if settings.Format == "json" {
			return slog.NewJSONHandler(w, opts)
		}
		return slog.NewTextHandler(w, opts)
	}
	if !systemd.IsJournal(os.Stderr) {
		return slog.New(handler(os.Stderr))
	}

	opts.ReplaceAttr = func(groups []string, a slog.Attr) slog.Attr {
		if len(groups) == 0 && a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}
	return slog.New(handler(systemd.Journal{W: os.Stderr}))
}
