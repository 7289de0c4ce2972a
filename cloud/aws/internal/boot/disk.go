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

// run runs a program and returns its output. The error wraps an *exec.ExitError if it ran.
func run(ctx context.Context, name string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	out = bytes.TrimSpace(out)
	if err != nil {
		err = fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
	}
	return string(out), err
}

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

// findDevice returns the name in /dev of an attached volume, or "" if the kernel has not found it
// yet. root is the root file system. NVMe devices are numbered in no particular order, but their
// serial number is the volume's ID. Xen uses the name from the attachment.
func findDevice(root fs.FS, id, attachedAs string) string {
	serials, _ := fs.Glob(root, "sys/block/nvme*/device/serial") // the pattern is valid
	var names []string
	for _, path := range serials {
		if serial, err := fs.ReadFile(root, path); err == nil && string(bytes.TrimSpace(serial)) == strings.Replace(id, "-", "", 1) {
			names = append(names, strings.Split(path, "/")[2])
		}
	}
	if letters := strings.TrimPrefix(strings.TrimPrefix(filepath.Base(attachedAs), "sd"), "xvd"); attachedAs != "" {
		names = append(names, "xvd"+letters, "sd"+letters)
	}
	for _, name := range names {
		if _, err := fs.Stat(root, "dev/"+name); err == nil {
			return name
		}
	}
	return ""
}

// fileSystem is what blkid finds on a device. All fields but device are empty if it is blank.
type fileSystem struct{ device, kind, uuid, table string }

func probe(ctx context.Context, device string) (fileSystem, error) {
	f := fileSystem{device: device}
	// blkid reports a device that it cannot read like a blank one.
	file, err := os.Open(device)
	if err != nil {
		return f, err
	}
	defer file.Close()
	if _, err := file.Read(make([]byte, 1<<20)); err != nil {
		return f, err
	}
	out, err := run(ctx, "blkid", "--probe", "--output", "export", device)
	if err != nil && (exitCode(err) != 2 || out != "") {
		return f, err
	}
	fields := map[string]*string{"TYPE": &f.kind, "UUID": &f.uuid, "PTTYPE": &f.table}
	for line := range strings.Lines(out) {
		if key, value, _ := strings.Cut(strings.TrimSpace(line), "="); fields[key] != nil {
			*fields[key] = value
		}
	}
	return f, nil
}

// fileSystem returns the file system of a volume, on the whole device or on its only partition. It
// creates one if that is requested and the volume has never held anything.
func (s *Server) fileSystem(ctx context.Context, v *ebs.Volume, name string) (fileSystem, error) {
	f, err := probe(ctx, "/dev/"+name)
	if err == nil && f.kind == "" && f.table != "" {
		real, _ := filepath.EvalSymlinks(f.device)
		parts, _ := filepath.Glob("/sys/class/block/" + filepath.Base(real) + "/*/partition")
		if len(parts) != 1 {
			return f, amazon.Refuse("%s has %d partitions, so it is probably the wrong disk", v.ID(), len(parts))
		}
		f, err = probe(ctx, "/dev/"+filepath.Base(filepath.Dir(parts[0])))
		f.table = "partition"
	}
	known := v.Tag(ebs.TagFileSystem)
	switch {
	case err != nil:
		return f, err
	case known != "" && f.uuid != known:
		return f, amazon.Refuse("%s should have the file system %s, according to its tag %s, but %s has %q", v.ID(), known, ebs.TagFileSystem, f.device, f.uuid)
	case f.kind != "" && withoutReplay[f.kind] == "":
		return f, amazon.Refuse("%s holds %s, not an ext4, XFS or Btrfs file system", v.ID(), f.kind)
	case f.kind != "":
		return f, nil
	case !s.Format:
		return f, amazon.Refuse("%s has no file system; if it is a new disk, add --format", v.ID())
	case f.table != "" || aws.ToString(v.SnapshotId) != "":
		return f, amazon.Refuse("%s has no file system, but it is partitioned or was made from a snapshot; --format applies only to a new, blank volume", v.ID())
	}
	s.Say("creating a file system on the blank " + v.ID())
	if _, err := run(ctx, "mkfs.ext4", "-q", f.device); err != nil {
		return f, err
	}
	return probe(ctx, f.device)
}

// mountedAt reports whether dir is the top of a file system, and whether that is on the device.
func mountedAt(dir, device string) (mounted, same bool) {
	var top, above, dev syscall.Stat_t
	if syscall.Stat(dir, &top) != nil || syscall.Stat(dir+"/..", &above) != nil || top.Dev == above.Dev {
		return false, false
	}
	if syscall.Stat(device, &dev) == nil && dev.Rdev == top.Dev {
		return true, true
	}
	// Btrfs has device numbers of its own.
	table, _ := os.ReadFile("/proc/self/mounts")
	return true, bytes.Contains(append([]byte("\n"), table...), []byte("\n"+device+" "+dir+" "))
}

