package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"holdfast/internal/base/shell"
	"holdfast/internal/cli/demo"
	"holdfast/internal/cli/loadgen"
)

func newDemo(host *machine) *cobra.Command {
	var keep, witness bool
	opts := demo.Options{}

	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a test cluster on this machine and kill its leader",
		Long: `Start a three-node cluster on this machine and demonstrate a failover. The nodes are ordinary
processes. They need neither root nor ports below 1024.

NFSv4.1 clients continuously write files and hold locks. Meanwhile the demo kills the leader with
SIGKILL, restarts it, and performs one planned transfer of the volume. At the end it reads back all
acknowledged writes, checks that no lock was lost, and compares the copies.

With --keep, the cluster then stays up under a light load, and gets a second volume, files, quotas,
snapshots, a backup, a mirror and users. Explore it on its web page, and press Enter to kill the
leader again. A node that dies is restarted after 20 seconds. The nodes share one port in place of
a floating address, so unlike a real cluster, the demo cannot replace a frozen leader. The
nodes' logs and reserves take up to 2 GiB in the directory for temporary files, until the demo ends.

Exit code: 0 if nothing was lost, 1 otherwise.`,
		Example: `  holdfast demo
  holdfast demo --witness     # two data nodes and a witness, which holds no data
  holdfast demo --keep        # leaves the cluster running, and prints a link to its web page
  holdfast demo -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withCode(ExitFailed, runDemo(cmd.Context(), host.o, opts, witness, keep))
		},
	}

	cmd.Flags().BoolVar(&witness, "witness", false, "use two data nodes and a witness instead of three data nodes")
	cmd.Flags().BoolVar(&keep, "keep", false, "keep the cluster running until you press Ctrl-C")
	durationVar(cmd.Flags(), &opts.SteadyTime, "calm", 4*time.Second, 0, time.Hour,
		"how long the workload runs before and after each failover")
	countVar(cmd.Flags(), &opts.Kills, "kills", "", 1, 0, 1000, "number of times to kill the leader")
	countVar(cmd.Flags(), &opts.Transfers, "transfers", "", 1, 0, 1000, "number of planned transfers of the volume")
	countVar(cmd.Flags(), &opts.Writers, "writers", "", 2, 1, 100, "number of clients that append records")
	return cmd
}

// errDemoFailed means that the demo detected a loss. The details have already been printed.
var errDemoFailed = errors.New("something was lost or failed: this is a bug, please report it with the nodes' logs")

// runDemo runs the demo in a temporary directory, which remains only after a failure. With witness,
// one of the three nodes is a witness. With keep, the cluster stays up after a successful demo
// until ctx is done.
func runDemo(ctx context.Context, o *options, opts demo.Options, witness, keep bool) error {
	binary, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate this executable: %w", err)
	}
	dir, err := os.MkdirTemp("", "holdfast-demo-")
	if err != nil {
		return fmt.Errorf("create a directory for the demo: %w", err)
	}

	dataNodes := 3
	if witness {
		dataNodes = 2
	}
	cluster, err := demo.NewCluster(binary, dir, dataNodes, witness)
	if err != nil {
		return err
	}

	screen := newDisplay(o)
	res, err := demo.Run(ctx, cluster, opts, screen)
	screen.end()
	interrupted := ctx.Err() != nil
	switch {
	case interrupted:
		err = errors.New("the demo was interrupted: nothing was verified")
	case err == nil && !res.OK():
		err = errDemoFailed
	}

	switch {
	case o.json():
		printErr := o.printJSON(res)
		err = errors.Join(err, printErr)
	case !interrupted: // after an interruption, data that was not read back would be reported as lost
		printDemo(o, res)
	}

	if keep && err == nil {
		err = keepDemo(ctx, o, cluster, dir, screen)
		interrupted = ctx.Err() != nil
	}

	closeErr := cluster.Close()
	err = errors.Join(err, closeErr)
	if err != nil && !interrupted {
		return fmt.Errorf("%w (the nodes' data and logs are kept in %s)", err, dir)
	}
	if removeErr := os.RemoveAll(dir); removeErr != nil {
		return errors.Join(err, fmt.Errorf("remove the demo directory: %w", removeErr))
	}
	return err
}

func printDemo(o *options, res demo.Result) {
	for _, f := range res.Failovers {
		fmt.Fprintf(o.out, "%-8s %s -> %s  the client waited %6.0f ms\n", f.Kind, f.From, f.To, f.OutageMS)
	}
	fmt.Fprintf(o.out, "%d operations, %s acknowledged; "+
		"lost: %d, executed twice: %d, locks lost: %d, errors: %d, replicas equal: %t\n",
		res.Ops, humanize.IBytes(res.AckedBytes), res.Lost, res.Doubled, res.LocksLost, res.Errors, res.Equal)
	for _, d := range res.Details {
		fmt.Fprintln(o.out, " ", d)
	}
}

// demoDowntime is how long a node that the user has killed stays down.
const demoDowntime = 20 * time.Second

// keepDemo keeps the cluster busy until ctx is done, and kills its leader whenever the user presses
// Enter. A dead node is restarted after demoDowntime. dir is the cluster's directory, which is only
// shown to the user.
func keepDemo(ctx context.Context, o *options, cluster *demo.Cluster, dir string, screen *display) error {
	screen.Note("adding a volume, exports, files, snapshots, a backup, a mirror and users")
	password, err := cluster.Populate(ctx)
	if ctx.Err() != nil {
		return errors.New("the demo was interrupted before its web page was ready")
	}
	if err != nil {
		return err
	}
	link, err := cluster.PageNode().Link(ctx)
	if err != nil {
		return err
	}

	// The user must see this even when stdout carries JSON.
	fmt.Fprintf(o.errOut, `
The cluster keeps running under a light load until you press Ctrl-C. Open its web page, and accept
the browser's warning about the demo's own certificate:

  %s

The link works once. For another link, the status, or a mount as root:

  %s web --data %s
  %[2]s status --data %[3]s
  mount -t nfs -o vers=4.2,port=%s 127.0.0.1:%s /mnt

Data and logs are in %s.
`, link.URL, ownCommand(), cluster.PageNode().Dir, cluster.Port(), demo.Export, dir)
	fmt.Fprintf(o.errOut, `
The users alice (owner) and bob (viewer) have the password %s.
Clients have deleted a file and a directory in volume %s. Try to restore them:

  %s
  %s

`, password, demo.Volume, demo.DeletedFile, demo.DeletedDir)

	var load sync.WaitGroup
	defer load.Wait()
	load.Go(func() {
		if err := cluster.RunLoad(ctx); err != nil { // the user may have released a client or changed the export
			fmt.Fprintln(o.errOut, err)
		}
	})

	// The read cannot be interrupted. After a signal the process exits, which also ends the read.
	enter := make(chan struct{})
	go func() {
		lines := bufio.NewScanner(o.in)
		for lines.Scan() {
			enter <- struct{}{}
		}
	}()

	fmt.Fprintln(o.errOut, "Press Enter to kill the leader.")
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Second):
			err = cluster.Revive(demoDowntime, screen.Note)
		case <-enter:
			err = cluster.KillLeader(ctx, screen.Note)
		}
		if err != nil && ctx.Err() == nil {
			screen.Note("%v", err)
		}
	}
}

// display shows the progress of a run: one line per event and, on a terminal, a status line that is
// updated in place.
type display struct {
	o               *options
	onTerminal      bool // output is a terminal
	start           time.Time
	statusLineShown bool         // the last line is the status line
	lastTotals      loadgen.Live // totals at the last update of the status line
	lastUpdate      time.Time    // time of that update
}

func newDisplay(o *options) *display {
	f, ok := o.errOut.(*os.File)
	return &display{o: o, onTerminal: ok && term.IsTerminal(int(f.Fd())), start: time.Now(), lastUpdate: time.Now()}
}

// Note implements demo.Observer.
func (d *display) Note(format string, args ...any) {
	d.end()
	fmt.Fprintf(d.o.errOut, "%6.1f s  %s\n", time.Since(d.start).Seconds(), fmt.Sprintf(format, args...))
}

// Live implements demo.Observer. It shows the totals at intervals, which are shorter on a terminal,
// where each line replaces the last.
func (d *display) Live(leader string, totals loadgen.Live) {
	now := time.Now()
	interval := time.Second
	if d.onTerminal {
		interval = 200 * time.Millisecond
	}
	if now.Sub(d.lastUpdate) < interval {
		return
	}

	rate := float64(totals.Ops-d.lastTotals.Ops) / now.Sub(d.lastUpdate).Seconds()
	d.lastTotals = totals
	d.lastUpdate = now

	if leader == "" {
		leader = "no node"
	}
	line := fmt.Sprintf("%6.1f s  leader: %s, %5.0f operations per second, %s acknowledged, %d locks held, %d errors",
		now.Sub(d.start).Seconds(), leader, rate, humanize.IBytes(totals.AckedBytes), totals.LocksHeld-totals.LocksLost,
		totals.Errors)
	if d.onTerminal {
		fmt.Fprint(d.o.errOut, clearLine+line)
		d.statusLineShown = true
		return
	}
	fmt.Fprintln(d.o.errOut, line)
}

// end terminates the status line.
func (d *display) end() {
	if d.statusLineShown {
		fmt.Fprintln(d.o.errOut)
		d.statusLineShown = false
	}
}

// ownCommand returns the word with which another shell can run this program. The demo is often run
// from a directory of sources, before Holdfast is installed.
func ownCommand() string {
	self, selfErr := os.Executable()
	installed, _ := exec.LookPath("holdfast") // empty if there is none
	if selfErr != nil || installed == self {
		return "holdfast"
	}
	return shell.Quote(self)
}
