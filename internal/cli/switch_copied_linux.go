package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/network/address"
	"holdfast/internal/wire/predecessor"
)

// The cutover of volumes that are copies of the old server's exports. It has the stages of any
// other, but the old server keeps answering the nodes until the last pass has been verified.

const (
	// catchUps limits the passes before the pause. They end once one reads less than smallPass.
	catchUps  = 3
	smallPass = 256 << 20
	// addressTime is about how long the nodes need to check that an address is free, and take it.
	addressTime = 3 * time.Second
	// verifiedFor is how long a verification is trusted if the old server cannot be asked again.
	verifiedFor = 10 * time.Minute
)

// copied returns the volumes of the file that have an old server to copy from.
func (s *switchover) copied() (all []cutoverVolume) {
	for _, v := range s.file.spec.Volumes {
		if v.CopyFrom != "" {
			all = append(all, cutoverVolume{Spec: v})
		}
	}
	return all
}

// switchCopies implements `switch` for a file with such volumes.
func (s *switchover) switchCopies(dryRun bool) error {
	s.report = switchReport{Findings: []api.Finding{}, Files: map[string]*adopt.Survey{}, Copies: map[string]*api.CopyResult{}}
	cfg, err := ask(s.cmd, s.o, s.o.config)
	if err != nil {
		return err
	}
	s.existing = &cfg.Spec
	if slices.ContainsFunc(s.file.spec.Volumes, func(v config.VolumeSpec) bool { return v.CopyFrom == "" && cfg.Spec.Volume(v.Name) == nil }) ||
		slices.ContainsFunc(s.file.spec.Groups, func(g config.GroupSpec) bool { return cfg.Spec.Group(g.Name) == nil }) {
		return usagef("the file has new groups or volumes besides those with `copy_from`: set those up with a file of their own")
	}
	if dryRun {
		return s.checkCopies()
	}
	defer func() {
		if s.cut.Copy && s.cut.in(stageHolding, stageHeld, stageStopped) {
			s.step("CLIENTS MAY BE WAITING. Run this command again on this machine to continue, or `holdfast switch undo --start COMMAND` to give them back to the old server.")
		}
	}()
	err = s.cutOverCopies()
	if err != nil && !s.o.json() {
		return err
	}
	return cmp.Or(s.o.print(s.report, func() error { s.o.sayf("the switch is complete"); return nil }), err)
}

// checkCopies implements --dry-run.
func (s *switchover) checkCopies() error {
	c := &cutover{Copy: true, Volumes: s.copied()}
	pause, unread := addressTime, uint64(0)
	for i := range c.Volumes {
		v := &c.Volumes[i].Spec
		if was := s.existing.Volume(v.Name); was == nil || !was.Parked() {
			s.found(findingFiles, "volume "+v.Name, api.FindingProblem, "No copy is waiting for its address.", "If the volume is new, run `holdfast switch copy` first.")
			continue
		}
		res, err := s.o.copyPass(s.cmd, v, "comparing", api.CopyRequest{DryRun: true, Strict: true})
		if err != nil {
			s.found(findingFiles, "volume "+v.Name, api.FindingProblem, sentence(err.Error()), "")
			continue
		}
		s.report.Copies[v.Name], pause, unread = &res, pause+2*res.Took, unread+res.ReadBytes
		for _, p := range res.Problems {
			s.found(findingFiles, "volume "+v.Name, api.FindingWarning, fmt.Sprintf("%s, such as %s: %s.", count(int(p.Count), "file", "files"), api.Printable(p.Paths[0]), p.Reason),
				"`holdfast switch copy` lists them.")
		}
	}
	s.planCopies(c)
	s.report.OutageSeconds = pause.Round(time.Second).Seconds()
	err := s.o.print(s.report, func() error {
		s.printFindings()
		if len(s.report.Copies) < len(c.Volumes) {
			return nil
		}
		s.o.sayf("%s The pause will be about %s, plus the time to read the files that change just before (%s since the last pass), and to stop the old server.",
			switchLimits+s.mountsText(), durationText(pause.Round(time.Second)), humanize.IBytes(unread))
		return nil
	})
	if err == nil && hasStatus(s.report.Findings, api.FindingProblem, api.FindingWarning) {
		return withCode(ExitAttention, errSilent)
	}
	return err
}

