package cli

import (
	"context"
	"fmt"
	"sync"

	"holdfast/client"
	"holdfast/internal/cli/forming"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/join"
)

// formAndServe implements form --serve.
func (m *machine) formAndServe(ctx context.Context, run *forming.Run, opts join.Options, flags *formOptions) error {
	local, err := m.loadLocal(m.o.localFile)
	if err != nil {
		return err
	}
	// The other machines know only the address in the list, so it overrides the node's file.
	if !listensAt(local.Listen, run.Self.Peer) {
		local.Listen = run.Self.ListenAddress()
	}
	setup, err := m.readInitial(flags)
	if err != nil {
		return withCode(ExitUsage, err)
	}

	log := newLogger(local.Log)
	last := ""
	run.Progress = func(text string) {
		if text != last {
			last = text
			log.Info("forming the cluster", "state", text)
		}
	}

	_, _, err = run.Enter(ctx, opts)
	if ctx.Err() != nil {
		// As for `holdfast serve`, a signal is a normal way to end.
		return nil
	}
	if err != nil {
		return err
	}

	// The deferred calls stop Maintain, wait for it, and only then close its client.
	c := client.Local(opts.Data)
	defer c.Close()
	var maintaining sync.WaitGroup
	defer maintaining.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Only a data node can invite the machines that the cluster lacks.
	if run.Self.Role == cluster.RoleData {
		maintaining.Go(func() { run.Maintain(ctx, c, flags.replace, setup, log) })
	}
	return m.serve(ctx, local, log)
}

// readInitial validates the files of --initial and --provisioner-token.
func (m *machine) readInitial(flags *formOptions) (forming.Setup, error) {
	setup := forming.Setup{TokenFile: flags.tokenFile}
	if flags.initialFile == "" {
		return setup, nil
	}

	file, err := m.o.readSpec(flags.initialFile)
	if err != nil {
		return setup, err
	}
	setup.Initial = file.spec
	if len(file.spec.Volumes) == 0 {
		return setup, fmt.Errorf("%s has no volume: see `holdfast config show --example`", flags.initialFile)
	}

	if flags.tokenFile != "" {
		// The token is read here only to report an unusable file before the node starts.
		_, err = setup.Provisioner()
	}
	return setup, err
}
