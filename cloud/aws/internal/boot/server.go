package boot

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/ebs"
	"holdfast/cloud/aws/internal/publish"
	"holdfast/internal/cluster/config"
)

const (
	// volumeName is the name of the Holdfast volume that holds the disk's files.
	volumeName = "main"
	// poll is the interval between queries to AWS, and localPoll between local ones.
	poll      = time.Second
	localPoll = 100 * time.Millisecond
	// checkEvery is the interval between health checks, and retryEvery between attempts to start.
	checkEvery = 5 * time.Second
	retryEvery = 30 * time.Second
	// stalledAfter is how long requests may wait before the server counts as failed.
	stalledAfter = 30 * time.Second
)

// Server is the local instance in its role as the only node.
type Server struct {
	Settings
	Client *amazon.Client
	// Data is the node's data directory.
	Data string
	// Say receives progress messages.
	Say func(text string)

	volume string // the ID of the EBS volume, once the node runs on it
}

// errUnpublished marks a failure to direct clients to a node that is otherwise ready.
var errUnpublished = errors.New("the address is not published yet")

// Start does whatever is missing for clients to be served. It can be repeated at any time.
func (s *Server) Start(ctx context.Context) error {
	if err := s.preflight(ctx); err != nil {
		return err
	}
	claim := &ebs.Claim{Client: s.Client, Selector: s.Selector(), MaxLoss: s.OtherZone, Wait: s.Wait, Poll: poll, Say: s.Say}
	v, err := claim.Run(ctx)
	if err != nil {
		return err
	}
	if err := s.openDisk(ctx, v); err != nil {
		if mounted, _ := mountedAt(s.Mount, ""); claim.Attached && amazon.Refused(err) && !mounted {
			err = errors.Join(err, claim.Detach(ctx, v.ID()))
		}
		return err
	}
	var nic publish.NIC
	if err := s.retry(ctx, poll, func() (err error) { nic, err = publish.LocalNIC(ctx, s.Client, ""); return err }); err != nil {
		return err
	}
	node := client.Local(s.Data)
	defer node.Close()
	if err := s.startNode(ctx, node, v, nic.IP); err != nil {
		return err
	}
	s.volume = v.ID()
	if err := s.publish(ctx, node, nic); err != nil {
		return fmt.Errorf("%w: %w", errUnpublished, err)
	}
	return nil
}

// preflight finds the problems that can be found before anything is changed. Only a definite
// refusal counts, because an API that is failing now may work a moment later.
func (s *Server) preflight(ctx context.Context) error {
	if exists(s.Data, identityName) && !s.bound() {
		return amazon.Refuse("this machine is already a node, with its data in %s; use an image on which `holdfast init` and `holdfast join` have not run", s.Data)
	}
	if s.bound() {
		return nil
	}
	if v, err := s.Selector().Find(ctx, s.Client); err == nil && *v.AvailabilityZone != s.Client.Zone && s.OtherZone == 0 {
		return nil // the claim reports this, which another instance may not run into
	}
	targets, err := s.targets()
	if err != nil {
		return err
	}
	needs := s.Selector().Permissions(amazon.Scope{}, 0)
	for _, t := range targets {
		needs = append(needs, t.Permissions(amazon.Scope{})...)
	}
	for _, p := range needs {
		// Taking the volume from another instance is not always necessary.
		if p.Try == nil || p.Action == "ec2:StopInstances" {
			continue
		}
		if err := p.Verify(ctx, s.Client); amazon.Refused(err) {
			return err
		}
	}
	return nil
}

