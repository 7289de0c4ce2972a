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
func rotContinuously(n *Node, random *rand.Rand) (stop func() int) {
	ctx, cancel := context.WithCancel(context.Background())
	flips := make(chan int, 1)
	go func() {
		count := 0
		for ; ctx.Err() == nil; wait.Pause(ctx, 10*time.Millisecond) {
			objects, _ := filepath.Glob(filepath.Join(n.Data, "volumes", "*", "store", "objects", "*", "*"))
			if len(objects) > 0 && flipBit(objects[random.IntN(len(objects))], random) {
				count++
			}
		}
		flips <- count
	}()
	return sync.OnceValue(func() int { cancel(); return <-flips })
}

func flipBit(path string, random *rand.Rand) bool {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil || st.Size == 0 || st.Nlink > 1 {
		return false
	}
	at, err := f.Seek(random.Int64N(st.Size), unix.SEEK_DATA)
	var b [1]byte
	if err == nil {
		_, err = f.ReadAt(b[:], at)
	}
	if err == nil {
		_, err = f.WriteAt([]byte{b[0] ^ 4}, at)
	}
	return err == nil
}
