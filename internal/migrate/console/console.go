// Package console is how a migration talks to the administrator while it waits for the cluster.
// The command line implements Console, so that the migration itself knows no terminal.
package console

import (
	"context"
	"errors"
	"fmt"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
)

// Console shows what a long command is doing.
type Console interface {
	// Say prints a line of the result, unless the result is to be JSON.
	Say(text string)
	// Warn prints a warning.
	Warn(text string)
	// Busy calls work, and shows what it is doing if it is slow.
	Busy(ctx context.Context, doing string, work func(context.Context) error) error
	// Await calls poll until it is done or fails, or ctx ends, and shows what it waits for.
	Await(ctx context.Context, poll func(context.Context) (waitsFor string, done bool, err error)) error
	// Progress opens a line for messages that replace each other.
	Progress() (say func(string), end func())
}

// Doing is Console.Busy for work that has a result.
func Doing[T any](ctx context.Context, c Console, doing string, work func(context.Context) (T, error)) (T, error) {
	var result T
	err := c.Busy(ctx, doing, func(ctx context.Context) (err error) {
		result, err = work(ctx)
		return err
	})
	return result, err
}

// Ask sends a request to a node.
func Ask[T any](ctx context.Context, c Console, request func(context.Context) (T, error)) (T, error) {
	return Doing(ctx, c, "waiting for the node to respond", request)
}

// Change sends a change of the configuration, and shows the node's warnings.
func Change(ctx context.Context, c Console, request func(context.Context) (api.Change, error)) (api.Change, error) {
	change, err := Doing(ctx, c, "waiting for the cluster to accept the change", request)
	for _, text := range change.Warnings {
		c.Warn(text)
	}
	return change, err
}

// AskTimeout limits requests that a node can answer on its own.
const AskTimeout = 15 * time.Second

// Promptly limits a request to AskTimeout.
func Promptly[T any](ctx context.Context, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, AskTimeout)
	defer cancel()

	result, err := request(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("the node did not respond within %v: check its log (%w)", AskTimeout, err)
	}
	return result, err
}

// Volumes is the part of the API that AwaitServed needs.
type Volumes interface {
	Volume(ctx context.Context, volume string, options api.VolumeOptions) (api.Volume, error)
}

// AwaitServed waits until a volume responds to clients. An error starts with done, which describes
// the preceding step.
func AwaitServed(ctx context.Context, c Console, cluster Volumes, volume, done string) error {
	err := c.Busy(ctx, "waiting until volume "+volume+" is served", func(ctx context.Context) error {
		_, err := cluster.Volume(ctx, volume, api.VolumeOptions{Wait: true})
		return err
	})
	if err != nil {
		return fmt.Errorf("%s, but %w", done, err)
	}
	return nil
}

// Usagef is fmt.Errorf for a mistake in the administrator's request. Its code is cause.Invalid.
func Usagef(format string, args ...any) error {
	return usageError{fmt.Errorf(format, args...)}
}

type usageError struct{ error }

// Unwrap adds the code cause.Invalid without changing the message.
func (e usageError) Unwrap() []error { return []error{cause.Invalid, e.error} }
