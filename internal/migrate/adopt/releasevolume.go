package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/migrate/console"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/wire/exportfs"
)

// ReleaseTimeout limits each wait for the node to give up the files of a volume.
const ReleaseTimeout = time.Minute

// ReleaseRequest asks for a volume to become a plain directory.
type ReleaseRequest struct {
	Volume string
	Dir    string
	// From is the volumes directory of a failover group whose cluster is gone, or "".
	From       string
	Privileged Privileged
	// Lossy omits what the file system cannot store, and replaces damaged blocks with zeros.
	Lossy bool
	// Confirm is called with the resolved Dir before anything is changed.
	Confirm func(to string) error
	// Verify is called, unless Lossy is set, while damaged files can still be restored through
	// the volume.
	Verify func() error
}

// Release turns a volume into a directory, or resumes an earlier attempt to do so.
func (n *Node) Release(ctx context.Context, request *ReleaseRequest) (*Release, error) {
	data, err := n.releaseSourceDir(ctx, request)
	if err != nil {
		return nil, err
	}
	to, err := resolveNew(request.Dir)
	if err != nil {
		return nil, err
	}

	site, err := Enter(data)
	if err != nil {
		return nil, err
	}
	defer site.Close()

	release, err := site.FindRelease(request.Volume)
	if err != nil {
		return nil, err
	}

	isNew := release == nil
	clusterIsGone := request.From != ""
	switch {
	case isNew && clusterIsGone:
		release, err = site.ReleaseOrphan(request.Volume, to, func() error { return request.Confirm(to) })
	case isNew:
		release, err = n.deleteVolume(ctx, site, data, to, request)
	}
	if err != nil {
		return nil, err
	}
	if release.To != to {
		return nil, fmt.Errorf(
			"an earlier command started to release a volume %s into %s: specify that directory to resume",
			request.Volume, release.To)
	}
	return release, n.finishRelease(ctx, release, request)
}

// finishRelease builds the directory with the request's choices, and shows the progress.
func (n *Node) finishRelease(ctx context.Context, release *Release, request *ReleaseRequest) error {
	// Adopted files have their original paths in the volume, and return to those paths. Once the
	// directory is built, the recorded At says how it was laid out, and must not change.
	if !release.Built {
		at, err := filepath.Abs(request.Dir)
		if err != nil {
			return err
		}
		release.At = at
	}
	release.Warn = n.Console.Warn
	if request.Lossy {
		release.Lose = func(what error) { n.Console.Warn(what.Error()) }
	}

	open := func(path string) Copy {
		return &volumeserver.StoredReplica{
			Handle:       release.Handle,
			Volume:       release.Volume,
			Dir:          path,
			SegmentBytes: int64(n.Config.LogSegment),
			Log:          slog.New(slog.DiscardHandler),
			Fold:         true,
		}
	}

	say, end := n.Console.Progress()
	defer end()
	if err := release.Finish(ctx, open, request.Privileged, say); err != nil {
		return fmt.Errorf("%w. No file is lost: run this command again to resume", err)
	}
	return nil
}

// releaseSourceDir returns the directory that holds the volume, or the files that an interrupted
// release has left.
func (n *Node) releaseSourceDir(ctx context.Context, request *ReleaseRequest) (string, error) {
	if request.From != "" {
		data, err := resolveGroupDir(request.From)
		if err != nil {
			return "", console.Usagef("--from: %w", err)
		}
		return data, nil
	}

	// A release that has already started can be resumed without a running node.
	if state, err := n.State(ctx); err == nil {
		if volume := state.Volume(request.Volume); volume != nil {
			if len(volume.MovingFrom) > 0 {
				return "", fmt.Errorf("volume %s is moving to another disk: wait until it has arrived, "+
					"or name the former disk with `holdfast volume set %[1]s --disk`", request.Volume)
			}
			return n.volumesDir(ctx, volume.Spec.Group, volume.Spec.Disk)
		}
		// The volume may have been deleted by a release that was then interrupted.
		for i := range state.Failover {
			group := &state.Failover[i].Spec
			if group.VolumesDir() != "" && Releasing(group.VolumesDir(), request.Volume) {
				return n.groupDir(ctx, group.Name)
			}
		}
	}

	for disk, path := range n.Disks(ctx) {
		if Releasing(path, request.Volume) {
			return n.diskDir(ctx, disk)
		}
	}
	return n.volumesDir(ctx, "" /* group */, "" /* disk */)
}

