package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/address"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/predecessor"
)

func newSwitchUndo(m *machine) *cobra.Command {
	var start string
	cmd := &cobra.Command{
		Use:   "undo",
		Short: "Give the clients back to the old server",
		Long: `Undo a switch in which the clients stayed mounted, whether it is complete or not. Run this as root on
the machine that ran the switch. It holds the clients back, puts the files back, deletes the volumes
and failover groups that the switch has created, and starts the old server. The mounts from
before the switch continue with their locks. Those that were made since then must be made again.
A volume that is a copy only loses its address, and can be switched again.

NFSv3 clients must first release the locks that they hold on the volume. Stop backups and other scans
too: the old server continues a directory listing at the wrong place, and reports no error.

This works until a client has changed a file. After that, use ` + "`holdfast volume release`" + `, and mount again.
If the command is interrupted, run it again.

Exit code: 0 if the old server has its clients, 1 otherwise.`,
		Example:     "  holdfast switch undo\n  holdfast switch undo --start 'ip address add 10.0.0.50/24 dev eth0; systemctl start nfs-server'",
		Args:        cobra.NoArgs,
		Annotations: map[string]string{decidesRemote: "yes"},
		RunE: func(cmd *cobra.Command, _ []string) error {
			s := &switchover{o: m.o, cmd: cmd}
			defer s.cut.close()
			if adopt.HasJournal(m.o.dataDir()) {
				if err := s.cut.open(s); err != nil {
					return err
				}
			}
			if err := m.refuseRemote(cmd); err != nil && !s.cut.Copy {
				return err
			}
			if s.cut.in("") && knfsd.Closed() {
				return errors.New("a switch holds the clients back, but its record is missing: give --data as the switch had it. If the record is lost, start a server and run `ip xfrm policy deleteall priority 2049`")
			}
			if s.cut.in("") {
				return errors.New("this machine has no switch to undo: run this as root where `holdfast switch` has stopped the old server")
			}
			if start != "" {
				s.cut.Start = start
			}
			defer outliveTerminal()()
			if err := s.undo(); err != nil {
				s.warnOfGate("Run this command again to continue.")
				return err
			}
			return m.o.print(struct{}{}, func() error {
				m.o.sayf("the old server has its clients again; mounts that were made since the switch must be made again")
				return nil
			})
		},
	}
	cmd.Flags().StringVar(&start, "start", "", "the shell `command` that starts the old server and lets the clients through; needed if the switch had --stop or --block")
	return cmd
}

// warnOfGate tells the administrator if a command ends while the clients are held back. An
// interruption replaces the text of an error, so this is not part of one.
func (s *switchover) warnOfGate(advice string) {
	if s.cut.Gate != nil && knfsd.Closed() {
		s.step("CLIENTS ARE WAITING, because this machine drops their packets. %s", advice)
	}
}

func (s *switchover) undo() error {
	c := &s.cut
	if !c.in(stageHolding, stageHeld) {
		s.o.sayf("A directory listing that spans the undo may miss names without an error. " +
			"Stop any backup or other scan that is running now, and repeat it afterward.")
	}

	if c.Copy {
		return s.undoCopies()
	}
	if c.in(stageHolding) {
		return c.end()
	}
	if c.Start == "" && !(c.in(stageHeld) && s.oldIsReady()) {
		return usagef("the old server was stopped with `%s`: give the command that starts it with --start", c.Stop)
	}
	if !c.in(stageHeld) {
		if err := s.withdraw(); err != nil {
			return err
		}
		for i := 0; c.Adopting && i < len(c.Volumes); i++ {
			if err := s.giveBack(&c.Volumes[i].Spec); err != nil {
				return fmt.Errorf("volume %s: %w", c.Volumes[i].Spec.Name, err)
			}
		}
		c.Adopting = false
		if err := c.advance(stageUndoing); err != nil {
			return err
		}
		for _, name := range c.Groups {
			_, err := s.o.change(s.cmd, func(ctx context.Context, c *client.Client) (api.Change, error) { return c.DeleteGroup(ctx, name) })
			if err == nil {
				err = s.o.awaitGroupEnd(s.cmd, name)
			}
			if gone, ok := errors.AsType[*api.Error](err); err != nil && (!ok || gone.Status != http.StatusNotFound) {
				return err
			}
		}
	}
	return s.startOld()
}

