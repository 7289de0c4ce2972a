package boot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/aws/aws-sdk-go-v2/aws"

	"holdfast/cloud/aws/internal/amazon"
	"holdfast/cloud/aws/internal/ebs"
)

const (
	// dataName is the node's data directory, at the top of the disk.
	dataName = ".holdfast"
	// markName is a file in the data directory with the ID of the EBS volume that it was last used
	// on. A different ID reveals a disk that was restored from a snapshot, by any means.
	markName = "ebs-volume"
	// identityName exists in the data directory of a node.
	identityName = "identity/node.json"
)

// Exit codes that do not mean a failure.
const (
	blkidFoundNothing = 2
	e2fsckCorrected   = 1
)

// run runs a program and returns its output. The error wraps an *exec.ExitError if it ran.
func run(ctx context.Context, name string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	out = bytes.TrimSpace(out)
	if err != nil {
		err = fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// exitCode returns the exit code in an error of run, or -1 if the program did not exit by itself.
func exitCode(err error) int {
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		return e.ExitCode()
	}
	return -1
}

func exists(path ...string) bool {
	_, err := os.Stat(filepath.Join(path...))
	return err == nil
}

// findDevice returns the name in /dev of the attached volume with the given ID, or "" if the kernel
// has not found it yet. root is the root file system, and attachedAs is the device name that AWS
// lists for the attachment. NVMe devices are numbered in no particular order, but their serial
// number is the volume's ID, so such a match is preferred. Xen derives the name from attachedAs.
func findDevice(root fs.FS, id, attachedAs string) string {
	// The serial number of vol-123 is vol123.
	wantSerial := strings.Replace(id, "-", "", 1)

	var names []string
	serialFiles, _ := fs.Glob(root, "sys/block/nvme*/device/serial") // The pattern is valid.
	for _, path := range serialFiles {
		serial, err := fs.ReadFile(root, path)
		if err == nil && string(bytes.TrimSpace(serial)) == wantSerial {
			nvmeName := strings.Split(path, "/")[2]
			names = append(names, nvmeName)
		}
	}

	if attachedAs != "" {
		// A volume that was attached as /dev/sdf may appear as /dev/xvdf, and the reverse.
		letters := strings.TrimPrefix(filepath.Base(attachedAs), "sd")
		letters = strings.TrimPrefix(letters, "xvd")
		names = append(names, "xvd"+letters, "sd"+letters)
	}

	for _, name := range names {
		if _, err := fs.Stat(root, "dev/"+name); err == nil {
			return name
		}
	}
	return ""
}

// fileSystem is what blkid finds on a device. All fields but device are empty if it is blank. table
// is the type of the partition table.
type fileSystem struct{ device, kind, uuid, table string }

// probe asks blkid what a device holds.
func probe(ctx context.Context, device string) (fileSystem, error) {
	fsys := fileSystem{device: device}

	// blkid reports a device that it cannot read like a blank one, so a read is tried first.
	file, err := os.Open(device)
	if err != nil {
		return fsys, err
	}
	defer file.Close()
	if _, err := file.Read(make([]byte, 1<<20)); err != nil {
		return fsys, err
	}

	out, err := run(ctx, "blkid", "--probe", "--output", "export", device)
	blank := exitCode(err) == blkidFoundNothing && out == ""
	if err != nil && !blank {
		return fsys, err
	}

	fields := map[string]*string{"TYPE": &fsys.kind, "UUID": &fsys.uuid, "PTTYPE": &fsys.table}
	for line := range strings.Lines(out) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		if field := fields[key]; field != nil {
			*field = value
		}
	}
	return fsys, nil
}

// probeVolume probes the device of a volume or, if that is partitioned, its only partition.
func probeVolume(ctx context.Context, volume *ebs.Volume, device string) (fileSystem, error) {
	fsys, err := probe(ctx, device)
	if err != nil {
		return fsys, err
	}
	partitioned := fsys.kind == "" && fsys.table != ""
	if !partitioned {
		return fsys, nil
	}

	// In sysfs, each partition is a subdirectory of the disk that has a file named "partition".
	resolved, _ := filepath.EvalSymlinks(fsys.device)
	partitions, _ := filepath.Glob("/sys/class/block/" + filepath.Base(resolved) + "/*/partition")
	if len(partitions) != 1 {
		return fsys, amazon.Refuse("%s has %d partitions, so it is probably the wrong disk",
			volume.ID(), len(partitions))
	}

	name := filepath.Base(filepath.Dir(partitions[0]))
	fsys, err = probe(ctx, "/dev/"+name)
	// An empty partition must not pass for a blank volume, which may be formatted.
	fsys.table = "partition"
	return fsys, err
}