// planCopies adds the findings about the clients, and gives c a gate if the old server is this
// machine's kernel. The volumes must have had a pass.
func (s *switchover) planCopies(c *cutover) {
	ctx, local := s.cmd.Context(), s.block == "" && knfsd.Running()
	own, _ := platform.Addrs(ctx)
	var nodes []netip.Addr
	for i := range c.Volumes {
		v := &c.Volumes[i].Spec
		res := cmp.Or(s.report.Copies[v.Name], &api.CopyResult{})
		nodes, s.report.Clients = append(nodes, res.Source), append(s.report.Clients, res.Mounts...)
		for _, text := range res.Warnings {
			s.found(findingMounts, "volume "+v.Name, api.FindingWarning, sentence(api.Printable(text)), "")
		}
		host, _, err := net.SplitHostPort(v.CopyFrom)
		if err != nil {
			host = strings.Trim(v.CopyFrom, "[]")
		}
		addrs, _ := platform.Lookup(ctx, host)
		local = local && slices.ContainsFunc(addrs, func(a netip.Addr) bool { return address.Has(own, a.Unmap()) })
		if !slices.ContainsFunc(v.MountAddrs(), func(m netip.AddrPort) bool {
			return slices.ContainsFunc(addrs, func(a netip.Addr) bool { return a.Unmap() == m.Addr() })
		}) {
			s.loses("clients that use "+v.CopyFrom, "Volume "+v.Name+" will not have that address.", "")
		}
		if from := s.sourceAddress(); slices.ContainsFunc(v.MountAddrs(), func(m netip.AddrPort) bool { return m.Addr() == from }) {
			s.found(findingMounts, "this machine", api.FindingProblem, fmt.Sprintf("It reaches the cluster from %s, which volume %s takes. Without that address, this command could not finish.", from, v.Name),
				"Give this machine another primary address, and keep this one as a second until the switch.")
		}
		s.report.Findings = append(s.report.Findings, keyFindings(v)...)
	}
	c.Stop, s.report.KeepsMounts = s.stop, true
	if !local {
		return
	}
	var err error
	if c.Gate, err = knfsd.NewGate(ctx); err != nil {
		s.found(findingMounts, "mounts of the old server", api.FindingProblem, sentence(err.Error()), "Or give a command that holds the clients back with --block.")
		return
	}
	c.Gate.Allow = slices.DeleteFunc(nodes, func(a netip.Addr) bool { return !a.IsValid() || address.Has(own, a) })
	s.checkConnections(ctx, c)
	for _, conn := range knfsd.Connections() {
		if a := conn.Client.Addr(); slices.Contains(c.Gate.Allow, a) || a.IsLoopback() || address.Has(own, a) {
			s.found(findingMounts, "client "+a.String(), api.FindingProblem, "It cannot be held back, so what it writes after the last pass would be lost.", "Unmount it.")
		}
	}
}

// sourceAddress returns the address from which this machine reaches --node, if there is one.
func (s *switchover) sourceAddress() netip.Addr {
	if s.o.node == "" {
		return netip.Addr{}
	}
	from, _ := platform.SourceAddr(s.cmd.Context(), config.WithPort(s.o.node)) // zero without a route
	return from
}

// pass makes a pass for a volume. It fails if something is lost that has not been accepted. --force
// accepts unread files, but only those that were known before the clients were held back.
func (s *switchover) pass(v *cutoverVolume, doing string) (*api.CopyResult, error) {
	res, err := s.o.copyPass(s.cmd, &v.Spec, doing, api.CopyRequest{Strict: true})
	if err != nil {
		return nil, err
	}
	if s.report.Copies[v.Spec.Name] = &res; !s.cut.in(stageHolding) {
		v.Unread = res.Unread()
	}
	switch {
	case res.Unread() > v.Unread:
		err = errors.New("files have become unreadable since the clients were held back: the nodes must keep their access")
	case res.Unread() > 0 && !s.force:
		err = errors.New("the data of some files would be lost: remove the causes, or accept that with --force and --lossy")
	case len(res.Problems) > 0 && !s.lossy:
		err = errors.New("not everything can be carried over: remove the causes, or accept them with --lossy")
	default:
		return &res, nil
	}
	if !s.o.json() {
		s.o.listProblems(&res)
	}
	return nil, withCode(ExitAttention, err)
}