// withAttempt calls do with the adoption of a volume's files, or nil if there is none. replica
// is the directory of the volume on this node, or "" if the cluster has no such volume.
func (s *switchover) withAttempt(v *config.VolumeSpec, do func(a *adoption, t *adopt.Attempt, replica string) error) error {
	state, err := s.o.machine.state(s.cmd.Context())
	if err != nil {
		return err
	}
	a, err := s.o.machine.newAdoption(s.cmd, v.Adopt, v.Group, v.Disk)
	if err != nil {
		return err
	}
	defer a.c.Close()
	if a.site, err = adopt.Enter(a.files.Data); err != nil {
		return err
	}
	defer a.site.Close()
	t, err := a.site.Find(&a.files)
	if err != nil {
		return err
	}
	replica := ""
	if made := state.Volume(v.Name); made != nil {
		replica = (&datadir.Dir{Path: a.files.Data}).Volume(v.Name, made.ID)
	}
	return do(a, t, replica)
}

// strip frees the old names of the adopted files, and everything else once there is no way back.
func (s *switchover) strip(v *config.VolumeSpec, written bool) error {
	return s.withAttempt(v, func(_ *adoption, t *adopt.Attempt, replica string) error {
		_, err := withProgress(s.cmd.Context(), s.o, "removing the old names of the files", func(ctx context.Context) (bool, error) {
			switch {
			case t == nil || replica == "":
				return false, nil
			case written:
				return true, t.Forget()
			}
			return true, t.Strip(ctx)
		})
		return err
	})
}

// withdraw holds the clients back and stops serving them, unless one has written. It first prepares
// the files, so that what may fail does so while the volumes are still served.
func (s *switchover) withdraw() (err error) {
	c, ctx := &s.cut, s.cmd.Context()
	state, err := s.o.machine.state(ctx)
	if err != nil {
		return err
	}
	made := slices.DeleteFunc(slices.Clone(c.Volumes), func(v cutoverVolume) bool { return state.Volume(v.Spec.Name) == nil })
	if c.in(stageServed) && len(made) < len(c.Volumes) {
		return errors.New("the volume has been deleted or released since the switch, so there is nothing to undo")
	}
	for i := range state.Volumes {
		if v := &state.Volumes[i].Spec; slices.Contains(c.Groups, v.Group) && c.old(v.Name) == nil {
			return fmt.Errorf("volume %s is on the storage of group %s too: release or delete it first", v.Name, v.Group)
		}
	}
	unwritten := func() error {
		for _, v := range made {
			if status, err := s.o.predecessor(s.cmd, v.Spec.Name); err != nil {
				return err
			} else if status.Written {
				return fmt.Errorf("clients have changed files in volume %s, so the switch cannot be undone: unmount them, and use `holdfast volume release`", v.Spec.Name)
			}
			if err := s.refuseV3Locks(v.Spec.Name); err != nil {
				return err
			}
		}
		return nil
	}
	if err := unwritten(); err != nil {
		return errors.Join(err, s.readmit(made))
	}
	for _, v := range made {
		if err = s.relink(&v.Spec); err != nil {
			return errors.Join(err, s.readmit(made))
		}
	}
	if err := c.advance(stageUndoing); err != nil {
		return err
	}
	s.step("holding the clients back")
	if err := c.closeAgain(ctx); err != nil {
		return err
	}
	err = unwritten() // of all volumes, before the first one stops serving
	for _, v := range made {
		if err == nil {
			_, err = ask(s.cmd, s.o, func(ctx context.Context, c *client.Client) (api.PredecessorStatus, error) {
				return c.Withdraw(ctx, v.Spec.Name)
			})
		}
	}
	if err != nil {
		return errors.Join(err, s.readmit(made))
	}
	return nil
}

