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

	volumeID string // the ID of the EBS volume, once the node runs on it
}

// errUnpublished marks a failure to direct clients to a node that is otherwise ready.
var errUnpublished = errors.New("the address is not published yet")

// Start does whatever is missing for clients to be served. It can be repeated at any time.
func (s *Server) Start(ctx context.Context) error {
	if err := s.preflight(ctx); err != nil {
		return err
	}

	claim := &ebs.Claim{
		Client:   s.Client,
		Selector: s.Selector(),
		MaxLoss:  s.OtherZone,
		Wait:     s.Wait,
		Poll:     poll,
		Say:      s.Say,
	}
	volume, err := claim.Run(ctx)
	if err != nil {
		return err
	}

	if err := s.openDisk(ctx, volume); err != nil {
		// A disk that was refused is detached again, but only if this attempt has attached it.
		mounted, _ := mountedAt(s.Mount, "" /* device */)
		wrongDisk := amazon.Refused(err) && !mounted
		if wrongDisk && claim.Attached {
			err = errors.Join(err, claim.Detach(ctx, volume.ID()))
		}
		return err
	}

	var nic publish.NIC
	err = s.retry(ctx, poll, func() (err error) {
		nic, err = publish.LocalNIC(ctx, s.Client, "" /* the primary interface */)
		return err
	})
	if err != nil {
		return err
	}

	node := client.Local(s.Data)
	defer node.Close()
	if err := s.startNode(ctx, node, volume, nic.IP); err != nil {
		return err
	}
	s.volumeID = volume.ID()

	if err := s.publish(ctx, node, nic); err != nil {
		return fmt.Errorf("%w: %w", errUnpublished, err)
	}
	return nil
}

// preflight finds the problems that can be found before anything is changed. Only a definite
// refusal counts, because an API that is failing now may work a moment later.
func (s *Server) preflight(ctx context.Context) error {
	if s.isDataBound() {
		return nil // An earlier attempt has attached and mounted the disk already.
	}
	if exists(s.Data, identityName) {
		return amazon.Refuse("this machine is already a node, with its data in %s; "+
			"use an image on which `holdfast init` and `holdfast join` have not run", s.Data)
	}

	// A volume that cannot come to this zone is left for the claim to report. That must not be a
	// refusal, because an instance in another zone may succeed.
	volume, err := s.Selector().Find(ctx, s.Client)
	inOtherZone := err == nil && *volume.AvailabilityZone != s.Client.Zone
	mayCopy := s.OtherZone != 0
	if inOtherZone && !mayCopy {
		return nil
	}

	targets, err := s.targets()
	if err != nil {
		return err
	}
	needs := s.Selector().Permissions(amazon.Scope{}, 0 /* maxLoss */)
	for _, target := range targets {
		needs = append(needs, target.Permissions(amazon.Scope{})...)
	}

	for _, permission := range needs {
		// Taking the volume from another instance is not always necessary.
		optional := permission.Action == "ec2:StopInstances"
		if optional || permission.Try == nil {
			continue
		}
		if err := permission.Verify(ctx, s.Client); amazon.Refused(err) {
			return err
		}
	}
	return nil
}

