package cli

import (
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/diagnostics"
	"holdfast/internal/cli/bugreport"
)

func newReport(host *machine) *cobra.Command {
	opts := bugreport.Options{Release: host.o.release}
	cmd := &cobra.Command{
		Use:   "report [FILE]",
		Short: "Write an archive for a bug report",
		Long: `Collect the status, configuration, events, failover reports, recent log, metrics and profiles of every
node into one .tar.gz file that only you can read. This needs no majority. If this machine's node is
down or hangs, run the command as root, and it asks the other nodes directly.

The archive has no keys, passwords, tokens or file contents. It does have the names and addresses of
nodes, clients and some files, so look through it before you publish it.

Exit code: 0 if the archive is complete, 3 if it was written but lists something as missing, 1 if it
was not written.`,
		Example: `  holdfast doctor report
  holdfast doctor report /tmp/slow.tar.gz --profile 30s
  kubectl exec holdfast-0 -- holdfast doctor report - > report.tar.gz`,
		Args: cobra.MaximumNArgs(1),
		ValidArgsFunction: func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
			return nil, cobra.ShellCompDirectiveDefault
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			now := time.Now()
			dir := "holdfast-report-" + now.UTC().Format("20060102-150405")
			name := dir + ".tar.gz"
			if len(args) > 0 {
				name = args[0]
			}
			// With the data directory, the other nodes can be asked even if this machine's node is
			// down.
			if host.o.remoteNode == "" {
				opts.Data = host.o.dataDir()
			}

			collect := func(ctx context.Context, c *client.Client) (*bugreport.Report, error) {
				opts.Client = c
				return bugreport.Collect(ctx, opts)
			}
			var report *bugreport.Report
			err := host.o.writeNew(name, func(w io.Writer) (err error) {
				report, err = askSaying(cmd, host.o, "collecting from the nodes", collect)
				if err != nil {
					return err
				}
				return report.Write(w, dir, now)
			})
			if err != nil {
				return err
			}

			err = host.o.print(reportOutput{File: name, Missing: report.Missing}, func() error {
				for _, line := range report.MissingText() {
					host.o.sayf("missing: %s", api.Printable(line))
				}
				host.o.sayf("wrote %s with %s", name, count(len(report.Files), "file", "files"))
				return nil
			})
			if err == nil && len(report.Missing) > 0 {
				return withCode(ExitAttention, errSilent)
			}
			return err
		},
	}

	durationVar(cmd.Flags(), &opts.Profile, "profile", 5*time.Second, 0, diagnostics.MaxProfile,
		"how long to profile the nodes' use of the CPU; 0 leaves that out")
	durationVar(cmd.Flags(), &opts.Timeout, "timeout", askTimeout, time.Second, maxDuration,
		"how long to wait for a node")
	return cmd
}

// reportOutput is the JSON output of `doctor report`.
type reportOutput struct {
	File    string            `json:"file"`
	Missing map[string]string `json:"missing,omitempty"`
}
