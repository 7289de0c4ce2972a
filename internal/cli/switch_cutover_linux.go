package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/address"
	"holdfast/internal/wire/predecessor"
)

// cutover is the journal of a switch in which the clients stay mounted. Each step can be repeated,
// so a killed command continues with the stage that it has last recorded.
type cutover struct {
	Stage cutoverStage `json:"stage,omitempty"`
	// Gate keeps the clients from this machine's old server. It is nil for one on another machine.
	Gate *knfsd.Gate `json:"gate,omitempty"`
	// Stop and Start are the commands that stop and start the old server, as far as they are known.
	Stop  string `json:"stop,omitempty"`
	Start string `json:"start,omitempty"`
	// Volumes and Groups are what the switch sets up.
	Volumes []cutoverVolume `json:"volumes,omitempty"`
	Groups  []string        `json:"groups,omitempty"`
	// Copy means that the volumes are copies of the old server's exports.
	Copy bool `json:"copy,omitempty"`
	// Addrs are the addresses that the old server had for its clients.
	Addrs []netip.Addr `json:"addrs,omitempty"`
	// Adopting is set while the files may not be in their directories.
	Adopting bool `json:"adopting,omitempty"`

	journal *cutoverJournal
}

type cutoverVolume struct {
	Spec config.VolumeSpec `json:"spec"`
	// Old is how the kernel's server knows the files that the volume adopts, or nil.
	Old *knfsd.Identity `json:"old,omitempty"`
	// State is what the clients held when the copy was verified. It is nil for any other volume.
	State *predecessor.State `json:"state,omitempty"`
	// Unread is the number of files that the copy lacked before the clients were held back.
	Unread uint64 `json:"unread,omitempty"`
}

type cutoverStage string

const (
	stageHolding cutoverStage = "holding" // the gate may be closed, but the old server is untouched
	stageHeld    cutoverStage = "held"    // the clients' state is recorded, and the old server may be stopping
	stageStopped cutoverStage = "stopped" // the volumes are being set up
	stageServed  cutoverStage = "served"  // the clients have been let in
	stageUndoing cutoverStage = "undoing"
)

// The limits of the waits of a cutover.
const (
	recallTimeout = 10 * time.Second // the delegations that remain are reclaimed instead
	stopTimeout   = time.Minute      // after the command that stops the old server has ended
	clientTimeout = 5 * time.Second  // for a first request, after which a client counts as idle
)

func (c *cutover) advance(stage cutoverStage) error {
	c.Stage = stage
	if err := c.journal.Write(c); err != nil {
		return err
	}
	c.journal.report(c.heldVolumes())
	return nil
}

func (c *cutover) in(stages ...cutoverStage) bool { return slices.Contains(stages, c.Stage) }

// old returns how the old server knows the files of a volume, or nil.
func (c *cutover) old(volume string) *knfsd.Identity {
	for i := range c.Volumes {
		if c.Volumes[i].Spec.Name == volume {
			return c.Volumes[i].Old
		}
	}
	return nil
}

// open locks and reads the journal.
func (c *cutover) open(run *switchover) error {
	journal, err := adopt.OpenJournal(run.o.dataDir())
	if err != nil {
		return err
	}
	c.journal = &cutoverJournal{Journal: journal, run: run}
	if err := journal.Read(c); err != nil {
		return err
	}

	// An earlier run may have ended between a step and its report.
	c.journal.report(c.heldVolumes())
	return nil
}

func (c *cutover) close() {
	if c.journal != nil {
		c.journal.Close()
	}
}

// end opens the gate and empties the journal.
func (c *cutover) end() error {
	if c.Gate != nil {
		if err := c.Gate.Open(); err != nil {
			return err
		}
	}
	*c = cutover{journal: c.journal}
	return c.advance("")
}

func (s *switchover) step(format string, args ...any) { fmt.Fprintf(s.o.errOut, format+"\n", args...) }

