package work

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

func init() {
	registry["tree"] = with(tree)
	registry["tree-unpack"] = with(treePart(unpack))
	registry["tree-compare"] = with(treePart(func(root string, archive []byte) error {
		dropErr := dropCaches()
		return errors.Join(dropErr, compareTree(root, archive))
	}))
}

// treePart runs one phase of tree, for trees that must remain afterward.
func treePart(part func(root string, archive []byte) error) func(context.Context, TreeArgs, func(any)) (any, error) {
	return func(_ context.Context, args TreeArgs, _ func(any)) (any, error) {
		archive, err := makeTar(args.Files)
		if err != nil {
			return nil, err
		}
		return nil, part(filepath.Join(args.Dir, "tree"), archive)
	}
}

// TreeArgs specifies where to unpack a tree and how large it is.
type TreeArgs struct {
	Dir   string
	Files int
}

// TreeResult holds the duration of each phase.
type TreeResult struct {
	UnpackMillis, CompareMillis, RemoveMillis int64
}

// tree unpacks an archive of many files, compares the result on the server with the archive, and
// removes it.
func tree(ctx context.Context, args TreeArgs, _ func(any)) (TreeResult, error) {
	var result TreeResult
	archive, err := makeTar(args.Files)
	if err != nil {
		return result, err
	}

	root := filepath.Join(args.Dir, "tree")
	timed := func(millis *int64, phase func() error) error {
		start := time.Now()
		defer func() { *millis = time.Since(start).Milliseconds() }()
		return errors.Join(ctx.Err(), phase())
	}

	if err := timed(&result.UnpackMillis, func() error { return unpack(root, archive) }); err != nil {
		return result, fmt.Errorf("unpack: %w", err)
	}

	if err := dropCaches(); err != nil {
		return result, err
	}
	if err := timed(&result.CompareMillis, func() error { return compareTree(root, archive) }); err != nil {
		return result, fmt.Errorf("compare: %w", err)
	}

	if err := timed(&result.RemoveMillis, func() error { return os.RemoveAll(root) }); err != nil {
		return result, fmt.Errorf("remove: %w", err)
	}
	if _, err := os.Lstat(root); !errors.Is(err, fs.ErrNotExist) {
		return result, fmt.Errorf("after removal: %v", err)
	}
	return result, nil
}

// makeTar creates an archive that resembles a source tree, with directories of 20 mostly small
// files and some symlinks and hard links.
func makeTar(files int) ([]byte, error) {
	var out bytes.Buffer
	writer := tar.NewWriter(&out)
	when := time.Unix(1_600_000_000, 0)
	for i := range files {
		dir := fmt.Sprintf("pkg%02d/sub%d", i/100, i/20%5)
		if i%20 == 0 {
			for _, d := range []string{filepath.Dir(dir), dir} {
				header := &tar.Header{Typeflag: tar.TypeDir, Name: d + "/", Mode: 0o755, ModTime: when}
				if err := writer.WriteHeader(header); err != nil {
					return nil, err
				}
			}
		}

		header := &tar.Header{
			Typeflag: tar.TypeReg, Name: fmt.Sprintf("%s/file%d.c", dir, i), Mode: 0o644,
			ModTime: when.Add(time.Duration(i) * time.Second), Uid: i % 3, Gid: i % 5,
		}
		var data []byte
		switch i % 20 {
		case 7:
			header.Typeflag = tar.TypeSymlink
			header.Linkname = fmt.Sprintf("file%d.c", i-1)
		case 13:
			header.Typeflag = tar.TypeLink
			header.Linkname = fmt.Sprintf("%s/file%d.c", dir, i-1)
		default:
			data = pattern(uint64(i), i*i%16384) // median of 5 KiB
			if i%20 == 3 {
				header.Mode = 0o755
			}
		}

		header.Size = int64(len(data))
		if err := writer.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := writer.Write(data); err != nil {
			return nil, err
		}
	}

	err := writer.Close()
	return out.Bytes(), err
}

// eachEntry calls visit for the entries of an archive.
func eachEntry(archive []byte, visit func(header *tar.Header, data []byte) error) error {
	reader := tar.NewReader(bytes.NewReader(archive))
	for {
		header, err := reader.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}

		data, err := io.ReadAll(reader)
		if err != nil {
			return err
		}
		if err := visit(header, data); err != nil {
			return fmt.Errorf("%s: %w", header.Name, err)
		}
	}
}

// unpack extracts an archive as tar does when run as root: it creates and writes each file, and
// sets its owner, mode and times.
func unpack(root string, archive []byte) error {
	if err := os.Mkdir(root, 0o755); err != nil {
		return err
	}

	return eachEntry(archive, func(header *tar.Header, data []byte) error {
		path := filepath.Join(root, header.Name)
		switch header.Typeflag {
		case tar.TypeDir:
			// makeTar repeats a parent directory for each of its subdirectories.
			if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
			return nil
		case tar.TypeSymlink:
			return os.Symlink(header.Linkname, path)
		case tar.TypeLink:
			return os.Link(filepath.Join(root, header.Linkname), path)
		}

		file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		_, err = file.Write(data)
		mtime := unix.NsecToTimespec(header.ModTime.UnixNano())
		return errors.Join(err,
			file.Chown(header.Uid, header.Gid),
			file.Chmod(os.FileMode(header.Mode)),
			unix.UtimesNanoAt(unix.AT_FDCWD, path, []unix.Timespec{mtime, mtime}, 0),
			file.Close())
	})
}

// compareTree checks that the tree at root has the entries of an archive, and no others.
func compareTree(root string, archive []byte) error {
	want := make(map[string]bool)
	err := eachEntry(archive, func(header *tar.Header, data []byte) error {
		want[filepath.Clean(header.Name)] = true
		return compareEntry(root, header, data)
	})
	if err != nil {
		return err
	}

	return filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if rel, _ := filepath.Rel(root, path); rel != "." && !want[rel] {
			return fmt.Errorf("%s is there but was not unpacked", rel)
		}
		return nil
	})
}

// compareEntry compares an entry of an archive with its file in the tree at root.
func compareEntry(root string, header *tar.Header, data []byte) error {
	path := filepath.Join(root, header.Name)
	switch header.Typeflag {
	case tar.TypeDir:
		return nil

	case tar.TypeSymlink:
		got, err := os.Readlink(path)
		if err == nil && got != header.Linkname {
			err = fmt.Errorf("points to %s, want %s", got, header.Linkname)
		}
		return err

	case tar.TypeLink:
		link, err := stat(path)
		if err != nil {
			return err
		}
		target, err := stat(filepath.Join(root, header.Linkname))
		if err != nil {
			return err
		}
		if link.Ino != target.Ino || link.Nlink != 2 {
			return fmt.Errorf("is not the same file as %s", header.Linkname)
		}
		return nil
	}

	st, err := stat(path)
	if err != nil {
		return err
	}
	sameMode := int64(st.Mode) == unix.S_IFREG|header.Mode
	sameOwner := int(st.Uid) == header.Uid && int(st.Gid) == header.Gid
	sameTime := st.Mtim.Sec == header.ModTime.Unix()
	if !sameMode || !sameOwner || !sameTime {
		return fmt.Errorf("mode %o, owner %d:%d, time %d; want %o, %d:%d, %d",
			st.Mode, st.Uid, st.Gid, st.Mtim.Sec, header.Mode, header.Uid, header.Gid, header.ModTime.Unix())
	}
	return sameContent(path, data)
}
