package cutover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/prometheus/procfs"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/wire/exportfs"
)

// An adoption walks the files several times, and links and chowns each one, so its time depends on
// the disk as that of the scan does.
const (
	adoptionTime        = 2 * time.Second
	adoptionScans       = 3
	adoptionTimePerFile = 60 * time.Microsecond
)

// FileCheck is the check of the directory that a volume adopts.
type FileCheck struct {
	volume       *config.VolumeSpec
	options      *Options
	volumeExists bool // the cluster already has the volume
	stopsKernel  bool // the switch will stop the kernel's server

	report        *Report
	estimatedTime time.Duration // of the adoption
}

func (c *FileCheck) add(status api.FindingStatus, found, advice string) {
	c.report.add(findingFiles, "files in "+c.volume.Adopt, status, found, advice)
}

// run checks whether the volume's directory can be adopted, and sets c.estimatedTime. It returns a
// problem that ends the check early, and adds all other findings to the report.
func (c *FileCheck) run(ctx context.Context, host *Host) error {
	group := c.options.Spec.Group(c.volume.Group)
	if group != nil && !isMounted(group, c.volume.Adopt) {
		c.add(api.FindingSkipped, "Their file system is not mounted on this machine.",
			"Run this check on the machine that serves them, too.")
		return nil
	}
	data, err := c.findDisk(ctx, host, group)
	if err != nil {
		return err
	}
	dir, err := adopt.Resolve(c.volume.Adopt)
	if c.volumeExists && errors.Is(err, os.ErrNotExist) {
		// An adoption leaves the directory empty, so the administrator may have removed it.
		return nil
	}
	if err != nil {
		return err
	}

	files := adopt.Options{Data: data, Dir: dir}
	if files.Unfinished() {
		c.add(api.FindingSkipped, "An earlier switch was interrupted.", "Run it again, and it continues.")
		return nil
	}
	if err := checkContent(c.volume, &files, c.volumeExists, c.options.Force); err != nil {
		return err
	}
	if c.volumeExists {
		return nil
	}
	c.checkAncestors()

	began := time.Now()
	adoption := &adopt.Adoption{Node: host.Node, Files: files, Group: c.volume.Group}
	survey, err := adoption.Scan(ctx)
	if err != nil {
		return err
	}
	c.reportSurvey(survey)
	c.checkUsers(&files)
	c.checkReserve(&files)

	linking := time.Duration(survey.Files+survey.Dirs) * adoptionTimePerFile
	c.estimatedTime = adoptionTime + adoptionScans*time.Since(began) + linking
	return nil
}

// findDisk returns the directory that will hold the volume, which need not exist yet. It fails if
// the volume requires encryption that the node lacks.
func (c *FileCheck) findDisk(ctx context.Context, host *Host, group *config.GroupSpec) (string, error) {
	data := host.Node.Data
	if group != nil {
		data = group.VolumesDir()
	} else if c.volume.Disk != "" {
		data = host.Node.Disks(ctx)[c.volume.Disk]
		if data == "" {
			return "", fmt.Errorf("this node has no working disk named %s: add it to `disks` in %s, "+
				"and restart the node", c.volume.Disk, config.DefaultLocalPath)
		}
	}

	// The cluster checks these two directories as well, but only while the clients are waiting.
	if c.volume.Encryption == config.EncryptionRequired && c.volume.Group == "" {
		for _, dir := range []string{data, host.Node.Data} {
			if _, err := os.Stat(dir); err != nil {
				continue
			}
			if encryption := host.Encryption(dir); !config.IsEncrypted(encryption) {
				return "", fmt.Errorf("the volume requires encryption, but %s; %s",
					cluster.DescribeUnencrypted(dir, encryption), cluster.EncryptionRemedy)
			}
		}
	}

	if resolved, err := adopt.Resolve(data); err == nil {
		return resolved, nil
	}
	return data, nil
}

// reportSurvey turns a survey into findings. The advice about lost attributes is given once, with
// the last of them.
func (c *FileCheck) reportSurvey(survey *adopt.Survey) {
	c.report.Files[c.volume.Name] = survey
	for _, text := range survey.Obstacles {
		c.add(api.FindingProblem, sentence(text), "")
	}

	for i, text := range survey.Lost {
		switch {
		case c.options.Lossy:
			c.add(api.FindingWarning, sentence(text), "")
		case i < len(survey.Lost)-1:
			c.add(api.FindingProblem, sentence(text), "")
		default:
			c.add(api.FindingProblem, sentence(text), adopt.LossyAdvice)
		}
	}
}

