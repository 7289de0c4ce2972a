package vfs

import (
	"errors"
	"sync/atomic"
	"syscall"
	"time"
)

// Exhausted reports whether err means that the process or the machine has run out of descriptors
// or kernel memory. Such an error says nothing about the disk or the data.
func Exhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.ENOMEM)
}

// exhaustedPause is the retry interval of Await.
const exhaustedPause = 10 * time.Millisecond

// awaitCount is the number of Await calls that are currently retrying.
var awaitCount atomic.Int64

// Await calls fn and retries as long as the error satisfies Exhausted. Storage cannot skip an
// operation, so it waits as it would for a slow disk, and another node takes over in the meantime.
// fn must be safe to repeat, so it must not be a sync.
func Await[T any](fn func() (T, error)) (T, error) {
	result, err := fn()
	if err == nil || !Exhausted(err) {
		return result, err
	}

	awaitCount.Add(1)
	defer awaitCount.Add(-1)
	for Exhausted(err) {
		time.Sleep(exhaustedPause)
		result, err = fn()
	}
	return result, err
}

// Awaiting reports whether storage is waiting for descriptors or memory.
func Awaiting() bool { return awaitCount.Load() > 0 }