// closeAgain closes the gate for an undo.
func (c *cutover) closeAgain(ctx context.Context) error {
	// The old server's random ports may belong to other connections by now.
	c.Gate.Ports = slices.DeleteFunc(c.Gate.Ports, func(port uint16) bool { return port >= 1<<15 })
	_, err := c.Gate.Close(ctx)
	return err
}

// refuseV3Locks fails if NFSv3 clients hold locks. A volume's lock manager is on the NFS port.
// Linux would reclaim there, where the old server has none, and would not tell its programs.
func (s *switchover) refuseV3Locks(volume string) error {
	locks, err := ask(s.cmd, s.o, func(ctx context.Context, c *client.Client) ([]api.LockStatus, error) { return c.Locks(ctx, volume) })
	if i := slices.IndexFunc(locks, func(l api.LockStatus) bool { return l.V3 && !l.Waits }); i >= 0 {
		return fmt.Errorf("NFSv3 clients such as %s hold locks, which they would lose unnoticed: stop the programs first (`holdfast volume locks %s`)", locks[i].Address, volume)
	}
	return err
}

// readmit leaves the clients with the volumes, if the switch was complete and all still serve them.
func (s *switchover) readmit(made []cutoverVolume) error {
	c := &s.cut
	if !c.in(stageServed, stageUndoing) || len(made) < len(c.Volumes) {
		return nil
	}
	written := map[string]bool{}
	for _, v := range made {
		status, err := s.o.predecessor(s.cmd, v.Spec.Name)
		if err != nil || status.Stage == predecessor.Withdrawn {
			return nil
		}
		written[v.Spec.Name] = status.Written
	}
	err := errors.Join(c.Gate.Open(), c.advance(stageServed))
	for _, v := range made {
		if v.Old != nil {
			_ = s.strip(&v.Spec, written[v.Spec.Name]) // its group may be on another node
		}
	}
	return err
}

// fetchGroup runs the group that holds a volume's files on this node.
func (s *switchover) fetchGroup(v *config.VolumeSpec) error {
	if v.Group == "" {
		return nil
	}
	_, err := ask(s.cmd, s.o, func(ctx context.Context, c *client.Client) (api.GroupStatus, error) {
		status, err := c.Status(ctx, true)
		if err != nil {
			return api.GroupStatus{}, err
		}
		return c.MoveGroup(ctx, v.Group, api.MoveRequest{To: status.Node})
	})
	if err != nil {
		return fmt.Errorf("run group %s on this node: %w", v.Group, err)
	}
	return nil
}

// relink restores the old names of a volume's files.
func (s *switchover) relink(v *config.VolumeSpec) error {
	if err := s.fetchGroup(v); err != nil {
		return err
	}
	return s.withAttempt(v, func(_ *adoption, t *adopt.Attempt, replica string) error {
		if t == nil {
			return fmt.Errorf("the old directories of volume %s are gone, so the switch cannot be undone: unmount the clients, and use `holdfast volume release`", v.Name)
		}
		_, err := withProgress(s.cmd.Context(), s.o, "restoring the old names of the files", func(ctx context.Context) (bool, error) {
			return true, t.Relink(ctx, filepath.Base(replica))
		})
		return err
	})
}

// giveBack deletes a volume that has been withdrawn, and puts its files back.
func (s *switchover) giveBack(v *config.VolumeSpec) error {
	if err := s.fetchGroup(v); err != nil {
		return err
	}
	return s.withAttempt(v, func(a *adoption, t *adopt.Attempt, replica string) error {
		if t == nil {
			return nil
		}
		if replica != "" {
			if _, err := s.o.change(s.cmd, func(ctx context.Context, c *client.Client) (api.Change, error) { return c.DeleteVolume(ctx, v.Name) }); err != nil {
				return err
			}
		}
		ctx, cancel := context.WithTimeoutCause(s.cmd.Context(), releaseTimeout, errors.New("the node has not closed the volume's files yet"))
		defer cancel()
		err := s.o.await(ctx, func(context.Context) (string, bool, error) {
			_, err := os.Lstat(replica)
			return "waiting for the node to release the files", errors.Is(err, os.ErrNotExist), nil
		})
		if err != nil {
			return err
		}
		s.step("putting the files back into %s", v.Adopt)
		a.keep = true
		if made, err := a.resolvePrevious(); err != nil || made == "" {
			return err
		}
		return errors.New("it has only just been created")
	})
}