func (c *FileCheck) checkUsers(files *adopt.Options) {
	users := adopt.ProgramsUsing(files.Dir, files.Data)
	if c.stopsKernel {
		users = slices.DeleteFunc(users, belongsToKernelServer)
	}
	if len(users) > 0 {
		c.add(api.FindingPending, "These programs use them: "+api.List(users)+".",
			"Stop them. After the switch, programs on this machine reach the files only through an NFS mount.")
	}
}

// belongsToKernelServer reports whether a program, as adopt.ProgramsUsing names it, is a helper of
// the kernel's NFS server, and so stops with that server.
func belongsToKernelServer(user string) bool {
	program, _, _ := strings.Cut(user, " ")
	return program == "exportfs" || program == "rpc.mountd"
}

func (c *FileCheck) checkReserve(files *adopt.Options) {
	free, err := files.FreeBytes()
	if err != nil || free >= uint64(c.volume.Reserve) {
		return
	}

	found := fmt.Sprintf("The disk has %s free, and clients cannot write with less than %v.",
		humanize.IBytes(free), c.volume.Reserve)
	c.report.add("space", "files in "+c.volume.Adopt, api.FindingWarning, found,
		"Free some space, or set a smaller `reserve` for the volume.")
}

// checkAncestors warns about files that clients see through an export above the adopted directory.
func (c *FileCheck) checkAncestors() {
	isBelowExport := func(dir string) bool {
		return slices.ContainsFunc(c.volume.Exports, func(e config.Export) bool {
			return exportfs.IsBelow(dir, e.Path)
		})
	}

	for dir := c.volume.Adopt; isBelowExport(dir); dir = filepath.Dir(dir) {
		parent := filepath.Dir(dir)
		// One entry is dir itself.
		if entries, _ := os.ReadDir(parent); len(entries) > 1 {
			c.report.add("ancestors", "files in "+parent, api.FindingWarning,
				"Clients will see nothing there but "+filepath.Base(dir)+".",
				"Copy anything else that they need into the volume afterward.")
		}
	}
}

// checkContent fails if a directory does not fit its volume. It must be empty if the volume exists.
// Otherwise it must have files, unless force is set, and the exports must lead to them.
func checkContent(volume *config.VolumeSpec, files *adopt.Options, exists, force bool) error {
	empty, err := files.Empty()
	switch {
	case err != nil:
		return err
	case exists && !empty:
		return fmt.Errorf("volume %s exists, but %s has files that are not in it. "+
			"To serve them too, import them under another name with --volume", volume.Name, volume.Adopt)
	case exists:
		return nil
	case empty && !force:
		return fmt.Errorf("%s is empty. Run this on the machine that has the files, "+
			"or add --force to create an empty volume", volume.Adopt)
	}
	return checkExportsLeadToFiles(volume, files)
}

// checkExportsLeadToFiles fails if an export lies outside the adopted directory, or behind a
// symbolic link within it.
func checkExportsLeadToFiles(volume *config.VolumeSpec, files *adopt.Options) error {
	for _, path := range volume.StoredPaths() {
		containsAllFiles := path == volume.Adopt || exportfs.IsBelow(volume.Adopt, path)
		if containsAllFiles {
			continue
		}
		below, inside := strings.CutPrefix(path, volume.Adopt+"/")
		if !inside {
			return fmt.Errorf("the export %s is outside %s, so clients would find it empty. "+
				"Adopt a directory that contains both, or make it a volume of its own", path, volume.Adopt)
		}

		dir := filepath.Join(files.Dir, below)
		if target, err := filepath.EvalSymlinks(dir); err == nil && target != dir {
			return fmt.Errorf("the export %s leads through a symbolic link to %s, which a volume does not follow. "+
				"Export that directory instead", path, target)
		}
	}
	return nil
}

// isMounted reports whether the group's file system that contains dir is mounted on this machine.
func isMounted(group *config.GroupSpec, dir string) bool {
	// A file system is mounted after the one that it lies in, so the last match is the innermost.
	for _, resource := range slices.Backward(group.Resources) {
		at := resource.Mount.At
		if at == "" {
			continue
		}
		if dir == at || exportfs.IsBelow(dir, at) {
			// After an error, nothing matches.
			mounts, _ := procfs.GetMounts()
			resolved, _ := adopt.Resolve(at)
			return slices.ContainsFunc(mounts, func(m *procfs.MountInfo) bool { return m.MountPoint == resolved })
		}
	}

	// An agent or a program mounts it somewhere, so it counts as mounted unless the directory is
	// empty or missing.
	entries, err := os.ReadDir(dir)
	unreadable := err != nil && !errors.Is(err, os.ErrNotExist)
	return len(entries) > 0 || unreadable
}