// retry calls f until it succeeds, is refused, or has failed for Settings.Wait.
func (s *Server) retry(ctx context.Context, pause time.Duration, f func() error) error {
	const quiet = 2 * time.Second
	for began, said := time.Now(), ""; ; {
		err := f()
		if err == nil || amazon.Refused(err) || time.Since(began) > s.Wait {
			return err
		}
		if text := amazon.Text(err); text != said && time.Since(began) > quiet {
			s.Say(text)
			said = text
		}
		if err := amazon.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

func (s *Server) openDisk(ctx context.Context, v *ebs.Volume) error {
	var name string
	err := s.retry(ctx, localPoll, func() error {
		if name = findDevice(os.DirFS("/"), v.ID(), v.Device()); name == "" {
			return fmt.Errorf("%s is attached, but has no device yet", v.ID())
		}
		return nil
	})
	if err != nil {
		return err
	}
	f, err := s.fileSystem(ctx, v, name)
	if err != nil {
		return err
	}
	if err := s.mount(ctx, v, f); err != nil {
		return err
	}
	s.Say(fmt.Sprintf("%s is %s, mounted at %s", v.ID(), f.device, s.Mount))
	if v.Tag(ebs.TagFileSystem) == "" {
		if err := s.retry(ctx, poll, func() error { return ebs.SetTag(ctx, s.Client, v.ID(), ebs.TagFileSystem, f.uuid) }); err != nil {
			return err
		}
	}
	return s.bindData(ctx)
}

// startNode starts the node, and creates it and its volume at the first use.
func (s *Server) startNode(ctx context.Context, node *client.Client, v *ebs.Volume, own netip.Addr) error {
	last, err := s.readMark()
	if err != nil {
		return err
	}
	used := exists(s.Data, identityName)
	if last != v.ID() {
		if used && !v.CompleteCopyOf(last) {
			s.Say(fmt.Sprintf("%s was restored from a snapshot and may be missing writes; clients must reopen their files", v.ID()))
			if err := s.newEpoch(ctx, node); err != nil {
				return err
			}
		}
		if err := s.writeMark(v.ID()); err != nil {
			return err
		}
	}
	if !used {
		if _, err := run(ctx, "holdfast", "init", "--cluster", "files", "--name", "server", "--peer", "127.0.0.1", "--no-start"); err != nil {
			return err
		}
	}
	if _, err := run(ctx, "systemctl", "start", "holdfast"); err != nil {
		return err
	}
	status, err := s.awaitNode(ctx, node)
	if err != nil {
		return err
	}
	return s.adopt(ctx, status.Volume(volumeName) != nil, own)
}

// awaitNode waits until the node serves all its volumes.
func (s *Server) awaitNode(ctx context.Context, node *client.Client) (status api.Status, err error) {
	err = s.retry(ctx, localPoll, func() (err error) {
		if status, err = node.Status(ctx, false); err != nil {
			return err
		}
		if status.ClusterLeader == "" || slices.ContainsFunc(status.Volumes, func(v api.VolumeStatus) bool { return !v.Serving }) {
			return errors.New("the node is still starting; see `journalctl -u holdfast`")
		}
		return nil
	})
	return status, err
}

// newEpoch tells all volumes that they were rolled back. For that, the node runs without a network:
// the address may already lead to this instance, and no client may see the old state unwarned.
func (s *Server) newEpoch(ctx context.Context, node *client.Client) error {
	if _, err := run(ctx, "systemctl", "stop", "holdfast"); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var serving sync.WaitGroup
	serving.Go(func() { cancel(serveIsolated(ctx, s.Data)) })
	defer serving.Wait()
	defer cancel(nil)
	status, err := s.awaitNode(ctx, node)
	for i := 0; err == nil && i < len(status.Volumes); i++ {
		_, err = run(ctx, "holdfast", "recover", status.Volumes[i].Name, "--rolled-back", "--yes")
	}
	return err
}

// adopt turns the disk's files into the volume, or finishes an interrupted attempt to do so.
func (s *Server) adopt(ctx context.Context, created bool, own netip.Addr) error {
	dir := filepath.Join(s.Mount, dataName)
	switch {
	case created && (s.Adopt == "" || !exists(s.Mount, s.Adopt)):
		return nil
	case len(s.Clients) == 0:
		return amazon.Refuse("the disk has no volume named %s; to create it, add --adopt or --format, and --client", volumeName)
	}
	args := []string{"volume", "adopt", s.Mount, "--data", dir, "--name", volumeName, "--listen", netip.AddrPortFrom(own, config.DefaultNFSPort).String()}
	for _, c := range s.Clients {
		args = append(args, "--client", c)
	}
	s.Say("turning the files in " + s.Mount + " into the volume " + volumeName)
	switch _, err := run(ctx, "holdfast", args...); {
	case err == nil:
	case created: // the file is not left over from the adoption
		s.Say(fmt.Sprintf("%s has files that are not in the volume, and clients do not see them", s.Mount))
	default:
		return amazon.Refuse("%w", err)
	}
	return nil
}

// publish gives the volume its address on this instance, and waits until that is published.
func (s *Server) publish(ctx context.Context, node *client.Client, nic publish.NIC) error {
	links, err := net.Interfaces()
	if err != nil {
		return err
	}
	at := slices.IndexFunc(links, func(l net.Interface) bool { return l.HardwareAddr.String() == nic.MAC })
	if at < 0 {
		return fmt.Errorf("no local interface has the address %s of %s", nic.MAC, nic.ID)
	}
	if _, err := run(ctx, "systemctl", "start", "holdfast-groups"); err != nil {
		return err
	}
	err = s.retry(ctx, localPoll, func() error {
		v, err := node.Volume(ctx, volumeName, api.VolumeOptions{})
		if err != nil {
			return err
		}
		want := v.Spec.Clone()
		s.setAddress(&want, nic.IP, links[at].Name)
		if !want.Address.Equal(&v.Spec.Address) || want.Listen != v.Spec.Listen {
			_, err = node.UpdateVolume(ctx, volumeName, api.VolumeRequest{Spec: want, Force: true})
		} else if h := check(ctx, node); h.problem != "" {
			err = errors.New(h.problem)
		}
		return err
	})
	if err != nil {
		return err
	}
	targets, err := s.targets()
	for i := 1; err == nil && i < len(targets); i++ { // a name for an address that never changes
		err = s.retry(ctx, poll, func() error { return targets[i].Publish(ctx, s.Client) })
	}
	return err
}

// check examines the node.
func check(ctx context.Context, node *client.Client) health {
	ctx, cancel := context.WithTimeout(ctx, checkEvery)
	defer cancel()
	status, err := node.Status(ctx, false)
	if err != nil {
		return health{"the node does not respond", true}
	}
	v := status.Volume(volumeName)
	switch {
	case v == nil:
		return health{problem: "there is no volume " + volumeName}
	case !v.Serving:
		return health{"the volume is not being served", true}
	case v.WaitingFor > stalledAfter:
		return health{"the volume is not answering requests", true}
	case len(v.Lost()) > 0:
		return health{problem: "clients cannot reach the volume: " + v.Lost()[0].Problem}
	}
	return health{}
}

// Run starts the server, retrying as long as necessary, and reports its health until ctx is
// canceled or the EBS volume has been replaced.
func (s *Server) Run(ctx context.Context) error {
	selector := s.Selector()
	r := &reporter{client: s.Client, volume: selector.ID + selector.Value, after: s.UnhealthyAfter, say: s.Say}
	node := client.Local(s.Data)
	defer node.Close()
	for started := false; ; {
		var err error
		if !started {
			err = s.Start(ctx)
			started = err == nil
		}
		h, pause := check(ctx, node), checkEvery
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			if s.volume == "" && h.problem == "" && s.bound() { // an earlier process has started the node
				s.volume, _ = s.readMark() // tried again in the next round
			}
			h = afterFailedStart(err, h)
			pause = min(retryEvery, s.UnhealthyAfter)
		}
		r.report(ctx, time.Now(), h)
		// If this zone was only cut off, this instance is back with data that has been abandoned.
		if next, err := selector.Successor(ctx, s.Client, s.volume); err == nil && next != "" {
			s.Say(fmt.Sprintf("%s has been replaced by %s; stopping the node", s.volume, next))
			_, errGroups := run(ctx, "systemctl", "stop", "holdfast-groups")
			_, errNode := run(ctx, "systemctl", "stop", "holdfast")
			return errors.Join(errGroups, errNode)
		}
		if amazon.Sleep(ctx, pause) != nil {
			return nil
		}
	}
}

// afterFailedStart returns the server's health, given the error of Start and the node's own health.
// A node that serves is never replaced, and neither is one whose successor would meet the same
// refusal or the same failing API.
func afterFailedStart(err error, node health) health {
	futile := amazon.Refused(err) || amazon.FromAPI(err) || errors.Is(err, errUnpublished) || errors.Is(err, ebs.ErrInUse) || errors.Is(err, ebs.ErrStalled)
	return health{amazon.Text(err), node.replaceable && !futile}
}