// outliveTerminal keeps the process running if its terminal is lost, as when the administrator has
// logged in at the address that moves. The clients would keep waiting otherwise.
func outliveTerminal() (restore func()) {
	if wait.Virtual() { // package signal cannot be used there
		return func() {}
	}
	ignored := make(chan os.Signal, 1) // signal.Ignore would be inherited by other programs
	signal.Notify(ignored, syscall.SIGHUP, syscall.SIGPIPE)
	return func() { signal.Stop(ignored) }
}

// resume picks up an earlier cutover, or discards it if the old server has its clients again.
func (s *switchover) resume() error {
	c := &s.cut
	if !adopt.HasJournal(s.o.dataDir()) {
		return nil
	}
	if err := c.open(s); err != nil {
		return err
	}
	other := slices.ContainsFunc(c.Volumes, func(v cutoverVolume) bool { return s.file.spec.Volume(v.Spec.Name) == nil })
	switch open := c.Gate != nil && !knfsd.Closed(); {
	case c.in(stageUndoing):
		return errors.New("an earlier `holdfast switch undo` was interrupted: run it again")
	case c.in(stageHolding), (c.in(stageHeld) || c.in(stageStopped) && c.Copy) && open && knfsd.Running():
		return c.end()
	case c.in(stageServed) && (other || c.Gate != nil && knfsd.Running()):
		*c = cutover{journal: c.journal}
	case other:
		return fmt.Errorf("the switch of volume %s is not complete: run this command with its file, or run `holdfast switch undo`", c.Volumes[0].Spec.Name)
	case c.in(stageHeld, stageStopped) && open:
		// The machine has restarted, and the old server may have had clients in the meantime.
		for _, v := range c.Volumes {
			if v.Old != nil {
				v.Old.Server.ClientsKnown, v.Old.Server.ClaimsKnown, v.Old.Server.Claims = false, false, nil
			}
		}
		if err := c.advance(c.Stage); err != nil {
			return err
		}
		_, err := c.Gate.Close(s.cmd.Context())
		return err
	}
	return nil
}

// begin asks for confirmation, and starts the journal of the cutover that check has planned.
func (s *switchover) begin() error {
	if !s.yes {
		if err := s.confirm(s.planText(), "--yes"); err != nil {
			return err
		}
	}
	c := &s.cut
	if c.journal == nil {
		if err := c.open(s); err != nil {
			return err
		}
		if !c.in("") {
			return errors.New("another `holdfast switch` has run in the meantime: run this command again")
		}
	}
	s.planned.journal = c.journal
	*c = *s.planned
	for i := range s.file.spec.Groups {
		if name := s.file.spec.Groups[i].Name; s.existing.Group(name) == nil {
			c.Groups = append(c.Groups, name)
		}
	}
	return c.advance(stageHolding)
}

// cutOver takes the steps of a cutover that have not been taken yet, up to the start of the groups.
func (s *switchover) cutOver() error {
	c := &s.cut
	if c.in(stageHolding) {
		if err := s.hold(); err != nil {
			return errors.Join(err, c.end())
		}
	}
	if c.in(stageHeld) || c.in(stageStopped) && knfsd.Running() { // it may have started at boot
		return s.stopOld()
	}
	return nil
}

// hold starts the pause. It keeps the clients from the old server, and records what they hold.
func (s *switchover) hold() error {
	c := &s.cut
	if err := s.recall(); err != nil {
		return err
	}
	began := time.Now()
	held, err := s.closeGate()
	if err != nil {
		return err
	}
	for _, v := range c.Volumes {
		if v.Old != nil {
			v.Old.Server.State = held.State(v.Old.Device)
			v.Old.Server.Stopped = began.UnixNano()
		}
	}
	return c.advance(stageHeld)
}