// oldStartTimeout limits the wait for the old server. A cluster manager may take minutes.
const oldStartTimeout = 5 * time.Minute

// oldIsReady reports whether the old server would serve all the clients that it had.
func (s *switchover) oldIsReady() bool {
	own, _ := platform.Addrs(s.cmd.Context())
	entries := knfsd.Exports()
	return len(entries) > 0 && !slices.ContainsFunc(s.cut.Addrs, func(a netip.Addr) bool { return !address.Has(own, a) }) &&
		!slices.ContainsFunc(s.cut.Volumes, func(v cutoverVolume) bool { return v.Old != nil && !v.Old.ExportedBy(entries) })
}

// startOld starts the old server, and lets the clients in.
func (s *switchover) startOld() error {
	c := &s.cut
	var failed error // which may only mean that the command has run before
	if c.Start != "" {
		failed = s.shell("starting the old server", c.Start)
	}
	ctx, cancel := context.WithTimeout(s.cmd.Context(), oldStartTimeout)
	defer cancel()
	err := s.o.await(ctx, func(context.Context) (string, bool, error) {
		if s.oldIsReady() {
			return "", true, nil
		}
		return "waiting until the old server has its exports and its address; start any cluster manager on the other machines too", false, failed
	})
	if errors.Is(err, context.DeadlineExceeded) && !knfsd.Running() {
		return errors.Join(errors.New("the files are back, but the old server has not started on this machine: see whether it runs on another"), c.end())
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the old server lacks one of its exports, or of the addresses %v. If that is intended, let the clients in with `ip xfrm policy deleteall priority 2049`", c.Addrs)
	}
	if err != nil {
		return err
	}
	holders := s.lockHolders() // first, because the grace period ends when the clients have reclaimed
	if err := c.Gate.Open(); err != nil {
		return err
	}
	for _, a := range c.Addrs {
		// Clients that still send to another machine would miss the grace period.
		if err := address.Announce(a); err != nil {
			s.o.warn([]string{"clients may need a minute to find the old server, and lose their locks: " + err.Error()})
		}
	}
	c.Gate.Wake(s.cmd.Context())
	s.notify(holders)
	return c.end()
}

// lockHolders returns the NFSv3 clients that can still reclaim their locks from the old server, and
// warns of the clients that come too late. If those were notified, they would drop locks that the
// server may still have.
func (s *switchover) lockHolders() (holders predecessor.State) {
	state := s.cut.Volumes[0].State
	if old := s.cut.Volumes[0].Old; old != nil {
		state = &old.Server.State
	} else if state == nil {
		return holders
	}
	var late []netip.Addr
	for _, client := range state.Clients {
		switch {
		case client.Version == "":
		case !knfsd.InGrace(client.Version):
			late = append(late, client.Addr)
		case client.Version == "3":
			holders.Clients = append(holders.Clients, client)
		}
	}
	if len(late) > 0 && !s.cut.in(stageHeld) {
		s.o.warn([]string{fmt.Sprintf("the old server's grace period has ended while the clients were held back, so these have lost any locks: %v", late)})
	}
	holders.StatdNames = slices.Clone(state.StatdNames)
	return holders
}

// notify makes the clients of NFSv3 reclaim their locks, which a start of the kernel's server does
// not.
func (s *switchover) notify(holders predecessor.State) {
	for _, a := range s.cut.Addrs {
		holders.StatdNames = append(holders.StatdNames, a.String())
	}
	var work sync.WaitGroup
	failures := make([]error, len(holders.Clients))
	for i, client := range holders.Clients {
		work.Go(func() {
			failures[i] = nlm.NotifyRestart(s.cmd.Context(), s.cut.Addrs, client.Addr, holders.StatdNames, uint32(time.Now().Unix())<<2>>1|1)
		})
	}
	work.Wait()
	if err := errors.Join(failures...); err != nil {
		s.o.warn([]string{"NFSv3 clients may lose their locks: " + err.Error()})
	}
}
