package vfstest

import (
	"os"
	"runtime/debug"
	"strings"
	"testing"
)

// WatchDescriptors returns a function that lists the files below dir which this process has open.
// It turns the garbage collector off for the rest of the test, because that would close the files
// that have been forgotten.
func WatchDescriptors(t testing.TB, dir string) (list func() []string) {
	percent := debug.SetGCPercent(-1)
	limit := debug.SetMemoryLimit(1 << 30) // at which it runs nevertheless
	t.Cleanup(func() {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
	})

	return func() (paths []string) {
		t.Helper()
		entries, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		for _, entry := range entries {
			path, _ := os.Readlink("/proc/self/fd/" + entry.Name()) // it may have been closed since
			if strings.HasPrefix(path+"/", dir+"/") {
				paths = append(paths, path)
			}
		}
		return paths
	}
}
