// Command writer is the workload of the Kubernetes tests. Given a directory, it increments a shared
// counter under a lock, and holds another lock for its whole life. Without arguments it only
// sleeps, as a pod's sandbox does.
//
// Port 8080 reports its rounds, the longest since the last report, and its first error.
package main

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const pause = 20 * time.Millisecond

var report struct {
	sync.Mutex
	Rounds  uint64
	Longest time.Duration
	Error   string
}

func main() {
	for len(os.Args) < 2 {
		time.Sleep(time.Hour)
	}
	go func() {
		err := write(os.Args[1])
		report.Lock()
		defer report.Unlock()
		report.Error = err.Error()
	}()
	log.Fatal(http.ListenAndServe(":8080", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		report.Lock()
		defer report.Unlock()
		_ = json.NewEncoder(w).Encode(&report) // the test notices a failure
		report.Longest = 0
	})))
}

func write(dir string) error {
	// The first writer takes slot 0, and the second slot 1.
	held, err := os.OpenFile(filepath.Join(dir, "held"), os.O_CREATE|os.O_RDWR|os.O_SYNC, 0o660)
	if err != nil {
		return err
	}
	slot := int64(0)
	if lock(held, 0) != nil {
		slot, err = 1, lock(held, 1)
	}
	for last := (counter{}); err == nil; time.Sleep(pause) {
		began := time.Now()
		if _, err = held.WriteAt([]byte{1}, slot); err == nil { // EIO if the lock was lost
			last, err = increment(filepath.Join(dir, "counter"), slot, last)
		}
		report.Lock()
		report.Rounds, report.Longest = report.Rounds+1, max(report.Longest, time.Since(began))
		report.Unlock()
	}
	return err
}

// counter holds the rounds of each writer. Each rewrites both numbers, so a lock that fails to
// exclude, like a lost write, takes a number back.
type counter [2]uint64

func increment(path string, slot int64, last counter) (now counter, err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o660)
	if err != nil {
		return now, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for err = lock(f, 0); err == unix.EAGAIN; err = lock(f, 0) {
		time.Sleep(pause / 4)
	}
	if err == nil {
		err = binary.Read(f, binary.BigEndian, &now)
	}
	switch {
	case err != nil && err != io.EOF:
		return now, err
	case last != counter{} && (now[slot] != last[slot] || now[1-slot] < last[1-slot]):
		return now, errors.New("an update of the counter was lost")
	}
	now[slot]++
	return now, errors.Join(binary.Write(io.NewOffsetWriter(f, 0), binary.BigEndian, now), f.Sync())
}

func lock(f *os.File, at int64) error {
	return unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: at, Len: 1})
}