// resolveNew is Resolve for a directory that may not exist yet.
func resolveNew(path string) (string, error) {
	if resolved, err := Resolve(path); !errors.Is(err, os.ErrNotExist) {
		return resolved, err
	}

	parent, err := Resolve(filepath.Dir(filepath.Clean(path)))
	if err != nil {
		return "", console.Usagef("find the parent directory of %s: %w", path, err)
	}
	return filepath.Join(parent, filepath.Base(path)), nil
}

// deleteVolume deletes a volume whose only replica is on this node, and returns the pending release
// of that replica. data is the path of site, and to is the resolved path of the directory to
// create.
func (n *Node) deleteVolume(
	ctx context.Context, site *Site, data, to string, request *ReleaseRequest,
) (*Release, error) {
	name := request.Volume
	volume, err := n.awaitOnlyCopy(ctx, name)
	if api.HTTPStatus(err) == http.StatusNotFound && Releasing(data, name) {
		// An earlier attempt has deleted the volume, and the node is about to give up its files.
		return n.awaitFiles(ctx, site, name)
	}
	if err != nil {
		return nil, err
	}
	replica := (&datadir.Dir{Path: data}).Volume(name, volume.ID)
	if volume.OnGroup() {
		if err := datadir.CheckStamp(replica, volume.Stamp()); err != nil {
			return nil, err
		}
	}

	release := &Release{Volume: name, Handle: volume.Handle, Copy: filepath.Base(replica), To: to, Spec: &volume.Spec}
	err = site.CheckRelease(release)
	if errors.Is(err, ErrOtherMount) {
		err = fmt.Errorf("%w, so the files cannot be linked there: specify a directory in or next to %s", err, data)
	}
	if err != nil {
		return nil, err
	}

	if err := n.checkInodes(ctx, site, release); err != nil {
		return nil, err
	}

	if err := request.Confirm(to); err != nil {
		return nil, err
	}
	if !request.Lossy {
		if err := request.Verify(); err != nil {
			return nil, err
		}
	}

	// Without this record, the node would delete the files with the volume.
	if err := site.BeginRelease(release); err != nil {
		return nil, err
	}
	if err := n.awaitOneDisk(ctx, volume, replica); err != nil {
		// If the administrator has given up, the mark would keep the volume off its fast part.
		err = errors.Join(err, release.withdraw())
		return nil, fmt.Errorf("%w. No file is lost: run this command again to release the volume", err)
	}
	if _, err := n.API.DeleteVolume(ctx, name); err != nil {
		return nil, fmt.Errorf("%w. Clients may still lose the volume. "+
			"No file is lost: run this command again to resume", err)
	}
	return n.awaitFiles(ctx, site, name)
}

// awaitOneDisk waits until the replica in dir has no fast part. The node moves that part to the
// large disk when it finds the replica marked for release.
func (n *Node) awaitOneDisk(ctx context.Context, volume *cluster.Volume, dir string) error {
	const waiting = "waiting for the node to move the metadata from the fast part"
	return n.Console.Await(ctx, func(ctx context.Context) (string, bool, error) {
		// The status comes first, because a move in the other direction may be about to end.
		status, err := n.API.BriefStatus(ctx, true /* local */)
		if err != nil {
			return "", false, err
		}
		self := cmp.Or(status.NodeNamed(status.Node), &api.NodeStatus{})
		for _, disk := range self.Disks {
			for _, move := range disk.Moves {
				if move.Volume == volume.Spec.Name {
					return waiting + ": " + move.Progress(), false, nil
				}
			}
		}

		if hasFastPart(dir) {
			return waiting, false, nil
		}
		return "", true, nil
	})
}

// awaitFiles waits until the node has moved the files of a deleted volume aside.
func (n *Node) awaitFiles(ctx context.Context, site *Site, name string) (*Release, error) {
	tooSlow := errors.New("the volume is deleted, but the node has not released its files yet: " +
		"run this command again later")
	ctx, cancel := context.WithTimeoutCause(ctx, ReleaseTimeout, tooSlow)
	defer cancel()

	var release *Release
	err := n.Console.Await(ctx, func(ctx context.Context) (_ string, done bool, err error) {
		release, err = site.FindRelease(name)
		return "waiting for the node to release the files" + n.leftoverReason(ctx), release != nil, err
	})
	return release, err
}