// retry calls attempt until it succeeds, is refused (see amazon.Refused), or has failed for
// Settings.Wait. It sleeps for pause between the calls.
func (s *Server) retry(ctx context.Context, pause time.Duration, attempt func() error) error {
	// Errors are reported only after this time, and only when they change.
	const quiet = 2 * time.Second

	began := time.Now()
	lastMessage := ""
	for {
		err := attempt()
		if err == nil || amazon.Refused(err) || time.Since(began) > s.Wait {
			return err
		}

		if text := amazon.Text(err); text != lastMessage && time.Since(began) > quiet {
			s.Say(text)
			lastMessage = text
		}
		if err := amazon.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// openDisk mounts an attached volume, and makes it the home of the node's data directory.
func (s *Server) openDisk(ctx context.Context, volume *ebs.Volume) error {
	var name string
	err := s.retry(ctx, localPoll, func() error {
		name = findDevice(os.DirFS("/"), volume.ID(), volume.Device())
		if name == "" {
			return fmt.Errorf("%s is attached, but has no device yet", volume.ID())
		}
		return nil
	})
	if err != nil {
		return err
	}

	fsys, err := s.ensureFileSystem(ctx, volume, name)
	if err != nil {
		return err
	}
	if err := s.mount(ctx, volume, fsys); err != nil {
		return err
	}
	s.Say(fmt.Sprintf("%s is %s, mounted at %s", volume.ID(), fsys.device, s.Mount))

	if firstUse := volume.Tag(ebs.TagFileSystem) == ""; firstUse {
		err := s.retry(ctx, poll, func() error {
			return ebs.SetTag(ctx, s.Client, volume.ID(), ebs.TagFileSystem, fsys.uuid)
		})
		if err != nil {
			return err
		}
	}
	return s.bindData(ctx)
}

// startNode starts the node on the mounted EBS volume. At the first use of the disk, it also
// creates the node and its Holdfast volume, which listens on primaryIP, the instance's own address.
func (s *Server) startNode(ctx context.Context, node *client.Client, volume *ebs.Volume, primaryIP netip.Addr) error {
	markedID, err := s.readMark()
	if err != nil {
		return err
	}

	// The mark names the EBS volume that the data was last used on. If it names another, this disk
	// is new or a copy.
	initialized := exists(s.Data, identityName)
	if markedID != volume.ID() {
		mayMissWrites := initialized && !volume.CompleteCopyOf(markedID)
		if mayMissWrites {
			s.Say(fmt.Sprintf(
				"%s was restored from a snapshot and may be missing writes; clients must reopen their files",
				volume.ID()))
			if err := s.newEpoch(ctx, node); err != nil {
				return err
			}
		}
		// The mark changes last, so that the next attempt repeats an interrupted change of epoch.
		if err := s.writeMark(volume.ID()); err != nil {
			return err
		}
	}

	if !initialized {
		_, err := run(ctx, "holdfast", "init", "--cluster", "files", "--name", "server", "--peer", "127.0.0.1",
			"--no-start")
		if err != nil {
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
	created := status.Volume(volumeName) != nil
	return s.adopt(ctx, created, primaryIP)
}

// awaitNode waits until the node serves all its volumes.
func (s *Server) awaitNode(ctx context.Context, node *client.Client) (status api.Status, err error) {
	err = s.retry(ctx, localPoll, func() (err error) {
		if status, err = node.BriefStatus(ctx, false /* local */); err != nil {
			return err
		}

		notServing := func(volume api.VolumeStatus) bool { return !volume.Serving }
		if status.ClusterLeader == "" || slices.ContainsFunc(status.Volumes, notServing) {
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

	// The context works in both directions: if the node exits, the steps below are canceled, and
	// when this function returns, the node is stopped.
	ctx, cancel := context.WithCancelCause(ctx)
	var serving sync.WaitGroup
	serving.Go(func() {
		exitErr := serveIsolated(ctx, s.Data)
		cancel(exitErr)
	})
	defer serving.Wait()
	defer cancel(nil)

	status, err := s.awaitNode(ctx, node)
	if err != nil {
		return err
	}
	for _, volume := range status.Volumes {
		if _, err := run(ctx, "holdfast", "recover", volume.Name, "--rolled-back", "--yes"); err != nil {
			return err
		}
	}
	return nil
}

// adopt turns the disk's files into the Holdfast volume, or finishes an interrupted attempt to do
// so. created says whether that volume exists already. A new volume listens on primaryIP until
// Server.publish gives it its address.
func (s *Server) adopt(ctx context.Context, created bool, primaryIP netip.Addr) error {
	if created {
		// The adoption moves the files, including the one that --adopt names.
		interrupted := s.Adopt != "" && exists(s.Mount, s.Adopt)
		if !interrupted {
			return nil
		}
	}
	if len(s.Clients) == 0 {
		return amazon.Refuse("the disk has no volume named %s; to create it, add --adopt or --format, and --client",
			volumeName)
	}

	dir := filepath.Join(s.Mount, dataName)
	listen := netip.AddrPortFrom(primaryIP, config.DefaultNFSPort).String()
	args := []string{"volume", "adopt", s.Mount, "--data", dir, "--name", volumeName, "--listen", listen}
	for _, rule := range s.Clients {
		args = append(args, "--client", rule)
	}

	s.Say("turning the files in " + s.Mount + " into the volume " + volumeName)
	if _, err := run(ctx, "holdfast", args...); err != nil {
		if !created {
			return amazon.Refuse("%w", err)
		}
		// The file that --adopt names is not left over from the adoption after all.
		s.Say(fmt.Sprintf("%s has files that are not in the volume, and clients do not see them", s.Mount))
	}
	return nil
}

// publish gives the Holdfast volume its address on the interface nic, and directs clients to this
// instance. It returns once the node's resource agent has published that address.
func (s *Server) publish(ctx context.Context, node *client.Client, nic publish.NIC) error {
	links, err := net.Interfaces()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(links, func(link net.Interface) bool { return link.HardwareAddr.String() == nic.MAC })
	if i < 0 {
		return fmt.Errorf("no local interface has the address %s of %s", nic.MAC, nic.ID)
	}
	device := links[i].Name

	if _, err := run(ctx, "systemctl", "start", "holdfast-groups"); err != nil {
		return err
	}
	err = s.retry(ctx, localPoll, func() error { return s.updateAddress(ctx, node, nic.IP, device) })
	if err != nil {
		return err
	}

	// The node publishes the first target. Any other is a name for an address that never changes,
	// so it is enough to publish it once, here.
	targets, err := s.targets()
	if err != nil {
		return err
	}
	for i := 1; i < len(targets); i++ {
		if err := s.retry(ctx, poll, func() error { return targets[i].Publish(ctx, s.Client) }); err != nil {
			return err
		}
	}
	return nil
}

// updateAddress makes the volume's address match the settings, and returns the problem that keeps
// clients from being served, if there is one. primaryIP and device are the address and the local
// name of the instance's primary interface.
func (s *Server) updateAddress(ctx context.Context, node *client.Client, primaryIP netip.Addr, device string) error {
	volume, err := node.Volume(ctx, volumeName, api.VolumeOptions{})
	if err != nil {
		return err
	}

	want := volume.Spec.Clone()
	s.setAddress(&want, primaryIP, device)
	if !want.Address.Equal(&volume.Spec.Address) || want.Listen != volume.Spec.Listen {
		if _, err := node.UpdateVolume(ctx, volumeName, api.VolumeRequest{Spec: want, Force: true}); err != nil {
			return err
		}
	}

	if problem := check(ctx, node).problem; problem != "" {
		return errors.New(problem)
	}
	return nil
}

// check asks the node for its status, and returns the first problem that keeps clients from being
// served. A missing volume or an unreachable address is no reason to replace the instance.
func check(ctx context.Context, node *client.Client) health {
	ctx, cancel := context.WithTimeout(ctx, checkEvery)
	defer cancel()
	status, err := node.BriefStatus(ctx, false /* local */)
	if err != nil {
		return health{problem: "the node does not respond", replaceable: true}
	}

	volume := status.Volume(volumeName)
	switch {
	case volume == nil:
		return health{problem: "there is no volume " + volumeName}
	case !volume.Serving:
		return health{problem: "the volume is not being served", replaceable: true}
	case volume.WaitingFor > stalledAfter:
		return health{problem: "the volume is not answering requests", replaceable: true}
	case len(volume.Lost()) > 0:
		return health{problem: "clients cannot reach the volume: " + volume.Lost()[0].Problem}
	}
	return health{}
}

// Run starts the server, retrying as long as necessary, and reports its health until ctx is
// canceled or the EBS volume has been replaced.
func (s *Server) Run(ctx context.Context) error {
	selector := s.Selector()
	// Either the ID or the tag's value is set, and names the volume in the metric.
	reports := &reporter{
		client:       s.Client,
		volume:       selector.ID + selector.Value,
		replaceAfter: s.UnhealthyAfter,
		say:          s.Say,
	}
	node := client.Local(s.Data)
	defer node.Close()

	started := false
	for {
		var startErr error
		if !started {
			startErr = s.Start(ctx)
			started = startErr == nil
		}

		current := check(ctx, node)
		if ctx.Err() != nil {
			return nil
		}

		pause := checkEvery
		if startErr != nil {
			volumeUnknown := s.volumeID == ""
			serving := current.problem == ""
			startedByEarlierProcess := volumeUnknown && serving && s.isDataBound()
			if startedByEarlierProcess {
				// If the mark cannot be read, the next round tries again.
				s.volumeID, _ = s.readMark()
			}
			current = afterFailedStart(startErr, current)
			pause = min(retryEvery, s.UnhealthyAfter)
		}
		reports.report(ctx, time.Now(), current)

		// While this zone was cut off, an instance in another zone may have replaced the EBS volume
		// with a copy. The data here has then been abandoned, and must no longer be served.
		if next, err := selector.Successor(ctx, s.Client, s.volumeID); err == nil && next != "" {
			s.Say(fmt.Sprintf("%s has been replaced by %s; stopping the node", s.volumeID, next))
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
	awsFails := amazon.FromAPI(err) || errors.Is(err, errUnpublished)
	volumeUnavailable := errors.Is(err, ebs.ErrInUse) || errors.Is(err, ebs.ErrStalled)
	futile := amazon.Refused(err) || awsFails || volumeUnavailable
	return health{problem: amazon.Text(err), replaceable: node.replaceable && !futile}
}
