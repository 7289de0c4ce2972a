package cutover

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"holdfast/internal/migrate/console"
)

// stopTimeout limits the wait for the old server, after the command that stops it has ended.
const stopTimeout = time.Minute

// oldServer is how the server that had the clients is controlled.
type oldServer interface {
	// hold keeps the clients away, so that they retry rather than get errors.
	hold(ctx context.Context) (pause, error)
	describeHold() string
	// canStart fails if an undo would not be able to start the server.
	canStart(ctx context.Context) error
	// start makes the server ready for its clients, and release lets them through.
	start(ctx context.Context) error
	release(ctx context.Context) error
}

// pause is what is known about the clients once they are held.
type pause struct {
	began time.Time
	// holdings has the opens and locks, if the old server is the kernel's.
	holdings Holdings
	// blockOutput is the output of Options.Block.
	blockOutput string
}

// chooseOldServer sets s.oldServer. A record has a gate only if the old server is this machine's
// kernel.
func (s *Switch) chooseOldServer() {
	if s.record.usesGate() {
		s.oldServer = &kernelServer{run: s}
	} else {
		s.oldServer = &otherServer{run: s}
	}
}

func (s *Switch) holdClients(ctx context.Context) (err error) {
	s.pause, err = s.oldServer.hold(ctx)
	return err
}

// holdAfterRestart closes any gate again. The old server may have had clients in the meantime, so
// the recorded locks can no longer be trusted.
func (s *Switch) holdAfterRestart(ctx context.Context) error {
	s.record.forgetLocks()
	// Advancing to the same stage only writes the record.
	if err := s.writeStage(ctx, s.record.Stage); err != nil {
		return err
	}
	if !s.record.usesGate() {
		return nil
	}

	_, err := s.env.Gate.Close(ctx, s.record.Gate)
	return err
}

// releaseClients gives the clients back to the old server, which ends the switch.
func (s *Switch) releaseClients(ctx context.Context) error {
	if err := s.oldServer.release(ctx); err != nil {
		return err
	}
	return s.abandon(ctx)
}

func (s *Switch) describeStop() string {
	command := cmp.Or(s.options.Stop, s.record.Stop)
	if command == "" {
		return "Ask you to stop the old server."
	}
	return "Stop the old server with `" + command + "`."
}

// stopOldServer stops the old server by a command or a prompt, and waits until it is gone. A
// command that is given to this run replaces the recorded one.
func (s *Switch) stopOldServer(ctx context.Context) error {
	if s.options.Stop != "" && s.options.Stop != s.record.Stop {
		s.record.Stop = s.options.Stop
		s.record.Start = "" // it was the inverse of another command
	}
	if s.record.Stop != "" {
		failure := s.shell(ctx, "stopping the old server", s.record.Stop, nil /* out */)
		return s.source.awaitStopped(ctx, failure)
	}

	const prompt = "The copy is complete. Now stop the old server permanently and remove its address, " +
		"before you let any client through again."
	if err := s.env.Console.Confirm(ctx, prompt, "--stop"); err != nil {
		return err
	}
	return s.source.awaitStopped(ctx, nil /* failure */)
}

// shell runs a command of the administrator's. Its output goes to out, or to the administrator if
// out is nil.
func (s *Switch) shell(ctx context.Context, doing, command string, out io.Writer) error {
	s.env.Console.Step(doing + ": " + command)
	err := s.env.Console.Busy(ctx, doing, func(ctx context.Context) error {
		return s.env.Machine.Shell(ctx, command, out)
	})
	if err != nil {
		return fmt.Errorf("`%s` has failed: %w", command, err)
	}
	return nil
}

// needCommandOrTerminal fails if the old server can be started neither by a command nor by hand.
func (s *Switch) needCommandOrTerminal() error {
	if s.record.Start != "" || s.env.Console.Interactive() {
		return nil
	}
	return console.Usagef("give --start a command that starts the old server with its address, " +
		"lets the clients through, and announces the address with `arping -U`")
}

// promptForStart has the administrator start the old server.
func (s *Switch) promptForStart(ctx context.Context) error {
	const prompt = "Now start the old server with its address, and let the clients through. " +
		"Then announce the address on that machine at once, with `arping -U -c 3 -I INTERFACE ADDRESS`. " +
		"Otherwise clients may miss its grace period, and lose their locks."
	return s.env.Console.Confirm(ctx, prompt, "--start")
}

// otherServer is a server that only the administrator knows how to control. Each action is a shell
// command if there is one, and otherwise a prompt.
type otherServer struct{ run *Switch }

func (o *otherServer) describeHold() string {
	if o.run.options.Block == "" {
		return "Ask you to hold the clients back."
	}
	return "Hold the clients back with `" + o.run.options.Block + "`."
}

func (o *otherServer) hold(ctx context.Context) (pause, error) {
	run := o.run
	began := time.Now()
	if run.options.Block == "" {
		const prompt = "Turn off any write delegations of the old server. Then make it or a firewall DROP " +
			"the packets of all clients, except those of the data nodes. " +
			"Do not unexport the files or make them read-only, because programs would get errors."
		return pause{began: began}, run.env.Console.Confirm(ctx, prompt, "--block")
	}

	var listed strings.Builder
	err := run.shell(ctx, "holding the clients back", run.options.Block, &listed)
	return pause{began: began, blockOutput: listed.String()}, err
}

func (o *otherServer) canStart(context.Context) error { return o.run.needCommandOrTerminal() }

// start leaves its work to release, because one command undoes both the stop and the block.
func (o *otherServer) start(context.Context) error { return nil }

func (o *otherServer) release(ctx context.Context) error {
	run := o.run

	// From here on the old server may have clients, so the switch must not simply go on.
	if err := run.writeStage(ctx, stageUndoing); err != nil {
		return err
	}
	if run.record.Start == "" {
		return run.promptForStart(ctx)
	}
	return run.shell(ctx, "starting the old server", run.record.Start, nil /* out */)
}
