package work

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

func init() { registry["file"] = with(fileStep) }

// FileStep is one file operation.
type FileStep struct {
	Path string
	// Do is one of the following:
	//   - "write": overwrite with Size bytes and fsync
	//   - "append": append Size bytes and close, without fsync
	//   - "hold": append and leave the file open
	//   - "close": close a held file
	//   - "digest": hash Size bytes, bypassing the cache
	//   - "read": read as an ordinary program does
	//   - "size", "modified": return the size or the modification time
	//   - "list": list a directory as ls -l does, and return the sum of the sizes
	//   - "remove": remove the file
	//   - "directory": create a directory and make it the working directory
	//   - "leave": change the working directory to the root
	//   - "space": return the file system's space
	Do string
	// Size applies to write, append, hold and digest. For digest, 0 means the whole file.
	Size int64
	// If Groups is not empty, the step runs as User with those groups. Otherwise it runs as root.
	User   int
	Groups []int
}

// FileOutcome is the result of a step.
type FileOutcome struct {
	// Errno is the name of the error, or empty.
	Errno string
	// Size is the number of bytes written or read, or the file size.
	Size   int64
	Digest string
	// Modified is the modification time in seconds since 1970.
	Modified int64
	// Total and Free are the file system's space in bytes, as seen by an unprivileged user.
	Total, Free int64
}

// filePiece is the size of each write.
const filePiece = 64 << 10

func fileStep(_ context.Context, step FileStep, _ func(any)) (outcome FileOutcome, err error) {
	if len(step.Groups) == 0 {
		return step.run()
	}

	err = asUser(step.User, step.Groups, func() error {
		outcome, err = step.run()
		return err
	})
	return outcome, err
}

// run carries out the step. The error of a system call is part of the outcome, and is not returned.
func (s *FileStep) run() (outcome FileOutcome, err error) {
	switch s.Do {
	case "write":
		outcome.Size, err = writeFile(s.Path, s.Size)
	case "append", "hold":
		outcome.Size, err = appendFile(s.Path, s.Size, s.Do == "hold")
	case "close":
		err = heldOpen[s.Path].Close()
		delete(heldOpen, s.Path)
	case "digest":
		outcome.Size, outcome.Digest, err = digestFile(s.Path, s.Size)
	case "read":
		var data []byte
		data, err = os.ReadFile(s.Path)
		outcome.Size = int64(len(data))
	case "size":
		var st unix.Stat_t
		if st, err = stat(s.Path); err == nil {
			outcome.Size = st.Size
		}
	case "modified":
		var st unix.Stat_t
		if st, err = stat(s.Path); err == nil {
			outcome.Modified = st.Mtim.Sec
		}
	case "list":
		outcome.Size, err = listDir(s.Path)
	case "remove":
		err = os.Remove(s.Path)
	case "directory":
		if err = os.Mkdir(s.Path, 0o777); err == nil {
			err = os.Chdir(s.Path)
		}
	case "leave":
		err = os.Chdir("/")
	case "space":
		var st unix.Statfs_t
		err = unix.Statfs(s.Path, &st)
		outcome.Total = int64(st.Blocks) * st.Bsize
		outcome.Free = int64(st.Bavail) * st.Bsize
	default:
		return outcome, fmt.Errorf("no file step %q", s.Do)
	}

	outcome.Errno, err = errnoName(err)
	return outcome, err
}

// listDir lists a directory as ls -l does, and returns the sum of the sizes.
func listDir(path string) (size int64, err error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return 0, err
	}

	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			return 0, err
		}
		size += info.Size()
	}
	return size, nil
}

// writeFile returns the number of bytes written. They are durable unless there is an error.
func writeFile(path string, size int64) (written int64, err error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o644)
	if err != nil {
		return 0, err
	}
	defer file.Close()

	for written < size {
		length := int(min(filePiece, size-written))
		n, err := file.Write(pattern(uint64(written), length))
		written += int64(n)
		if err != nil {
			return written, err
		}
	}
	return written, file.Sync()
}

// heldOpen holds the files that stay open. A guest's steps run sequentially.
var heldOpen = map[string]*os.File{}

// appendFile appends size bytes without fsync. If hold is set, the file stays open for a later
// step.
func appendFile(path string, size int64, hold bool) (int64, error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		return 0, err
	}

	n, err := file.Write(pattern(0, int(size)))
	if hold && err == nil {
		heldOpen[path] = file
		return int64(n), nil
	}
	return int64(n), errors.Join(err, file.Close())
}

// digestFile hashes the first size bytes of a file on the server, or all of it if size is 0.
func digestFile(path string, size int64) (read int64, digest string, err error) {
	if err := dropCaches(); err != nil {
		return 0, "", err
	}
	file, err := os.Open(path)
	if err != nil {
		return 0, "", err
	}
	defer file.Close()

	hash := sha256.New()
	var reader io.Reader = file
	if size > 0 {
		reader = io.LimitReader(file, size)
	}
	read, err = io.Copy(hash, reader)
	return read, hex.EncodeToString(hash.Sum(nil)), err
}
