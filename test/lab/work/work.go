// Package work implements the workloads that test guests run on an export: mounting, a POSIX
// exercise, a file tree, a load that detects gaps and data loss during failover, and benchmarks. It
// runs inside a guest on behalf of test/lab and does not depend on the server.
package work

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// runner decodes its arguments and runs a task. An error means that the task could not be run. The
// task's findings are in the result.
type runner func(ctx context.Context, args json.RawMessage, emit func(any)) (any, error)

var registry = map[string]runner{
	"ping":   func(context.Context, json.RawMessage, func(any)) (any, error) { return nil, nil },
	"mount":  with(mount),
	"umount": with(unmount),

	"mount-syscall": with(mountSyscall),
}

// with returns a runner that decodes the JSON arguments and calls f with them.
func with[A, R any](f func(context.Context, A, func(any)) (R, error)) runner {
	return func(ctx context.Context, raw json.RawMessage, emit func(any)) (any, error) {
		var args A
		if len(raw) > 0 {
			if err := json.Unmarshal(raw, &args); err != nil {
				return nil, fmt.Errorf("decode arguments: %w", err)
			}
		}
		return f(ctx, args, emit)
	}
}

// Run runs the named task.
func Run(ctx context.Context, name string, args json.RawMessage, emit func(any)) (any, error) {
	run, ok := registry[name]
	if !ok {
		names := slices.Sorted(maps.Keys(registry))
		return nil, fmt.Errorf("no such work; there are %s", strings.Join(names, ", "))
	}
	return run(ctx, args, emit)
}
