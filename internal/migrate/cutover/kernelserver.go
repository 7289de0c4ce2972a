package cutover

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/migrate/console"
	"holdfast/internal/network/address"
)

const (
	// recallTimeout limits the wait for delegations. Those that remain are reclaimed instead.
	recallTimeout = 10 * time.Second
	// startTimeout limits the wait for the old server. A cluster manager may take minutes.
	startTimeout = 5 * time.Minute
	// openGateByHand lets the clients through without a journal.
	openGateByHand = "`ip xfrm policy deleteall priority 2049`"
)

// kernelServer is the kernel's NFS server on this machine, whose clients are held by a gate.
type kernelServer struct {
	run *Switch
	// restarted means that start has seen the server get ready, so the clients must be told.
	restarted bool
}

func (k *kernelServer) describeHold() string {
	return "Recall the delegations, and hold the clients back by dropping their packets."
}

// hold implements oldServer.
func (k *kernelServer) hold(ctx context.Context) (pause, error) {
	run := k.run
	// If an earlier run has closed the gate, no client could answer a recall.
	if !run.env.Gate.Closed() {
		if err := k.recallAll(ctx); err != nil {
			return pause{}, err
		}
	}

	began := time.Now()
	run.env.Console.Step("holding the clients back")
	drained, err := run.env.Gate.Close(ctx, run.record.Gate)
	if err != nil {
		return pause{}, err
	}
	if err := k.recordAddresses(ctx); err != nil {
		return pause{}, err
	}
	if !drained {
		run.env.Console.Warn("the old server could not deliver all its replies, " +
			"so a program that was creating, removing or renaming a file may get an error")
	}

	holdings, err := run.env.Kernel.ReadHoldings(ctx)
	if err != nil {
		return pause{}, fmt.Errorf("read what the old server's clients hold: %w", err)
	}
	return pause{began: began, holdings: holdings}, nil
}