// cutOverCopies takes the steps that have not been taken yet.
func (s *switchover) cutOverCopies() error {
	c, volumes := &s.cut, s.copied()
	if s.o.node != "" {
		_ = os.Mkdir(s.o.dataDir(), 0o700) // this machine need not be a node
	}
	if err := c.open(s); err != nil {
		return fmt.Errorf("open the record of the switch in the data directory: %w", err)
	}
	ours := c.Copy && slices.EqualFunc(c.Volumes, volumes, func(a, b cutoverVolume) bool { return a.Spec.Name == b.Spec.Name })
	waiting := slices.ContainsFunc(volumes, func(v cutoverVolume) bool {
		was := s.existing.Volume(v.Spec.Name)
		return was == nil || was.Parked()
	})
	switch {
	case c.in(stageUndoing):
		return errors.New("an earlier `holdfast switch undo` was interrupted: run it again")
	case c.in("", stageServed) && !waiting:
		c = &cutover{Volumes: volumes} // only the report is left
	case c.in("", stageServed):
		if err := s.beginCopies(volumes); err != nil {
			return err
		}
	case !ours:
		return fmt.Errorf("the switch of volume %s is not complete: run this command with its file, or run `holdfast switch undo`", c.Volumes[0].Spec.Name)
	case c.in(stageHeld, stageStopped):
		if err := s.recheckCopies(); err != nil {
			return err
		}
	}
	defer outliveTerminal()()
	if c.in(stageHolding) {
		if err := s.lastPass(); err != nil {
			if c.Gate != nil {
				gate := c.Gate
				err = errors.Join(err, c.end())
				gate.Wake(s.cmd.Context())
			}
			return err
		}
	}
	if c.in(stageHeld) {
		if err := s.releaseAddresses(); err != nil {
			return err
		}
	}
	if c.in(stageStopped) {
		if err := s.takeAddresses(); err != nil {
			return err
		}
	}
	for _, v := range volumes {
		if res := s.report.Copies[v.Spec.Name]; res != nil && !s.o.json() {
			s.o.listProblems(res)
		}
	}
	s.cut.Volumes = c.Volumes
	return s.awaitClients()
}

// beginCopies brings the copies up to date, asks for confirmation, and starts the journal.
func (s *switchover) beginCopies(volumes []cutoverVolume) error {
	pause := addressTime
	for i := range volumes {
		v := &volumes[i].Spec
		if err := s.o.park(s.cmd, s.file.spec, v, false); err != nil {
			return err
		}
		s.step("bringing volume %s up to date", v.Name)
		for n := 1; ; n++ {
			res, err := s.pass(&volumes[i], "copying")
			if err != nil {
				return err
			}
			if n == catchUps || res.ReadBytes < smallPass {
				pause += 2 * res.Took
				break
			}
		}
	}
	c := cutover{Copy: true, Volumes: volumes, journal: s.cut.journal}
	s.planCopies(&c)
	s.report.OutageSeconds = pause.Round(time.Second).Seconds()
	if s.o.warnOfFindings(s.report.Findings); hasStatus(s.report.Findings, api.FindingProblem) {
		return withCode(ExitAttention, errors.New("the clients were not disturbed: first resolve the problems"))
	}
	if s.yes && (c.Gate == nil && s.block == "" || s.stop == "") {
		return usagef("--yes needs --stop, and on another machine than the old server --block; without --yes, you are told when to do these by hand")
	}
	if !s.yes {
		if err := s.confirm(switchLimits+fmt.Sprintf("Clients will wait for about %s, plus the time to stop the old server.", durationText(pause.Round(time.Second))), "--yes and --stop"); err != nil {
			return err
		}
	}
	s.cut = c
	return s.cut.advance(stageHolding)
}

// confirm waits until the administrator has typed yes. flag is the alternative.
func (s *switchover) confirm(text, flag string) error {
	word, ok, err := s.o.prompt(s.cmd.Context(), text+" Type yes to continue: ")
	switch {
	case err != nil:
		return err
	case !ok:
		return usagef("%s To confirm without a terminal, add %s", text, flag)
	case !strings.EqualFold(word, "yes"):
		return usagef("not confirmed")
	}
	return nil
}

// recheckCopies resumes a cutover whose copies were verified by an earlier run. If the old server
// still answers, it may have had clients since, so the last pass is repeated.
func (s *switchover) recheckCopies() error {
	c := &s.cut
	if slices.ContainsFunc(c.Volumes, func(v cutoverVolume) bool { was := s.existing.Volume(v.Spec.Name); return was == nil || !was.Parked() }) {
		return s.awaitAddresses() // a volume has its clients already
	}
	if c.in(stageStopped) {
		for _, v := range c.Volumes { // its grace period may have begun
			if err := s.withdrawCopy(v.Spec.Name); err != nil {
				return err
			}
		}
		if err := c.advance(stageHeld); err != nil {
			return err
		}
	}
	for i := range c.Volumes {
		v := &c.Volumes[i]
		_, err := s.o.copyPass(s.cmd, &v.Spec, "asking the old server", api.CopyRequest{DryRun: true, Strict: true})
		switch age := time.Since(time.Unix(0, v.State.Stopped)); {
		case err == nil:
			return c.advance(stageHolding)
		case api.HTTPStatus(err) != http.StatusBadGateway && api.HTTPStatus(err) != http.StatusConflict:
			return err
		case age > verifiedFor && !s.force && (c.Gate == nil || !knfsd.Closed()):
			return fmt.Errorf("the copy was verified %s ago, and the old server cannot be asked again (%v). If no client has used it since, add --force", durationText(age.Round(time.Second)), err)
		}
	}
	return nil
}

