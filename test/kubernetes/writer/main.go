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
	log.Fatal(http.ListenAndServe(":8080", http.HandlerFunc(serveReport)))
}

func serveReport(w http.ResponseWriter, _ *http.Request) {
	report.Lock()
	defer report.Unlock()
	_ = json.NewEncoder(w).Encode(&report) // the test notices a failure
	report.Longest = 0
}

// write increments the counter in dir until something fails.
func write(dir string) error {
	held, err := os.OpenFile(filepath.Join(dir, "held"), os.O_CREATE|os.O_RDWR|os.O_SYNC, 0o660)
	if err != nil {
		return err
	}

	// The first writer takes slot 0, and the second slot 1.
	slot := int64(0)
	if err := lock(held, slot); err != nil {
		slot = 1
		if err := lock(held, slot); err != nil {
			return err
		}
	}

	var last counter
	for err == nil {
		began := time.Now()
		// This write fails with EIO if the lock was lost.
		_, err = held.WriteAt([]byte{1}, slot)
		if err == nil {
			last, err = increment(filepath.Join(dir, "counter"), slot, last)
		}

		report.Lock()
		report.Rounds++
		report.Longest = max(report.Longest, time.Since(began))
		report.Unlock()

		time.Sleep(pause)
	}
	return err
}

// counter holds the rounds of each writer. Each rewrites both numbers, so a lock that fails to
// exclude, like a lost write, takes a number back.
type counter [2]uint64

// increment adds one to a writer's slot, and returns the new counter. last is what it returned to
// that writer before.
func increment(path string, slot int64, last counter) (now counter, err error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o660)
	if err != nil {
		return now, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()

	err = lock(file, 0)
	for err == unix.EAGAIN {
		time.Sleep(pause / 4)
		err = lock(file, 0)
	}
	if err != nil {
		return now, err
	}

	if err := binary.Read(file, binary.BigEndian, &now); err != nil && err != io.EOF {
		return now, err
	}
	firstRound := last == counter{}
	lostUpdate := now[slot] != last[slot] || now[1-slot] < last[1-slot]
	if !firstRound && lostUpdate {
		return now, errors.New("an update of the counter was lost")
	}

	now[slot]++
	writeErr := binary.Write(io.NewOffsetWriter(file, 0), binary.BigEndian, now)
	syncErr := file.Sync()
	return now, errors.Join(writeErr, syncErr)
}

func lock(f *os.File, at int64) error {
	return unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: at, Len: 1})
}