// recordAddresses notes the addresses that the server must have again after an undo.
func (k *kernelServer) recordAddresses(ctx context.Context) error {
	run := k.run
	own, err := run.env.Machine.Addrs(ctx)
	if err != nil {
		return err
	}

	var addrs []netip.Addr
	for _, conn := range run.record.Gate.Connections {
		addrs = append(addrs, conn.Server.Addr())
	}
	for _, volume := range run.record.Volumes { // an idle client has no connection
		for _, at := range volume.Spec.MountAddrs() {
			if !at.Addr().IsLoopback() && address.Has(own, at.Addr()) {
				addrs = append(addrs, at.Addr())
			}
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	run.record.Addrs = slices.Compact(addrs)
	return nil
}

// recallAll has the server take back its delegations, so that it learns of the opens and locks that
// its clients have granted themselves.
func (k *kernelServer) recallAll(ctx context.Context) error {
	run := k.run
	if err := run.env.Gate.StopDelegations(run.record.Gate); err != nil {
		return err
	}

	for _, volume := range run.record.Volumes {
		dirs := []string{volume.Spec.Adopt}
		if run.record.Copy {
			dirs = volume.Spec.ExportPaths()
		}
		for _, dir := range dirs {
			if err := k.recall(ctx, dir); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// recall has the delegations of the files in dir recalled, and waits a while for their return.
func (k *kernelServer) recall(ctx context.Context, dir string) error {
	env := &k.run.env
	device, err := env.Kernel.DeviceOf(dir)
	if err != nil {
		return err
	}
	delegated := func(ctx context.Context) (map[uint64]bool, error) {
		holdings, err := env.Kernel.ReadHoldings(ctx)
		if err != nil {
			return nil, err
		}
		return holdings.Delegated(device), nil
	}

	err = env.Console.Busy(ctx, "recalling delegations", func(ctx context.Context) error {
		files, err := delegated(ctx)
		if len(files) == 0 {
			return err
		}
		return env.Kernel.Recall(ctx, dir, files)
	})
	if err != nil {
		return err
	}

	// A timeout is no failure, because clients reclaim the delegations that remain.
	ctx, cancel := context.WithTimeout(ctx, recallTimeout)
	defer cancel()
	_ = env.Console.Await(ctx, func(ctx context.Context) (string, bool, error) {
		files, err := delegated(ctx)
		return "waiting for clients to return " + count(len(files), "delegation", "delegations"), len(files) == 0, err
	})
	return nil
}

// canStart implements oldServer. No command is needed for a server that was never stopped, which is
// certain in stageHolding and possible in stageHeld.
func (k *kernelServer) canStart(ctx context.Context) error {
	run := k.run
	switch {
	case run.record.in(stageHolding) || run.record.Start != "":
		return nil
	case run.record.Copy:
		return run.needCommandOrTerminal()
	case run.record.in(stageHeld) && run.kernelIsReady(ctx, &run.record):
		return nil
	}
	return console.Usagef("the old server was stopped with `%s`: give the command that starts it with --start",
		run.record.Stop)
}

// kernelIsReady reports whether the kernel's server is running with the addresses and the exports
// that it had before the switch, according to the record had.
func (s *Switch) kernelIsReady(ctx context.Context, had *record) bool {
	own, _ := s.env.Machine.Addrs(ctx) // without them, it does not count as ready
	for _, addr := range had.Addrs {
		if !address.Has(own, addr) {
			return false
		}
	}

	entries := s.env.Kernel.Exports()
	for _, volume := range had.Volumes {
		if volume.isAdopted() && !volume.Old.ExportedBy(entries) {
			return false
		}
	}
	return len(entries) > 0
}

// closeGateAgain closes the gate for an undo.
func (s *Switch) closeGateAgain(ctx context.Context) error {
	// The old server's random ports may belong to other connections by now.
	const firstRandomPort = 1 << 15
	gate := s.record.Gate
	gate.Ports = slices.DeleteFunc(gate.Ports, func(port uint16) bool { return port >= firstRandomPort })

	_, err := s.env.Gate.Close(ctx, gate)
	return err
}

// start implements oldServer.
func (k *kernelServer) start(ctx context.Context) error {
	run := k.run
	if run.record.Copy {
		// From here on the copy may fall behind, so the switch must not simply go on.
		if err := run.writeStage(ctx, stageUndoing); err != nil {
			return err
		}
		if run.record.Start == "" {
			return run.promptForStart(ctx)
		}
		// The server may get its address before its exports, and would give clients errors in
		// between.
		if err := run.closeGateAgain(ctx); err != nil {
			return err
		}
	}

	var failure error // which may only mean that the command has run before
	if run.record.Start != "" {
		failure = run.shell(ctx, "starting the old server", run.record.Start, nil /* out */)
	}
	if err := k.awaitReady(ctx, failure); err != nil {
		return err
	}
	k.restarted = true
	return nil
}

// awaitReady waits until the server has its exports and addresses. failure is the error of the
// command that was to start it, and counts only if the server is not ready.
func (k *kernelServer) awaitReady(ctx context.Context, failure error) error {
	run := k.run
	limited, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	err := run.env.Console.Await(limited, func(context.Context) (string, bool, error) {
		if run.kernelIsReady(ctx, &run.record) {
			return "", true, nil
		}
		return "waiting until the old server has its exports and its address; " +
			"start any cluster manager on the other machines too", false, failure
	})
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}

	if run.env.Kernel.Running() {
		return fmt.Errorf("the old server lacks one of its exports, or of the addresses %v. "+
			"If that is intended, let the clients in with %s", run.record.Addrs, openGateByHand)
	}

	// A cluster manager may have started the server elsewhere, so this machine's part is over.
	elsewhere := errors.New("the files are back, but the old server has not started on this machine: " +
		"see whether it runs on another")
	return errors.Join(elsewhere, run.abandon(ctx))
}

// release implements oldServer. After a restart of the server, it also makes the clients reclaim
// their locks.
func (k *kernelServer) release(ctx context.Context) error {
	run := k.run
	if !k.restarted {
		if err := run.env.Gate.Open(run.record.Gate); err != nil {
			return err
		}
		run.env.Gate.Wake(ctx, run.record.Gate)
		return nil
	}

	// The holders are determined before the gate opens, because lockHolders checks for the grace
	// period, which ends when the clients have reclaimed.
	holders, statdNames := k.lockHolders()
	if err := run.env.Gate.Open(run.record.Gate); err != nil {
		return err
	}

	// Clients that still send to another machine would miss the grace period.
	for _, addr := range run.record.Addrs {
		if err := run.env.Machine.Announce(addr); err != nil {
			run.env.Console.Warn("clients may need a minute to find the old server, and lose their locks: " +
				err.Error())
		}
		statdNames = append(statdNames, addr.String())
	}
	run.env.Gate.Wake(ctx, run.record.Gate)

	if err := run.env.Kernel.NotifyRestart(ctx, run.record.Addrs, holders, statdNames); err != nil {
		run.env.Console.Warn("NFSv3 clients may lose their locks: " + err.Error())
	}
	return nil
}

// lockHolders returns the NFSv3 clients that can still reclaim their locks, and the names by which
// they know the server. It warns of the clients that come too late. If those were notified, they
// would drop locks that the server may still have.
func (k *kernelServer) lockHolders() (holders []netip.Addr, statdNames []string) {
	run := k.run
	state := run.record.Volumes[0].clients() // all volumes have the same
	if state == nil {
		return nil, nil
	}

	var late []netip.Addr
	for _, client := range state.Clients {
		if client.Version == "" {
			continue // it only had a connection
		}
		switch {
		case !run.env.Kernel.InGrace(client.Version):
			late = append(late, client.Addr)
		case client.Version == "3":
			holders = append(holders, client.Addr)
		}
	}

	// In stageHeld, the server may never have stopped.
	if len(late) > 0 && !run.record.in(stageHeld) {
		run.env.Console.Warn(fmt.Sprintf("the old server's grace period has ended while the clients were held back, "+
			"so these have lost any locks: %v", late))
	}
	return holders, slices.Clone(state.StatdNames)
}