// ensureFileSystem returns the file system of a volume, on the whole device or on its only
// partition. name is the device's name in /dev. With --format, it creates a file system on a volume
// that has never held anything.
func (s *Server) ensureFileSystem(ctx context.Context, volume *ebs.Volume, name string) (fileSystem, error) {
	fsys, err := probeVolume(ctx, volume, "/dev/"+name)
	if err != nil {
		return fsys, err
	}

	knownUUID := volume.Tag(ebs.TagFileSystem)
	supported := withoutReplay[fsys.kind] != "" // The map has every supported type.
	mayHoldData := fsys.table != "" || aws.ToString(volume.SnapshotId) != ""
	switch {
	case knownUUID != "" && fsys.uuid != knownUUID:
		return fsys, amazon.Refuse("%s should have the file system %s, according to its tag %s, but %s has %q",
			volume.ID(), knownUUID, ebs.TagFileSystem, fsys.device, fsys.uuid)
	case supported:
		return fsys, nil
	case fsys.kind != "":
		return fsys, amazon.Refuse("%s holds %s, not an ext4, XFS or Btrfs file system", volume.ID(), fsys.kind)
	case !s.Format:
		return fsys, amazon.Refuse("%s has no file system; if it is a new disk, add --format", volume.ID())
	case mayHoldData:
		return fsys, amazon.Refuse("%s has no file system, but it is partitioned or was made from a snapshot; "+
			"--format applies only to a new, blank volume", volume.ID())
	}

	s.Say("creating a file system on the blank " + volume.ID())
	if _, err := run(ctx, "mkfs.ext4", "-q", fsys.device); err != nil {
		return fsys, err
	}
	return probe(ctx, fsys.device)
}

// mountedAt reports whether a file system is mounted at dir, and whether that file system is on the
// given device. A caller that needs only the first result may leave device empty.
func mountedAt(dir, device string) (mounted, same bool) {
	var top, parent, deviceFile syscall.Stat_t
	if syscall.Stat(dir, &top) != nil || syscall.Stat(dir+"/..", &parent) != nil {
		return false, false
	}
	// A mount point is on another device than its parent.
	if top.Dev == parent.Dev {
		return false, false
	}

	if syscall.Stat(device, &deviceFile) == nil && deviceFile.Rdev == top.Dev {
		return true, true
	}

	// Btrfs has device numbers of its own, so only the mount table shows its device.
	table, _ := os.ReadFile("/proc/self/mounts")
	return true, strings.Contains("\n"+string(table), "\n"+device+" "+dir+" ")
}

// verify returns an error unless the mounted disk holds a node that `holdfast-aws boot` has
// created, or --format or --adopt allows a node to be created on it.
func (s *Server) verify(volume *ebs.Volume) error {
	entries, err := os.ReadDir(s.Mount)
	if err != nil {
		return err
	}

	// Before the adoption, any client could have created this name, and root would follow a link.
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == dataName && !e.IsDir() }) {
		return amazon.Refuse("%s on %s is not a directory; remove it", dataName, volume.ID())
	}

	// `holdfast-aws boot` writes the file markName before it creates the node, so a node without
	// that file belongs to some other server.
	hasNode := exists(s.Mount, dataName, identityName)
	marked := exists(s.Mount, dataName, markName)
	if hasNode && !marked {
		return amazon.Refuse(
			"%s has the data of a node that `holdfast-aws boot` did not create, so it is the wrong disk", volume.ID())
	}
	if hasNode {
		return nil
	}

	// This is the first use of the disk, which --format or --adopt must allow.
	hasFiles := slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return e.Name() != "lost+found" && e.Name() != dataName
	})
	if s.Format && !hasFiles {
		return nil
	}
	if s.Adopt != "" {
		if exists(s.Mount, s.Adopt) {
			return nil
		}
		return amazon.Refuse("%s has neither Holdfast's data nor the file %s, so it is the wrong disk",
			volume.ID(), s.Adopt)
	}
	return amazon.Refuse("%s does not have Holdfast's data. If it is the right disk, add --adopt with the name of a "+
		"file on it, or --format if it is empty", volume.ID())
}

// withoutReplay has the options that mount each supported file system without writing to it. Even
// a read-only mount would replay the journal.
var withoutReplay = map[string]string{
	"ext3":  "ro,noload",
	"ext4":  "ro,noload",
	"xfs":   "ro,norecovery",
	"btrfs": "ro,rescue=nologreplay",
}