// closeGate keeps the clients from this machine's old server, and returns what they hold.
func (s *switchover) closeGate() (*knfsd.Holdings, error) {
	s.step("holding the clients back")
	drained, err := s.cut.Gate.Close(s.cmd.Context())
	if err != nil {
		return nil, err
	}
	own, err := platform.Addrs(s.cmd.Context())
	if err != nil {
		return nil, err
	}
	s.cut.Addrs = nil
	for _, conn := range s.cut.Gate.Connections {
		s.cut.Addrs = append(s.cut.Addrs, conn.Server.Addr())
	}
	for _, v := range s.cut.Volumes { // an idle client has no connection
		for _, at := range v.Spec.MountAddrs() {
			if !at.Addr().IsLoopback() && address.Has(own, at.Addr()) {
				s.cut.Addrs = append(s.cut.Addrs, at.Addr())
			}
		}
	}
	slices.SortFunc(s.cut.Addrs, netip.Addr.Compare)
	s.cut.Addrs = slices.Compact(s.cut.Addrs)
	if !drained {
		s.o.warn([]string{"the old server could not deliver all its replies, so a program that was creating, removing or renaming a file may get an error"})
	}
	held, err := knfsd.ReadHoldings(s.cmd.Context())
	if err != nil {
		return nil, fmt.Errorf("read what the old server's clients hold: %w", err)
	}
	return held, nil
}

// recall has the old server take back its delegations, so that it learns of the opens and locks
// that its clients have granted themselves.
func (s *switchover) recall() error {
	if err := s.cut.Gate.StopDelegations(); err != nil {
		return err
	}
	var dirs []string
	for _, v := range s.cut.Volumes {
		if v.Old != nil {
			dirs = append(dirs, v.Spec.Adopt)
		} else if s.cut.Copy {
			dirs = append(dirs, v.Spec.ExportPaths()...)
		}
	}
	for _, dir := range dirs {
		device, err := knfsd.DeviceOf(dir)
		if err != nil {
			return err
		}
		var left map[uint64]bool
		returned := func(ctx context.Context) (string, bool, error) {
			held, err := knfsd.ReadHoldings(ctx)
			if err == nil {
				left = held.Delegated(device)
			}
			return "waiting for clients to return " + count(len(left), "delegation", "delegations"), len(left) == 0, err
		}
		_, err = withProgress(s.cmd.Context(), s.o, "recalling delegations", func(ctx context.Context) (bool, error) {
			if _, done, err := returned(ctx); done || err != nil {
				return done, err
			}
			dir, err := adopt.Resolve(dir)
			if err != nil {
				return false, err
			}
			return false, (&adopt.Options{Dir: dir}).Recall(ctx, left)
		})
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(s.cmd.Context(), recallTimeout)
		_ = s.o.await(ctx, returned)
		cancel()
	}
	return s.cmd.Context().Err()
}

// shell runs a command of the administrator's.
func (s *switchover) shell(what, command string) error { return s.shellTo(s.o.errOut, what, command) }

// shellTo is like shell, but sends the standard output to out.
func (s *switchover) shellTo(out io.Writer, what, command string) error {
	s.step("%s: %s", what, command)
	_, err := withProgress(s.cmd.Context(), s.o, what, func(ctx context.Context) (bool, error) {
		cmd := platform.Command(ctx, "sh", "-ec", command)
		cmd.Stdout, cmd.Stderr, cmd.WaitDelay = out, s.o.errOut, time.Second
		return true, cmd.Run()
	})
	if err != nil {
		return fmt.Errorf("`%s` has failed: %w", command, err)
	}
	return nil
}

// stopOld stops the old server, and waits until it has given up the volumes' addresses.
func (s *switchover) stopOld() error {
	c := &s.cut
	if s.stop != "" && s.stop != c.Stop {
		c.Stop, c.Start = s.stop, ""
	}
	failed := s.shell("stopping the old server", c.Stop) // which may only mean that it has run before
	ctx, cancel := context.WithTimeoutCause(s.cmd.Context(), stopTimeout, errors.New("give a command that ends this with --stop"))
	defer cancel()
	err := s.o.await(ctx, func(ctx context.Context) (string, bool, error) {
		left := ""
		for _, f := range grouprunner.Predecessors(ctx, s.file.spec) {
			if f.Found == grouprunner.FoundRunning {
				left = f.Name + " is still running"
			}
		}
		own, err := platform.Addrs(ctx)
		for _, v := range c.Volumes {
			for _, m := range v.Spec.FloatingMounts() {
				if address.Has(own, m.Prefix.Addr()) {
					left = cmp.Or(left, "this machine still has the address "+m.Prefix.String())
				}
			}
		}
		if left != "" && failed != nil {
			err = failed
		}
		return left, left == "", err
	})
	if err != nil {
		return err
	}
	if failed != nil {
		s.o.warn([]string{failed.Error() + ", but the old server has stopped"})
	}
	return c.advance(stageStopped)
}

