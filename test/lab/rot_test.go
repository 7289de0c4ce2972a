//go:build clients || faults

package lab

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
)

// rotContinuously flips bits in a node's file data until stop is called, which returns their
// number. It spares the packs that the log still holds, whose damage the simulator covers.
func rotContinuously(node *Node, random *rand.Rand) (stop func() int) {
	ctx, cancel := context.WithCancel(context.Background())
	flips := make(chan int, 1)
	go func() {
		count := 0
		for ctx.Err() == nil {
			objects, _ := filepath.Glob(filepath.Join(node.Data, "volumes", "*", "store", "objects", "*", "*"))
			if len(objects) > 0 {
				object := objects[random.IntN(len(objects))]
				if flipBit(object, random) {
					count++
				}
			}
			wait.Pause(ctx, 10*time.Millisecond)
		}
		flips <- count
	}()

	return sync.OnceValue(func() int {
		cancel()
		return <-flips
	})
}

// flipBit damages a random byte of a file, and reports whether it did. It spares holes, and files
// that have a second link.
func flipBit(path string, random *rand.Rand) bool {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return false
	}
	defer file.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &stat); err != nil {
		return false
	}
	if stat.Size == 0 || stat.Nlink > 1 {
		return false
	}

	offset, err := file.Seek(random.Int64N(stat.Size), unix.SEEK_DATA)
	if err != nil {
		return false
	}
	var b [1]byte
	if _, err := file.ReadAt(b[:], offset); err != nil {
		return false
	}
	_, err = file.WriteAt([]byte{b[0] ^ 4}, offset)
	return err == nil
}
