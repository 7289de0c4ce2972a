package life

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// A recorder is a test whose failure only ends one run of a story, so that the story can be run
// again with fewer steps. It is safe for concurrent use.
type recorder struct {
	testing.TB
	seed   uint64
	ctx    context.Context
	cancel context.CancelFunc

	mu       sync.Mutex
	result   *outcome
	cleanups []func()
}

func newRecorder(t *testing.T, seed uint64, result *outcome) *recorder {
	ctx, cancel := context.WithCancel(t.Context())
	return &recorder{TB: t, seed: seed, ctx: ctx, cancel: cancel, result: result}
}

// run calls test, and then the cleanups. Each has its own goroutine, which Fatal may end.
func (r *recorder) run(test func()) {
	call := func(f func()) {
		var done sync.WaitGroup
		done.Go(f)
		done.Wait()
	}

	call(test)
	r.cancel()
	for _, cleanup := range slices.Backward(r.cleanups) {
		call(cleanup)
	}
}

// record records that a rule is broken, unless one is already.
func (r *recorder) record(rule, finding string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.result.rule == "" {
		r.result.rule = rule
		r.result.finding = finding
	}
}

// Name seeds the random choices of the simulated network and machines.
func (r *recorder) Name() string             { return fmt.Sprint("story ", r.seed) }
func (r *recorder) Context() context.Context { return r.ctx }

func (r *recorder) Cleanup(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cleanups = append(r.cleanups, f)
}

func (r *recorder) Failed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.result.rule != ""
}

// Logf receives the nodes' logs from package nodetest.
func (r *recorder) Logf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.logs = append(r.result.logs, fmt.Sprintf(format, args...))
}

// Package nodetest fails a test if a node panics, fails or does not stop.
func (r *recorder) Error(args ...any)                 { r.record(ruleTruth, fmt.Sprint(args...)) }
func (r *recorder) Errorf(format string, args ...any) { r.Error(fmt.Sprintf(format, args...)) }
func (r *recorder) Fatalf(format string, args ...any) { r.Fatal(fmt.Sprintf(format, args...)) }

func (r *recorder) Fatal(args ...any) {
	r.Error(args...)
	runtime.Goexit()
}