// verify returns an error unless the mounted disk is the server's, or may become so.
func (s *Server) verify(v *ebs.Volume) error {
	entries, err := os.ReadDir(s.Mount)
	if err != nil {
		return err
	}
	// Before the adoption, any client could have created this name, and root would follow a link.
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == dataName && !e.IsDir() }) {
		return amazon.Refuse("%s on %s is not a directory; remove it", dataName, v.ID())
	}
	// The mark is written before the node is created, so a node without it is some other server.
	node := exists(s.Mount, dataName, identityName)
	marked := exists(s.Mount, dataName, markName)
	empty := !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != "lost+found" && e.Name() != dataName })
	switch {
	case node && !marked:
		return amazon.Refuse("%s has the data of a node that `holdfast-aws boot` did not create, so it is the wrong disk", v.ID())
	case node, s.Format && empty, s.Adopt != "" && exists(s.Mount, s.Adopt):
		return nil
	case s.Adopt != "":
		return amazon.Refuse("%s has neither Holdfast's data nor the file %s, so it is the wrong disk", v.ID(), s.Adopt)
	}
	return amazon.Refuse("%s does not have Holdfast's data. If it is the right disk, add --adopt with the name of a file on it, or --format if it is empty", v.ID())
}

// withoutReplay has the options that mount each supported file system without writing to it. Even
// a read-only mount would replay the journal.
var withoutReplay = map[string]string{"ext3": "ro,noload", "ext4": "ro,noload", "xfs": "ro,norecovery", "btrfs": "ro,rescue=nologreplay"}

// mount mounts the file system. Nothing is written to it before its UUID or its content has been
// verified.
func (s *Server) mount(ctx context.Context, v *ebs.Volume, f fileSystem) error {
	switch mounted, same := mountedAt(s.Mount, f.device); {
	case same:
		return s.verify(v)
	case mounted:
		return amazon.Refuse("another file system is mounted at %s", s.Mount)
	}
	if err := os.MkdirAll(s.Mount, 0o755); err != nil {
		return err
	}
	// A known file system is not examined this way, because a crash may have left it inconsistent.
	if v.Tag(ebs.TagFileSystem) == "" {
		if _, err := run(ctx, "mount", f.device, s.Mount, "-o", withoutReplay[f.kind]); err != nil {
			return err
		}
		wrong := s.verify(v)
		if _, err := run(context.WithoutCancel(ctx), "umount", s.Mount); err != nil || wrong != nil {
			return errors.Join(wrong, err)
		}
	}
	if strings.HasPrefix(f.kind, "ext") {
		// Status 1 means that errors were corrected.
		if _, err := run(ctx, "e2fsck", "-p", f.device); err != nil && exitCode(err) != 1 {
			return amazon.Refuse("the file system needs a manual repair: %w", err)
		}
	}
	if _, err := run(ctx, "mount", f.device, s.Mount); err != nil {
		return err
	}
	if wrong := s.verify(v); wrong != nil {
		_, err := run(context.WithoutCancel(ctx), "umount", s.Mount)
		return errors.Join(wrong, err)
	}
	return nil
}

// bindData makes the directory on the disk the node's data directory.
func (s *Server) bindData(ctx context.Context) error {
	dir := filepath.Join(s.Mount, dataName)
	if err := errors.Join(os.MkdirAll(dir, 0o750), os.MkdirAll(s.Data, 0o750)); err != nil {
		return err
	}
	if s.bound() {
		return nil
	}
	if err := own(dir); err != nil {
		return fmt.Errorf("give %s to the user holdfast: %w", dir, err)
	}
	_, err := run(ctx, "mount", "--bind", dir, s.Data)
	return err
}

func (s *Server) bound() bool {
	a, errA := os.Stat(filepath.Join(s.Mount, dataName))
	b, errB := os.Stat(s.Data)
	return errA == nil && errB == nil && os.SameFile(a, b)
}

// own gives a directory to the service's user, whose ID may differ between machine images.
func own(dir string) error {
	u, err := user.Lookup("holdfast")
	if err != nil {
		return err
	}
	uid, errU := strconv.Atoi(u.Uid)
	gid, errG := strconv.Atoi(u.Gid)
	if err := errors.Join(errU, errG); err != nil {
		return err
	}
	return chownTree(dir, uid, gid)
}

// chownTree changes the owner of a directory, and of everything in it that has the same owner. The
// top comes last, so that an interrupted change is repeated.
func chownTree(dir string, uid, gid int) error {
	var top syscall.Stat_t
	if err := syscall.Lstat(dir, &top); err != nil || (int(top.Uid) == uid && int(top.Gid) == gid) {
		return err
	}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == dir {
			return err
		}
		// The files of an unfinished adoption still have their original owners.
		if info, err := e.Info(); err != nil || info.Sys().(*syscall.Stat_t).Uid != top.Uid {
			return err
		}
		return os.Lchown(path, uid, gid)
	})
	if err != nil {
		return err
	}
	return os.Lchown(dir, uid, gid)
}

// readMark returns the ID in the mark, or "" if there is none.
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

// writeMark records the ID durably. The node owns the directory, so links in it are not trusted.
func (s *Server) writeMark(id string) error {
	root, err := os.OpenRoot(s.Data)
	if err != nil {
		return err
	}
	defer root.Close()
	f, err := root.Create(markName + ".new")
	if err != nil {
		return err
	}
	_, err = f.WriteString(id + "\n")
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := root.Rename(markName+".new", markName); err != nil {
		return err
	}
	dir, err := root.Open(".")
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
