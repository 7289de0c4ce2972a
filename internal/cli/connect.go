package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
)

// client returns a client for the node that the flags select.
func (o *options) client() (*client.Client, error) {
	if o.node == "" {
		if o.cert != "" {
			return nil, usagef("--cert is for a remote node: specify the node with --node")
		}
		return client.Local(o.dataDir()), nil
	}
	if o.data != "" {
		return nil, usagef("--data selects the local node and --node a remote node: use only one of them")
	}
	file := o.cert
	if file == "" {
		file = os.Getenv("HOLDFAST_CERT")
	}
	if file == "" {
		return nil, usagef("a remote node requires a certificate: create one on a node with `holdfast cert create`, and pass the file with --cert")
	}
	bundle, err := os.ReadFile(file)
	if err != nil {
		return nil, withCode(ExitUsage, fmt.Errorf("read the certificate: %w", err))
	}
	c, err := client.Remote(o.node, bundle)
	if err != nil {
		return nil, withCode(ExitUsage, fmt.Errorf("read %s: %w", file, err))
	}
	return c, nil
}

// machineClient returns a client for the internal API of the local node. It is for commands that
// work on this machine's files or devices.
func (o *options) machineClient() *peerapi.Client {
	return peerapi.NewClient(o.dataDir())
}

// askTimeout limits requests that a node can answer on its own.
const askTimeout = 15 * time.Second

// ask calls f with a client and shows the node's progress if f is slow.
func ask[T any](cmd *cobra.Command, o *options, f func(ctx context.Context, c *client.Client) (T, error)) (T, error) {
	return askSaying(cmd, o, "", f)
}

// askSaying is like ask, but shows doing until the node reports its progress.
func askSaying[T any](cmd *cobra.Command, o *options, doing string, f func(ctx context.Context, c *client.Client) (T, error)) (T, error) {
	c, err := o.client()
	if err != nil {
		var none T
		return none, err
	}
	defer c.Close()
	return withProgress(cmd.Context(), o, cmp.Or(doing, "waiting for the node to respond"), func(ctx context.Context) (T, error) { return f(ctx, c) })
}

// status fetches the cluster's status.
func (o *options) status(ctx context.Context, c *client.Client) (api.Status, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
	defer cancel()
	s, err := c.Status(ctx, false)
	return s, withCause(ctx, err)
}

// config fetches the configuration.
func (o *options) config(ctx context.Context, c *client.Client) (*api.Config, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
	defer cancel()
	cfg, err := c.Config(ctx)
	return &cfg, withCause(ctx, err)
}

// state fetches the cluster's internal state from the local node.
func (o *options) state(ctx context.Context) (*cluster.State, error) {
	c := o.machineClient()
	defer c.Close()
	ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
	defer cancel()
	s, err := c.State(ctx)
	return s, withCause(ctx, err)
}

// query is like ask for a request that the node can answer without waiting.
func query[T any](cmd *cobra.Command, o *options, f func(c *client.Client, ctx context.Context) (T, error)) (T, error) {
	return ask(cmd, o, func(ctx context.Context, c *client.Client) (T, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, askTimeout, errNoAnswer)
		defer cancel()
		v, err := f(c, ctx)
		return v, withCause(ctx, err)
	})
}

var errNoAnswer = fmt.Errorf("the node did not respond within %v: check its log", askTimeout)

// withCause adds the context's cause to the error of a request that timed out.
func withCause(ctx context.Context, err error) error {
	if err != nil && errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w (%w)", context.Cause(ctx), err)
	}
	return err
}

// change sends a change to the configuration, and prints the node's warnings.
func (o *options) change(cmd *cobra.Command, f func(ctx context.Context, c *client.Client) (api.Change, error)) (api.Change, error) {
	res, err := askSaying(cmd, o, "waiting for the cluster to accept the change", f)
	o.warn(res.Warnings)
	return res, err
}

func (o *options) warn(warnings []string) {
	for _, text := range warnings {
		fmt.Fprintln(o.errOut, "warning:", text)
	}
}