// mount mounts the file system. Nothing is written to it before its UUID or its content has been
// verified.
func (s *Server) mount(ctx context.Context, volume *ebs.Volume, fsys fileSystem) error {
	mounted, sameDevice := mountedAt(s.Mount, fsys.device)
	if sameDevice {
		return s.verify(volume)
	}
	if mounted {
		return amazon.Refuse("another file system is mounted at %s", s.Mount)
	}

	if err := os.MkdirAll(s.Mount, 0o755); err != nil {
		return err
	}

	// A volume without the tag has never been used, and is examined read-only first. A known one is
	// not, because after a crash it may be inconsistent until its journal is replayed.
	if firstUse := volume.Tag(ebs.TagFileSystem) == ""; firstUse {
		if err := s.verifyReadOnly(ctx, volume, fsys); err != nil {
			return err
		}
	}

	if strings.HasPrefix(fsys.kind, "ext") {
		_, err := run(ctx, "e2fsck", "-p", fsys.device)
		consistent := err == nil || exitCode(err) == e2fsckCorrected
		if !consistent {
			return amazon.Refuse("the file system needs a manual repair: %w", err)
		}
	}

	if _, err := run(ctx, "mount", fsys.device, s.Mount); err != nil {
		return err
	}
	if verifyErr := s.verify(volume); verifyErr != nil {
		// A disk that has failed the verification must not stay mounted, even if ctx is canceled.
		_, err := run(context.WithoutCancel(ctx), "umount", s.Mount)
		return errors.Join(verifyErr, err)
	}
	return nil
}

// verifyReadOnly mounts the file system without writing to it, verifies it, and unmounts it. The
// unmount runs even if ctx is canceled, because the next attempt would take a leftover mount for
// the writable one.
func (s *Server) verifyReadOnly(ctx context.Context, volume *ebs.Volume, fsys fileSystem) error {
	if _, err := run(ctx, "mount", fsys.device, s.Mount, "-o", withoutReplay[fsys.kind]); err != nil {
		return err
	}

	verifyErr := s.verify(volume)
	_, unmountErr := run(context.WithoutCancel(ctx), "umount", s.Mount)
	return errors.Join(verifyErr, unmountErr)
}

// bindData bind-mounts the disk's directory dataName on the node's data directory, unless it is
// mounted there already.
func (s *Server) bindData(ctx context.Context) error {
	dir := filepath.Join(s.Mount, dataName)
	sourceErr := os.MkdirAll(dir, 0o750)
	targetErr := os.MkdirAll(s.Data, 0o750)
	if err := errors.Join(sourceErr, targetErr); err != nil {
		return err
	}
	if s.isDataBound() {
		return nil
	}

	if err := chownToService(dir); err != nil {
		return fmt.Errorf("give %s to the user holdfast: %w", dir, err)
	}
	_, err := run(ctx, "mount", "--bind", dir, s.Data)
	return err
}

// isDataBound reports whether the node's data directory is the directory on the disk.
func (s *Server) isDataBound() bool {
	source, sourceErr := os.Stat(filepath.Join(s.Mount, dataName))
	target, targetErr := os.Stat(s.Data)
	return sourceErr == nil && targetErr == nil && os.SameFile(source, target)
}

// chownToService gives a directory to the service's user, whose ID may differ between machine
// images.
func chownToService(dir string) error {
	account, err := user.Lookup("holdfast")
	if err != nil {
		return err
	}

	uid, uidErr := strconv.Atoi(account.Uid)
	gid, gidErr := strconv.Atoi(account.Gid)
	if err := errors.Join(uidErr, gidErr); err != nil {
		return err
	}
	return chownTree(dir, uid, gid)
}

// chownTree changes the owner of dir, and of everything in it that has the same owner as dir. It
// changes dir itself last, so if dir has the new owner, an earlier call has finished the work.
func chownTree(dir string, uid, gid int) error {
	var top syscall.Stat_t
	if err := syscall.Lstat(dir, &top); err != nil {
		return err
	}
	if int(top.Uid) == uid && int(top.Gid) == gid {
		return nil
	}

	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if path == dir {
			return nil
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}
		// The files of an unfinished adoption still have their original owners.
		if info.Sys().(*syscall.Stat_t).Uid != top.Uid {
			return nil
		}
		return os.Lchown(path, uid, gid)
	})
	if err != nil {
		return err
	}

	return os.Lchown(dir, uid, gid)
}

// readMark returns the ID of the EBS volume that the data directory was last used on, or "" if none
// is recorded. See markName.
func (s *Server) readMark() (string, error) {
	root, err := os.OpenRoot(s.Data)
	if err != nil {
		return "", err
	}
	defer root.Close()

	id, err := root.ReadFile(markName)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(bytes.TrimSpace(id)), err
}

// writeMark durably records the ID of the EBS volume that the data directory is on. The node owns
// the directory, so links in it are not trusted.
func (s *Server) writeMark(id string) error {
	root, err := os.OpenRoot(s.Data)
	if err != nil {
		return err
	}
	defer root.Close()

	file, err := root.Create(markName + ".new")
	if err != nil {
		return err
	}
	_, writeErr := file.WriteString(id + "\n")
	syncErr := file.Sync()
	closeErr := file.Close()
	if err := errors.Join(writeErr, syncErr, closeErr); err != nil {
		return err
	}

	if err := root.Rename(markName+".new", markName); err != nil {
		return err
	}
	dir, err := root.Open(".")
	if err != nil {
		return err
	}
	syncErr = dir.Sync()
	closeErr = dir.Close()
	return errors.Join(syncErr, closeErr)
}