func (s *switchover) withdrawCopy(volume string) error {
	_, err := ask(s.cmd, s.o, func(ctx context.Context, c *client.Client) (api.PredecessorStatus, error) {
		return c.Withdraw(ctx, volume)
	})
	return err
}

// lastPass starts the pause, and ends with copies that are known to be complete.
func (s *switchover) lastPass() error {
	c, ctx := &s.cut, s.cmd.Context()
	if c.Gate != nil && !knfsd.Closed() { // the last pass would wait for recalls that cannot arrive
		if err := s.recall(); err != nil {
			return err
		}
	}
	began := time.Now()
	var held *knfsd.Holdings
	var listed bytes.Buffer
	var err error
	switch {
	case c.Gate != nil:
		held, err = s.closeGate()
	case s.block != "":
		err = s.shellTo(&listed, "holding the clients back", s.block)
	default:
		err = s.confirm("Turn off any write delegations of the old server. Then make it or a firewall DROP the packets of all clients, except those of the data nodes. "+
			"Do not unexport the files or make them read-only, because programs would get errors.", "--block")
	}
	if err != nil {
		return err
	}
	for i := range c.Volumes {
		v := &c.Volumes[i]
		s.step("making the last pass for volume %s", v.Spec.Name)
		res, err := s.pass(v, "copying")
		if err != nil {
			return err
		}
		s.step("%d of %s had changed", res.Changed, count(int(res.Files), "file", "files"))
	}
	for i := range c.Volumes {
		v := &c.Volumes[i]
		s.step("verifying volume %s", v.Spec.Name)
		res, err := s.pass(v, "verifying")
		if err != nil {
			return err
		}
		if n := res.Changed + res.Changing; n > 0 {
			return fmt.Errorf("the old server is still in use: %s changed after the last pass, such as %s. Stop the programs on that machine too", count(int(n), "file has", "files have"), api.Printable(res.Example))
		}
		state := predecessor.State{GraceSeconds: uint32(min(res.Lease, time.Hour) / time.Second), Clients: listedClients(listed.String(), &v.Spec, res)}
		if state.LeaseSeconds = state.GraceSeconds; held != nil {
			if state, err = held.StateOf(v.Spec.StoredPaths()); err != nil {
				return err
			}
		}
		state.Stopped, v.State = began.UnixNano(), &state
	}
	return cmp.Or(ctx.Err(), c.advance(stageHeld))
}

// listedClients returns the machines that a server on another machine has named, and those whose
// connections are in the output of --block.
func listedClients(text string, v *config.VolumeSpec, res *api.CopyResult) (clients []predecessor.Client) {
	add := func(a netip.Addr, ports ...uint16) {
		if a == res.Source || a.IsUnspecified() || slices.ContainsFunc(v.MountAddrs(), func(m netip.AddrPort) bool { return m.Addr() == a }) {
			return
		}
		if i := slices.IndexFunc(clients, func(c predecessor.Client) bool { return c.Addr == a }); i >= 0 {
			clients[i].Ports = append(clients[i].Ports, ports...)
		} else if len(clients) < predecessor.MaxClients {
			clients = append(clients, predecessor.Client{Addr: a, Ports: ports})
		}
	}
	for word := range strings.FieldsSeq(text) {
		if at, err := netip.ParseAddrPort(word); err == nil && at.Port() != config.DefaultNFSPort {
			add(at.Addr().Unmap(), at.Port())
		}
	}
	for _, a := range res.Mounts {
		add(a)
	}
	return clients
}

// addressed returns the request that gives a volume its addresses.
func (v *cutoverVolume) addressed(dryRun bool) api.VolumeRequest {
	q := api.VolumeRequest{Spec: v.Spec.Clone(), DryRun: dryRun, Force: !dryRun}
	q.Spec.CopyFrom = ""
	return q
}

// releaseAddresses has the old server stopped.
func (s *switchover) releaseAddresses() error {
	c := &s.cut
	if c.Stop = cmp.Or(s.stop, c.Stop); c.Stop == "" {
		if err := s.confirm("The copy is complete. Now stop the old server permanently and remove its address, before you let any client through again.", "--stop"); err != nil {
			return err
		}
	} else if err := s.shell("stopping the old server", c.Stop); err != nil && !s.force {
		return fmt.Errorf("%w. If the old server has stopped nevertheless, add --force", err)
	}
	if err := s.awaitAddresses(); err != nil {
		return err
	}
	return c.advance(stageStopped)
}

