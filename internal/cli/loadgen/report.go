package loadgen

import (
	"fmt"
	"sync"
)

// maxProblems limits the number of problems that a report describes. All problems are counted.
const maxProblems = 50

// Report holds the findings of a workload.
type Report struct {
	Ops        uint64   `json:"ops"`         // operations that succeeded
	AckedBytes uint64   `json:"acked_bytes"` // bytes acknowledged as stable
	Lost       uint64   `json:"lost"`        // acknowledged bytes, increments and names that are missing
	Doubled    uint64   `json:"doubled"`     // requests that were executed more than once
	LocksLost  int      `json:"locks_lost"`  // times that a held lock was found free
	Errors     int      `json:"errors"`      // operations that failed
	Problems   []string `json:"problems,omitempty"`
}

// OK reports whether nothing was lost, nothing was executed twice, and nothing failed.
func (r *Report) OK() bool {
	return r.Lost == 0 && r.Doubled == 0 && r.LocksLost == 0 && r.Errors == 0
}

// findings collects the problems that the workers detect.
type findings struct {
	mu    sync.Mutex // guards found
	found Report
}

// addProblem describes a problem, unless the report is full. The caller holds f.mu.
func (f *findings) addProblem(format string, args ...any) {
	if len(f.found.Problems) < maxProblems {
		f.found.Problems = append(f.found.Problems, fmt.Sprintf(format, args...))
	}
}

func (f *findings) addError(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found.Errors++
	f.addProblem("failed: %v", err)
}

func (f *findings) addLost(n uint64, format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found.Lost += n
	f.addProblem("lost: "+format, args...)
}

func (f *findings) addDuplicate(n uint64, format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found.Doubled += n
	f.addProblem("executed twice: "+format, args...)
}

func (f *findings) addLostLock(format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.found.LocksLost++
	f.addProblem("lock lost: "+format, args...)
}

func (f *findings) counts() (failures, locksLost int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.found.Errors, f.found.LocksLost
}

func (f *findings) report() Report {
	f.mu.Lock()
	defer f.mu.Unlock()
	r := f.found
	r.Problems = append([]string(nil), f.found.Problems...)
	return r
}
