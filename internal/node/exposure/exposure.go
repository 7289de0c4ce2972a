// Package exposure notices if the kernel's NFS server lets its clients read the node's keys.
//
// A node is not created on a file system that this server exports. But the server may begin later:
// when an export is added, or at the next boot if it was only stopped.
package exposure

import (
	"context"
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
)

// checkInterval is how often a node looks at the kernel's exports.
const checkInterval = 10 * time.Second

// Watcher watches the exports of the kernel's NFS server. It is safe for concurrent use.
type Watcher struct {
	node     string
	exposing func() []string
	latest   atomic.Pointer[[]string]
}

// New returns a Watcher for the named node, which does nothing until Run is called. exposing
// returns the exported paths through which the keys can be read. It may wait for a disk.
func New(node string, exposing func() []string) *Watcher {
	return &Watcher{node: node, exposing: exposing}
}

// Run watches until ctx is done.
func (w *Watcher) Run(ctx context.Context) {
	for ctx.Err() == nil {
		paths := w.exposing()
		w.latest.Store(&paths)
		wait.Pause(ctx, checkInterval)
	}
}

// Faults returns a fault if the keys were exposed at the last check. It does not wait.
func (w *Watcher) Faults() []api.Fault {
	paths := w.latest.Load()
	if paths == nil || len(*paths) == 0 {
		return nil
	}
	return []api.Fault{{Kind: api.FaultKeysExposed, Node: w.node, Detail: api.List(*paths)}}
}