// awaitAddresses waits until no other machine has the volumes' addresses.
func (s *switchover) awaitAddresses() error {
	c := &s.cut
	ctx, cancel := context.WithTimeoutCause(s.cmd.Context(), stopTimeout, errors.New("the volume cannot get its address"))
	defer cancel()
	conn, err := s.o.client()
	if err != nil {
		return err
	}
	defer conn.Close()
	for i := range c.Volumes {
		err := s.o.await(ctx, func(ctx context.Context) (string, bool, error) {
			_, err := conn.UpdateVolume(ctx, c.Volumes[i].Spec.Name, c.Volumes[i].addressed(true))
			if api.HTTPStatus(err) == http.StatusConflict {
				return cmp.Or(cause.Of(err).Fields.Obstacle, err.Error()), false, nil
			}
			return "", true, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// takeAddresses starts the grace periods, and ends the pause.
func (s *switchover) takeAddresses() error {
	for i := range s.cut.Volumes {
		v := &s.cut.Volumes[i]
		s.step("giving volume %s its address", v.Spec.Name)
		_, err := s.o.change(s.cmd, func(ctx context.Context, c *client.Client) (api.Change, error) {
			if _, err := c.SetPredecessor(ctx, v.Spec.Name, *v.State); err != nil {
				return api.Change{}, err
			}
			return c.UpdateVolume(ctx, v.Spec.Name, v.addressed(false))
		})
		if err == nil {
			err = s.o.awaitServed(s.cmd, v.Spec.Name, "volume "+v.Spec.Name+" has its address")
		}
		if err != nil {
			return err
		}
	}
	return s.admit()
}

// undoCopies gives the addresses back, and keeps the copies for the next attempt.
func (s *switchover) undoCopies() error {
	c := &s.cut
	if c.in(stageHolding) && c.Gate != nil {
		return c.end()
	}
	if c.Start == "" && !isTerminal(s.o.in) {
		return usagef("give --start a command that starts the old server with its address, and lets the clients through")
	}
	if !c.in(stageHolding, stageHeld) {
		if err := s.withdrawCopies(); err != nil {
			return err
		}
	}
	// From here on the old server may have clients, so that the switch must not simply go on.
	if err := c.advance(stageUndoing); err != nil {
		return err
	}
	if c.Gate != nil && c.Start != "" {
		if err := c.closeAgain(s.cmd.Context()); err != nil {
			return err
		}
		return s.startOld()
	}
	if c.Start == "" {
		if err := s.confirm("Now start the old server with its address, and let the clients through.", "--start"); err != nil {
			return err
		}
	} else if err := s.shell("starting the old server", c.Start); err != nil {
		return err
	}
	return c.end()
}

// withdrawCopies stops the volumes and takes their addresses, unless a client has written to one.
func (s *switchover) withdrawCopies() error {
	c := &s.cut
	// refuse fails if there is no way back, and then ends the undo unless a volume has stopped.
	refuse := func() (refusal error) {
		serving := true
		for _, v := range c.Volumes {
			status, err := s.o.predecessor(s.cmd, v.Spec.Name)
			if err != nil {
				return err
			}
			if serving = serving && status.Stage != predecessor.Withdrawn; status.Written || status.Stage == predecessor.Retired {
				refusal = fmt.Errorf("clients have changed files in volume %s, or its old handles are retired, so the switch cannot be undone", v.Spec.Name)
			} else if status.Stage != predecessor.Withdrawn && refusal == nil {
				refusal = s.refuseV3Locks(v.Spec.Name)
			}
		}
		if refusal != nil && serving && c.in(stageUndoing) {
			return errors.Join(refusal, c.advance(stageServed))
		}
		return refusal
	}
	if err := refuse(); err != nil {
		return err
	}
	if err := c.advance(stageUndoing); err != nil {
		return err
	}
	for _, v := range c.Volumes {
		if err := s.withdrawCopy(v.Spec.Name); err != nil {
			return cmp.Or(refuse(), err)
		}
	}
	for _, v := range c.Volumes {
		s.step("taking its address from volume %s", v.Spec.Name)
		spec, err := s.o.volumeSpec(s.cmd, v.Spec.Name)
		if err != nil {
			return err
		}
		spec.CopyFrom = v.Spec.CopyFrom
		if err := s.o.park(s.cmd, &config.Spec{}, spec, true); err != nil {
			return err
		}
	}
	return nil
}