// leftoverReason explains why the node failed to move a deleted volume's files aside. The result is
// a suffix for a message, or "" if the node reports no failure.
func (n *Node) leftoverReason(ctx context.Context) string {
	status, err := n.API.BriefStatus(ctx, true /* local */)
	if err != nil {
		return ""
	}

	for i := range status.Nodes {
		for _, fault := range status.Nodes[i].Faults {
			if fault.Kind == api.FaultLeftover {
				return ": " + fault.Detail
			}
		}
	}
	return ""
}

// checkInodes returns an error if the disk has too few free inodes for the files of a volume.
func (n *Node) checkInodes(ctx context.Context, site *Site, release *Release) error {
	inodes, err := (&capacity.Disk{Data: site.data.name}).Inodes()
	if err != nil {
		return err
	}

	// A volume that is not served cannot tell, and may be released all the same.
	datasets, _ := console.Promptly(ctx, func(ctx context.Context) ([]api.Dataset, error) {
		return n.API.Datasets(ctx, release.Volume, api.DatasetOptions{})
	})
	var files uint64
	for i := range datasets {
		files += datasets[i].Used.Files
	}
	return site.checkInodes(release, files, inodes)
}

// awaitOnlyCopy returns the named volume after checking that its only replica is on this node. If
// other replicas are being removed, it waits until they are gone.
func (n *Node) awaitOnlyCopy(ctx context.Context, name string) (*cluster.Volume, error) {
	status, err := n.API.BriefStatus(ctx, true /* local */)
	if err != nil {
		return nil, err
	}

	tooSlow := fmt.Errorf("volume %s still has other copies: see `holdfast volume show %[1]s`", name)
	ctx, cancel := context.WithTimeoutCause(ctx, ReleaseTimeout, tooSlow)
	defer cancel()

	var volume *cluster.Volume
	err = n.Console.Await(ctx, func(ctx context.Context) (string, bool, error) {
		state, err := n.State(ctx)
		if err != nil {
			return "", false, err
		}
		volume = state.Volume(name)
		if volume == nil {
			var names []string
			for _, other := range state.Spec().Volumes {
				names = append(names, other.Name)
			}
			return "", false, api.NotFound("volume", name, names)
		}

		if !slices.Equal(state.Servers(volume), []uint64{status.ID}) {
			return "", false, fmt.Errorf("this node does not have the only copy of volume %s: "+
				"run `holdfast volume set %[1]s --nodes %s` first", name, status.Node)
		}
		return "waiting until the other copies are gone", len(volume.Former) == 0, nil
	})
	return volume, err
}

// exportEscaper escapes the characters that would make exportfs read a different path.
var exportEscaper = strings.NewReplacer(`"`, `\042`, `#`, `\043`, `\`, `\134`)

// ExportLines returns exports(5) lines for the exports of a volume that is now a directory.
func (r *Release) ExportLines() []string {
	if r.Spec == nil {
		return nil
	}

	var lines []string
	for _, export := range r.Spec.Exports {
		path, inside := r.Path(export.Path)
		if !inside {
			// On the machine, the export's path has other files.
			lines = append(lines,
				fmt.Sprintf("# the export %q was outside %s: decide what its clients may see", export.Path, r.At))
			continue
		}

		// The kernel's server applies an inner client list only to clients that mount it.
		for _, outer := range r.Spec.Exports {
			if _, ok := r.Path(outer.Path); ok && exportfs.IsBelow(export.Path, outer.Path) {
				lines = append(lines, fmt.Sprintf(
					"# the next line does not restrict the clients of the export %q, which contains it", outer.Path))
			}
		}

		line := exportEscaper.Replace(path)
		if strings.ContainsAny(line, " \t") {
			line = `"` + line + `"`
		}
		for _, client := range export.Clients {
			options := slices.DeleteFunc(slices.Clone(client.Options), kernelRejects)
			if export.Path == r.Spec.NFS4Root {
				options = append(options, "fsid=0")
			}
			line += fmt.Sprintf(" %s(%s)", client.Match, strings.Join(options, ","))
		}
		lines = append(lines, line)
	}
	return lines
}

// kernelRejects reports whether only Holdfast accepts an option in an export.
func kernelRejects(option string) bool {
	return strings.HasSuffix(option, "manage_gids") || strings.HasSuffix(option, "snapdir")
}