// admit ends the pause.
func (s *switchover) admit() error {
	c := &s.cut
	if c.Gate != nil && c.in(stageStopped) {
		if err := c.Gate.Open(); err != nil {
			return err
		}
		s.step("letting the clients in")
		c.Gate.Wake(s.cmd.Context())
	}
	if err := c.advance(stageServed); err != nil {
		return err
	}
	for _, v := range c.Volumes {
		if v.Old != nil {
			if err := s.strip(&v.Spec, false); err != nil {
				return fmt.Errorf("volume %s is served, but the old names of its files still take up space: %w", v.Spec.Name, err)
			}
		}
	}
	return nil
}

// errLocksLost ends a switch that is complete otherwise.
var errLocksLost = errors.New("the switch is complete, but not all locks were reclaimed: check the programs that held them")

// awaitClients waits until the clients have come back and reclaimed their locks, as far as they do,
// and reports on them.
func (s *switchover) awaitClients() error {
	lost := false
	s.report.Switched = map[string]*api.PredecessorStatus{}
	for _, v := range s.cut.Volumes {
		name, began := v.Spec.Name, time.Now()
		var status api.PredecessorStatus
		err := s.o.await(s.cmd.Context(), func(ctx context.Context) (_ string, done bool, err error) {
			if status, err = s.predecessorOf(ctx, name); err != nil {
				return "", false, err
			}
			idle := slices.ContainsFunc(status.Clients, func(c api.FormerClient) bool { return c.First.IsZero() })
			return fmt.Sprintf("volume %s is served; waiting for clients to reclaim %s", name, count(status.Pending, "lock", "locks")),
				status.Pending == 0 && (!idle && status.ClaimsKnown || time.Since(began) > clientTimeout), nil
		})
		if err != nil {
			return fmt.Errorf("volume %s is served, and `holdfast switch status` describes its clients: %w", name, err)
		}
		s.report.Switched[name] = &status
		lost = lost || slices.ContainsFunc(status.Claims, func(c api.FormerClaim) bool { return c.State == api.ClaimMissed })
		if v.Old != nil && status.Written {
			if err := s.strip(&v.Spec, true); err != nil {
				return err
			}
		}
		if !s.o.json() {
			if err := s.printWaits(&status); err != nil {
				return err
			}
		}
	}
	if lost {
		return withCode(ExitAttention, errLocksLost)
	}
	if left := grouprunner.Predecessors(s.cmd.Context(), s.file.spec); s.cut.Gate != nil && len(left) > 0 {
		s.o.warnOfFindings(left)
		return withCode(ExitAttention, errors.New("the switch is complete, but the old server would get in the way after a restart: disable it"))
	}
	return nil
}

func (s *switchover) predecessorOf(ctx context.Context, volume string) (api.PredecessorStatus, error) {
	c, err := s.o.client()
	if err != nil {
		return api.PredecessorStatus{}, err
	}
	defer c.Close()
	return c.Predecessor(ctx, volume)
}

func (s *switchover) printWaits(status *api.PredecessorStatus) error {
	err := printList(s.o, status.Clients, "the old server had no clients", []string{"CLIENT", "WAITED AT MOST"}, func(c api.FormerClient) []any {
		if c.First.IsZero() {
			return []any{c.Address, "idle so far"}
		}
		return []any{c.Address, c.First.Sub(status.Stopped).Round(100 * time.Millisecond)}
	})
	return cmp.Or(err, s.o.printClaims(status))
}
