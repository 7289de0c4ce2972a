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
func (m *machine) formAndServe(ctx context.Context, run *forming.Run, opts join.Options, f *formOptions) error {
	local, err := m.loadLocal(m.o.localFile)
	if err != nil {
		return err
	}
	if !listensAt(local.Listen, run.Self.Peer) {
		local.Listen = run.Self.ListenAddress()
	}
	setup, err := m.readInitial(f)
	if err != nil {
		return withCode(ExitUsage, err)
	}
	log, last := newLogger(local.Log), ""
	run.Progress = func(text string) {
		if text != last {
			last = text
			log.Info("forming the cluster", "state", text)
		}
	}
	switch _, _, err := run.Enter(ctx, opts); {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		return err
	}
	c := client.Local(opts.Data)
	defer c.Close()
	var maintaining sync.WaitGroup
	defer maintaining.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if run.Self.Role == cluster.RoleData {
		maintaining.Go(func() { run.Maintain(ctx, c, f.replace, setup, log) })
	}
	return m.serve(ctx, local, log)
}

// readInitial validates the files of --initial and --provisioner-token.
func (m *machine) readInitial(f *formOptions) (forming.Setup, error) {
	setup := forming.Setup{TokenFile: f.tokenFile}
	if f.initial == "" {
		return setup, nil
	}
	file, err := m.o.readSpec(f.initial)
	if err != nil {
		return setup, err
	}
	setup.Initial = file.spec
	if len(file.spec.Volumes) == 0 {
		return setup, fmt.Errorf("%s has no volume: see `holdfast config show --example`", f.initial)
	}
	if f.tokenFile != "" {
		_, err = setup.Provisioner()
	}
	return setup, err
}
